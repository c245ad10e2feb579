"""`once_per` on hosts whose calls for one tick lie on both sides of the end of a period."""

import asyncio
import contextlib
import random
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

import quorate
from quorate._plain import _jobs
from quorate.testing import Member
from support import HOUR_MS

DAY_MS = 24 * HOUR_MS


class Hosts:
    """Calls one job in simulated time. The period is 30 s, unless a test sets another."""

    def __init__(self, q: quorate.Client, clock: list[int]) -> None:
        self.q, self.clock = q, clock
        self.name, self.period_ms = "/t/job", 30_000

    def call(self, host: str, at_ms: int, work: Callable[[], object] = lambda: None, **options: Any) -> int | None:
        """Returns the slot that has run. Each call has its own process, as with the workers of Celery."""

        def job(_: quorate.Guard, slot: int) -> int:
            assert self.clock[-1] + 1000 * options.get("skew", 0) >= slot
            work()
            return slot

        self.clock.append(at_ms)
        with mock.patch.object(_jobs, "process_name", return_value=f"{host}:{len(self.clock)}"):
            return self.q.once_per(self.name, self.period_ms / 1000, **options)(job)()

    def slots(self, calls: str, **options: Any) -> list[int | None]:
        """Takes calls such as "a25 b36", and returns their slots. Both are in seconds."""
        slots = [self.call(each[0], int(each[1:]) * 1000, **options) for each in calls.split()]
        return [slot and slot // 1000 for slot in slots]


@pytest.fixture
def hosts(q: quorate.Client, clock: list[int], monkeypatch: pytest.MonkeyPatch) -> Hosts:
    monkeypatch.setattr(_jobs, "_sleep_until", lambda _, time_ms: clock.append(max(clock[-1], time_ms)))
    return Hosts(q, clock)


def test_each_tick_runs_once_wherever_its_calls_lie(hosts: Hosts) -> None:
    rng = random.Random(9)
    for case in range(6):
        hosts.name, hosts.period_ms = f"/t/job{case}", rng.choice([1000, 30_000, HOUR_MS, DAY_MS])
        # Wide calls need a host that is always early. Narrow ones may all fall on either side of the period's end.
        is_wide, record = rng.random() < 0.5, rng.choice(["before", "after"])
        spread_ms = min(hosts.period_ms * 2 // 5, 900_000 if is_wide else 15_000)
        first_ms = 20_000 * DAY_MS - rng.randint(0, spread_ms)
        for tick in range(5):
            delays = [0] * is_wide + rng.sample([0, spread_ms, rng.randint(0, spread_ms)], rng.randint(1, 2))
            times = [first_ms + tick * hosts.period_ms + delay for delay in delays]
            slots = [hosts.call(*each, record=record) for each in zip(rng.sample("abc", 3), times, strict=False)]
            ran = [slot % hosts.period_ms for slot in slots if slot is not None]
            assert ran == [0], (case, hosts.period_ms, times, slots)


@pytest.mark.parametrize(
    ("calls", "slots"),
    [
        ("a25 b36 a55 b66", [0, None, 30, None]),
        ("a25 b66 a85 b96 a115", [0, 60, 90, None, 120]),  # Host a misses a tick.
        ("a0 a59 a60 a90", [0, 30, 60, 90]),  # One call of a single host is late.
        ("a25 a61 a85 a115", [0, 60, 90, 120]),
        ("a25 b38", [0, 30]),  # These calls are too far apart for one tick.
    ],
)
def test_the_slots_of_calls(hosts: Hosts, calls: str, slots: list[int | None]) -> None:
    assert hosts.slots(calls) == slots


def test_skew_moves_only_the_end_of_the_period(hosts: Hosts) -> None:
    assert hosts.slots("a20 b31 b61 a80", skew=5) == [0, None, 60, 90]


@pytest.mark.parametrize(
    ("failed", "calls", "slots"),
    [
        ("a25", "a31 b36 a55", [0, None, 30]),
        ("a25", "b36 a38 a55", [0, None, 30]),
        ("a25 b36 b45", "a55", [30]),
        ("a0", "a20 a30", [0, 30]),
    ],
)
def test_retries_leave_the_next_tick_open(hosts: Hosts, failed: str, calls: str, slots: list[int | None]) -> None:
    for call in failed.split():
        with pytest.raises(OSError, match="full"):
            hosts.slots(call, work=mock.Mock(side_effect=OSError("full")), record="after")
    assert hosts.slots(calls, record="after") == slots


def test_a_failed_run_of_the_tick_is_no_success(hosts: Hosts) -> None:
    with contextlib.suppress(OSError):
        hosts.slots("a25", work=mock.Mock(side_effect=OSError))
    with pytest.raises(quorate.QuorateError, match=r"the slot 0 .* did not succeed"):
        hosts.slots("b36")


def before_the_lock(monkeypatch: pytest.MonkeyPatch, event: Callable[[], object]) -> None:
    """Lets something happen between the first reads of the next call and its lock."""
    claim = _jobs._Slots.claim

    def delayed(slots: Any) -> Any:
        monkeypatch.setattr(_jobs._Slots, "claim", claim)
        event()
        return claim(slots)

    monkeypatch.setattr(_jobs._Slots, "claim", delayed)


def test_the_holder_of_the_lock_chooses_again(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    before_the_lock(monkeypatch, lambda: hosts.slots("a29"))
    assert hosts.slots("b30 a59") == [None, 30]


def test_a_run_that_has_waited_does_not_replace_the_next_tick(hosts: Hosts, monkeypatch: pytest.MonkeyPatch) -> None:
    before_the_lock(monkeypatch, lambda: hosts.clock.append(58_000))
    assert hosts.slots("a30 b60") == [30, 60]


@pytest.mark.usefixtures("q")
def test_an_early_call_of_asyncio_waits_for_its_period(member: Member, clock: list[int]) -> None:
    async def main() -> None:
        async with member.connect_aio() as q:

            @q.once_per("/t/job", 30)
            async def job(_: quorate.aio.Guard, slot: int) -> int:
                return slot

            clock.append(30_000)
            assert await job() == 30_000
            clock.append(59_800)
            began = asyncio.get_running_loop().time()
            assert await job() == 60_000
            assert asyncio.get_running_loop().time() - began > 0.19

    asyncio.run(main())
