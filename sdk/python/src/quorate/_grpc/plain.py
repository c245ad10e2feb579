"""The channel for `grpc`. A future or a stream never blocks its caller: a thread waits for the connection."""

from __future__ import annotations

import contextlib
import contextvars
import functools
import math
import sys
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from typing import TYPE_CHECKING, Any, cast

import grpc

from quorate import _gevent
from quorate._fork import gate
from quorate._grpc.routes import ChannelSettings, Code, Link, Links, Route, Shape, State, Unsent
from quorate._io import BLOCKING, Signal, complete
from quorate._traces import uninstrumented, with_propagation

if TYPE_CHECKING:
    from quorate import Service

# gRPC's polling thread ends within 0.2 s after its last subscriber has left.
_POLL_S = 0.25
# A link that seems ready gets this long to report a lost connection. An instance's own errors wait as long.
_READY_LAG_S = 0.05


def _on_thread(function: Callable[[], None]) -> None:
    threading.Thread(target=function, name="quorate-grpc", daemon=True).start()


class _Link(Link):
    """Follows the state of its channel by `subscribe`. gRPC polls on a thread for that, so the state may be late."""

    def __init__(self, settings: ChannelSettings, authority: str) -> None:
        target, credentials, options = f"dns:///{authority}", settings.credentials, settings.options
        self.channel = (
            grpc.secure_channel(target, credentials, options) if credentials else grpc.insecure_channel(target, options)
        )
        self._state, self._signal = State.IDLE, Signal()
        self._lock, self._was_ready = threading.RLock(), False
        # It is None while the link is subscribed.
        self._unsubscribed_at: float | None = -math.inf
        _gevent.grow_pool(1)

    def _changed(self, state: State) -> None:
        with self._lock:
            if self._unsubscribed_at is None:
                self._state = state
                self._was_ready |= state is State.READY
        self._signal.notify()

    def state(self, *, connect: bool = False) -> State:
        if connect and self._unsubscribed_at is not None:
            with gate, self._lock:
                if self._unsubscribed_at is not None and self._state is not State.SHUTDOWN:
                    self._unsubscribed_at = None
                    gate.closers.add(self._before_fork)
                    self.channel.subscribe(self._changed, try_to_connect=True)
        return self._state

    def is_broken(self) -> bool:
        # `has_connected` may be ahead of the late state, which would look like a drop.
        with self._lock:
            has_dropped = self._was_ready and self._state is not State.READY
            return has_dropped or self._state in (State.TRANSIENT_FAILURE, State.SHUTDOWN)

    def unsubscribe(self, state: State = State.SHUTDOWN) -> float:
        """Returns the seconds since the end of the subscription."""
        with self._lock:
            if self._unsubscribed_at is None:
                self.channel.unsubscribe(self._changed)
                self._unsubscribed_at = time.monotonic()
            if self._state is not State.SHUTDOWN:
                self._was_ready, self._state = False, state
            elapsed = time.monotonic() - self._unsubscribed_at
        self._signal.notify()
        return elapsed

    def _before_fork(self) -> None:
        """The gate repeats this until the polling thread has left gRPC. The connection and its calls go on."""
        if self.unsubscribe(State.IDLE) >= _POLL_S:
            gate.closers.discard(self._before_fork)

    async def wait_for_change(self, state: State, seconds: float) -> None:
        if not await BLOCKING.until(self._signal, lambda: self._state is not state, seconds) and state is State.IDLE:
            # A connection may have opened and closed between two polls. A new subscription asks for another one.
            self.unsubscribe(State.IDLE)

    def has_failed_to_connect(self) -> bool:
        lag = _READY_LAG_S if self.state(connect=True) is State.READY else _POLL_S
        return complete(BLOCKING.until(self._signal, lambda: self._state is State.TRANSIENT_FAILURE, lag))

    def close_soon(self) -> None:
        self.unsubscribe()
        # The caller may be the channel's own thread, for which `close` waits. Without a thread, the collector closes.
        with contextlib.suppress(RuntimeError):
            _on_thread(lambda: _close_unsubscribed([self]))


def _close_unsubscribed(links: Sequence[_Link]) -> None:
    # gRPC's polling thread raises an exception if it meets a closed channel.
    time.sleep(_POLL_S)
    for link in links:
        with gate:
            link.channel.close()
            gate.closers.discard(link._before_fork)
        _gevent.grow_pool(-1)


class _UnsentError(grpc.RpcError, grpc.Call):
    """Stands in for the last attempt of a call. Interceptors also use an error as a future."""

    def __init__(self, unsent: Unsent) -> None:
        super().__init__(f"{unsent.code.name}: {unsent.details}")
        self._code, self._details, self.__cause__ = unsent.code, unsent.details, unsent.__cause__

    def code(self) -> grpc.StatusCode:
        return self._code

    def details(self) -> str:
        return self._details

    def debug_error_string(self) -> str:
        return self._details

    def initial_metadata(self) -> Any:
        return ()

    trailing_metadata = initial_metadata

    def time_remaining(self) -> Any:
        return None

    def is_active(self) -> bool:
        return False

    def cancel(self) -> Any:
        return False

    running = cancelled = is_active

    def done(self) -> bool:
        return True

    def add_callback(self, callback: Callable[[], None]) -> bool:
        return False

    def add_done_callback(self, fn: Callable[[Any], None]) -> None:
        fn(self)

    def result(self, timeout: float | None = None) -> Any:
        raise self

    __next__ = result

    def exception(self, timeout: float | None = None) -> Exception:
        return self

    def traceback(self, timeout: float | None = None) -> Any:
        return self.__traceback__


class _Flight:
    """Runs the attempts of a future or a stream. It must not refer to the `_Call`, whose collection cancels it."""

    def __init__(self, route: Route, begin: Callable[[Any], Any]) -> None:
        self.route, self._begin = route, begin
        self.current: Any = None
        self.last: Future[Any] = Future()
        self._signal = Signal()
        # An attempt on another thread belongs to the caller's trace too.
        self._context = contextvars.copy_context()

    def start(self) -> None:
        self._guard(lambda: self._attempt() if self.route.is_ready() else self._attempt_on_thread())

    def _attempt_on_thread(self) -> None:
        _on_thread(lambda: self._context.copy().run(self._guard, self._attempt))

    def _guard(self, step: Callable[[], None]) -> None:
        try:
            step()
        except Exception as error:
            self.route.drop()
            failed = _UnsentError(error if isinstance(error, Unsent) else Unsent(Code.INTERNAL, repr(error)))
            self._end(failed)

    def _attempt(self) -> None:
        call = self.current = self._begin(complete(self.route.connect()))
        self._signal.notify()
        if self.route.cancelled:
            call.cancel()
        call.add_done_callback(self._attempt_ended)

    def _attempt_ended(self, call: Any) -> None:
        if self.route.finish(call.code(), call.details()):
            self._guard(self._attempt_on_thread)
        else:
            self._end(call)

    def _end(self, call: Any) -> None:
        self.current = call
        self.last.set_result(call)
        self._signal.notify()

    def cancel(self) -> bool:
        if self.last.done() or self.route.cancelled:
            return False
        self.route.cancelled = True
        if call := self.current:
            call.cancel()
        return True

    def after(self, call: Any) -> Any:
        """Returns a later attempt, or `call` if it is the last one."""
        if self.current is call:
            complete(BLOCKING.until(self._signal, lambda: self.current is not call or self.last.done(), None))
        return self.current


class _Call(grpc.Call, grpc.Future):  # type: ignore[type-arg]
    """A future or a stream of responses, across its attempts."""

    def __init__(self, flight: _Flight) -> None:
        self._flight = flight

    def __del__(self) -> None:
        if not sys.is_finalizing():
            self._flight.cancel()

    def _last(self, timeout: float | None = None) -> Any:
        if not self.done() and not wait([self._flight.last], timeout).done:
            raise grpc.FutureTimeoutError
        if self.cancelled():
            raise grpc.FutureCancelledError
        return self._flight.last.result()

    def __iter__(self) -> _Call:
        return self

    def __next__(self) -> Any:
        call = self._flight.after(None)
        while True:
            try:
                return next(call)
            except StopIteration:
                self._flight.last.result()
                raise
            except grpc.RpcError:
                if call is (call := self._flight.after(call)):
                    raise

    def initial_metadata(self) -> Any:
        call = self._flight.after(None)
        while True:
            metadata = call.initial_metadata()
            if not call.done() or call is (call := self._flight.after(call)):
                return metadata

    def trailing_metadata(self) -> Any:
        return self._flight.last.result().trailing_metadata()

    def code(self) -> Any:
        return Code.CANCELLED if self.cancelled() else self._flight.last.result().code()

    def details(self) -> Any:
        return self._flight.last.result().details()

    def time_remaining(self) -> Any:
        return self._flight.route.left()

    def cancel(self) -> Any:
        return self._flight.cancel()

    def cancelled(self) -> bool:
        return self._flight.route.cancelled

    def done(self) -> bool:
        return self._flight.last.done() or self.cancelled()

    def running(self) -> bool:
        return not self.done()

    is_active = running

    def result(self, timeout: float | None = None) -> Any:
        return self._last(timeout).result()

    def exception(self, timeout: float | None = None) -> Any:
        return self._last(timeout).exception()

    def traceback(self, timeout: float | None = None) -> Any:
        return self._last(timeout).traceback()

    def add_done_callback(self, fn: Callable[[Any], None]) -> None:
        self._flight.last.add_done_callback(lambda _: fn(self))

    def add_callback(self, callback: Callable[[], None]) -> bool:
        if active := self.is_active():
            self._flight.last.add_done_callback(lambda _: callback())
        return active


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
        self._links, self._shape, self._name = links, Shape(kind, settings.is_idempotent(method)), method
        self._serialize, self._deserialize = request_serializer, response_deserializer

    def _prepare(
        self,
        form: str,
        request: Any = None,
        timeout: float | None = None,
        metadata: Any = None,
        credentials: grpc.CallCredentials | None = None,
        wait_for_ready: bool | None = None,
        compression: grpc.Compression | None = None,
        *,
        request_iterator: Any = None,
    ) -> tuple[Route, Callable[[Any], Any]]:
        """Returns the route, and the function that begins an attempt on a channel."""
        route, serialize = Route(self._links, self._shape, timeout, wait_for_ready), self._serialize
        request = request if request_iterator is None else request_iterator
        metadata = metadata and tuple(metadata)
        if serialize and not self._shape.streams_requests:
            # The caller may change its message before an attempt begins.
            try:
                request, serialize = serialize(request), None
            except Exception as error:
                raise _UnsentError(Unsent(Code.INTERNAL, "the request cannot be serialized")) from error

        def begin(channel: Any) -> Any:
            method = getattr(channel, self._shape.kind)(self._name, serialize, self._deserialize)
            if self._shape.kind != "unary_stream":
                return getattr(method, form)(request, route.left(), metadata, credentials, False, compression)
            with uninstrumented():
                return method(request, route.left(), with_propagation(metadata), credentials, False, compression)

        return route, begin

    def __call__(self, *arguments: Any, **keywords: Any) -> Any:
        if self._shape.streams_responses:
            return self.future(*arguments, **keywords)
        return self.with_call(*arguments, **keywords)[0]

    def with_call(self, *arguments: Any, **keywords: Any) -> Any:
        route, begin = self._prepare("with_call", *arguments, **keywords)
        try:
            while True:
                try:
                    outcome = begin(complete(route.connect()))
                except grpc.RpcError as error:
                    if not route.finish(error.code(), error.details()):
                        raise
                else:
                    route.finish(Code.OK, None)
                    return outcome
        except Unsent as unsent:
            raise _UnsentError(unsent) from unsent.__cause__
        finally:
            route.drop()

    def future(self, *arguments: Any, **keywords: Any) -> _Call:
        form = "__call__" if self._shape.streams_responses else "future"
        flight = _Flight(*self._prepare(form, *arguments, **keywords))
        flight.start()
        return _Call(flight)


class _Channel(grpc.Channel):
    def __init__(self, service: Service, settings: ChannelSettings) -> None:
        self._service = service
        self._links = Links(BLOCKING, lambda: service._resource, functools.partial(_Link, settings))
        self._method: Any = functools.partial(_Method, self._links, settings)
        self._subscribers: dict[object, Callable[[], None]] = {}

    def unary_unary(self, *arguments: Any, **keywords: Any) -> Any:
        return self._method("unary_unary", *arguments, **keywords)

    def unary_stream(self, *arguments: Any, **keywords: Any) -> Any:
        return self._method("unary_stream", *arguments, **keywords)

    def stream_unary(self, *arguments: Any, **keywords: Any) -> Any:
        return self._method("stream_unary", *arguments, **keywords)

    def stream_stream(self, *arguments: Any, **keywords: Any) -> Any:
        return self._method("stream_stream", *arguments, **keywords)

    def subscribe(self, callback: Callable[[State], None], try_to_connect: bool = False) -> None:
        seen = None

        def look() -> None:
            nonlocal seen
            if seen is not (seen := self._links.state()):
                callback(seen)

        self._links.signal.subscribe(self._subscribers.setdefault(callback, look))
        look()

    def unsubscribe(self, callback: Callable[[State], None]) -> None:
        if look := self._subscribers.pop(callback, None):
            self._links.signal.unsubscribe(look)

    def close(self) -> None:
        links = cast("list[_Link]", self._links.close())
        for link in links:
            link.unsubscribe()
        if links:
            _close_unsubscribed(links)
        self._service.close()

    def __enter__(self) -> _Channel:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def new_channel(service: Service, settings: ChannelSettings) -> grpc.Channel:
    return grpc.intercept_channel(_Channel(service, settings), *settings.interceptors)
