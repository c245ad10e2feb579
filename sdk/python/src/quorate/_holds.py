"""A granted lock or leadership.

A hold counts as lost before its lease can have ended, and as soon as its key is seen to be deleted. After a loss, a
hold with a lock delay is never released, so that the delay takes effect.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Coroutine, Sequence
from typing import TYPE_CHECKING, Any, TypeVar

from quorate._calls import Call
from quorate._connection import Method
from quorate._errors import Closed, Failure, LockLost, QuorateError
from quorate._io import ASYNC, BLOCKING, Io, log
from quorate._leases import KeptLease, Losable, level_of, revoke, revoke_now
from quorate._watches import Watcher, Watches
from quorate._wire.election_pb2 import (
    CampaignRequest,
    CampaignResponse,
    ProclaimRequest,
    ProclaimResponse,
)
from quorate._wire.lock_pb2 import AcquireResponse
from quorate._wire.watch_pb2 import Event, WatchCreate

if TYPE_CHECKING:
    from quorate._claims import Claim, Claims

T = TypeVar("T")

_PROCLAIM = Method("Election/Proclaim", ProclaimResponse)
# A hold shorter than this needs no watch. A later watch still sees every deletion since the grant.
WATCH_AFTER_S = 0.05


class Grip(Losable):
    """The state behind a guard: a hold, or one share of a reentrant hold."""

    @property
    def hold(self) -> Hold:
        raise NotImplementedError

    def require_fence(self) -> None:
        """Like `require_open`, but a dismissed holder passes while it has the lock, so it can save its progress."""
        try:
            self.require_open()
        except LockLost:
            if self.closed or self.inherited or not self.hold.is_winding_up():
                raise


class Hold(Grip):
    def __init__(
        self,
        claims: Claims,
        claim: Claim,
        grant: AcquireResponse | CampaignResponse,
        lease: KeptLease,
        delay_id: int,
    ) -> None:
        super().__init__(claims.caller.runtime)
        self.caller, self.claim, self.lease = claims.caller, claim, lease
        self.claims, self._delay_id, self.key = claims, delay_id, grant.key
        self.shares = 0
        self.released = self._dismissed = self._releasing = False
        self.token = grant.token if isinstance(grant, AcquireResponse) else grant.term
        if not claim.session:
            # The hold closes its own lease, also when the client closes.
            self.runtime.resources.pop(lease, None)
        self._header, self._watch_at = grant.header, time.monotonic() + WATCH_AFTER_S
        self._timer: asyncio.TimerHandle | None = None
        self._watcher: _KeyWatcher | None = None
        claim.trace.granted(self.token)

    def start(self) -> None:
        """Begins to follow the lease and the key, on the loop."""
        self.claims.holds.add(self)
        self._timer = self.runtime.loop.call_at(self._watch_at, self._watch)
        self.lease.signal.subscribe(self._lease_changed)
        self.lease.start()

    def _watch(self) -> None:
        header, watches = self._header, self.claims.watches
        create = WatchCreate(key=self.key, start_revision=header.revision + 1, cluster_id=header.cluster_id)
        create.snapshot, create.min_revision = True, header.revision
        self._watcher = _KeyWatcher(watches, create, self)
        self.runtime.resources.pop(self._watcher)
        watches.add(self._watcher)

    @property
    def hold(self) -> Hold:
        return self

    def dismiss(self, cause: str) -> None:
        """Tells the holder to stop, as at a loss. The leases are still renewed until the release."""
        if not self.error:
            self._dismissed = True
            self.lose(cause)

    def is_winding_up(self) -> bool:
        return self._dismissed and not self._releasing and not self.overdue()

    def client_closes(self) -> None:
        self.dismiss("the client was closed")

    def abandon(self) -> None:
        """Stops the renewal of the hold's own leases."""
        self.claims.holds.discard(self)
        self.lease.delays.discard(self._delay_id)
        if not self.claim.session:
            self.lease.lose("its hold has ended")
        if end_span := self.claim.trace.ending(lost=True):
            self.runtime.clean_up(self.runtime.off_loop(end_span))

    def lost_error(self, cause: str) -> QuorateError:
        return LockLost(f"{self.claim.label} is lost: {cause}; another client may hold it now")

    def overdue(self) -> str | None:
        return self.lease.overdue()

    def _lease_changed(self) -> None:
        if self.lease.error or self.lease.closed:
            self.lose(self.lease.cause or "its lease was closed")

    def stop(self) -> None:
        if self._timer:
            self._timer.cancel()
        if self._watcher:
            self._watcher.stop()
        self.lease.signal.unsubscribe(self._lease_changed)
        if self.error and not self._dismissed:
            self.abandon()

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
        self.claims.direct.adopt(self)
        self.lose("the cluster has refused its write")

    async def proclaim(self, io: Io, value: bytes) -> None:
        asked = self.claim.request
        assert isinstance(asked, CampaignRequest)
        request = ProclaimRequest(name=asked.name, lease_id=asked.lease_id, campaign_id=asked.campaign_id)
        request.term, request.value = self.token, value
        await self.write(io, Call(self.caller, _PROCLAIM, request, writes=True).run(io))

    async def close_from(self, io: Io) -> None:
        if not (io.blocks and await self.claims.direct.release(self)):
            await super().close_from(io)

    async def close(self) -> None:
        self.claims.direct.adopt(self)
        await super().close()

    async def close_blocking(self) -> None:
        """Ends a hold that the loop has not started."""
        self._finish()
        await self._release(BLOCKING)

    async def release(self) -> None:
        await self._release(ASYNC)

    async def _release(self, io: Io) -> None:
        if self._releasing:
            return
        self._releasing = True
        caller, claim = self.caller, self.claim
        leave_span, held = claim.trace.enter(), False
        try:
            if not self.error or (self._dismissed and not self.overdue()):
                held = await self._release_held(io)
            elif not self._delay_id:
                self.runtime.clean_up(claim.withdraw(caller) if claim.session else revoke(caller, self.lease.id))
        finally:
            leave_span()
            end_span = claim.trace.ending(lost=not held)
            self.released = True
            self.abandon()
        if end_span and io.blocks:
            end_span()
        elif end_span:
            await self.runtime.off_loop(end_span)

    async def _release_held(self, io: Io) -> bool:
        """Returns False if the hold had ended before."""
        caller, claim = self.caller, self.claim
        try:
            if claim.session or self._delay_id:
                held = await claim.release(caller, self.token)
            else:
                # Revoking the hold's own lease also deletes its key. This is one write, and it has a write id.
                held = bool(await revoke_now(io, caller, self.lease.id))
        except QuorateError as error:
            # The work was done under the lock. An error here would make a caller repeat it.
            log.log(level_of(error), "%s is released in the background: %s", claim.label, error)
            if not self.runtime.closing:
                clean_up = self.claims.direct.clean_up if io.blocks else self.runtime.clean_up
                clean_up(claim.withdraw(caller))
            return True
        if not held:
            self.error = self.error or self.lost_error("it had ended before its release")
        elif self._delay_id and claim.released:
            self.runtime.clean_up(revoke(caller, self._delay_id))
            if not claim.session:
                self.runtime.clean_up(revoke(caller, self.lease.id))
        return held


class Share(Grip):
    """One guard of a reentrant hold. The last one releases the hold."""

    def __init__(self, hold: Hold) -> None:
        super().__init__(hold.runtime)
        self._hold = hold
        hold.shares += 1
        hold.signal.subscribe(self._hold_changed)

    @property
    def hold(self) -> Hold:
        return self._hold

    def lost_error(self, cause: str) -> QuorateError:
        return self._hold.lost_error(cause)

    def overdue(self) -> str | None:
        return self._hold.overdue()

    def _hold_changed(self) -> None:
        if self._hold.error:
            self.end(self._hold.error)

    def stop(self) -> None:
        self._hold.signal.unsubscribe(self._hold_changed)

    async def release(self) -> None:
        self._hold.shares -= 1
        if not self._hold.shares:
            await self._hold.close()
            self.error = self.error or self._hold.error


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
