"""Jobs that run once in the cluster, and a leader that campaigns again."""

from __future__ import annotations

import contextlib
import functools
import inspect
from collections.abc import Awaitable, Callable
from typing import Any, Concatenate, Generic, Literal, ParamSpec, TypeVar

from quorate._callbacks import check_function
from quorate._claims import Claim
from quorate._errors import Closed, InvalidArgument, LockBusy, LockLost, QuorateError
from quorate._io import log
from quorate._jobs import Runner, check_slot, now_ms, slot_of
from quorate._types import Data, Duration, to_bytes, to_limit, to_millis, to_seconds, to_text
from quorate._wire.election_pb2 import CampaignRequest
from quorate._wire.lock_pb2 import AcquireRequest

from ._guards import Guard, Leadership
from ._handles import Handle
from ._keys import Keys
from ._mode import IO, opens, run, start, supervise

T = TypeVar("T")
P = ParamSpec("P")

# The pause after an error. A job also reads the wall clock this often, because the clock may step.
_PAUSE_S = 0.5
# A record that is ahead by more than this and a period comes from a wrong clock.
_FUTURE_MS = 60_000


class Job(Handle[Runner], Generic[T]):
    """A job in the background. In `quorate` it has a thread, and in `quorate.aio` a task on the caller's loop."""

    async def result(self, timeout: Duration | None = None) -> T:
        """Waits for the end of the job. For `lead`, it returns the result of the work, or raises its error.

        Raises:
            TimeoutError: The job still runs after `timeout`.
            Closed: The job or the client was closed.
        """
        runner = self._resource
        runner.refuse_inherited()
        if not await run(IO.until(runner.signal, lambda: runner.finished, to_limit(timeout, "timeout"))):
            raise TimeoutError(f"the job {runner.name} still runs after the timeout of {timeout}")
        if runner.raised:
            raise runner.raised
        result: T = runner.result
        return result

    async def close(self) -> None:
        """Stops the job, signals its work, and waits up to `shutdown_wait`. The lock is held until the work ends."""
        runner = self._resource
        await super().close()
        if runner.hold and not (runner.hold.released or runner.inherited or runner.is_own_work()):
            await run(IO.until(runner.signal, lambda: runner.finished, runner.shutdown_wait))


class _Slots:
    """The lock of a job, and the record of its last slot."""

    def __init__(self, client: Jobs, name: Data, record: str, ttl: Duration) -> None:
        if record not in ("before", "after"):
            raise InvalidArgument(f'record must be "before" or "after", not {record!r}')
        self._client, self._before = client, record == "before"
        self._name, self._ttl = _name_of(name), to_seconds(ttl, "ttl")
        self.key = to_text(self._name) + ".slot"
        self.last = 0

    def claim(self) -> Claim:
        return Claim(AcquireRequest(name=self._name), self._ttl, None)

    async def is_due(self, slot: int) -> bool:
        record = await self._client.get(self.key)
        self.last = slot_of(record) if record else slot - 1
        return slot > self.last

    async def run(self, guard: Guard, slot: int, work: Callable[[Guard, int], Awaitable[object]]) -> bool:
        async with guard:
            if not await self.is_due(slot):
                return False
            guard.check()
            if self._before:
                await guard.put(self.key, str(slot))
            await supervise(guard._resource, lambda: work(guard, slot))
            if not self._before:
                # A work that was told to stop may have returned early, so its slot stays open.
                guard.check()
                await guard.put(self.key, str(slot))
        return True


class _Schedule:
    """The loop of `every`."""

    def __init__(self, slots: _Slots, period_ms: int, work: Callable[[Guard, int], Awaitable[object]]) -> None:
        self._slots, self._period_ms, self._work = slots, period_ms, work
        # The last slot that needs no further attempt by this client.
        self._settled: int | None = None
        self._warned = False

    async def run(self, runner: Runner) -> None:
        while True:
            slot = now_ms() // self._period_ms * self._period_ms
            if slot != self._settled:
                try:
                    await self._attempt(runner, slot)
                    self._settled = slot
                    runner.recovered()
                except Exception as error:
                    # After an error of the work itself, the slot is settled.
                    if isinstance(error, QuorateError) and (
                        slot != self._settled or error._is_outage or isinstance(error, LockLost | Closed)
                    ):
                        runner.complain(error)
                    else:
                        log.exception("the job %s has failed in the slot %d", runner.name, slot)
            await _pause(runner, min(self._left(slot), _PAUSE_S))

    def _left(self, slot: int) -> float:
        return (slot + self._period_ms - now_ms()) / 1000

    async def _attempt(self, runner: Runner, slot: int) -> None:
        slots = self._slots
        if await slots.is_due(slot) and (left := self._left(slot)) > 0:
            try:
                guard = Guard(await run(runner.runtime.open(IO, runner.acquire(slots.claim(), left))))
            except LockBusy:
                return
            if self._left(slot) > 0:
                await slots.run(guard, slot, self._begin)
            else:
                await guard.close()
        elif slots.last > now_ms() + self._period_ms + _FUTURE_MS and not self._warned:
            self._warned = True
            log.warning("the record %s is far in the future, so its job waits; check the clocks", slots.key)

    async def _begin(self, guard: Guard, slot: int) -> None:
        self._settled = slot
        await self._work(guard, slot)


def _name_of(name: Data) -> bytes:
    checked = to_bytes(name, "name")
    if not checked or checked.endswith(b"/"):
        raise InvalidArgument(f'the name of a job must not be empty or end with "/"; it is {name!r}')
    return checked


async def _pause(runner: Runner, seconds: float) -> None:
    if await run(IO.until(runner.signal, lambda: runner.stopped, seconds)):
        raise Closed(f"the job {runner.name} is closed")


async def _lead(runner: Runner, claim: Callable[[], Claim], work: Callable[[Leadership], Awaitable[T]]) -> T:
    while True:
        try:
            hold = await run(runner.runtime.open(IO, runner.acquire(claim(), None)))
        except QuorateError as error:
            if error.reason in ("INVALID_ARGUMENT", "TOO_LARGE"):
                raise
            runner.complain(error)
        else:
            runner.recovered()
            leadership = Leadership(hold)
            try:
                result = await supervise(hold, functools.partial(work, leadership))
                leadership.check()
                return result
            except Exception:
                if not (loss := hold.loss()):
                    raise
                runner.complain(loss)
            finally:
                with contextlib.suppress(LockLost):
                    await leadership.close()
        await _pause(runner, _PAUSE_S)


class Jobs(Keys):
    async def once(
        self,
        name: Data,
        slot: int,
        work: Callable[[Guard, int], Awaitable[object]],
        *,
        record: Literal["before", "after"] = "before",
        wait: Duration | None = None,
        ttl: Duration = 10,
    ) -> bool:
        """Runs `work(guard, slot)`, unless any client has run this slot or a later one. Returns whether it ran.

        At a loss of the lock, `guard.check()` fails, and `quorate.aio` cancels the work.

        Args:
            name: The name of the lock. The key `<name>.slot` records the last slot.
            slot: A number that rises from run to run, such as the time at which the run is due.
            work: The function. Its error is raised.
            record: Write the record "before" the work (at most once), or "after" its success (at least once).
            wait: The longest wait for the lock.
            ttl: The lock is free again this long after the holder has died.

        Raises:
            LockBusy: Others held the lock until `wait` was over.
            LockLost: The lock was lost. The work may have run.
        """
        check_slot(slot)
        check_function(IO, work, "work")
        slots, limit = _Slots(self, name, record, ttl), to_limit(wait, "wait")
        if not await slots.is_due(slot):
            return False
        return await slots.run(Guard(await run(self._core().claims.take(IO, slots.claim(), limit))), slot, work)

    @opens
    async def every(
        self,
        name: Data,
        period: Duration,
        work: Callable[[Guard, int], Awaitable[object]],
        *,
        record: Literal["before", "after"] = "before",
        ttl: Duration = 10,
    ) -> Job[None]:
        """Calls `once` in each period, in the background, beginning with the current one.

        A slot is the start of its period, in milliseconds since the Unix epoch. Missed slots are not made up. Errors
        are logged, and the job goes on.
        """
        check_function(IO, work, "work")
        schedule = _Schedule(_Slots(self, name, record, ttl), to_millis(to_seconds(period, "period")), work)
        return await self._start(name, schedule.run)

    @opens
    async def lead(
        self, name: Data, value: Data, work: Callable[[Leadership], Awaitable[T]], *, ttl: Duration = 10
    ) -> Job[T]:
        """Campaigns in the background, and runs `work(leadership)` whenever the caller leads.

        At a loss, `leadership.check()` fails, and `quorate.aio` cancels the work. The job waits for the end of the
        work, and campaigns again. If the work ends while it leads, the job resigns and ends: see `Job.result`.
        """
        check_function(IO, work, "work")
        election, announced, seconds = _name_of(name), to_bytes(value, "value"), to_seconds(ttl, "ttl")

        def claim() -> Claim:
            return Claim(CampaignRequest(name=election, value=announced), seconds, None)

        return await self._start(name, lambda runner: _lead(runner, claim, work))

    async def _start(self, name: Data, body: Callable[[Runner], Awaitable[T]]) -> Job[T]:
        core = self._core()
        runner = await run(core.runtime.open(IO, core.new_runner(to_text(to_bytes(name)))))

        async def main() -> None:
            try:
                runner.result = await body(runner)
            except BaseException as error:
                runner.finish(error)
                if not isinstance(error, Exception):
                    raise
            else:
                runner.finish(None)

        start(core.runtime, main)
        return Job(runner)

    def once_per(
        self,
        name: Data,
        period: Duration,
        *,
        skew: Duration = 0,
        record: Literal["before", "after"] = "before",
        wait: Duration | None = None,
        ttl: Duration = 10,
    ) -> Callable[[Callable[Concatenate[Guard, int, P], Awaitable[T]]], Callable[P, Awaitable[T | None]]]:
        """Decorates a function that a scheduler calls on several machines, so that it runs once in each period.

        The function gets the guard and the slot before its other arguments. A skipped call returns None. Slots are
        those of `every`. A call up to `skew` before a period counts for that period: set it if another machine's
        clock starts the call, as with Celery's beat. The other arguments are those of `once`.
        """
        period_ms, skew_ms = to_millis(to_seconds(period, "period")), round(to_seconds(skew, "skew", zero=True) * 1000)

        def decorate(function: Callable[Concatenate[Guard, int, P], Awaitable[T]]) -> Callable[P, Awaitable[T | None]]:
            check_function(IO, function, "job")

            async def scheduled(*arguments: P.args, **keywords: P.kwargs) -> T | None:
                results: list[T] = []

                async def work(guard: Guard, slot: int) -> None:
                    results.append(await function(guard, slot, *arguments, **keywords))

                slot = (now_ms() + skew_ms) // period_ms * period_ms
                return results[0] if await self.once(name, slot, work, record=record, wait=wait, ttl=ttl) else None

            # Schedulers compare the arguments of a job with its signature.
            signature = inspect.signature(function)
            wrapper: Any = functools.update_wrapper(scheduled, function)
            wrapper.__signature__ = signature.replace(parameters=list(signature.parameters.values())[2:])
            return scheduled

        return decorate
