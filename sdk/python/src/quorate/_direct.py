"""Takes and releases a lock on the caller's thread, so that a short hold needs no switch of threads.

The client's loop does everything that depends on time. It adopts each new hold before its watch or its first renewal
is due, and monitors the member of a long wait. It also takes over after a failed attempt.

Invariants:
- A new hold leaves `_new_holds` once: either the loop adopts it, or one thread releases it.
- After `close`, no errand begins and no hold is made here.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from quorate._calls import PAUSE_MAX_S
from quorate._connection import Connection
from quorate._errors import Closed, Failure
from quorate._holds import WATCH_AFTER_S, Hold
from quorate._io import ASYNC, BLOCKING, Signal, post
from quorate._leases import KeptLease
from quorate._waiting import MONITOR_AFTER_S, Waiting

if TYPE_CHECKING:
    from quorate._claims import Claim, Claims


@dataclass(eq=False, slots=True)
class _Errand:
    """A wait or a release on a caller's thread. A closing client waits for its end."""

    claim: Claim
    began: float
    # Set while the thread waits for a grant.
    connection: Connection | None = None
    is_monitored: bool = False


class Direct:
    def __init__(self, claims: Claims) -> None:
        self._claims, self._caller, self._runtime = claims, claims.caller, claims.caller.runtime
        self._lock = threading.Lock()
        self._errands: set[_Errand] = set()
        self._new_holds: set[Hold] = set()
        self._errand_ended = Signal()
        self._is_ticking = self._closed = False

    async def acquire(self, claim: Claim, wait: float | None) -> Hold:
        """Blocks the caller's thread. The claim must have a lease of its own."""
        waiting, errand = Waiting(self._claims, claim, wait), _Errand(claim, time.monotonic())
        hold = None
        try:
            await self._ask(waiting, errand)
            hold = self._new_hold(waiting) or await self._runtime.open(BLOCKING, self._claims.finish(waiting))
            self._end(errand)
        except BaseException:
            if hold:
                self.clean_up(hold.close())
            elif waiting.may_exist and not waiting.is_on_loop:
                self.clean_up(self._withdraw(claim))
            self._end(errand)
            raise
        return hold

    async def _withdraw(self, claim: Claim) -> None:
        """After an interrupt, gRPC may keep a call that it has just started. A withdrawal can overtake that call."""
        await claim.withdraw(self._caller)
        if not claim.released:
            await asyncio.sleep(PAUSE_MAX_S)
            await claim.withdraw(self._caller)

    async def _ask(self, waiting: Waiting, errand: _Errand) -> None:
        """Makes the first attempt, unless the connection first needs a check or a login."""
        endpoints = self._caller.endpoints
        try:
            connection = endpoints.take()
        except Failure:
            return
        try:
            metadata = self._caller.login.metadata()
            if metadata is None or connection.cluster_id is None:
                return
            with self._lock:
                if self._closed:
                    return
                errand.connection = connection
                self._errands.add(errand)
                self._keep_ticking()
            await waiting.ask_blocking(connection, metadata)
        finally:
            with self._lock:
                errand.connection = None
            if errand.is_monitored:
                post(self._runtime.loop, self._claims.end_monitor, connection)
            endpoints.give_back(connection)

    def _new_hold(self, waiting: Waiting) -> Hold | None:
        """Returns None without a grant, and for a lease that needs the loop at once."""
        claim, grant = waiting.claim, waiting.grant
        with self._lock:
            if self._closed:
                raise Closed("the client was closed during the call")
            if grant is None or getattr(grant, "delay_lease_id", 0) != 0:
                return None
            if waiting.asked.elapsed() + WATCH_AFTER_S >= claim.ttl / 4:
                return None
            lease = KeptLease(self._claims.keeper, grant.lease_id, claim.ttl, waiting.asked, 0)
            hold = Hold(self._claims, claim, grant, lease, 0)
            self._new_holds.add(hold)
            self._keep_ticking()
        return hold

    async def release(self, hold: Hold) -> bool:
        """Closes a hold on the caller's thread. Returns False if the loop must do that."""
        errand = _Errand(hold.claim, time.monotonic())
        try:
            with self._lock:
                if hold not in self._new_holds or hold.overdue():
                    return False
                self._errands.add(errand)
                hold.closed = True
                self._new_holds.remove(hold)
                self._runtime.resources.pop(hold)
            await hold.close_blocking()
            self._end(errand)
        except BaseException:
            # The release goes on if the caller is interrupted.
            if errand in self._errands:
                self.clean_up(hold.claim.withdraw(self._caller))
            self._end(errand)
            raise
        return True

    def clean_up(self, coroutine: Coroutine[Any, Any, None]) -> None:
        """Like `Runtime.clean_up`, but for the thread of an errand."""
        self._runtime.submit(coroutine, self._runtime.cleanups)

    def _end(self, errand: _Errand) -> None:
        with self._lock:
            self._errands.discard(errand)
        if self._closed:
            self._errand_ended.notify()

    def _keep_ticking(self) -> None:
        if not self._is_ticking:
            # A timer would keep the caller's context, and through it perhaps a hold.
            self._runtime.post(self._runtime.loop.call_at, time.monotonic() + WATCH_AFTER_S, self._tick)
            self._is_ticking = True

    def _tick(self) -> None:
        now = time.monotonic()
        with self._lock:
            self._is_ticking = False
            for errand in self._errands:
                if errand.connection and not errand.is_monitored:
                    errand.is_monitored = now - errand.began >= MONITOR_AFTER_S - WATCH_AFTER_S
                    if errand.is_monitored:
                        self._claims.begin_monitor(errand.connection, after=0)
                    else:
                        self._keep_ticking()
        self._adopt_all()

    def _adopt_all(self) -> None:
        with self._lock:
            holds, self._new_holds = self._new_holds, set()
        for hold in holds:
            hold.start()

    def adopt(self, hold: Hold) -> None:
        """Must precede each change of a hold on the loop."""
        with self._lock:
            if hold not in self._new_holds:
                return
            self._new_holds.remove(hold)
        hold.start()

    def close(self) -> None:
        """Runs on the loop, when the client begins to close."""
        with self._lock:
            self._closed = True
            errands = list(self._errands)
        self._adopt_all()
        for errand in errands:
            self._runtime.clean_up(self._await_end(errand))

    async def _await_end(self, errand: _Errand) -> None:
        """Another thread cannot cancel a blocking call. The member ends the call when the claim leaves the queue."""
        deadline = time.monotonic() + self._caller.timeout
        while errand in self._errands and time.monotonic() < deadline:
            # A withdrawal can overtake the request that waits, so it is repeated.
            if errand.connection:
                await errand.claim.withdraw(self._caller)
            await ASYNC.until(self._errand_ended, lambda: errand not in self._errands, PAUSE_MAX_S)
