"""Jobs that run once in the cluster, and a leader that campaigns again."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import inspect
import logging
import time
from collections.abc import Awaitable, Callable
from datetime import tzinfo
from typing import Any, Concatenate, Generic, Literal, ParamSpec, TypeVar, cast

from quorate._callbacks import check_function
from quorate._claims import Claim, process_name
from quorate._errors import Closed, Happened, InvalidArgument, LockBusy, LockLost, QuorateError
from quorate._io import INTERRUPTS, log
from quorate._jobs import Runner, check_slot, is_passing, now_ms, slot_of
from quorate._runs import LastRun, summary_of
from quorate._schedulers import Periods, without_guard
from quorate._traces import leave_trace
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
    """The lock of a job, and the records of its last slot and its last run."""

    def __init__(self, client: Jobs, name: Data, record: str, ttl: Duration) -> None:
        if record not in ("before", "after"):
            raise InvalidArgument(f'record must be "before" or "after", not {record!r}')
        self._client, self._before = client, record == "before"
        self._name, self._ttl = _name_of(name), to_seconds(ttl, "ttl")
        self.name = to_text(self._name)
        self.key, self._run_key = f"{self.name}.slot", f"{self.name}.last-run"
        self.last = 0
        self.called_ms: int | None = None

    def claim(self) -> Claim:
        return Claim(AcquireRequest(name=self._name), self._ttl, None)

    async def is_due(self, slot: int) -> bool:
        record = await self._client.get(self.key)
        self.last = slot_of(record) if record else slot - 1
        return slot > self.last

    async def _due_for_holder(self, guard: Guard, slot: int) -> int | None:
        return slot if await self.is_due(slot) else None

    async def once(self, slot: int, work: Callable[[Guard, int], Awaitable[object]], wait: Duration | None) -> bool:
        limit = to_limit(wait, "wait")
        if not await self.is_due(slot):
            return False
        return await self.run(Guard(await run(self._client._core().claims.take(IO, self.claim(), limit))), slot, work)

    async def run(self, guard: Guard, slot: int, work: Callable[[Guard, int], Awaitable[object]]) -> bool:
        finished = False
        try:
            async with guard:
                if (due := await self._due_for_holder(guard, slot)) is None:
                    return False
                guard.check()
                finished = await self._run_due(guard, due, work)
        except LockLost:
            # The lease may end while the result waits for the cluster. That must not fail a finished job.
            if not finished:
                raise
        return True

    async def _run_due(self, guard: Guard, slot: int, work: Callable[[Guard, int], Awaitable[object]]) -> bool:
        """Returns whether a loss of the lock no longer matters. A record after the work always means success."""
        this = LastRun(str(slot), process_name(), guard.key, now_ms(), called_ms=self.called_ms)
        try:
            await self._note(guard, this)
            if self._before:
                guard.check()
                await guard.put(self.key, str(slot))
            await supervise(guard._resource, lambda: work(guard, slot))
            # A work that was told to stop may have returned early, so no slot is recorded after it.
            guard.check()
            this.result = "ok"
            if not self._before:
                await self._record_success(guard, slot)
        except BaseException as error:
            if this.result != "ok":
                stopped = isinstance(error, asyncio.CancelledError) or (isinstance(error, LockLost) and guard.lost)
                summary = summary_of(error, guard._resource.runtime.secrecy)
                this.result, this.error = ("stopped", None) if stopped else ("failed", summary)
            raise
        finally:
            this.ended_ms = now_ms()
            held = await self._note(guard, this)
        return held or not self._before

    async def _record_success(self, guard: Guard, slot: int) -> None:
        try:
            await guard.put(self.key, str(slot))
        except QuorateError as error:
            if isinstance(error, LockLost) or error.happened is not Happened.NO:
                with contextlib.suppress(QuorateError):
                    if not await self.is_due(slot):
                        return
            raise

    async def _note(self, guard: Guard, this: LastRun) -> bool:
        """Returns False if the lock is lost."""
        try:
            await guard.put(self._run_key, this.to_json())
        except LockLost:
            return False
        except QuorateError as error:
            self._tolerate(error)
        return True

    def _tolerate(self, error: QuorateError) -> None:
        if error._is_outage or isinstance(error, Closed):
            log.debug("the job %s goes on without the key %s: %s", self.name, self._run_key, error)
        elif self.name not in (warned := self._client._core().warned_jobs):
            warned.append(self.name)
            log.warning("the job %s goes on without the key %s: %s", self.name, self._run_key, error)

    async def _last_run(self) -> LastRun | None:
        try:
            stored = await self._client.get(self._run_key)
        except QuorateError as error:
            self._tolerate(error)
            return None
        return LastRun.parse(stored.value) if stored else None

    async def _run_of(self, slot: int) -> LastRun | None:
        last = await self._last_run()
        return last if last and last.slot == str(slot) else None

    async def log_skip(self, slot: int) -> LastRun | None:
        """Returns the last run, if it has this slot."""
        last = await self._run_of(slot)
        if last and last.fault and self._before:
            log.warning("the job %s skips the slot %d, which did not succeed: %s", self.name, slot, last.fault)
        else:
            log.info("the job %s skips the slot %d, because its record is %d", self.name, slot, self.last)
        return last

    async def _fault_of(self, slot: int, last: LastRun) -> str | None:
        # A record after the work shows its success, whatever the last run says.
        if not self._before:
            return None
        if last.result == "running" and last.key:
            with contextlib.suppress(QuorateError):
                # The holder may have finished since the first read.
                if not await self._client.get(last.key) and (again := await self._run_of(slot)):
                    return "its holder was lost, and left no result" if again == last else again.fault
        return last.fault


class _ScheduledCall(_Slots):
    """One call of `once_per`. Its slot depends on the last run, so it chooses again under the lock."""

    called_ms: int

    def __init__(self, client: Jobs, name: Data, record: str, ttl: Duration, periods: Periods) -> None:
        super().__init__(client, name, record, ttl)
        self._periods, self.called_ms = periods, now_ms()
        self._slot = self._early_ms = 0

    async def choose(self) -> int:
        last, record = await self._last_run(), await self._client.get(self.key)
        recorded = slot_of(record) if record else None
        self._slot, self._early_ms = self._periods.choose(self.called_ms, process_name(), last, recorded)
        return self._slot

    async def _due_for_holder(self, guard: Guard, slot: int) -> int | None:
        due = await super()._due_for_holder(guard, await self.choose())
        if due is not None and self._early_ms:
            await _sleep_until(guard, min(self.called_ms, now_ms()) + self._early_ms)
        return due

    async def report_skip(self) -> None:
        """A scheduler takes a return for a success, so this raises if the slot had none."""
        slot = self._slot
        if not (last := await self.log_skip(slot)):
            return
        if last.began_ms is not None and self._periods.lacks_zone(now_ms() - last.began_ms):
            log.warning(
                "the job %s skips a call that comes almost a period after its last run, but in the same period of UTC; "
                "pass the time zone of the scheduler to once_per as zone=",
                self.name,
            )
        if fault := await self._fault_of(slot, last):
            raise QuorateError(
                f"the slot {slot} of the job {self.name} did not succeed: {fault}; it is recorded, and does not run "
                'again. With record="after", a slot runs at least once'
            )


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
                    self._log(runner, slot, error)
            await _pause(runner, min(self._left(slot), _PAUSE_S))

    def _log(self, runner: Runner, slot: int, error: Exception) -> None:
        event, secrecy = f"the job {runner.name} has failed in the slot {slot}", runner.runtime.secrecy
        was_stopped = isinstance(error, LockLost | Closed)
        if isinstance(error, QuorateError) and slot != self._settled:
            # The work has not begun, so the error is the library's own.
            runner.complain(error)
        elif isinstance(error, QuorateError) and (error._is_outage or was_stopped):
            level = logging.DEBUG if was_stopped and runner.stopped else logging.WARNING
            log.log(level, "%s: %s", event, secrecy.describe(error))
        else:
            secrecy.log_with_stack(logging.ERROR, event, error)

    def _left(self, slot: int) -> float:
        return (slot + self._period_ms - now_ms()) / 1000

    async def _attempt(self, runner: Runner, slot: int) -> None:
        slots = self._slots
        if await slots.is_due(slot) and (left := self._left(slot)) > 0:
            claim = slots.claim()
            try:
                with claim.trace.waiting():
                    guard = Guard(await run(runner.runtime.open(IO, runner.acquire(claim, left))))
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
        if missed := (slot - self._slots.last - 1) // self._period_ms:
            log.warning("the job %s has missed %d slot%s", self._slots.name, missed, "s" * (missed > 1))
        await self._work(guard, slot)


def _name_of(name: Data) -> bytes:
    checked = to_bytes(name, "name")
    if not checked or checked.endswith(b"/"):
        raise InvalidArgument(f'the name of a job must not be empty or end with "/"; it is {name!r}')
    return checked


async def _pause(runner: Runner, seconds: float) -> None:
    if await run(IO.until(runner.signal, lambda: runner.stopped, seconds)):
        raise Closed(f"the job {runner.name} is closed")


async def _sleep_until(guard: Guard, time_ms: int) -> None:
    """Ends early if the holder must stop."""
    grip = guard._resource
    await run(IO.until(grip.signal, lambda: grip.error, (time_ms - now_ms()) / 1000))


async def _lead(runner: Runner, claim: Callable[[], Claim], work: Callable[[Leadership], Awaitable[T]]) -> T:
    warned = False
    while True:
        try:
            hold = await run(runner.runtime.open(IO, runner.acquire(claim(), None)))
        except QuorateError as error:
            if error.reason in ("INVALID_ARGUMENT", "TOO_LARGE"):
                raise
            runner.complain(error)
        else:
            runner.recovered()
            leadership, contact, began = Leadership(hold), hold.caller.contact, time.monotonic()
            try:
                result = await supervise(hold, functools.partial(work, leadership))
                leadership.check()
                return result
            except Exception as error:
                failure, loss, ended = error, hold.loss(), time.monotonic()
                passing = is_passing(error) or contact.had_outage(hold.claim.ttl)
            finally:
                with contextlib.suppress(LockLost):
                    await leadership.close()
            if loss:
                runner.complain(loss)
            # The work's own timeout may be so short that only the resignation meets the outage.
            elif not passing and contact.attempt_failed_at < ended:
                raise failure
            elif not warned or ended - began > hold.claim.ttl + hold.caller.timeout:
                # A term that outlasts a failing call by a TTL ends a series of failures.
                warned = True
                summary = summary_of(failure, runner.runtime.secrecy)
                log.warning("the leader of %s campaigns again after an error: %s", runner.name, summary)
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
            name: The name of the lock. The key `<name>.slot` records the last slot, and `<name>.last-run` its result.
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
        slots = _Slots(self, name, record, ttl)
        if not (ran := await slots.once(slot, work, wait)):
            await slots.log_skip(slot)
        return ran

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

        A slot is the start of its period, in milliseconds since the Unix epoch. Missed slots are not made up. They
        and errors are logged, and the job goes on.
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
        work, and campaigns again. It also does so if the work fails through an outage, a lost lock or lease, or a
        refused login, or with any error within `ttl` after an outage.

        If the work returns or fails otherwise, the job resigns, logs that it has ended for good, and sets `Job.result`.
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
            leave_trace()
            try:
                runner.result = await body(runner)
            except BaseException as error:
                runner.finish(error)
                if isinstance(error, INTERRUPTS):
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
        zone: tzinfo | str | None = None,
        skew: Duration = 0,
        record: Literal["before", "after"] = "before",
        wait: Duration | None = None,
        ttl: Duration = 10,
    ) -> Callable[[Callable[Concatenate[Guard, int, P], Awaitable[T]]], Callable[P, Awaitable[T | None]]]:
        """Decorates a function that a scheduler calls on several machines, so that it runs once in each period.

        The function gets the guard and the slot before its other arguments, but after `self` or `cls`. A skipped call
        returns None. It raises `QuorateError` instead if the run of its slot has failed, or was stopped or lost.

        Slots are those of `every`. With `zone`, such as "Europe/London", periods of more than an hour follow the local
        clock: a daily slot is the local date at 00:00 UTC. A call up to `skew` before a period counts for that period:
        set it if another machine's clock starts the call, as with Celery's beat. For the other arguments, see `once`.

        Hosts that call on both sides of a period's end share one run. A call may wait up to 15 s for its period.
        """
        skew_ms = round(to_seconds(skew, "skew", zero=True) * 1000)
        periods = Periods(to_millis(to_seconds(period, "period")), zone, skew_ms)

        def decorate(function: Any) -> Any:
            if isinstance(function, classmethod | staticmethod):
                return type(function)(decorate(function.__func__))
            check_function(IO, function, "job")
            signature, position = without_guard(inspect.signature(function))

            @functools.wraps(function)
            async def scheduled(*arguments: object, **keywords: object) -> object:
                before, after, results = arguments[:position], arguments[position:], list[object]()

                async def work(guard: Guard, slot: int) -> None:
                    results.append(await function(*before, guard, slot, *after, **keywords))

                call = _ScheduledCall(self, name, record, ttl, periods)
                if await call.once(await call.choose(), work, wait):
                    return results[0]
                await call.report_skip()
                return None

            # Schedulers compare the arguments of a job with its signature.
            cast("Any", scheduled).__signature__ = signature
            return scheduled

        return decorate
