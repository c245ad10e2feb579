"""Streams that move to another member when theirs breaks or falls silent. All of this runs on the client's loop."""

from __future__ import annotations

import asyncio
import contextlib
import queue
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from dataclasses import replace
from typing import Any, Generic

import grpc
from google.protobuf.message import Message

from quorate._calls import SILENCE_S, Caller
from quorate._connection import Connection, M, Metadata, Method
from quorate._errors import EndpointUnusable, Failure, Happened, QuorateError
from quorate._fork import gate
from quorate._io import ASYNC, log, post
from quorate._meter import COUNTS_BYTES, Meter
from quorate._runtime import Resource

_IDLE_MESSAGES = (("quorate-idle-ms", "1000"),)
# The thread that reads a stream is at most this many messages ahead of the loop.
_READ_AHEAD = 32
# A refusal that needs an operator is tried again after this time.
_PAUSE_AFTER_REFUSAL_S = 1.0


class Watchdog:
    """A timeout that does not blame the member for a pause of this process.

    The last fifth of the time starts only when the loop runs again. Messages that came during a pause are read in it.
    With a meter, the time starts again if bytes have arrived in its second half.
    """

    def __init__(self, expired: Callable[[], None], meter: Meter | None) -> None:
        self._expired, self._meter = expired, meter
        self._timer: asyncio.TimerHandle | None = None
        self._seconds, self._reading = 0.0, 0

    def start(self, seconds: float) -> None:
        self.stop()
        self._seconds = seconds
        self._after(0.5, self._halfway)

    def _after(self, part: float, step: Callable[[], None]) -> None:
        self._timer = asyncio.get_running_loop().call_later(self._seconds * part, step)

    def _halfway(self) -> None:
        self._reading = self._meter.read() if self._meter else 0
        self._after(0.3, lambda: self._after(0.2, self._finish))

    def _finish(self) -> None:
        if self._meter and self._meter.has_advanced(self._reading):
            self.start(self._seconds)
        else:
            self._expired()

    def stop(self) -> None:
        if self._timer:
            self._timer.cancel()


class Stream(Generic[M]):
    """One stream at one member. Without `request`, it also has a stream of requests."""

    def __init__(
        self,
        caller: Caller,
        connection: Connection,
        method: Method[M],
        request: Message | None,
        metadata: Metadata,
        received: Callable[[M], None],
        *,
        large: bool = False,
        auxiliary: bool = False,
    ) -> None:
        """With `large`, an answer that is due may take as long as its bytes arrive."""
        self._caller, self.connection, self._received = caller, connection, received
        self._auxiliary = auxiliary
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        requests = iter(self._requests.get, None) if request is None else request
        self._call = connection.start_stream(method, requests, metadata + _IDLE_MESSAGES)
        self._room = threading.Semaphore(_READ_AHEAD)
        # The result is None if the member has ended the stream with OK.
        self.ended: asyncio.Future[Failure | None] = caller.runtime.loop.create_future()
        # Runs while an answer is due. A member can be alive and still unable to serve.
        self.due = Watchdog(
            lambda: self.end(Failure(f"{connection.address} did not answer on a stream in time")),
            connection.meter if large else None,
        )
        self.meter = connection.meter
        # Without a count of bytes, a longer timeout of the client gives a large message more time.
        self.patience = SILENCE_S if COUNTS_BYTES else max(SILENCE_S, caller.timeout / 2)
        self._silence = Watchdog(self._fell_silent, self.meter)
        self._silence.start(self.patience)
        try:
            caller.runtime.start_thread(self._read, "quorate-stream")
        except RuntimeError:
            self.end(None)
            raise

    def send(self, request: Message) -> None:
        self._requests.put(request)

    def send_latest(self, request: Message) -> None:
        """Replaces the request that still waits, so the queue cannot grow."""
        if not self.ended.done():
            with contextlib.suppress(queue.Empty):
                self._requests.get_nowait()
            self.send(request)

    def _read(self) -> None:
        loop, failure = self._caller.runtime.loop, None
        try:
            while self._room.acquire():
                with gate:
                    message = next(self._call, None)
                if message is None:
                    break
                post(loop, self._deliver, message)
        except grpc.RpcError as error:
            failure = self.connection.failure_of(error)
        except ValueError:
            failure = Failure(f"the connection to {self.connection.address} was closed")
        post(loop, self.end, failure)

    def _deliver(self, message: Any) -> None:
        self._room.release()
        if not self.ended.done():
            self._silence.start(self.patience)
            # A message without a header only shows that the member is alive.
            if message.HasField("header") or message.ByteSize():
                self._received(message)

    def _fell_silent(self) -> None:
        failure = Failure(f"{self.connection.address} was silent for {self.patience:g} s")
        if self._auxiliary:
            self.end(failure)
            return
        self._caller.endpoints.failed(self.connection, failure)
        self.end(failure)
        # This also moves the calls and the other streams of the connection.
        self.connection.close()

    def end(self, failure: Failure | None) -> None:
        if not self.ended.done():
            self.ended.set_result(failure)
        self.due.stop()
        self._silence.stop()
        # In this order, the member sees a reset and no half-close.
        self.connection.cancel(self._call)
        self._requests.put(None)
        self._room.release()


class Follower(ABC, Generic[M]):
    """Keeps one stream open at some member, from `start` to `stop`."""

    method: Method[M]
    # The longest pause between two attempts, in seconds.
    pause_max = 0.5
    # The answers may be large.
    large = False
    # A member answers a new stream only while it has a quorum.
    needs_quorum = True
    # The failures of an auxiliary stream cause no failover, and are no sign of an outage.
    auxiliary = False

    def __init__(self, caller: Caller) -> None:
        self.caller = caller
        self.stream: Stream[M] | None = None
        self.last_failure: Failure | None = None
        self._task: asyncio.Task[None] | None = None
        # A member has answered on the current stream.
        self._served = False

    def awaits_answer(self) -> bool:
        """For any thread."""
        return not self._served

    def is_worth_a_warning(self, refusal: Failure) -> bool:
        return True

    def take_connection(self) -> Connection:
        return self.caller.endpoints.take()

    async def prepare(self, connection: Connection, metadata: Metadata) -> None:
        """Runs before each new stream. A `Failure` counts as that of the stream."""

    def request(self, connection: Connection) -> Message | None:
        """Returns the request for a new stream, or None if the method takes a stream of requests."""
        return None

    def opened(self, stream: Stream[M]) -> None:
        stream.due.start(stream.patience)

    @abstractmethod
    def received(self, stream: Stream[M], message: M) -> None: ...

    @abstractmethod
    def broke(self, failure: Failure) -> None:
        """Handles the end of a stream. Another one follows, unless this calls `stop`."""

    def patience(self) -> float:
        """The seconds that a member has for the checks before a stream."""
        return SILENCE_S

    def start(self) -> None:
        if not self._task:
            self._task = self.caller.runtime.spawn(self._run())

    def stop(self) -> None:
        if self._task:
            self._task.cancel()
        if self.stream:
            self.stream.end(None)
        self._task = self.stream = None

    async def _run(self) -> None:
        def is_behind() -> bool:
            last = self.last_failure
            return self.awaits_answer() and not (last and last.is_refusal)

        with self.caller.delaying_forks(is_behind):
            await self._serve_all()

    async def _serve_all(self) -> None:
        failures = 0
        while True:
            try:
                failure, served = await self._serve()
            except Failure:
                return
            except Exception as error:
                # The process may be out of threads or files for a while.
                failure, served = Failure(f"the stream {self.method.name} has failed: {error!r}"), False
                if not self.last_failure or self.last_failure.message != failure.message:
                    log.warning("%s; it starts again", failure.message, exc_info=True)
            failures = 0 if served or failure.forked else failures + 1
            last = self.last_failure
            is_new = not last or last.temporary or last.reason != failure.reason
            if not failure.temporary and is_new and self.is_worth_a_warning(failure):
                log.warning("the stream %s was refused: %s", self.method.name, failure.message)
            self.last_failure = failure
            self.broke(failure)
            pause = self.caller.pause_after(failure, failures, self.pause_max)
            await asyncio.sleep(pause if failure.temporary else self.pause_after_refusal(failure))

    def pause_after_refusal(self, failure: Failure) -> float:
        return _PAUSE_AFTER_REFUSAL_S

    async def _serve(self) -> tuple[Failure, bool]:
        """Runs one stream. Returns why it ended, and whether the member has answered on it."""
        caller = self.caller
        connection = self.take_connection()
        metadata = None
        stream: Stream[M] | None = None
        served = False

        def received(message: M) -> None:
            nonlocal served
            assert stream
            self.received(stream, message)
            if not served and not stream.ended.done():
                served, self.last_failure = True, None
                self._served = True
                caller.succeeded(connection, quorum=self.needs_quorum)

        try:
            needs_login = caller.login.metadata() is None
            metadata = await caller.prepare(ASYNC, connection, max(self.patience(), caller.timeout * needs_login))
            await self.prepare(connection, metadata)
            request = self.request(connection)
            stream = self.stream = Stream(
                caller, connection, self.method, request, metadata, received, large=self.large, auxiliary=self.auxiliary
            )
            self.opened(stream)
            raise await asyncio.shield(stream.ended) or Failure(f"{connection.address} has ended a stream")
        except Failure as failure:
            return caller.failed(connection, failure, metadata, counts=not self.auxiliary), served
        finally:
            self._served = False
            if stream:
                stream.end(None)
            if self.stream is stream:
                self.stream = None
            caller.endpoints.give_back(connection)


class Loading(Resource):
    """A resource that its caller gets only after the cluster's first answer."""

    ready = False
    # Rises while a large first answer arrives. The time limit then starts again.
    progress = 0

    def __init__(self, caller: Caller) -> None:
        super().__init__(caller.runtime)
        self.caller = caller

    async def begin(self) -> None:
        """Starts the resource, and waits for the first answer."""
        raise NotImplementedError

    def refused(self, failure: Failure) -> None:
        """Handles a refusal of the whole stream. A running resource outlasts a change of certificates."""
        if not (self.ready and failure.raises is EndpointUnusable):
            self.end(read_error(failure))

    async def load(self, follower: Follower[Any]) -> None:
        try:
            await self.wait_ready(follower)
            if self.error and not self.ready:
                raise self.error
        except BaseException:
            self.runtime.clean_up(self.close())
            raise

    async def wait_ready(self, follower: Follower[Any]) -> None:
        async def ends_in_half_the_time() -> bool:
            return await ASYNC.until(self.signal, lambda: self.ready or self.error, self.caller.timeout / 2)

        progress = self.progress
        while not await ends_in_half_the_time():
            stream = follower.stream
            reading = stream.meter.read() if stream else 0
            if await ends_in_half_the_time():
                return
            receives = stream and stream is follower.stream and stream.meter.has_advanced(reading)
            if progress == self.progress and not receives:
                raise read_error(self.caller.timed_out(self.caller.timeout, follower.last_failure))
            progress = self.progress


def read_error(failure: Failure) -> QuorateError:
    """The error of a stream or a wait. Neither leaves a write in doubt."""
    return replace(failure, happened=Happened.NO).error()
