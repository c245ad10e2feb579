"""`once_per`, and the README's examples, with APScheduler and Celery."""

import asyncio
import calendar
import inspect
import json
import queue
from datetime import datetime, timedelta, timezone
from typing import Any
from unittest import mock
from zoneinfo import ZoneInfo

import pytest
from apscheduler.events import EVENT_JOB_ERROR, EVENT_JOB_EXECUTED
from apscheduler.schedulers.background import BackgroundScheduler
from apscheduler.triggers.cron import CronTrigger
from celery import Celery

import quorate
from quorate._schedulers import Periods
from quorate.testing import Member
from support import HOUR_MS, PATIENCE, eventually, run_example

DAY, DAY_MS = timedelta(days=1), 24 * HOUR_MS

pytestmark = pytest.mark.usefixtures("clock")


def millis(time: datetime) -> int:
    return int(time.timestamp()) * 1000


def daily_example(clock: list[int], **names: Any) -> dict[str, Any]:
    """Runs the example for APScheduler in simulated time."""
    names |= {"calendar": calendar, "timedelta": timedelta, "timezone": timezone, "CronTrigger": CronTrigger}
    names["datetime"] = mock.Mock(now=lambda zone: datetime.fromtimestamp(clock[-1] / 1000, zone))
    names["time"] = mock.Mock(sleep=lambda seconds: clock.append(clock[-1] + 1000 * seconds))
    return run_example("CronTrigger", scheduler=BackgroundScheduler(timezone="UTC"), **names)


@pytest.mark.parametrize("hour", [0, 1, 19])
@pytest.mark.parametrize("zone", ["Europe/London", "Europe/Berlin", "America/New_York"])
def test_a_year_runs_each_day_once(q: quorate.Client, clock: list[int], zone: str, hour: int) -> None:
    trigger, local = CronTrigger(hour=hour, minute=30, timezone=zone), ZoneInfo(zone)
    fires = [trigger.get_next_fire_time(None, datetime(2027, 1, 1, tzinfo=local))]
    while (fire := trigger.get_next_fire_time(fires[-1], fires[-1])).year == 2027:
        fires.append(fire)
    ran: list[int] = []
    example = daily_example(clock, q=mock.Mock(once=lambda _, slot, *__, **___: slot))
    example.update(trigger=trigger, write_report=lambda _, slot: ran.append(slot))
    slots = [Periods(DAY_MS, zone).slot_at(millis(fire)) for fire in fires]
    first = millis(datetime(2027, 1, 1, tzinfo=timezone.utc))
    # The scheduler fires twice in the hour that repeats.
    assert list(dict.fromkeys(slots)) == [first + day * DAY_MS for day in range(365)]
    for fire, slot in zip(fires, slots, strict=True):
        clock.append(millis(fire) + 5)
        assert example["daily_report"]() == slot

    example["q"], expected = q, set()
    hosts = [q.once_per("/t/jobs/report", DAY, zone=local)(example["write_report"]), example["daily_report"]]
    for fire, slot in zip(fires, slots, strict=True):
        if (fire - 2 * DAY).utcoffset() != (fire + 2 * DAY).utcoffset():
            clock.append(millis(fire) + 5)
            expected.add(slot)
            hosts.reverse()
            for host in hosts:
                host()
    assert len(ran) >= 8
    assert ran == sorted(expected)


def test_the_example_keeps_its_slot_across_retries(q: quorate.Client, clock: list[int]) -> None:
    work = mock.Mock(side_effect=[OSError, OSError, None])
    example = daily_example(clock, q=q, write_report=work)
    example["trigger"] = CronTrigger(hour=23, minute=59, timezone="UTC")
    clock.append(3 * DAY_MS - 60_000)
    [job] = example["scheduler"].get_jobs()
    assert [job.func(), job.func()] == [True, False]
    assert [call.args[1] for call in work.call_args_list] == [2 * DAY_MS] * 3


def test_a_missing_or_wrong_zone_is_named(
    q: quorate.Client, clock: list[int], caplog: pytest.LogCaptureFixture
) -> None:
    job = q.once_per("/t/job", DAY)(lambda *_: "ran")
    for hour, result, warnings in ((0, "ran", 0), (22, None, 0), (23, None, 1)):
        clock.append(hour * HOUR_MS)
        assert (job(), caplog.text.count("zone=")) == (result, warnings)
    assert Periods(HOUR_MS, "Asia/Kolkata").slot_at(HOUR_MS) == HOUR_MS
    zone: Any
    for zone in ("Europe/Atlantis", "Europe", "", 1):
        with pytest.raises(quorate.InvalidArgument, match="zone"):
            q.once_per("/t/job", DAY, zone=zone)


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


def test_the_retries_of_celery(q: quorate.Client) -> None:
    work = mock.Mock(side_effect=[OSError, OSError, None])
    with Celery(broker="memory://", task_always_eager=True) as app:
        task = run_example("@app.task", app=app, q=q, timedelta=timedelta, write_report=work)["report"]
        assert [task.delay().state for _ in range(2)] == ["SUCCESS"] * 2
        assert [(type(call.args[0]), call.args[1]) for call in work.call_args_list] == [(quorate.Guard, 0)] * 3

        @q.once_per("/t/before", DAY)
        def fail(guard: quorate.Guard, slot: int) -> None:
            raise OSError("disk full\nsecond line")

        with pytest.raises(quorate.QuorateError, match=r'did not succeed.*\(OSError: disk full\).*record="after"'):
            app.task(fail, autoretry_for=(OSError,)).delay().get()


def test_a_lost_slot_is_no_success_and_garbage_no_failure(q: quorate.Client) -> None:
    def work(guard: quorate.Guard, _: int) -> None:
        assert job() is None
        q.delete(guard.key)

    job = q.once_per("/t/job", DAY)(work)
    with pytest.raises(quorate.LockLost):
        job()
    with pytest.raises(quorate.QuorateError, match="holder was lost"):
        job()
    assert q.once_per("/t/job", DAY, record="after")(work)() is None
    odd = json.dumps({"slot": "0", "result": "running", "key": "\ud800", "began_ms": "x"})
    for garbage in (b"", b"\xff", b"[]", b"[" * 10_000, odd.encode()):
        q.put("/t/job.last-run", garbage)
        assert job() is None


@pytest.mark.parametrize("parameters", ["self, g, s", "cls, g, s", "task, guard, s", "g, s, self", "self, *rest"])
def test_methods_and_bound_tasks(q: quorate.Client, clock: list[int], parameters: str) -> None:
    function = eval(f"lambda {parameters}, title: [{parameters}]")
    function.__name__ = f"job{abs(hash(parameters))}"
    decorate: Any = q.once_per("/t/job", DAY)

    class Reports:
        method, inner = decorate(function), decorate(classmethod(function))
        outer: Any = classmethod(decorate(function))

    reports: Any = Reports()
    with Celery(broker="memory://", task_always_eager=True) as app:
        task = app.task(decorate(function), bind=True, lazy=False, shared=False)
        calls = [reports.method, reports.outer, reports.inner, lambda title: task.delay(title=title).get()]
        for day, (call, owner) in enumerate(zip(calls, [reports, Reports, Reports, task], strict=True)):
            clock.append(day * DAY_MS)
            inspect.signature(call).bind(title="a")
            arguments = call(title="a")
            assert arguments.pop(2 if parameters.endswith("self") else 0) is owner
            assert (type(arguments[0]), arguments[1]) == (quorate.Guard, day * DAY_MS)


@pytest.mark.usefixtures("q")
def test_a_cancelled_method_of_asyncio_is_no_success(member: Member) -> None:
    async def main() -> None:
        async with member.connect_aio() as q:

            async def report(self: Any, guard: quorate.aio.Guard, slot: int) -> None:
                self.began.set()
                await asyncio.Future()

            decorate: Any = q.once_per("/t/job", DAY, zone="Europe/Berlin")

            class Reports:
                began, run = asyncio.Event(), decorate(report)

            task = asyncio.create_task(Reports().run())
            await asyncio.wait_for(Reports.began.wait(), PATIENCE)
            task.cancel()
            await asyncio.wait([task])
            with pytest.raises(quorate.QuorateError, match="was stopped"):
                await Reports().run()

    asyncio.run(main())
