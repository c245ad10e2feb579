"""Keeps an instance registered, and keeps the instances of a service in memory."""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from quorate._balance import Attempt, Balancer
from quorate._calls import SILENCE_S, Call, Caller
from quorate._connection import Connection, Metadata, Method
from quorate._errors import Failure, Happened, InvalidArgument, Kind, NoInstances, QuorateError
from quorate._health import HealthFunction
from quorate._io import ASYNC, entropy, log
from quorate._leases import Moment, level_of, patience_of
from quorate._mirror import Mirror
from quorate._own_address import find_own_address, is_gone, is_loopback, is_unspecified
from quorate._streams import Follower, Loading, Stream, read_error
from quorate._types import Health, Instance, RegistrationState, instance_of, to_health, to_millis
from quorate._wire import discovery_pb2 as wire
from quorate._wire.kv_pb2 import GetRequest, GetResponse

if TYPE_CHECKING:
    from quorate._core import Core

_GET = Method("Kv/Get", GetResponse)
_DEREGISTER = Method("Discovery/Deregister", wire.DeregisterResponse)
_REPORT = Method("Discovery/ReportHealth", wire.ReportHealthResponse)
_NOTE_BYTES_MAX = 1024
# The id often belongs to the previous run of the program. A start waits for its TTL, and this much longer.
_PREDECESSOR_SLACK_S = 5.0


class Registrar(Follower[wire.RegisterResponse], Loading):
    """The client chooses the lease id. So a new stream continues the registration, even if no answer ever came."""

    method = Method("Discovery/Register", wire.RegisterResponse)

    def __init__(
        self,
        caller: Caller,
        instance: wire.Instance,
        ttl: float,
        health: HealthFunction | None,
        *,
        drain: float,
        background: bool,
    ) -> None:
        Follower.__init__(self, caller)
        Loading.__init__(self, caller)
        self.state: RegistrationState = "registering"
        self._instance, self._ttl = instance, ttl
        self._lease_id = entropy.randrange(1, 1 << 63)
        # When the unanswered message was sent. A stream has at most one.
        self._asked_at: Moment | None = None
        # The numbers of the last change of the instance that was made, sent and confirmed.
        self._last_change = self._sent_change = self._stored_change = 0
        self._heartbeat: asyncio.TimerHandle | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self._may_exist = False
        # A stream has broken, so a later refusal does not show that the instance is absent.
        self._in_doubt = False
        # Another program has had the id since the last answer, so this lease may be next in line for it.
        self._was_taken = False
        # That program has the same address and port, as another worker of one server has.
        self._stands_by = self._warned = False
        self._comparing: asyncio.Task[None] | None = None
        self._background = background
        # The end of the stream on which `Leave` was sent.
        self._left: asyncio.Future[Failure | None] | None = None
        self._leaving: asyncio.Task[None] | None = None
        self.drain, self._drained_at = drain, 0.0
        self._health = health
        self._following: asyncio.Task[None] | None = None
        # The program's last report, and the last result of its function. The instance has the worse one.
        self._reported = self._found = wire.HEALTH_UNSPECIFIED, ""
        self._warnings: set[str] = set()
        self._finds_address = is_unspecified(instance.address)
        if self._finds_address:
            instance.address = ""
        self._searching: asyncio.Task[None] | None = None

    @property
    def address(self) -> str | None:
        return self._instance.address or None

    async def begin(self) -> None:
        if self._health:
            label = f"the instance {self._instance.service}/{self._instance.id}"
            self._following = self.runtime.spawn(self._health.follow(label, self.runtime.secrecy, self._took_health))
        else:
            self.start()
        if not self._background:
            await self.load(self)

    def _took_health(self, health: Health, note: str) -> None:
        self._found = to_health(health), note
        if self._worse() != (self._instance.health, self._instance.health_note):
            self._send_health()
        self.start()
        self.signal.notify()

    async def _renew_checks(self) -> None:
        """A repeated registration renews no TTL check. Only the holder of the instance may do so."""
        own = self._instance
        for check in own.checks:
            if check.ttl_ms and self.state == "registered":
                request = wire.ReportHealthRequest(service=own.service, id=own.id, health=wire.PASSING, check=check.id)
                await Call(self.caller, _REPORT, request, writes=True).run(ASYNC)

    async def prepare(self, connection: Connection, metadata: Metadata) -> None:
        if not self.address:
            self._instance.address = await find_own_address(self.runtime, connection, metadata)
        elif search := self._check_address(connection):
            # A standby sends no heartbeats, and needs the new address to stay next in line.
            await asyncio.wait([search], timeout=patience_of(self._ttl))

    def _check_address(self, connection: Connection) -> asyncio.Task[None] | None:
        """Returns the search that replaces a lost address. It has its own task, so that it delays no heartbeat."""
        if self._searching and not self._searching.done():
            return self._searching
        is_lost = self._finds_address and is_gone(self._instance.address)
        self._searching = self.runtime.spawn(self._replace_address(connection)) if is_lost else None
        return self._searching

    async def _replace_address(self, connection: Connection) -> None:
        try:
            metadata = await self.caller.prepare(ASYNC, connection, self.caller.timeout)
            found = await find_own_address(self.runtime, connection, metadata)
        except Failure as failure:
            log.debug("the instance %s keeps its lost address for now: %s", self._instance.id, failure.message)
            return
        # A host never loses loopback. In place of a lost address, it would end the search for good.
        if found != self.address and not is_loopback(found):
            self._instance.address = found
            self._send_change()

    def _cancel_search(self) -> None:
        if self._searching:
            self._searching.cancel()

    async def wait_ready(self, follower: Follower[Any]) -> None:
        # The first call of the health function has its own time limit.
        await ASYNC.until(self.signal, lambda: self._task or self.error, None)
        if not await ASYNC.until(self.signal, lambda: self.ready or self.error or self._was_taken, self.caller.timeout):
            raise read_error(self.caller.timed_out(self.caller.timeout, self.last_failure))
        limit = self._ttl + _PREDECESSOR_SLACK_S
        if not await ASYNC.until(self.signal, lambda: self.ready or self.error or self._stands_by, limit):
            raise read_error(self.caller.timed_out(limit, self.last_failure))

    async def _compare(self) -> None:
        own = self._instance
        request = GetRequest(key=f"/services/{own.service}/{own.id}".encode())
        with contextlib.suppress(QuorateError, ValueError, LookupError, TypeError):
            other = json.loads((await self.caller.read(ASYNC, _GET, request)).kv.value)
            same = (other["address"], other["port"]) == (own.address, own.port)
            self._stands_by = same and self.state != "registered"
            self.signal.notify()
            if not same and not self._warned:
                self._warned = True
                log.warning("the instance %s of %s waits, because another address has its id", own.id, own.service)
        self._comparing = None

    def awaits_answer(self) -> bool:
        return bool(self._asked_at) or super().awaits_answer()

    def is_worth_a_warning(self, refusal: Failure) -> bool:
        return refusal.reason not in ("INSTANCE_EXISTS", "LEASE_NOT_FOUND") and self._outlives(refusal)

    def _enter(self, state: RegistrationState) -> None:
        if self.state not in (state, "ended"):
            self.state = state
            self.signal.notify()

    def _send(self, *, heartbeat: bool) -> None:
        if not self.stream:
            return
        if self._heartbeat:
            self._heartbeat.cancel()
        self.stream.due.start(patience_of(self._ttl))
        self._asked_at = Moment()
        self._may_exist = True
        self._check_address(self.stream.connection)
        if heartbeat:
            self.stream.send(wire.RegisterRequest(heartbeat=wire.Heartbeat()))
        else:
            self._sent_change = self._last_change
            whole = wire.RegisterInstance(
                instance=self._instance,
                ttl_ms=to_millis(self._ttl),
                lease_id=self._lease_id,
                explicit_leave=True,
                standby=True,
                await_checks=self._health is not None,
            )
            self.stream.send(wire.RegisterRequest(register=whole))

    def patience(self) -> float:
        return max(patience_of(self._ttl), 0.5) if self.ready else SILENCE_S

    def opened(self, stream: Stream[wire.RegisterResponse]) -> None:
        self._send(heartbeat=False)
        if not self.ready:
            # No TTL runs yet, so a slow first answer is no cause to move.
            stream.due.start(2.0)

    def received(self, stream: Stream[wire.RegisterResponse], message: wire.RegisterResponse) -> None:
        if self.state == "ended" or not self._asked_at:
            return
        sent, self._asked_at = self._asked_at, None
        stream.due.stop()
        self._lease_id, self._ttl = message.lease_id, message.ttl_ms / 1000 or self._ttl
        for warning in sorted(set(message.warnings) - self._warnings):
            self._warnings.add(warning)
            log.warning("the registration of %s has a problem: %s", self._instance.id, warning)
        self._cancel_timers()
        loop, elapsed = self.runtime.loop, sent.elapsed()
        self._expiry = loop.call_later(self._ttl - elapsed, self._enter, "lost")
        self._heartbeat = loop.call_later(self._ttl / 3 - elapsed, lambda: self._send(heartbeat=True))
        self.ready, self._stands_by, self._was_taken = True, False, False
        self._enter("registered")
        if self._stored_change != self._sent_change:
            self._stored_change = self._sent_change
            self.signal.notify()
        if self._sent_change != self._last_change:
            self._send(heartbeat=False)

    def broke(self, failure: Failure) -> None:
        if self._heartbeat:
            self._heartbeat.cancel()
        self._cancel_search()
        self._in_doubt |= failure.temporary
        if failure.reason == "LEASE_NOT_FOUND":
            self._lease_id = entropy.randrange(1, 1 << 63)
        elif failure.reason == "INSTANCE_EXISTS":
            self._was_taken = True
            self.signal.notify()
            if not self._stands_by and not self._comparing:
                self._comparing = self.runtime.spawn(self._compare())
        elif not failure.temporary and not self._outlives(failure):
            self._may_exist &= self._in_doubt
            if (self._background or self._stands_by) and self.state != "ended":
                own = self._instance
                log.warning("the registration of %s in %s has ended for good: %s", own.id, own.service, failure.message)
            self.end(read_error(failure))
        if self.state == "registered":
            self._enter("interrupted")

    def _outlives(self, refusal: Failure) -> bool:
        is_final = refusal.reason in ("INVALID_ARGUMENT", "TOO_LARGE")
        return self.ready or ((self._background or self._stands_by) and not is_final)

    def pause_after_refusal(self, failure: Failure) -> float:
        pauses: dict[str | None, float] = {"LEASE_NOT_FOUND": 0.01, "INSTANCE_EXISTS": self.pause_max}
        return pauses.get(failure.reason) or super().pause_after_refusal(failure)

    async def report(self, health: wire.Health, note: str) -> None:
        """Uses the stream. `ReportHealth` names no lease, so it would also change a successor with the same id."""
        self.require_open()
        note = wire.Instance(health_note=note).health_note
        if len(note.encode()) > _NOTE_BYTES_MAX:
            raise InvalidArgument(f"the note has more than {_NOTE_BYTES_MAX} bytes")
        self._reported = health, note
        self._send_health()
        number = self._last_change
        if self._stands_by and not self.ready:
            return
        timeout = self.caller.timeout
        await ASYNC.until(self.signal, lambda: self._stored_change >= number or self.state == "ended", timeout)
        if self._stored_change < number:
            failure = self.caller.timed_out(timeout, self.last_failure)
            if self.state == "ended":
                failure = Failure("the registration was closed during the report", Kind.GIVE_UP, temporary=False)
            raise replace(failure, happened=Happened.UNKNOWN).error()
        await self._renew_checks()

    def _worse(self) -> tuple[wire.Health, str]:
        """If both are equal, a report with a note wins."""
        return max(self._reported, self._found, key=lambda each: (each[0], bool(each[1])))

    def _send_health(self) -> None:
        self._instance.health, self._instance.health_note = self._worse()
        self._send_change()

    def _send_change(self) -> None:
        self._last_change += 1
        if not self._asked_at:
            self._send(heartbeat=False)

    def _cancel_timers(self) -> None:
        for timer in (self._heartbeat, self._expiry):
            if timer:
                timer.cancel()

    def stop(self) -> None:
        """Leaves an open stream to `release`, which sends `Leave` on it."""
        self._cancel_timers()
        self._cancel_search()
        self.state = "ended"
        if self._following:
            self._following.cancel()
        self._begin_drain()
        if self.stream:
            self.stream.due.start(2.0)
            self.stream.send(wire.RegisterRequest(leave=wire.Leave()))
            self._left = self.stream.ended
            self._left.add_done_callback(lambda _: Follower.stop(self))
        else:
            Follower.stop(self)

    def _begin_drain(self) -> None:
        if self.ready:
            self._drained_at = time.monotonic() + self.drain
            self.runtime.drained_at = max(self.runtime.drained_at, self._drained_at)

    async def close(self) -> None:
        await super().close()
        await asyncio.sleep(self._drained_at - time.monotonic())

    async def release(self) -> None:
        # The program and the closing client may both close the registration. They share one drain.
        self._leaving = self._leaving or self.runtime.clean_up(self._leave())
        await asyncio.shield(self._leaving)

    async def _leave(self) -> None:
        await self._deregister()
        # The drain starts again, because callers learn of the end only now.
        self._begin_drain()

    async def _deregister(self) -> None:
        if not self._may_exist and not self._was_taken:
            return
        # The open attempt is answered first, or it could put this lease in line again.
        if self._left and await asyncio.shield(self._left) is None and not self._was_taken:
            return
        request = wire.DeregisterRequest(service=self._instance.service, id=self._instance.id, lease_id=self._lease_id)
        try:
            await Call(self.caller, _DEREGISTER, request, writes=True).run(ASYNC)
        except QuorateError as error:
            log.log(
                level_of(error),
                "the instance %s was not deregistered, and ends after its TTL: %s",
                self._instance.id,
                error,
            )


class Resolver(Follower[wire.WatchServiceResponse], Mirror):
    """The set changes only when the cluster says so. Without a cluster, the last known instances stay."""

    method = Method("Discovery/Watch", wire.WatchServiceResponse)
    large = True

    def __init__(self, caller: Caller, request: wire.WatchServiceRequest, prefer_zone: str | None) -> None:
        Follower.__init__(self, caller)
        Loading.__init__(self, caller)
        self.instances: tuple[Instance, ...] = ()
        self.name, self.balancer, self._request = request.service, Balancer(prefer_zone), request
        self.label = f"the service {self.name}"
        self.file = caller.copies.file("service", self.name, *sorted(request.tags))
        # Each instance with its message, for the copy. The dict is replaced, and never changed.
        self._known: dict[str, tuple[Instance, bytes]] = {}

    def follow(self) -> Resolver:
        self.start()
        return self

    def is_worth_a_warning(self, refusal: Failure) -> bool:
        return False

    def request(self, connection: Connection) -> wire.WatchServiceRequest:
        return self._request

    def received(self, stream: Stream[wire.WatchServiceResponse], message: wire.WatchServiceResponse) -> None:
        stream.due.stop()
        self._request.after_revision, self._request.cluster_id = message.header.revision, message.header.cluster_id
        self.caller.cluster_id = message.header.cluster_id
        before = self.instances
        self._apply(message)
        if message.snapshot or not self.ready or self.instances != before:
            self.keep()
        self.caught_up()
        self.signal.notify()

    def _apply(self, message: wire.WatchServiceResponse) -> None:
        known = {} if message.snapshot else self._known.copy()
        for instance_id in message.removed:
            known.pop(instance_id, None)
        known.update((each.id, (instance_of(each), each.SerializeToString())) for each in message.changed)
        self._known = {key: each for key, each in sorted(known.items()) if message.protected or not each[0].expired}
        instances = tuple(instance for instance, _ in self._known.values())
        self.balancer.update(instances)
        self.instances = instances

    def snapshot(self) -> Callable[[], wire.WatchServiceResponse]:
        known, header = self._known, {"cluster_id": self._request.cluster_id, "revision": self._request.after_revision}
        changed = (wire.Instance.FromString(message) for _, message in known.values())
        return lambda: wire.WatchServiceResponse(header=header, snapshot=True, protected=True, changed=list(changed))

    async def restore(self, state: bytes) -> None:
        if not self._request.cluster_id:
            message = wire.WatchServiceResponse.FromString(state)
            if not self.accepts_copy(message.header.cluster_id):
                return
            self._apply(message)
        self.ready = True

    def bequeath(self, core: Core) -> Resolver:
        request = wire.WatchServiceRequest(service=self.name, tags=self._request.tags)
        heir = Resolver(core.caller, request, self.balancer.prefer_zone)
        heir._apply(self.snapshot()())
        return heir

    def broke(self, failure: Failure) -> None:
        self.fell_behind(failure)

    def pick(self) -> Attempt:
        if not (attempt := self.balancer.pick()):
            tags = f" with the tags {', '.join(self._request.tags)}" if self._request.tags else ""
            raise NoInstances(f"the service {self._request.service} has no healthy instance{tags}")
        return attempt
