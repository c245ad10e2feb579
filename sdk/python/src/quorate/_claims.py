"""The common part of locks and elections. A claim waits in a queue, and becomes a hold when a member grants it.

A claim keeps one id at every member. A wait that ends without a hold leaves no claim behind.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any

from google.protobuf.message import Message

from quorate._calls import PAUSE_MAX_S, SILENCE_S, Call, Caller
from quorate._connection import Connection, Metadata, Method
from quorate._direct import Direct
from quorate._errors import (
    Failure,
    InvalidArgument,
    Kind,
    LeaseLost,
    LockBusy,
    LockLost,
    QuorateError,
)
from quorate._fork import gate
from quorate._holds import Grip, Hold, Share
from quorate._io import ASYNC, Io, Signal, entropy, log
from quorate._leases import KEEP_ALIVE, Keeper, KeptLease, Moment, level_of
from quorate._scopes import Scope, enclosing
from quorate._streams import Stream
from quorate._traces import ClaimTrace
from quorate._types import to_millis, to_text
from quorate._waiting import MONITOR_AFTER_S, Waiting
from quorate._watches import Watches
from quorate._wire.election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    ResignRequest,
    ResignResponse,
)
from quorate._wire.lock_pb2 import EXCLUSIVE, AcquireRequest, AcquireResponse, ReleaseRequest, ReleaseResponse

_ACQUIRE = Method("Lock/Acquire", AcquireResponse)
_RELEASE = Method("Lock/Release", ReleaseResponse)
_CAMPAIGN = Method("Election/Campaign", CampaignResponse)
_RESIGN = Method("Election/Resign", ResignResponse)
_OWNER_BYTES = 256


def process_name() -> str:
    """The default owner of a lock. It is not cached, because a fork changes it."""
    pid = f":{os.getpid()}"
    return socket.gethostname().encode(errors="replace")[: _OWNER_BYTES - len(pid)].decode(errors="ignore") + pid


@dataclass
class Claim:
    request: AcquireRequest | CampaignRequest
    ttl: float
    # The lease of the caller. Without it, the claim gets a lease of its own.
    session: KeptLease | None
    # Claims with the same owner share one hold. It is None unless the lock is reentrant.
    owner: object = None
    # A member has confirmed the release.
    released: bool = False

    def __post_init__(self) -> None:
        field = "acquire_id" if isinstance(self.request, AcquireRequest) else "campaign_id"
        setattr(self.request, field, entropy.randrange(1, 1 << 64))
        if isinstance(self.request, AcquireRequest) and not self.request.owner:
            self.request.owner = process_name()
        if self.session:
            self.request.lease_id = self.session.id
        else:
            self.request.ttl_ms = to_millis(self.ttl)
        is_lock = isinstance(self.request, AcquireRequest)
        self.trace = ClaimTrace(self.request.name.decode(errors="replace") if is_lock else None)

    @property
    def label(self) -> str:
        what = "lock" if isinstance(self.request, AcquireRequest) else "leadership of"
        return f"the {what} {to_text(self.request.name)!r}"

    @property
    def mode(self) -> int:
        return getattr(self.request, "mode", EXCLUSIVE)

    @property
    def identity(self) -> object:
        """Reentrant claims share a hold if this is equal."""
        return self.request.name, self.mode, self.session, self.owner

    def waits_for(self, held: list[Claim]) -> bool:
        rivals = [each for each in held if each.request.name == self.request.name]
        if not rivals or (self.owner and any(self.identity == each.identity for each in rivals)):
            return False
        modes = {self.mode, *(each.mode for each in rivals)}
        return EXCLUSIVE in modes or len(modes) > 1 or 0 < getattr(self.request, "permits", 0) <= len(rivals)

    async def ask(self, io: Io, connection: Connection, metadata: Metadata, timeout: float | None) -> Any:
        """`timeout` must not end before the wait, because a deadline at a live member costs the position."""
        method: Method[Any] = _ACQUIRE if isinstance(self.request, AcquireRequest) else _CAMPAIGN
        return await connection.send(io, method, self.request, metadata + self.trace.header, timeout)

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
        self.released = response.released if method is _RELEASE else response.resigned
        return call.in_doubt or self.released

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
                    log.log(level_of(error), "%s was not released, and ends with its lease: %s", self.label, error)
                    return
                await asyncio.sleep(min(error.retry_after or PAUSE_MAX_S, caller.timeout))


class Claims:
    """Makes the holds of a client."""

    def __init__(self, keeper: Keeper, watches: Watches) -> None:
        self.caller, self.keeper, self.watches = keeper.caller, keeper, watches
        # The number of waits at each connection, and the task that monitors it.
        self._monitors: dict[Connection, tuple[int, asyncio.Task[None]]] = {}
        # The holds whose leases are renewed.
        self.holds: set[Hold] = set()
        # Any thread adds and removes scopes.
        self.scopes: set[Scope] = set()
        # The reentrant holds by identity. The value is None while the first claim waits.
        self._reentrant: dict[object, Hold | None] = {}
        self._reentrant_changed = Signal()
        self.direct = Direct(self)

    async def take(self, io: Io, claim: Claim, wait: float | None) -> Grip:
        """Runs in the caller's thread or task."""
        holds = {scope.hold for scope in enclosing()}
        if claim.waits_for([hold.claim for hold in holds if hold.claims is self and not (hold.closed or hold.loss())]):
            # A limited wait would end with `LockBusy`, which its caller expects.
            raises = InvalidArgument if wait is None else LockBusy
            raise raises(
                f"the caller already holds {claim.label}, and would wait for itself; "
                "pass the guard on, or take a lock with reentrant=True each time"
            )
        grip: Grip | None = None
        try:
            with claim.trace.waiting():
                # The end of a session must cancel the wait, which only the loop can do. Under gevent, no call blocks.
                if io.blocks and not (claim.owner or claim.session or gate.cooperative):
                    grip = await self.direct.acquire(claim, wait)
                else:
                    opening: Coroutine[Any, Any, Grip]
                    opening = self._join(claim, wait) if claim.owner else self.acquire(claim, wait)
                    grip = await self.caller.runtime.open(io, opening)
        except BaseException:
            if grip:
                self.direct.clean_up(grip.close())
            raise
        return grip

    async def _join(self, claim: Claim, wait: float | None) -> Share:
        known, identity, began = self._reentrant, claim.identity, Moment()
        if not await ASYNC.until(self._reentrant_changed, lambda: known.get(identity, True), wait):
            raise LockBusy(f"an earlier call of the same owner still waits for {claim.label}")
        if (hold := known.get(identity)) and not hold.loss():
            return Share(hold)
        known[identity] = None
        try:
            hold = known[identity] = await self.acquire(claim, wait and max(wait - began.elapsed(), 0))
        except BaseException:
            del known[identity]
            raise
        finally:
            self._reentrant_changed.notify()
        hold.signal.subscribe(lambda: known.get(identity) is hold and known.pop(identity))
        return Share(hold)

    async def acquire(self, claim: Claim, wait: float | None) -> Hold:
        return await self.finish(Waiting(self, claim, wait))

    async def finish(self, waiting: Waiting) -> Hold:
        """Makes the remaining attempts of a wait, and the hold."""
        claim, asked, delay_id = waiting.claim, waiting.asked, 0
        try:
            with self.caller.delaying_forks(waiting.is_behind):
                grant = await waiting.run()
            try:
                delay_id = getattr(grant, "delay_lease_id", 0)
                if claim.session and delay_id:
                    await self.keeper.share(claim.session, delay_id)
                lease = claim.session or await self.keeper.adopt(grant.lease_id, claim.ttl, asked, delay_id)
            except LeaseLost:
                raise LockLost(f"{claim.label} was lost before its grant arrived; ask for it again") from None
            lease.require_open()
        except BaseException:
            if claim.session:
                claim.session.delays.discard(delay_id)
            if waiting.may_exist:
                self.caller.runtime.clean_up(claim.withdraw(self.caller))
            raise
        hold = Hold(self, claim, grant, lease, delay_id)
        hold.start()
        return hold

    def begin_monitor(self, connection: Connection, after: float) -> None:
        waits, task = self._monitors.get(connection) or (0, self.caller.runtime.spawn(self._monitor(connection, after)))
        self._monitors[connection] = (waits + 1, task)

    def end_monitor(self, connection: Connection) -> None:
        waits, task = self._monitors.pop(connection)
        if waits > 1:
            self._monitors[connection] = (waits - 1, task)
        else:
            task.cancel()

    async def _monitor(self, connection: Connection, pause: float) -> None:
        """Keeps an idle stream beside the waits. If it falls silent, it closes the connection, and the waits move."""
        while True:
            await asyncio.sleep(pause)
            pause, metadata = MONITOR_AFTER_S, None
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
