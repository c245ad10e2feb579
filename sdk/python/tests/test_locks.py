import contextlib
import itertools
import os
import queue
import signal
import socket
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any

import pytest

import quorate
from quorate._streams import Stream
from quorate._wire.lease_pb2 import KeepAliveRequest
from quorate.testing import Member
from support import PATIENCE, eventually, until_contenders


def test_threads_share_a_client_and_a_lock(q: quorate.Client) -> None:
    def add(_: int) -> None:
        with q.lock("/t/lock") as guard:
            counter = q.get("/t/counter")
            guard.put("/t/counter", str(int(counter.text) + 1 if counter else 1))

    with ThreadPoolExecutor(8) as pool:
        list(pool.map(add, range(40)))
    assert [kv.text for kv in q.scan("/t/")] == ["40"]


def test_the_end_of_the_block_reports_a_loss_once(q: quorate.Client) -> None:
    errors: queue.Queue[Exception] = queue.Queue()
    guard = q.lock("/t/lock")
    with pytest.raises(quorate.LockLost, match="/t/lock"), guard:
        q.delete(guard.key)
    guard.close()
    guard.on_lost(errors.put)
    assert isinstance(errors.get(timeout=PATIENCE), quorate.LockLost)


def test_a_loss_does_not_hide_the_error_of_the_block(q: quorate.Client) -> None:
    guard = q.lock("/t/lock")

    def fail() -> None:
        q.delete(guard.key)
        raise KeyError

    with pytest.raises(KeyError), guard:
        fail()


def test_a_released_guard_is_not_lost_but_writes_nothing(q: quorate.Client) -> None:
    with q.campaign("/t/election", "me", wait=0) as leadership:
        assert not leadership.wait_lost(0)
    assert not leadership.wait_lost()
    with pytest.raises(quorate.LockLost, match="closed"):
        leadership.put("/t/a", "")


def test_a_shared_lease_is_renewed_after_its_lock_delays(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    renewed: list[int] = []
    send = Stream.send

    def record(stream: Stream[Any], request: Any) -> None:
        if isinstance(request, KeepAliveRequest):
            renewed.append(request.lease_id)
        send(stream, request)

    def lock(name: str) -> tuple[quorate.Guard, int]:
        guard = q.lock(name, lease=lease, lock_delay=60)
        [delay] = (kv.lease_id for kv in q.scan(f"{name}/") if kv.key != guard.key)
        # The last renewal of the shared lease may be newer than the delay's lease.
        assert delay in renewed
        return guard, delay

    def next_renewal() -> set[int]:
        """The leases that are renewed between the next two renewals of the shared one."""
        renewed.clear()
        eventually(lambda: renewed.count(lease.id) >= 2)
        return set(itertools.takewhile(lambda each: each != lease.id, renewed[renewed.index(lease.id) + 1 :]))

    monkeypatch.setattr(Stream, "send", record)
    with q.lease(6) as lease:
        (first, first_delay), (second, second_delay) = lock("/t/first"), lock("/t/second")
        assert next_renewal() == {first_delay, second_delay}
        q.delete(first.key)
        assert first.wait_lost(PATIENCE)
        assert next_renewal() == {second_delay}
        second.check()
        second.close()
        assert not next_renewal()


def test_locks_and_waits_end_with_their_shared_lease(q: quorate.Client, member: Member) -> None:
    lease = q.lease(60)
    with member.connect() as other, pytest.raises(quorate.InvalidArgument, match="same client"):
        other.lock("/t/first", lease=lease)
    q.lock("/t/first", lease=lease).close()
    lease.check()
    guard = q.lock("/t/first", lease=lease, wait=0)
    with q.lock("/t/second"), ThreadPoolExecutor() as pool:
        waiting = pool.submit(q.lock, "/t/second", lease=lease)
        until_contenders(q, "/t/second", 2)
        lease.close()
        error = waiting.exception(PATIENCE)
    assert isinstance(error, quorate.LeaseLost | quorate.LockLost)
    assert guard.lost


def test_ctrl_c_leaves_the_queue(q: quorate.Client) -> None:
    def interrupt() -> None:
        until_contenders(q, "/t/lock", 2)
        signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    # A shell may start the tests with SIGINT ignored.
    before = signal.signal(signal.SIGUSR1, signal.default_int_handler)
    with contextlib.closing(q.lock("/t/lock")):
        threading.Thread(target=interrupt).start()
        with pytest.raises(KeyboardInterrupt):
            q.lock("/t/lock", ttl=600)
        until_contenders(q, "/t/lock", 1)
    signal.signal(signal.SIGUSR1, before)


def test_ctrl_c_at_a_lock_of_grpc_lets_the_guard_close(member: Member) -> None:
    def is_interrupted(client: quorate.Client, position: int) -> bool:
        exits = itertools.count()

        def interrupt(frame: FrameType, event: str, _: object) -> None:
            if event == "call" and frame.f_code is threading.Condition.__exit__.__code__ and next(exits) == position:
                raise KeyboardInterrupt

        sys.setprofile(interrupt)
        try:
            client.get("/t/a")
        except KeyboardInterrupt:
            return True
        finally:
            sys.setprofile(None)
        return False

    # After a failure, closing this client would hang.
    client = member.connect()
    for position in itertools.count():
        guard = client.lock("/t/lock", ttl=600)
        interrupted = is_interrupted(client, position)
        closing = threading.Thread(target=guard.close, daemon=True)
        closing.start()
        closing.join(PATIENCE)
        assert not closing.is_alive()
        if not interrupted:
            break
    client.close()
    assert position > 0


@pytest.mark.skipif(not hasattr(time, "CLOCK_BOOTTIME"), reason="other systems use the wall clock")
def test_a_sleep_of_the_machine_is_a_final_loss(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    guard = q.lock("/t/lock", ttl=60)
    clock = time.clock_gettime
    monkeypatch.setattr(time, "clock_gettime", lambda name: clock(name) + 60)
    with pytest.raises(quorate.LockLost, match="no renewal"):
        guard.check()
    monkeypatch.undo()
    with pytest.raises(quorate.LockLost):
        guard.close()


def test_each_block_of_one_guard_holds_the_lock(q: quorate.Client) -> None:
    lock = q.lock("/t/lock")

    def enter(_: int) -> int:
        with lock as guard:
            lock.put("/t/a", "")
            assert guard.token == lock.token
            return guard.token

    with ThreadPoolExecutor(4) as pool:
        assert len(set(pool.map(enter, range(8)))) == 8
    with pytest.raises(quorate.LockLost):
        lock.check()
    until_contenders(q, "/t/lock", 0)


def test_no_block_begins_with_a_lost_guard_or_a_closed_lease(q: quorate.Client) -> None:
    guard, lease = q.lock("/t/lock"), q.lease()
    q.delete(guard.key)
    guard.wait_lost()
    lease.close()
    with pytest.raises(quorate.LockLost), guard:
        pytest.fail("the block runs")
    with pytest.raises(quorate.LeaseLost), lease:
        pytest.fail("the block runs")


def test_the_default_owner_is_the_process(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(socket, "gethostname", lambda: "h" * 300)
    with q.lock("/t/lock"):
        [contender] = q.scan("/t/lock/")
    assert f"hh:{os.getpid()}".encode() in contender.value


def test_a_nested_lock_fails_unless_it_is_reentrant_or_shared(q: quorate.Client) -> None:
    with q.lock("/t/lock"), pytest.raises(quorate.InvalidArgument, match="wait for itself"):
        q.lock("/t/lock")
    with q.lock("/t/lock", shared=True), q.lock("/t/lock", shared=True), pytest.raises(quorate.LockBusy):
        q.lock("/t/lock", wait=3600)
    with q.lock("/t/lock"), pytest.raises(quorate.LockBusy, match="wait for itself"):
        q.lock("/t/lock", shared=True, wait=1)
    with q.lock("/t/lock", permits=2), q.lock("/t/lock", permits=2), pytest.raises(quorate.LockBusy, match="itself"):
        q.lock("/t/lock", permits=2, wait=1)
    with q.lock("/t/lock", reentrant=True) as outer, ThreadPoolExecutor() as pool:
        with q.lock("/t/lock", reentrant=True) as inner:
            assert inner.token == outer.token
        assert isinstance(pool.submit(q.lock, "/t/lock", reentrant=True, wait=0).exception(), quorate.LockBusy)
