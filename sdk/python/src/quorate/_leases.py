"""Leases, and the one stream that renews all those of a client.

A lease counts as lost shortly before it can have ended: its time runs from the sending of the last confirmed renewal.
A loss is final. Each lease has at most one unanswered renewal, so an answer belongs to a known time of sending.

A lease with lock delays is renewed only after the leases of those delays, and counts from the first of these requests.
So no fault lets the lease use up a delay.
"""

from __future__ import annotations

import asyncio
import copy
import logging
import sys
import time

from quorate._calls import Caller
from quorate._connection import Method
from quorate._errors import Failure, LeaseLost, QuorateError
from quorate._io import ASYNC, Io, log
from quorate._runtime import Resource
from quorate._streams import Follower, Stream, read_error
from quorate._types import to_millis
from quorate._wire import lease_pb2

KEEP_ALIVE = Method("Lease/KeepAlive", lease_pb2.KeepAliveResponse)
_GRANT = Method("Lease/Grant", lease_pb2.GrantResponse)
_REVOKE = Method("Lease/Revoke", lease_pb2.RevokeResponse)
_BOOTTIME: int | None = getattr(time, "CLOCK_BOOTTIME", None)
# Timers stand still while the machine sleeps, so the deadline is compared with the clock at least this often.
_LOOK_EVERY_S = 1.0


class Moment:
    """A point in time, by a clock that goes on while the machine sleeps."""

    def __init__(self) -> None:
        self._readings = self._read()

    @staticmethod
    def _read() -> tuple[float, float]:
        if sys.platform != "win32" and _BOOTTIME is not None:
            now = time.clock_gettime(_BOOTTIME)
            return now, now
        return time.monotonic(), time.time()

    def elapsed(self) -> float:
        now, then = self._read(), self._readings
        return max(now[0] - then[0], now[1] - then[1])


def patience_of(ttl: float) -> float:
    """The seconds that a member has to answer a renewal. Another member is then asked in time."""
    return min(ttl / 4, 2.0)


def level_of(error: QuorateError) -> int:
    """The log level of a failed cleanup. The client logs an outage once, and not for each handle."""
    return logging.DEBUG if error._is_outage else logging.WARNING


class Losable(Resource):
    """A lease, a lock or a leadership."""

    def lost_error(self, cause: str) -> QuorateError:
        raise NotImplementedError

    def overdue(self) -> str | None:
        """The cause of a loss that the clock shows, but the loop may not have noticed yet. For any thread."""
        raise NotImplementedError

    def loss(self) -> QuorateError | None:
        if self.inherited:
            return self.lost_error("it belongs to the process before the fork")
        if not self.error and not self.closed and (cause := self.overdue()):
            return self.lost_error(cause)
        return self.error and copy.copy(self.error)

    def require_open(self) -> None:
        if loss := self.loss():
            raise loss
        if self.closed:
            raise self.lost_error("it was closed")

    async def close(self) -> None:
        if cause := self.overdue():
            self.lose(cause)
        await super().close()

    def lose(self, cause: str) -> None:
        self.end(self.lost_error(cause))

    def client_closes(self) -> None:
        self.lose("the client was closed")


class KeptLease(Losable):
    def __init__(self, keeper: Keeper, lease_id: int, ttl: float, sent: Moment | None, delay_id: int) -> None:
        """`sent` is a time before the lease began. Without it, the lease is renewed at once, and is not `confirmed`."""
        super().__init__(keeper.caller.runtime)
        self._keeper, self.id, self.ttl = keeper, lease_id, ttl
        self._renew_after = ttl / 3
        self.confirmed = sent
        self.cause: str | None = None
        # The leases of lock delays, and those of them that the present renewal still waits for.
        self.delays = {delay_id} if delay_id else set()
        self.awaited_delays: set[int] = set()
        self._renewal: asyncio.TimerHandle | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._is_started = False

    def start(self) -> None:
        """Begins the renewals, on the loop. Until then, only the clock reports a loss. A second call does nothing."""
        if self._is_started:
            return
        self._is_started = True
        self._keeper.leases[self.id] = self
        if self.confirmed:
            self.confirm(self.confirmed)
        else:
            self._keeper.renew(self)

    def lost_error(self, cause: str) -> QuorateError:
        return LeaseLost(f"the lease {self.id:x} is lost: {cause}; get a new one")

    def _left(self, confirmed: Moment) -> float:
        return self.ttl - max(min(self.ttl / 10, 1.0), self.ttl / 100) - confirmed.elapsed()

    def overdue(self) -> str | None:
        if not self.cause and (confirmed := self.confirmed) and self._left(confirmed) <= 0:
            failure = self._keeper.last_failure
            self.cause = "no renewal was confirmed in time" + (f" ({failure.message})" if failure else "")
        return self.cause

    def lose(self, cause: str) -> None:
        self.cause = self.cause or cause
        super().lose(self.cause)

    def confirm(self, sent: Moment) -> None:
        if cause := self.overdue():
            self.lose(cause)
            return
        self.confirmed = sent
        due = min(self.ttl / 3, self._renew_after) - sent.elapsed()
        self._renewal = self.runtime.loop.call_later(due, self._keeper.renew, self)
        if not self._expiry:
            self._look_at_clock()
            self.signal.notify()

    def _look_at_clock(self) -> None:
        if cause := self.overdue():
            self.lose(cause)
        elif self.confirmed:
            left = min(self._left(self.confirmed), _LOOK_EVERY_S)
            self._expiry = self.runtime.loop.call_later(left, self._look_at_clock)

    def stop(self) -> None:
        for timer in (self._renewal, self._expiry):
            if timer:
                timer.cancel()
        if self._is_started:
            self._keeper.forget(self)

    async def release(self) -> None:
        if self.error and not self.runtime.closing:
            self.runtime.clean_up(revoke(self._keeper.caller, self.id))
        else:
            await revoke(self._keeper.caller, self.id)


class Keeper(Follower[lease_pb2.KeepAliveResponse]):
    method = KEEP_ALIVE
    pause_max = 0.1

    def __init__(self, caller: Caller) -> None:
        super().__init__(caller)
        self.leases: dict[int, KeptLease] = {}
        # The leases whose renewal is due, with the time of sending. It is None while there is no stream.
        self._due: dict[int, Moment | None] = {}
        # The unanswered renewals of delays on this stream, each with the lease that waits for it.
        self._delayed: dict[int, KeptLease] = {}
        self._patience = 0.0

    async def grant(self, ttl: float) -> KeptLease:
        sent = Moment()
        response = await self.caller.write(ASYNC, _GRANT, lease_pb2.GrantRequest(ttl_ms=to_millis(ttl)))
        try:
            return await self.adopt(response.lease_id, response.ttl_ms / 1000, sent)
        except BaseException:
            self.caller.runtime.clean_up(revoke(self.caller, response.lease_id))
            raise

    async def adopt(self, lease_id: int, ttl: float, asked: Moment | None, delay_id: int = 0) -> KeptLease:
        """Keeps a new lease alive. After a long wait for it, only a renewal shows how long it will last."""
        lease = KeptLease(self, lease_id, ttl, asked if asked and asked.elapsed() < ttl / 4 else None, delay_id)
        lease.start()
        try:
            if not await ASYNC.until(lease.signal, lambda: lease.confirmed or lease.error, self.caller.timeout):
                failure = self.caller.timed_out(self.caller.timeout, self.last_failure)
                raise read_error(failure)
            lease.require_open()
        except BaseException:
            lease.lose("it was abandoned")
            raise
        return lease

    async def share(self, lease: KeptLease, delay_id: int) -> None:
        """Adds a lock delay to a running lease, whose last renewal may be newer than that of the delay."""
        lease.delays.add(delay_id)
        (await self.adopt(delay_id, lease.ttl, None)).lose("its session renews it from now on")

    def renew(self, lease: KeptLease) -> None:
        if cause := lease.overdue():
            lease.lose(cause)
            return
        patience = patience_of(lease.ttl)
        if not self._due or patience < self._patience:
            self._patience = patience
            if self.stream:
                self.stream.due.start(patience)
        self._due[lease.id] = None
        if self.stream:
            self._send(self.stream, lease)
        self.start()

    def _send(self, stream: Stream[lease_pb2.KeepAliveResponse], lease: KeptLease) -> None:
        self._due[lease.id] = Moment()
        lease.awaited_delays = set(lease.delays)
        self._delayed.update(dict.fromkeys(lease.delays, lease))
        for lease_id in lease.delays or [lease.id]:
            stream.send(lease_pb2.KeepAliveRequest(lease_id=lease_id))

    def _delay_answered(self, stream: Stream[lease_pb2.KeepAliveResponse], lease: KeptLease, delay_id: int) -> None:
        lease.awaited_delays.discard(delay_id)
        if not lease.awaited_delays and lease.id in self._due and not lease.overdue():
            stream.send(lease_pb2.KeepAliveRequest(lease_id=lease.id))

    def forget(self, lease: KeptLease) -> None:
        self.leases.pop(lease.id, None)
        self._due.pop(lease.id, None)
        if not self.leases:
            self._delayed.clear()
            self.stop()
        elif self.stream and not self._due:
            self.stream.due.stop()

    def awaits_answer(self) -> bool:
        return bool(self._due)

    def patience(self) -> float:
        # A new connection needs some time, however short the TTL is.
        return max(self._patience, 0.5)

    def opened(self, stream: Stream[lease_pb2.KeepAliveResponse]) -> None:
        self._delayed.clear()
        for lease_id in self._due:
            self._send(stream, self.leases[lease_id])
        if self._due:
            stream.due.start(self._patience)

    def received(self, stream: Stream[lease_pb2.KeepAliveResponse], message: lease_pb2.KeepAliveResponse) -> None:
        sent = self._due.pop(message.lease_id, None)
        # A member that works through a long queue of renewals is not late.
        if self._due:
            stream.due.start(self._patience)
        else:
            stream.due.stop()
        # Any answer for a delay counts, because a revoked delay does not end the session.
        if delayed := self._delayed.pop(message.lease_id, None):
            self._delay_answered(stream, delayed, message.lease_id)
        lease = self.leases.get(message.lease_id)
        if lease and not message.ttl_ms:
            lease.lose("the cluster has ended the lease")
        elif lease and sent:
            lease.ttl = message.ttl_ms / 1000
            lease.confirm(sent)

    def broke(self, failure: Failure) -> None:
        self._due = dict.fromkeys(self._due)


async def revoke_now(io: Io, caller: Caller, lease_id: int) -> int:
    """Returns the number of deleted keys. A lease that does not exist has none."""
    try:
        return (await caller.write(io, _REVOKE, lease_pb2.RevokeRequest(lease_id=lease_id))).deleted
    except LeaseLost:
        return 0


async def revoke(caller: Caller, lease_id: int) -> None:
    try:
        await revoke_now(ASYNC, caller, lease_id)
    except QuorateError as error:
        log.log(level_of(error), "the lease %x was not revoked, and ends after its TTL: %s", lease_id, error)
