"""Jobs and the shutdown in plain Python. The conformance suite covers those of asyncio."""

import itertools
import queue
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from apscheduler.events import EVENT_JOB_ERROR, EVENT_JOB_EXECUTED
from apscheduler.schedulers.background import BackgroundScheduler
from celery import Celery

import quorate
from quorate.testing import Member
from support import PATIENCE, eventually, until_contenders

HOUR_MS = 3_600_000


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """The last item is the wall clock of jobs."""
    times = [10 * HOUR_MS + 5]
    monkeypatch.setattr("quorate._plain._jobs.now_ms", lambda: times[-1])
    return times


def test_every_outlives_errors_and_steps_of_the_clock(
    q: quorate.Client, clock: list[int], caplog: pytest.LogCaptureFixture
) -> None:
    hours: queue.Queue[float] = queue.Queue()

    def work(_: quorate.Guard, slot: int) -> None:
        hours.put(slot / HOUR_MS)
        raise ValueError("from the work")

    with q.every("/t/job", 3600, work) as job:
        assert hours.get(timeout=PATIENCE) == 10
        clock.append(HOUR_MS)
        eventually(lambda: "far in the future" in caplog.text)
        clock.append(20 * HOUR_MS)
        assert hours.get(timeout=PATIENCE) == 20
    assert "from the work" in caplog.text
    with pytest.raises(quorate.Closed):
        job.result(PATIENCE)


def test_a_leader_campaigns_again_and_ends_with_its_result(q: quorate.Client) -> None:
    turns = itertools.count()

    def work(leadership: quorate.Leadership) -> int:
        if not (turn := next(turns)):
            q.delete(leadership.key)
            leadership.wait_lost()
        return turn

    assert q.lead("/t/election", "me", work, ttl=600).result(PATIENCE) == 1
    assert q.leader("/t/election") is None


def test_close_waits_for_a_block_and_holds_its_lock(q: quorate.Client, member: Member) -> None:
    client = quorate.connect(member.endpoint, timeout=PATIENCE, shutdown_wait=3600, environ={})
    entered = threading.Event()

    def work() -> None:
        with client.lock("/t/lock", lease=client.lease(600), reentrant=True) as guard:
            entered.set()
            guard.wait_lost()
            guard.put("/t/checkpoint", "")
            with pytest.raises(quorate.LockBusy):
                q.lock("/t/lock", wait=0.2)

    with ThreadPoolExecutor() as pool:
        working = pool.submit(work)
        entered.wait()
        client.close()
    assert isinstance(working.exception(), quorate.LockLost)
    assert q.get("/t/checkpoint")
    until_contenders(q, "/t/lock", 0)


def test_a_signalled_work_writes_but_leaves_its_slot_open(q: quorate.Client, member: Member) -> None:
    client = quorate.connect(member.endpoint, timeout=PATIENCE, shutdown_wait=3600, environ={})

    def work(guard: quorate.Guard, _: int) -> None:
        pool.submit(client.close)
        guard.wait_lost()
        guard.put("/t/checkpoint", "")

    with ThreadPoolExecutor() as pool, pytest.raises(quorate.LockLost):
        client.once("/t/job", 1, work, record="after", ttl=600)
    assert q.get("/t/checkpoint")
    assert q.get("/t/job.slot") is None


def test_a_second_close_does_not_wait_for_its_own_work(q: quorate.Client, member: Member) -> None:
    client = quorate.connect(member.endpoint, timeout=PATIENCE, shutdown_wait=3600, environ={})

    def work(guard: quorate.Guard, _: int) -> None:
        pool.submit(client.close)
        guard.wait_lost()
        client.close()
        guard.put("/t/too-late", "")

    with ThreadPoolExecutor() as pool, pytest.raises(quorate.LockLost):
        client.once("/t/closer", 1, work, ttl=600)
    until_contenders(q, "/t/closer", 1)


def test_the_decorator_suits_apscheduler_and_celery(q: quorate.Client, clock: list[int]) -> None:
    @q.once_per("/t/report", 3600, skew=1)
    def report(_: quorate.Guard, slot: int, title: str) -> str:
        return f"{title} {slot // HOUR_MS}"

    results: queue.Queue[object] = queue.Queue()
    scheduler = BackgroundScheduler(timezone="UTC")
    scheduler.add_listener(lambda run: results.put(run.exception or run.retval), EVENT_JOB_EXECUTED | EVENT_JOB_ERROR)
    for _ in range(2):
        scheduler.add_job(report, args=["hour"], misfire_grace_time=None)
    scheduler.start()
    assert {results.get(timeout=PATIENCE) for _ in range(2)} == {"hour 10", None}
    eventually(lambda: not scheduler.get_jobs())
    scheduler.shutdown()

    clock.append(11 * HOUR_MS - 500)
    with Celery(broker="memory://", task_always_eager=True) as celery:
        task = celery.task(report)
        assert [task.delay("hour").get() for _ in range(2)] == ["hour 11", None]
