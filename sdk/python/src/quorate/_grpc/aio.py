"""The channel for `grpc.aio`. It belongs to the loop that has opened it. A task runs the attempts of each call."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import traceback
from collections.abc import Awaitable, Callable, Generator
from typing import TYPE_CHECKING, Any

import grpc
from grpc.aio import AioRpcError, Metadata

from quorate._grpc.routes import ChannelSettings, Code, Link, Links, Route, Shape, State, Unsent
from quorate._io import ASYNC, Signal, post, start_task

if TYPE_CHECKING:
    from quorate.aio import Service

_EOF: Any = grpc.aio.EOF


class _Link(Link):
    def __init__(self, settings: ChannelSettings, authority: str) -> None:
        target, credentials = f"dns:///{authority}", settings.credentials
        rest: Any = {"options": settings.options, "interceptors": settings.interceptors}
        self.channel = (
            grpc.aio.secure_channel(target, credentials, **rest)
            if credentials
            else grpc.aio.insecure_channel(target, **rest)
        )
        self._change: asyncio.Task[None] | None = None

    def state(self, *, connect: bool = False) -> State:
        state: State = self.channel.get_state(connect)
        return state

    async def wait_for_change(self, state: State, seconds: float) -> None:
        # gRPC keeps each wait until the state changes, so all calls share one.
        if not self._change or self._change.done():
            self._change = start_task(self._watch(state))
        await asyncio.wait([self._change], timeout=seconds)

    async def _watch(self, state: State) -> None:
        with contextlib.suppress(grpc.aio.UsageError):
            await self.channel.wait_for_state_change(state)

    def close_soon(self) -> None:
        start_task(self.channel.close())


def _status(code: grpc.StatusCode, details: str) -> AioRpcError:
    return AioRpcError(code, Metadata(), Metadata(), details, details)


class _Flight:
    """Runs the attempts of a call. It must not refer to the `_Call`, whose collection may cancel it."""

    def __init__(self, route: Route, shape: Shape, begin: Callable[[Any], Any]) -> None:
        self.route, self._shape, self._begin = route, shape, begin
        self._current: Any = None
        self._response: Any = None
        # The status of the last attempt, also if that is OK.
        self.status = _status(Code.CANCELLED, "the call was cancelled")
        self._signal = Signal()
        self.task = start_task(self._run())
        self.task.add_done_callback(lambda _: self._signal.notify())

    async def _run(self) -> None:
        try:
            while True:
                self._current = self._begin(await self.route.connect())
                self._signal.notify()
                status = await self._status_of(self._current)
                if not self.route.finish(status.code(), status.details()):
                    self.status = status
                    return
        except Unsent as unsent:
            self.status = _status(unsent.code, unsent.details)
        except BaseException as error:
            if self._current:
                self._current.cancel()
            # A call keeps its connection open while it exists, and the traceback makes a cycle with this object.
            self._current = None
            traceback.clear_frames(error.__traceback__)
            raise
        finally:
            self.route.drop()

    async def _status_of(self, call: Any) -> AioRpcError:
        try:
            if not self._shape.streams_responses:
                self._response = await call
        except AioRpcError as error:
            return error.with_traceback(None)
        code = await call.code()
        return AioRpcError(code, await call.initial_metadata(), await call.trailing_metadata(), await call.details())

    async def result(self) -> Any:
        await self.task
        if self.status.code() is not Code.OK:
            raise self.status
        return self._response

    async def ended(self) -> AioRpcError:
        await asyncio.wait([self.task])
        return self.status

    async def follow(self, use: Callable[[Any], Awaitable[Any]]) -> Any:
        """Uses the current attempt. If that fails, it uses the next one, or raises the error of the call."""
        failed = None

        def has_moved() -> bool:
            return self._current not in (None, failed)

        while True:
            try:
                if not has_moved():
                    await ASYNC.until(self._signal, lambda: has_moved() or self.task.done(), None)
            except asyncio.CancelledError:
                self.task.cancel()
                raise
            if not has_moved():
                return await self.result()
            failed = self._current
            with contextlib.suppress(AioRpcError):
                return await use(failed)


class _Call(grpc.aio.Call):
    """A call across its attempts."""

    def __init__(self, flight: _Flight) -> None:
        self._flight = flight

    def cancel(self) -> bool:
        route = self._flight.route
        if cancels := not route.cancelled and self._flight.task.cancel():
            route.cancelled = True
        return cancels

    def cancelled(self) -> bool:
        return self.done() and self._flight.status.code() is Code.CANCELLED

    def done(self) -> bool:
        return self._flight.task.done() or self._flight.route.cancelled

    def time_remaining(self) -> float | None:
        return self._flight.route.left()

    def add_done_callback(self, callback: Callable[[Any], None]) -> None:
        self._flight.task.add_done_callback(lambda _: callback(self))

    async def initial_metadata(self) -> Any:
        async def of(call: Any) -> Any:
            metadata = await call.initial_metadata()
            if call.done() and (code := await call.code()) is not Code.OK:
                raise _status(code, "")
            return metadata

        if not self.done():
            with contextlib.suppress(AioRpcError):
                return await self._flight.follow(of)
        return (await self._flight.ended()).initial_metadata()

    async def trailing_metadata(self) -> Any:
        return (await self._flight.ended()).trailing_metadata()

    async def code(self) -> grpc.StatusCode:
        return (await self._flight.ended()).code()

    async def details(self) -> Any:
        return (await self._flight.ended()).details()

    async def wait_for_connection(self) -> None:
        await self._flight.follow(lambda call: call.wait_for_connection())

    async def write(self, request: Any) -> None:
        await self._flight.follow(lambda call: call.write(request))

    async def done_writing(self) -> None:
        await self._flight.follow(lambda call: call.done_writing())


class _UnaryCall(_Call):
    def __await__(self) -> Generator[Any, None, Any]:
        return self._flight.result().__await__()


class _StreamCall(_Call):
    def __del__(self) -> None:
        if not (task := self._flight.task).done():
            post(task.get_loop(), task.cancel)

    async def read(self) -> Any:
        async def of(call: Any) -> Any:
            response = _EOF
            # With interceptors, old versions of gRPC raise this at the end.
            with contextlib.suppress(StopAsyncIteration):
                response = await call.read()
            if response is _EOF and call.done():
                await self._flight.result()
            return response

        return await self._flight.follow(of)

    def __aiter__(self) -> _StreamCall:
        return self

    async def __anext__(self) -> Any:
        if (response := await self.read()) is _EOF:
            raise StopAsyncIteration
        return response


class _Method:
    """A method of a stub, of any of the four kinds."""

    def __init__(
        self,
        links: Links,
        settings: ChannelSettings,
        kind: str,
        method: str,
        request_serializer: Any = None,
        response_deserializer: Any = None,
        _registered_method: bool = False,
    ) -> None:
        self._links, self._shape = links, Shape(kind, settings.is_idempotent(method))
        self._definition = method, request_serializer, response_deserializer

    def __call__(
        self,
        request: Any = None,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: grpc.CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: grpc.Compression | None = None,
        *,
        request_iterator: Any = None,
    ) -> _Call:
        shape, route = self._shape, Route(self._links, self._shape, timeout, wait_for_ready)
        request = request if request_iterator is None else request_iterator
        rest = {"metadata": metadata, "credentials": credentials, "compression": compression, "wait_for_ready": False}

        def begin(channel: Any) -> Any:
            return getattr(channel, shape.kind)(*self._definition)(request, timeout=route.left(), **rest)

        return (_StreamCall if shape.streams_responses else _UnaryCall)(_Flight(route, shape, begin))


class _Channel(grpc.aio.Channel):
    def __init__(self, service: Service, settings: ChannelSettings) -> None:
        self._service = service
        self._links = Links(ASYNC, lambda: service._resource, functools.partial(_Link, settings))
        self._method: Any = functools.partial(_Method, self._links, settings)

    def unary_unary(self, *arguments: Any, **keywords: Any) -> Any:
        return self._method("unary_unary", *arguments, **keywords)

    def unary_stream(self, *arguments: Any, **keywords: Any) -> Any:
        return self._method("unary_stream", *arguments, **keywords)

    def stream_unary(self, *arguments: Any, **keywords: Any) -> Any:
        return self._method("stream_unary", *arguments, **keywords)

    def stream_stream(self, *arguments: Any, **keywords: Any) -> Any:
        return self._method("stream_stream", *arguments, **keywords)

    def get_state(self, try_to_connect: bool = False) -> State:
        return self._links.state()

    async def wait_for_state_change(self, last_observed_state: State) -> None:
        await ASYNC.until(self._links.signal, lambda: self.get_state() is not last_observed_state, None)

    async def channel_ready(self) -> None:
        await ASYNC.until(self._links.signal, lambda: self.get_state() is not State.TRANSIENT_FAILURE, None)
        if self.get_state() is State.SHUTDOWN:
            raise grpc.aio.UsageError("the channel is closed")

    async def close(self, grace: float | None = None) -> None:
        await asyncio.gather(self._service.close(), *(link.channel.close(grace) for link in self._links.close()))

    async def __aenter__(self) -> _Channel:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


def new_channel(service: Service, settings: ChannelSettings) -> grpc.aio.Channel:
    return _Channel(service, settings)
