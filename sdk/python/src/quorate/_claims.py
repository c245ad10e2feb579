"""The common part of locks and elections. A claim waits in a queue, and becomes a hold when a member grants it.

A claim keeps one id at every member. A wait that ends without a hold leaves no claim behind. A hold counts as lost
before its lease can have ended, and as soon as its key is seen to be deleted.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Coroutine, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

from google.protobuf.message import Message

from quorate._calls import ATTEMPT_PART, PAUSE_MAX_S, SILENCE_S, Call, Caller
from quorate._connection import Connection, Metadata, Method
from quorate._errors import Closed, Failure, Happened, Kind, LeaseLost, LockLost, QuorateError
from quorate._io import ASYNC, Io, log
from quorate._leases import KEEP_ALIVE, Keeper, KeptLease, Losable, Moment, revoke, revoke_now
from quorate._streams import Stream, read_error
from quorate._types import to_millis, to_text
from quorate._watches import Watcher, Watches
from quorate._wire.election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    ProclaimRequest,
    ProclaimResponse,
    ResignRequest,
    ResignResponse,
)
from quorate._wire.lock_pb2 import AcquireRequest, AcquireResponse, ReleaseRequest, ReleaseResponse
from quorate._wire.watch_pb2 import Event, WatchCreate

T = TypeVar("T")

_ACQUIRE = Method("Lock/Acquire", AcquireResponse)
_RELEASE = Method("Lock/Release", ReleaseResponse)
_CAMPAIGN = Method("Election/Campaign", CampaignResponse)
_PROCLAIM = Method("Election/Proclaim", ProclaimResponse)
_RESIGN = Method("Election/Resign", ResignResponse)
# The member ends a limited wait itself. Its answer may come this much later.
_ANSWER_SLACK_S = 1.0
# A wait shorter than this needs no stream that shows whether its member is alive.
_MONITOR_AFTER_S = 0.2
# A hold shorter than this needs no watch. A later watch still sees every deletion since the grant.
_WATCH_AFTER_S = 0.05


@dataclass
class Claim:
    request: AcquireRequest | CampaignRequest
    ttl: float
    # The lease of the caller. Without it, the claim gets a lease of its own.
    session: KeptLease | None

    def __post_init__(self) -> None:
        if self.session:
            self.request.lease_id = self.session.id
        else:
            self.request.ttl_ms = to_millis(self.ttl)

    @property
    def label(self) -> str:
        what = "lock" if isinstance(self.request, AcquireRequest) else "leadership of"
        return f"the {what} {to_text(self.request.name)!r}"

    async def ask(self, connection: Connection, metadata: Metadata) -> Any:
        """Sends no deadline, because a deadline at a live member would cost the position in the queue."""
        method: Method[Any] = _ACQUIRE if isinstance(self.request, AcquireRequest) else _CAMPAIGN
        return await connection.send(ASYNC, method, self.request, metadata, None)

    async def release(self, caller: Caller, token: int) -> bool:
        """Returns False if it is certain that there was nothing to release."""
        asked = self.request
        method: Method[Any]
        request: Message
        if isinstance(asked, AcquireRequest):
            method = _RELEASE
            request = ReleaseRequest(name=asked.name, lease_id=asked.lease_id, acquire_id=asked.acquire_id, token=token)
        else:
            method = _RESIGN
            request = ResignRequest(name=asked.name, lease_id=asked.lease_id, campaign_id=asked.campaign_id, term=token)
        call: Call[Any] = Call(caller, method, request, writes=True)
        response = await call.run(ASYNC)
        return call.in_doubt or bool(response.released if method is _RELEASE else response.resigned)

    async def withdraw(self, caller: Caller) -> None:
        """Releases the claim in whatever state it is, and tries until its lease has ended."""
        began = Moment()
        while True:
            try:
                await self.release(caller, 0)
                return
            except QuorateError as error:
                over = self.session.error or self.session.closed if self.session else began.elapsed() > self.ttl
                if over or caller.runtime.closing or error.kind not in (Kind.RETRY, Kind.RETRY_SAME_ID):
                    log.warning("%s was not released, and ends with its lease: %s", self.label, error)
                    return
                await asyncio.sleep(min(error.retry_after or PAUSE_MAX_S, caller.timeout))


class Claims:
    """Makes the holds of a client."""

    def __init__(self, keeper: Keeper, watches: Watches) -> None:
        self.caller, self.keeper, self.watches = keeper.caller, keeper, watches
        # The number of waits at each connection, and the task that monitors it.
        self._monitors: dict[Connection, tuple[int, asyncio.Task[None]]] = {}

    async def acquire(self, claim: Claim, wait: float | None) -> Hold:
        asked = Moment()
        waiting = _Waiting(self, claim, wait)
        try:
            grant = await waiting.run()
            try:
                lease = claim.session or await self.keeper.adopt(grant.lease_id, claim.ttl, asked)
            except LeaseLost:
                raise LockLost(f"{claim.label} was lost before its grant arrived; ask for it again") from None
            lease.require_open()
        except BaseException:
            if waiting.may_exist:
                self.caller.runtime.clean_up(claim.withdraw(self.caller))
            raise
        return Hold(self, claim, grant, lease)

    def begin_monitor(self, connection: Connection) -> None:
        waits, task = self._monitors.get(connection) or (0, self.caller.runtime.spawn(self._monitor(connection)))
        self._monitors[connection] = (waits + 1, task)

    def end_monitor(self, connection: Connection) -> None:
        waits, task = self._monitors.pop(connection)
        if waits > 1:
            self._monitors[connection] = (waits - 1, task)
        else:
            task.cancel()

    async def _monitor(self, connection: Connection) -> None:
        """Keeps an idle stream beside the waits. If it falls silent, it closes the connection, and the waits move."""
        while True:
            await asyncio.sleep(_MONITOR_AFTER_S)
            metadata = None
            try:
                metadata = await self.caller.prepare(ASYNC, connection, SILENCE_S)
                stream = Stream(self.caller, connection, KEEP_ALIVE, None, metadata, lambda _: None)
                try:
                    failure = await asyncio.shield(stream.ended)
                finally:
                    stream.end(None)
            except Failure as raised:
                failure = raised
                if failure.temporary and not failure.reason:
                    self.caller.endpoints.failed(connection, failure)
                    connection.close()
            if failure and failure.reason == "UNAUTHENTICATED":
                self.caller.login.refused(metadata)
                await asyncio.sleep(PAUSE_MAX_S)


class _Waiting:
    """The attempts of one claim. Only the grant, a refusal, the loss of the session or the limit ends them."""

    def __init__(self, claims: Claims, claim: Claim, wait: float | None) -> None:
        self._claims, self._caller, self._claim, self._wait = claims, claims.caller, claim, wait
        self._began = time.monotonic()
        self._limit = None if wait is None else max(wait + _ANSWER_SLACK_S, claims.caller.timeout)
        # An attempt may have put the claim into the queue.
        self.may_exist = False

    def _left(self, limit: float) -> float:
        return limit - (time.monotonic() - self._began)

    async def run(self) -> Any:
        failures = 0
        while True:
            began = time.monotonic()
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

    async def _attempt(self) -> Any:
        caller, session = self._caller, self._claim.session
        limit = None if self._limit is None else self._left(self._limit)
        if limit is not None and self._wait == 0 and caller.endpoints.several:
            limit = min(limit, caller.timeout * ATTEMPT_PART)
        connection = caller.endpoints.take()
        metadata, existed = None, self.may_exist
        try:
            metadata = await caller.prepare(ASYNC, connection, caller.timeout if limit is None else limit)
            self._check_session()
            request = self._claim.request
            if self._wait == 0 and isinstance(request, AcquireRequest):
                request.try_only = True
            elif self._wait is not None:
                request.wait_ms = to_millis(self._left(self._wait))
            self.may_exist = True
            answer = asyncio.ensure_future(self._claim.ask(connection, metadata))
            answer.add_done_callback(lambda task: task.cancelled() or task.exception())
            waker = ASYNC.waker()
            answer.add_done_callback(waker)
            self._claims.begin_monitor(connection)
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
            caller.endpoints.give_back(connection)
        caller.succeeded(connection)
        return grant

    def _check_session(self) -> None:
        if session := self._claim.session:
            session.require_open()


class Hold(Losable):
    def __init__(self, claims: Claims, claim: Claim, grant: AcquireResponse | CampaignResponse, lease: KeptLease):
        super().__init__(claims.caller.runtime)
        self.caller, self.claim, self.lease = claims.caller, claim, lease
        self.key = grant.key
        self.token = grant.token if isinstance(grant, AcquireResponse) else grant.term
        if not claim.session:
            # The hold closes its own lease, also when the client closes.
            self.runtime.resources.pop(lease, None)
        header = grant.header
        create = WatchCreate(key=self.key, start_revision=header.revision + 1, cluster_id=header.cluster_id)
        create.snapshot, create.min_revision = True, header.revision
        self._watcher = _KeyWatcher(claims.watches, create, self)
        self.runtime.resources.pop(self._watcher)
        self._timer = self.runtime.loop.call_later(_WATCH_AFTER_S, claims.watches.add, self._watcher)
        lease.signal.subscribe(self._lease_changed)

    def lost_error(self, cause: str) -> QuorateError:
        return LockLost(f"{self.claim.label} is lost: {cause}; another client may hold it now")

    def overdue(self) -> str | None:
        return self.lease.overdue()

    def _lease_changed(self) -> None:
        if self.lease.error or self.lease.closed:
            self.lose(self.lease.cause or "its lease was closed")

    def stop(self) -> None:
        self._timer.cancel()
        self._watcher.stop()
        self.lease.signal.unsubscribe(self._lease_changed)
        if self.error and not self.claim.session:
            self.lease.lose("its hold is lost")

    async def write(self, io: Io, call: Coroutine[Any, Any, T]) -> T:
        """Awaits a fenced write. After its refusal, the hold is lost at once, and not only when its watch says so."""
        try:
            return await call
        except QuorateError as error:
            if error.reason == LockLost.reason:
                with contextlib.suppress(Closed):
                    await self.runtime.call(io, self._refused())
            raise

    async def _refused(self) -> None:
        self.lose("the cluster has refused its write")

    async def proclaim(self, io: Io, value: bytes) -> None:
        asked = self.claim.request
        assert isinstance(asked, CampaignRequest)
        request = ProclaimRequest(name=asked.name, lease_id=asked.lease_id, campaign_id=asked.campaign_id)
        request.term, request.value = self.token, value
        await self.write(io, Call(self.caller, _PROCLAIM, request, writes=True).run(io))

    async def release(self) -> None:
        caller, claim = self.caller, self.claim
        if self.error:
            self.runtime.clean_up(claim.withdraw(caller) if claim.session else revoke(caller, self.lease.id))
            return
        try:
            # Revoking the hold's own lease also deletes its key. This is one write, and it has a write id.
            held = await (claim.release(caller, self.token) if claim.session else revoke_now(caller, self.lease.id))
        except QuorateError as error:
            # The work was done under the lock. An error here would make a caller repeat it.
            log.warning("%s is released in the background: %s", claim.label, error)
            if not self.runtime.closing:
                self.runtime.clean_up(claim.withdraw(caller))
        else:
            if not held:
                self.error = self.lost_error("it had ended before its release")
        finally:
            if not claim.session:
                self.lease.lose("its hold is released")


class _KeyWatcher(Watcher):
    """Watches the key of a hold. After a compaction or a restore, the member sends the state of the key."""

    def __init__(self, watches: Watches, create: WatchCreate, hold: Hold) -> None:
        super().__init__(watches, create)
        self._hold = hold

    def changed(self, revision: int, events: Sequence[Event]) -> None:
        if any(event.kind == Event.DELETE for event in events):
            self._hold.lose("its key was deleted")

    def replaced(self, revision: int, events: Sequence[Event]) -> None:
        if not any(event.kv.create_revision == self._hold.token for event in events):
            self._hold.lose("its key was deleted")

    def refused(self, failure: Failure) -> None:
        """Keeps trying. The lease decides meanwhile whether the hold is safe."""

    def end(self, error: QuorateError) -> None:
        log.warning("a forced release of %s will not be noticed: %s", self._hold.claim.label, error)
        super().end(error)
