"""Streams that move to another member when theirs breaks or falls silent. All of this runs on the client's loop."""

from __future__ import annotations

import asyncio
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
from quorate._runtime import Resource

_IDLE_MESSAGES = (("quorate-idle-ms", "1000"),)
# The thread that reads a stream is at most this many messages ahead of the loop.
_READ_AHEAD = 32
# A refusal that needs an operator is tried again after this time.
_PAUSE_AFTER_REFUSAL_S = 1.0


class Watchdog:
    """A timeout that does not blame the member for a pause of this process.

    The last fifth of the time starts only when the loop runs again. Messages that came during a pause are read in it.
    """

    def __init__(self, expired: Callable[[], None]) -> None:
        self._expired = expired
        self._timer: asyncio.TimerHandle | None = None

    def start(self, seconds: float) -> None:
        self.stop()
        self._timer = asyncio.get_running_loop().call_later(seconds * 0.8, self._finish, seconds * 0.2)

    def _finish(self, seconds: float) -> None:
        self._timer = asyncio.get_running_loop().call_later(seconds, self._expired)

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
    ) -> None:
        self._caller, self._connection, self._received = caller, connection, received
        self._requests: queue.SimpleQueue[Any] = queue.SimpleQueue()
        requests = iter(self._requests.get, None) if request is None else request
        self._call = connection.start_stream(method, requests, metadata + _IDLE_MESSAGES)
        self._room = threading.Semaphore(_READ_AHEAD)
        # The result is None if the member has ended the stream with OK.
        self.ended: asyncio.Future[Failure | None] = caller.runtime.loop.create_future()
        # Runs while an answer is due. A member can be alive and still unable to serve.
        self.due = Watchdog(lambda: self.end(Failure(f"{connection.address} did not answer on a stream in time")))
        self._silence = Watchdog(self._fell_silent)
        self._silence.start(SILENCE_S)
        caller.runtime.start_thread(self._read, "quorate-stream")

    def send(self, request: Message) -> None:
        self._requests.put(request)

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
            failure = self._connection.failure_of(error)
        except ValueError:
            failure = Failure(f"the connection to {self._connection.address} was closed")
        post(loop, self.end, failure)

    def _deliver(self, message: Any) -> None:
        self._room.release()
        if not self.ended.done():
            self._silence.start(SILENCE_S)
            # A message without a header only shows that the member is alive.
            if message.HasField("header") or message.ByteSize():
                self._received(message)

    def _fell_silent(self) -> None:
        failure = Failure(f"{self._connection.address} was silent for {SILENCE_S} s")
        self._caller.endpoints.failed(self._connection, failure)
        self.end(failure)
        # This also moves the calls and the other streams of the connection.
        self._connection.close()

    def end(self, failure: Failure | None) -> None:
        if not self.ended.done():
            self.ended.set_result(failure)
        self.due.stop()
        self._silence.stop()
        # In this order, the member sees a reset and no half-close.
        self._connection.cancel(self._call)
        self._requests.put(None)
        self._room.release()


class Follower(ABC, Generic[M]):
    """Keeps one stream open at some member, from `start` to `stop`."""

    method: Method[M]
    # The longest pause between two attempts, in seconds.
    pause_max = 0.5

    def __init__(self, caller: Caller) -> None:
        self.caller = caller
        self.stream: Stream[M] | None = None
        self.last_failure: Failure | None = None
        self._task: asyncio.Task[None] | None = None

    def request(self, connection: Connection) -> Message | None:
        """Returns the request for a new stream, or None if the method takes a stream of requests."""
        return None

    def opened(self, stream: Stream[M]) -> None:
        stream.due.start(SILENCE_S)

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
        failures = 0
        while True:
            try:
                failure, served = await self._serve()
            except Failure:
                return
            failures = 0 if served else failures + 1
            last = self.last_failure
            if not failure.temporary and (not last or last.temporary or last.reason != failure.reason):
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
        connection = caller.endpoints.take()
        metadata = None
        stream: Stream[M] | None = None
        served = False

        def received(message: M) -> None:
            nonlocal served
            assert stream
            self.received(stream, message)
            if not served and not stream.ended.done():
                served, self.last_failure = True, None
                caller.succeeded(connection)

        try:
            needs_login = caller.login.metadata() is None
            metadata = await caller.prepare(ASYNC, connection, max(self.patience(), caller.timeout * needs_login))
            stream = self.stream = Stream(caller, connection, self.method, self.request(connection), metadata, received)
            self.opened(stream)
            raise await asyncio.shield(stream.ended) or Failure(f"{connection.address} has ended a stream")
        except Failure as failure:
            return caller.failed(connection, failure, metadata), served
        finally:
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
        progress = self.progress
        while not await ASYNC.until(self.signal, lambda: self.ready or self.error, self.caller.timeout):
            if progress == self.progress:
                raise read_error(self.caller.timed_out(self.caller.timeout, follower.last_failure))
            progress = self.progress


def read_error(failure: Failure) -> QuorateError:
    """The error of a stream or a wait. Neither leaves a write in doubt."""
    return replace(failure, happened=Happened.NO).error()
