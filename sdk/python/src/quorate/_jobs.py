"""The part of jobs that is the same for threads and tasks: slots, their record, and the means to stop a job."""

from __future__ import annotations

import asyncio
import logging
import re
import time
from typing import Any

from quorate._claims import Claim, Claims
from quorate._errors import Closed, InvalidArgument, Kind, LockBusy, QuorateError
from quorate._holds import Hold
from quorate._io import log
from quorate._runs import summary_of
from quorate._runtime import Resource
from quorate._scopes import enclosing
from quorate._types import KeyValue

_SLOTS = range(-(1 << 63), 1 << 63)


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def check_slot(slot: int) -> None:
    if type(slot) is not int or slot not in _SLOTS:
        raise InvalidArgument(f"the slot must be an integer of 64 bits, not {slot!r}")


def slot_of(record: KeyValue) -> int:
    if not re.fullmatch(rb"[-+]?[0-9]{1,19}", record.value.strip()) or int(record.value) not in _SLOTS:
        raise InvalidArgument(f"the record {record.key} of the job is no number; correct or delete the key")
    return int(record.value)


def is_passing(error: BaseException) -> bool:
    """Whether an error is, wraps or groups one that a new term of a leader can cure."""
    pending: list[object] = [error]
    seen = set[int]()
    while pending:
        if not isinstance(each := pending.pop(), BaseException) or id(each) in seen:
            continue
        seen.add(id(each))
        if isinstance(each, QuorateError) and _is_curable(each):
            return True
        pending += [each.__cause__, None if each.__suppress_context__ else each.__context__, *each.args]
        # Python 3.10 has groups only from a package.
        if isinstance(grouped := getattr(each, "exceptions", None), tuple | list):
            pending += grouped
    return False


def _is_curable(error: QuorateError) -> bool:
    is_temporary = error.kind in (Kind.RETRY, Kind.RETRY_SAME_ID) and not isinstance(error, LockBusy)
    return is_temporary or error.kind is Kind.REACQUIRE or error.reason == "UNAUTHENTICATED"


class Runner(Resource):
    """Takes the locks of a background job. Its end cancels the wait, and signals the work."""

    def __init__(self, claims: Claims, name: str, shutdown_wait: float) -> None:
        super().__init__(claims.caller.runtime)
        self.name, self.shutdown_wait, self._claims = name, shutdown_wait, claims
        self.hold: Hold | None = None
        self.finished = False
        self.result: Any = None
        self.raised: BaseException | None = None
        self._waiting: asyncio.Task[Any] | None = None
        self._complaint: object = None

    @property
    def stopped(self) -> bool:
        return self.closed or self.runtime.closing or self.inherited

    def is_own_work(self) -> bool:
        return any(scope.hold is self.hold for scope in enclosing())

    async def acquire(self, claim: Claim, wait: float | None) -> Hold:
        self.require_open()
        self._waiting = asyncio.current_task()
        try:
            self.hold = await self._claims.acquire(claim, wait)
        finally:
            self._waiting = None
        return self.hold

    def stop(self) -> None:
        if self._waiting:
            self._waiting.cancel()
        if self.hold:
            self.hold.dismiss("its job was closed")

    def complain(self, error: QuorateError) -> None:
        """Logs a lasting fault once. The client itself logs an outage."""
        fault = type(error), error.reason
        quiet = self.stopped or error._is_outage or fault == self._complaint
        log.log(logging.DEBUG if quiet else logging.WARNING, "the job %s goes on after an error: %s", self.name, error)
        if not quiet:
            self._complaint = fault

    def recovered(self) -> None:
        self._complaint = None

    def finish(self, raised: BaseException | None) -> None:
        if not self.stopped and not isinstance(raised, asyncio.CancelledError | GeneratorExit):
            event, secrecy = f"the job {self.name} has ended for good", self.runtime.secrecy
            if raised is None:
                log.warning("%s: its work has returned", event)
            else:
                secrecy.log_with_stack(logging.ERROR, f"{event}: {summary_of(raised, secrecy)}", raised)
        self.raised = Closed("the job was cancelled") if isinstance(raised, asyncio.CancelledError) else raised
        self.finished = True
        self.runtime.resources.pop(self, None)
        self.signal.notify()
