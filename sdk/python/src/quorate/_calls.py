"""Unary calls: write ids, retries, and the outcome of a call over all its attempts.

A call ends by its deadline. After an unanswered attempt, a write is repeated only under the same id.
"""

from __future__ import annotations

import collections
import contextlib
import threading
import time
import weakref
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from typing import Any, Generic

from google.protobuf.message import Message

from quorate._connection import Connection, M, Metadata, Method, unusable
from quorate._contact import Contact
from quorate._copies import Copies
from quorate._endpoints import Endpoints, backoff
from quorate._errors import Closed, EndpointUnusable, Failure, Happened, InvalidArgument, Kind, QuorateError, WriteId
from quorate._fork import gate
from quorate._io import ASYNC, Io, entropy, log, post
from quorate._leader import LeaderSearch
from quorate._login import Login
from quorate._runtime import Runtime
from quorate._settings import Settings
from quorate._traces import traceparent
from quorate._wire import admin_pb2, common_pb2, lease_pb2

STATUS = Method("Admin/Status", admin_pb2.StatusResponse)
# Only the leader of a quorum answers this, and it needs no right.
_PROBE = Method("Lease/TimeToLive", lease_pb2.TimeToLiveResponse)
_PROBE_WITHIN_S = 2.0
# A larger write gets the whole time of its call, because a repetition would share a thin link with it.
_LARGE_BYTES = 256 << 10
# During an outage, a fork waits this long for the client to catch up.
_FORK_WAIT_IN_OUTAGE_S = 0.02
# If another member may answer, one attempt may take this part of the call's time.
ATTEMPT_PART = 0.4
# A member that says nothing for this long is left. An idle stream has a message each second.
SILENCE_S = 2.5
# A cluster that has lost its leader elects another within half a second, so the pause between attempts is short.
PAUSE_MAX_S = 0.25
# No attempt starts with less time than this. It would be cut off, and leave the outcome unknown.
_LAST_ATTEMPT_S = 0.05
# The cluster remembers ids only for a part of its log, so a new id needs a log index that is at most this old.
_INDEX_FRESH_S = 10.0
# These refusals hold for every attempt of a write. Others, such as a full disk, say nothing about an earlier attempt.
_DECISIONS = frozenset(
    [
        "PRECONDITION",
        "LOCK_LOST",
        "LEASE_NOT_FOUND",
        "KEY_NOT_FOUND",
        "INVALID_ARGUMENT",
        "TOO_LARGE",
        "COMPACTED",
        "FUTURE_REVISION",
    ]
)


class WriteIds:
    def __init__(self) -> None:
        self.client_id = entropy.randrange(1, 1 << 64)
        self._lock = threading.Lock()
        self._last = self._log_index = 0
        self._fresh_until = 0.0
        self._unacknowledged: collections.OrderedDict[int, None] = collections.OrderedDict()
        # The garbage collector adds to this at any time, so it cannot take the lock.
        self._acknowledged: collections.deque[int] = collections.deque()
        self.acknowledge = self._acknowledged.append

    def is_stale(self) -> bool:
        return time.monotonic() > self._fresh_until

    def begin(self, wire: common_pb2.WriteId) -> None:
        """Fills in a new id. Its log index must never change, or the cluster could apply the write twice."""
        with self._lock:
            self._last += 1
            self._unacknowledged[self._last] = None
            wire.client_id, wire.sequence, wire.seen_log_index = self.client_id, self._last, self._log_index

    def lowest_unacknowledged(self, sequence: int) -> int:
        with self._lock:
            while self._acknowledged:
                self._unacknowledged.pop(self._acknowledged.popleft(), None)
            return min(next(iter(self._unacknowledged), sequence), sequence)

    def saw(self, log_index: int, sent: int = 0) -> None:
        """Records a log index. An answer below the index that its write has sent comes from a restored cluster."""
        with self._lock:
            self._log_index = log_index if log_index <= sent else max(log_index, self._log_index)
            self._fresh_until = time.monotonic() + _INDEX_FRESH_S


class Caller:
    """All that calls and streams share."""

    def __init__(self, settings: Settings) -> None:
        self.timeout = settings.timeout
        self.default_reader, self.default_program = settings.reader, settings.program
        self.identity_file = settings.identity_file
        self.endpoints = Endpoints(settings)
        self.login = Login(settings)
        self.ids = WriteIds()
        self.runtime = Runtime()
        self.contact = Contact(self.runtime, self._probe)
        self.leader_search = LeaderSearch(self.runtime, self.endpoints, self._check_again)
        self.copies = Copies(settings)
        # The cluster that has answered last, or 0.
        self.cluster_id = 0
        self._has_copies = bool(settings.cache_dir)
        self._lock = threading.Lock()

    async def _probe(self) -> None:
        call = Call(self, _PROBE, lease_pb2.TimeToLiveRequest(lease_id=1))
        await call.attempt(ASYNC, time.monotonic() + _PROBE_WITHIN_S, _PROBE_WITHIN_S)

    @contextlib.contextmanager
    def delaying_forks(self, is_behind: Callable[[], bool]) -> Iterator[None]:
        """Lets a fork wait while `is_behind` is true. The function runs on the thread that forks."""

        def delays(waited: float) -> bool:
            return is_behind() and (waited < _FORK_WAIT_IN_OUTAGE_S or not self.contact.interrupted)

        gate.behind.add(delays)
        try:
            yield
        finally:
            gate.behind.discard(delays)

    async def prepare(self, io: Io, connection: Connection, within: float, *, recheck: bool = False) -> Metadata:
        """Checks the member and logs in, if that is needed. Returns the credentials. A failure has written nothing."""
        metadata = self.login.metadata()
        needs_status = connection.cluster_id is None or recheck
        if metadata is not None and not needs_status:
            return metadata
        deadline = time.monotonic() + within
        if needs_status:
            patience = min(within, SILENCE_S) if self.endpoints.has_alternative else within
            await self._share(io, connection, "status", self._check_member, patience)
        while (metadata := self.login.metadata()) is None:
            await self._share(io, connection, "login", self.login.log_in, deadline - time.monotonic())
        return metadata

    async def _share(
        self,
        io: Io,
        connection: Connection,
        name: str,
        request: Callable[[Connection], Coroutine[Any, Any, None]],
        within: float,
    ) -> None:
        with self._lock:
            job = connection.jobs.get(name)
            if not job or job.done():
                job = connection.jobs[name] = self.runtime.submit(request(connection))
        if not await job.wait(io, max(within, 0)):
            raise Failure(f"no answer from {connection.address}: the {name} request timed out")
        error = job.exception()
        if isinstance(error, Failure):
            raise replace(error, happened=Happened.NO)
        if isinstance(error, Closed):
            raise Failure(str(error), Kind.GIVE_UP, temporary=False, raises=Closed)
        job.result()

    async def _check_again(self, connection: Connection) -> None:
        await self._share(ASYNC, connection, "status", self._check_member, SILENCE_S)

    async def _check_member(self, connection: Connection) -> None:
        if (name := self.endpoints.name_of(connection)) and not connection.has_channel:
            status = await name.dial(self.runtime, connection, self._greet)
        else:
            status = await self._greet(connection)
        connection.member_id, connection.leader_id = status.header.member_id, status.leader_id
        connection.cluster_id = status.header.cluster_id
        self.cluster_id = status.header.cluster_id or self.cluster_id
        self.ids.saw(status.applied_index, sent=-1)

    async def _greet(self, connection: Connection) -> admin_pb2.StatusResponse:
        try:
            status = await connection.send(ASYNC, STATUS, admin_pb2.StatusRequest(), (), max(self.timeout, SILENCE_S))
        except Failure as failure:
            if failure.reason == "UNIMPLEMENTED":
                raise unusable(f"{connection.address} is not the client port of a Quorate member") from None
            raise
        if status.api_level < 1:
            raise unusable(
                f"the member at {connection.address} has version {status.version}, which would ignore the fence of a "
                "lock; upgrade it to 0.3.0 or later"
            )
        return status

    def succeeded(self, connection: Connection, *, quorum: bool = True) -> None:
        if quorum:
            self.contact.confirmed()
        self.endpoints.succeeded(connection)
        self.login.accepted()

    def failed(
        self, connection: Connection, failure: Failure, sent: Metadata | None, *, counts: bool = True
    ) -> Failure:
        """Records a failure, and returns it with the final word on whether another attempt is useful.

        Without `counts`, the failure causes no failover, and is no sign of an outage.
        """
        log.debug("an attempt at %s has failed: %s", connection.address, failure.message)
        if counts:
            self.endpoints.failed(connection, failure)
        if connection.forked and failure.is_outage:
            return replace(failure, forked=True)
        if counts:
            self.contact.failed(failure)
        if failure.reason == "UNAUTHENTICATED" and (pause := self.login.refused(sent)) is not None:
            return replace(failure, temporary=True, retry_after=pause or None)
        if failure.raises is EndpointUnusable and self.endpoints.all_unusable():
            return replace(failure, message=self.endpoints.describe(failure), temporary=False)
        return failure

    def timed_out(self, seconds: float, last: Failure | None) -> Failure:
        """Records that a call has run out of time, and returns its failure."""
        if not last or last.temporary:
            self.contact.call_failed_at = time.monotonic()
        if not last:
            return Failure(f"no answer within {seconds:g} s")
        message = f"no outcome within {seconds:g} s: {self.endpoints.describe(last)}"
        if last.raises is EndpointUnusable:
            return Failure(message)
        return replace(last, message=message)

    def pause_after(self, failure: Failure, failures: int, longest: float = PAUSE_MAX_S) -> float:
        if failure.forked:
            return 0
        return failure.retry_after * entropy.uniform(1, 1.25) if failure.retry_after else backoff(failures, longest)

    async def connect(self, io: Io) -> None:
        self.contact.connecting = True
        try:
            await self.read(io, STATUS, admin_pb2.StatusRequest())
        except QuorateError as error:
            if not (self._has_copies and error._is_outage) or self.endpoints.any_unusable():
                raise
            self.contact.connecting = False
            self.contact.failed(Failure(str(error)), interrupts=True)
        self.contact.connecting = False

    def read(self, io: Io, method: Method[M], request: Message) -> Coroutine[Any, Any, M]:
        return Call(self, method, request).run(io)

    def write(self, io: Io, method: Method[M], request: Any, repeat: WriteId | None = None) -> Coroutine[Any, Any, M]:
        """Sends a request that has the field `id`."""
        return Call(self, method, request, writes=True, wire_id=request.id, repeat=repeat).run(io)


class Call(Generic[M]):
    """A call with all its attempts. A write without `wire_id` must be safe to repeat."""

    def __init__(
        self,
        caller: Caller,
        method: Method[M],
        request: Message,
        *,
        writes: bool = False,
        wire_id: common_pb2.WriteId | None = None,
        repeat: WriteId | None = None,
    ) -> None:
        self._caller, self._method, self._request = caller, method, request
        self._writes, self._wire_id, self._id = writes, wire_id, repeat
        # An attempt may have been applied.
        self.in_doubt = repeat is not None
        self._is_first = True
        self._traceparent = traceparent()
        if repeat is not None and wire_id is not None:
            if not isinstance(repeat, WriteId) or repeat.client_id != caller.ids.client_id:
                raise InvalidArgument("write_id must come from an error of this client, in this process")
            wire_id.client_id, wire_id.sequence = repeat.client_id, repeat.sequence
            wire_id.seen_log_index = repeat.seen_log_index

    async def run(self, io: Io) -> M:
        caller = self._caller
        deadline = time.monotonic() + caller.timeout
        last: Failure | None = None
        failures = 0
        try:
            while True:
                try:
                    attempt = self._attempt_between_forks if last and last.forked else self.attempt
                    return await attempt(io, deadline, caller.timeout * ATTEMPT_PART)
                except Failure as raised:
                    failure = raised
                self.in_doubt |= failure.happened is not Happened.NO
                if not failure.temporary:
                    raise self._error(failure) from None
                left = deadline - time.monotonic()
                # An attempt that the deadline has cut off says less than the refusal before it.
                last = failure if left > 0 or failure.reason or not last else last
                pause = caller.pause_after(failure, failures)
                failures += 1
                if pause + min(caller.timeout / 10, _LAST_ATTEMPT_S) >= left:
                    if not failure.retry_after:
                        await io.sleep(max(left, 0))
                    raise self._error(caller.timed_out(caller.timeout, last)) from None
                await io.sleep(pause)
                if time.monotonic() >= deadline:
                    raise self._error(caller.timed_out(caller.timeout, last)) from None
        finally:
            if self._wire_id is not None and self._id is None:
                caller.ids.acknowledge(self._wire_id.sequence)

    async def _attempt_between_forks(self, io: Io, deadline: float, share: float) -> M:
        """Uses the client's loop, because the caller's loop stands still while its own fork waits for this attempt."""
        runtime = self._caller.runtime

        async def attempt() -> M:
            with self._caller.delaying_forks(lambda: True):
                while True:
                    try:
                        return await self.attempt(ASYNC, deadline, share)
                    except Failure as failure:
                        if not failure.forked or time.monotonic() + _LAST_ATTEMPT_S >= deadline:
                            raise
                        self.in_doubt |= failure.happened is not Happened.NO

        job = runtime.submit(attempt())
        try:
            await job.wait(io, None)
        except BaseException:
            post(runtime.loop, lambda: job.task and job.task.cancel())
            raise
        if isinstance(error := job.exception(), Closed):
            raise Failure(str(error), Kind.GIVE_UP, happened=Happened.UNKNOWN, temporary=False, raises=Closed)
        return job.result()

    async def attempt(self, io: Io, deadline: float, share: float) -> M:
        """The first attempt may take only `share` seconds, and so may later ones if another member may answer."""
        caller, wire_id = self._caller, self._wire_id
        is_limited, self._is_first = self._is_first or caller.endpoints.has_alternative, False
        until = min(deadline, time.monotonic() + share) if is_limited else deadline
        large = self._writes and until < deadline and self._request.ByteSize() > _LARGE_BYTES
        new_id = wire_id is not None and not wire_id.sequence
        connection = caller.endpoints.take()
        metadata = None
        try:
            recheck = large or (new_id and caller.ids.is_stale())
            metadata = await caller.prepare(io, connection, until - time.monotonic(), recheck=recheck)
            if wire_id is not None:
                if new_id:
                    caller.ids.begin(wire_id)
                wire_id.lowest_unacknowledged = caller.ids.lowest_unacknowledged(wire_id.sequence)
            left = (deadline if large else until) - time.monotonic()
            response = await connection.send(io, self._method, self._request, metadata + self._traceparent, left)
        except Failure as failure:
            raise caller.failed(connection, failure, metadata) from None
        finally:
            caller.endpoints.give_back(connection)
        is_local = self._method is STATUS or getattr(getattr(self._request, "read", None), "serializable", False)
        caller.succeeded(connection, quorum=not is_local)
        if not is_local:
            caller.leader_search.count_call()
        if wire_id is not None and (log_index := getattr(response, "log_index", 0)):
            caller.ids.saw(log_index, wire_id.seen_log_index)
        return response

    def _error(self, failure: Failure) -> QuorateError:
        # Only the cluster's final word on the write itself removes a doubt. Without an id, there is no such word.
        undecided = self._wire_id is None or failure.reason not in _DECISIONS
        if not self._writes:
            failure = replace(failure, happened=Happened.NO)
        elif self.in_doubt and undecided and failure.happened is Happened.NO:
            failure = replace(failure, happened=Happened.UNKNOWN)
        wire_id = self._wire_id
        if wire_id is not None and wire_id.sequence and not self._id and failure.happened is not Happened.NO:
            self._id = WriteId(wire_id.client_id, wire_id.sequence, wire_id.seen_log_index)
            weakref.finalize(self._id, self._caller.ids.acknowledge, wire_id.sequence)
        return failure.error(self._id)
