"""The wait of a claim for its grant, over all attempts and members."""

from __future__ import annotations

import asyncio
import time
from typing import TYPE_CHECKING, Any

from quorate._calls import ATTEMPT_PART
from quorate._connection import Connection, Metadata
from quorate._errors import Failure, Happened
from quorate._io import ASYNC, BLOCKING
from quorate._leases import Moment
from quorate._streams import read_error
from quorate._types import to_millis
from quorate._wire.lock_pb2 import AcquireRequest

if TYPE_CHECKING:
    from quorate._claims import Claim, Claims

# A wait shorter than this needs no stream that shows whether its member is alive.
MONITOR_AFTER_S = 0.2
# The member ends a limited wait itself. Its answer may come this much later.
_ANSWER_SLACK_S = 1.0
# A free lock is granted within this time, so a fork waits no longer for an answer.
_GRANT_WITHIN_S = 0.05


class Waiting:
    """The attempts of one claim. Only the grant, a refusal, the loss of the session or the limit ends them."""

    def __init__(self, claims: Claims, claim: Claim, wait: float | None) -> None:
        self._claims, self._caller, self.claim, self._wait = claims, claims.caller, claim, wait
        self.asked, self._began = Moment(), time.monotonic()
        self._limit = None if wait is None else max(wait + _ANSWER_SLACK_S, claims.caller.timeout)
        # An attempt may have put the claim into the queue.
        self.may_exist = False
        self._asked_at: float | None = None
        # The outcome of `ask_blocking`.
        self.grant: Any = None
        self._failure: Failure | None = None
        # The client's loop has taken over, so it also withdraws the claim after a failure.
        self.is_on_loop = False

    def is_behind(self) -> bool:
        asked_at = self._asked_at
        return asked_at is None or time.monotonic() - asked_at < _GRANT_WITHIN_S

    def _left(self, limit: float) -> float:
        return limit - (time.monotonic() - self._began)

    async def ask_blocking(self, connection: Connection, metadata: Metadata) -> None:
        """Makes the first attempt on the caller's thread. `run` goes on from its outcome."""
        self._set_wait()
        self.may_exist = True
        try:
            self.grant = await self.claim.ask(BLOCKING, connection, metadata, self._attempt_limit())
        except Failure as failure:
            self.may_exist = failure.happened is not Happened.NO
            self._failure = self._caller.failed(connection, failure, metadata)
        else:
            self._caller.succeeded(connection)

    async def run(self) -> Any:
        self.is_on_loop = True
        failures = 0
        while not self.grant:
            began = time.monotonic()
            failure, self._failure = self._failure, None
            if not failure:
                try:
                    return await self._attempt()
                except Failure as raised:
                    failure = raised
            if not failure.temporary:
                raise read_error(failure)
            if time.monotonic() - began > _ANSWER_SLACK_S:
                failures = 0
            # A member keeps the position for only 2 s after a break, so the first retry does not pause.
            pause = self._caller.pause_after(failure, failures) if failures or failure.retry_after else 0
            failures += 1
            if self._limit is not None and self._left(self._limit) <= pause:
                raise read_error(self._caller.timed_out(self._limit, failure))
            await asyncio.sleep(pause)
        return self.grant

    def _attempt_limit(self) -> float | None:
        limit = None if self._limit is None else self._left(self._limit)
        if limit is not None and self._wait == 0 and self._caller.endpoints.has_alternative:
            return min(limit, self._caller.timeout * ATTEMPT_PART)
        return limit

    def _set_wait(self) -> None:
        request = self.claim.request
        if self._wait == 0 and isinstance(request, AcquireRequest):
            request.try_only = True
        elif self._wait is not None:
            request.wait_ms = to_millis(self._left(self._wait))

    async def _attempt(self) -> Any:
        caller, session, limit = self._caller, self.claim.session, self._attempt_limit()
        connection = caller.endpoints.take()
        metadata, existed = None, self.may_exist
        try:
            metadata = await caller.prepare(ASYNC, connection, caller.timeout if limit is None else limit)
            self._check_session()
            self._set_wait()
            self.may_exist, self._asked_at = True, time.monotonic()
            answer = asyncio.ensure_future(self.claim.ask(ASYNC, connection, metadata, None))
            answer.add_done_callback(lambda task: task.cancelled() or task.exception())
            waker = ASYNC.waker()
            answer.add_done_callback(waker)
            self._claims.begin_monitor(connection, after=MONITOR_AFTER_S)
            if session:
                session.signal.subscribe(waker)
            try:
                await waker.wait(limit)
            finally:
                answer.cancel()
                self._claims.end_monitor(connection)
                if session:
                    session.signal.unsubscribe(waker)
            self._check_session()
            if not answer.done():
                raise Failure(f"no answer from {connection.address}: the attempt timed out", happened=Happened.UNKNOWN)
            grant = answer.result()
        except Failure as failure:
            self.may_exist = existed or failure.happened is not Happened.NO
            raise caller.failed(connection, failure, metadata) from None
        finally:
            self._asked_at = None
            caller.endpoints.give_back(connection)
        caller.succeeded(connection)
        return grant

    def _check_session(self) -> None:
        if session := self.claim.session:
            session.require_open()
