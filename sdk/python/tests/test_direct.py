"""Locks that the plain form takes and releases on the caller's thread."""

import contextlib
import contextvars
import gc
import itertools
import signal
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import FrameType
from typing import Any

import pytest

import quorate
from quorate._connection import Connection
from quorate._direct import Direct
from quorate._errors import Failure
from quorate._io import complete
from quorate.testing import Member
from support import PATIENCE, eventually, until_contenders

LONG_TTL = 600


@pytest.fixture
def no_ticks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each hold stays new, however busy the machine is."""
    monkeypatch.setattr(Direct, "_keep_ticking", lambda _: None)


def fail_once(monkeypatch: pytest.MonkeyPatch, name: str, error: BaseException, *, sends: bool) -> None:
    send, errors = Connection.send, [error]

    async def faulty(connection: Connection, io: Any, method: Any, *rest: Any) -> Any:
        if method.name != name or not errors:
            return await send(connection, io, method, *rest)
        if sends:
            await send(connection, io, method, *rest)
        raise errors.pop()

    monkeypatch.setattr(Connection, "send", faulty)


@pytest.mark.usefixtures("no_ticks")
def test_a_short_hold_is_two_calls_of_its_thread(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    send, calls = Connection.send, []

    def record(connection: Connection, io: Any, method: Any, *rest: Any) -> Any:
        if method.name != "Admin/Status":
            calls.append((method.name, threading.current_thread()))
        return send(connection, io, method, *rest)

    monkeypatch.setattr(Connection, "send", record)
    with q.lock("/t/lock", ttl=LONG_TTL):
        pass
    assert calls == [(name, threading.current_thread()) for name in ("Lock/Acquire", "Lease/Revoke")]
    assert not list(q.scan("/t/lock/"))


@pytest.mark.usefixtures("no_ticks")
@pytest.mark.parametrize("learn", [lambda guard: guard.close(), lambda guard: guard.put("/t/a", "")])
def test_a_new_hold_reports_its_loss(q: quorate.Client, learn: Callable[[quorate.Guard], None]) -> None:
    guard = q.lock("/t/lock", ttl=LONG_TTL)
    q.delete(guard.key)
    with pytest.raises(quorate.LockLost):
        learn(guard)
    assert guard.lost


def test_the_loop_renews_and_watches_a_longer_hold(q: quorate.Client) -> None:
    guard = q.lock("/t/lock", ttl=LONG_TTL)
    eventually(lambda: q._core().keeper.leases)
    q.delete(guard.key)
    assert guard.wait_lost(PATIENCE)


def test_a_long_wait_is_monitored_until_its_grant(q: quorate.Client) -> None:
    monitors = q._core().claims._monitors
    with ThreadPoolExecutor() as pool:
        with q.lock("/t/lock", ttl=LONG_TTL):
            waiting = pool.submit(q.lock, "/t/lock", ttl=LONG_TTL)
            until_contenders(q, "/t/lock", 2)
            eventually(lambda: monitors)
        waiting.result(PATIENCE).close()
    eventually(lambda: not monitors)


@pytest.mark.usefixtures("no_ticks")
def test_a_closing_client_ends_a_blocked_wait_and_a_new_hold(q: quorate.Client, member: Member) -> None:
    with q.lock("/t/taken", ttl=LONG_TTL), ThreadPoolExecutor() as pool, member.connect() as other:
        guard = other.lock("/t/free", ttl=LONG_TTL)
        waiting = pool.submit(other.lock, "/t/taken", ttl=LONG_TTL)
        until_contenders(q, "/t/taken", 2)
        other.close()
        assert len(list(q.scan("/t/"))) == 1
        assert isinstance(waiting.exception(PATIENCE), quorate.Closed)
        assert guard.lost


def test_the_loop_repeats_an_unanswered_first_attempt(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    fail_once(monkeypatch, "Lock/Acquire", Failure("lost", happened=quorate.Happened.UNKNOWN), sends=True)
    with q.lock("/t/lock", ttl=LONG_TTL, wait=PATIENCE) as guard:
        assert [kv.key for kv in q.scan("/t/lock/")] == [guard.key]


@pytest.mark.usefixtures("no_ticks")
@pytest.mark.parametrize(("name", "sends"), [("Lock/Acquire", True), ("Lease/Revoke", False)])
def test_ctrl_c_leaves_no_contender(q: quorate.Client, monkeypatch: pytest.MonkeyPatch, name: str, sends: bool) -> None:
    fail_once(monkeypatch, name, KeyboardInterrupt(), sends=sends)
    with pytest.raises(KeyboardInterrupt):
        q.lock("/t/lock", ttl=LONG_TTL).close()
    until_contenders(q, "/t/lock", 0)


def test_ctrl_c_withdraws_a_call_that_grpc_keeps(q: quorate.Client, monkeypatch: pytest.MonkeyPatch) -> None:
    send, kept = Connection.send, []

    async def overtaken(connection: Connection, io: Any, method: Any, *rest: Any) -> Any:
        if method.name == "Lock/Acquire":
            kept.append(send(connection, io, method, *rest))
            raise KeyboardInterrupt
        answer = await send(connection, io, method, *rest)
        if method.name == "Lock/Release" and kept:
            grants.append(complete(kept.pop()))
        return answer

    grants: list[Any] = []
    monkeypatch.setattr(Connection, "send", overtaken)
    with pytest.raises(KeyboardInterrupt):
        q.lock("/t/lock", ttl=LONG_TTL)
    eventually(lambda: grants)
    until_contenders(q, "/t/lock", 0)


def interrupt_call(number: int, work: Callable[[], None]) -> str | None:
    """Raises as a signal handler does, at the start of the library's function with this number. Returns its name."""
    calls, package, place = itertools.count(), str(Path(quorate.__file__).parent), []

    def profile(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_filename.startswith(package) and next(calls) == number:
            place.append(f"{Path(frame.f_code.co_filename).name}:{frame.f_code.co_name}")
            raise KeyboardInterrupt

    sys.setprofile(profile)
    try:
        with contextlib.suppress(KeyboardInterrupt):
            # The blocks that stay open in a context would add calls to each later run.
            contextvars.Context().run(work)
    finally:
        sys.setprofile(None)
    return place[0] if place else None


# An interrupt can leave a coroutine that has not begun.
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited", "ignore::pytest.PytestUnraisableExceptionWarning")
@pytest.mark.parametrize("options", [{}, {"reentrant": True}])
def test_ctrl_c_in_any_function_leaves_no_hold(q: quorate.Client, member: Member, options: dict[str, Any]) -> None:
    # No code of the library can catch an error at the very start of these.
    inherent = {"_guards.py:__enter__", "_guards.py:__exit__"}
    places: list[str] = []

    def work() -> None:
        with client.lock(f"/t/{len(places)}", ttl=LONG_TTL, **options):
            pass

    def held() -> set[str]:
        return {places[int(kv.key.split("/")[2])] for kv in q.scan("/t/")}

    with quorate.connect(member.endpoint, shutdown_wait=0) as client:
        work()
        while place := interrupt_call(len(places), work):
            places.append(place)
            assert len(places) < 2000
        assert len(places) > 50
        eventually(lambda: held() <= inherent)
    gc.collect()


FORK_IN_HANDLER = """
import os, signal, sys, quorate
from quorate import _fork

# A fork that waits for its own thread outlasts the test's patience.
_fork._LEAVE_WITHIN_S = 3600

def fork(*_):
    if not os.fork():
        os._exit(0)
    print("forked", flush=True)

signal.signal(signal.SIGUSR1, fork)
with quorate.connect(sys.argv[1]) as q, q.lock(sys.argv[2]):
    print("held", flush=True)
"""


def test_a_signal_handler_can_fork_during_a_wait(q: quorate.Client, member: Member) -> None:
    name = "/t/fork"
    guard = q.lock(name)
    command = [sys.executable, "-c", FORK_IN_HANDLER, member.endpoint, name]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as waiter, ThreadPoolExecutor() as pool:
        try:
            assert waiter.stdout
            until_contenders(q, name, 2)
            waiter.send_signal(signal.SIGUSR1)
            assert pool.submit(waiter.stdout.readline).result(PATIENCE) == "forked\n"
            guard.close()
            assert pool.submit(waiter.stdout.readline).result(PATIENCE) == "held\n"
        finally:
            waiter.kill()
