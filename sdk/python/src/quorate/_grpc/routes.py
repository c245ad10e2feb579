"""The choice of an instance for each attempt of a call, and the channels to the instances. For any thread.

While another instance is left to try, a call begins only on a connection that is ready. So a stream of requests can
avoid a dead instance without a replay. A call that may have been executed is repeated only if it is idempotent.
"""

from __future__ import annotations

import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any

import grpc

from quorate._balance import ATTEMPTS, CONNECT_WITHIN_S, Attempt
from quorate._callbacks import Callback
from quorate._discovery import Resolver
from quorate._errors import InvalidArgument, NoInstances, QuorateError, checked_arguments
from quorate._io import Io, Signal

State = grpc.ChannelConnectivity
Code = grpc.StatusCode

# A wait for a connection looks this often whether its call was cancelled.
_LOOK_EVERY_S = 0.1
# A call that waits or is repeated pauses this long after it has tried all instances.
_PAUSE_S = 0.25
_NO_CONNECTION = "no connection has opened"


class ChannelSettings:
    def __init__(
        self,
        service: str,
        credentials: grpc.ChannelCredentials | None,
        options: Iterable[tuple[str, Any]],
        interceptors: Iterable[Any],
        idempotent: Iterable[str],
    ) -> None:
        if not isinstance(credentials, grpc.ChannelCredentials | None):
            raise InvalidArgument("credentials must be those of a channel, as from grpc.ssl_channel_credentials")
        if isinstance(idempotent, str):
            raise InvalidArgument(f"idempotent must be a list of methods, such as [{idempotent!r}]")
        # A shared subchannel would pass its pause after a failure on to a new channel.
        own = {"grpc.default_authority": service, "grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0}
        with checked_arguments:
            self.options = list((own | dict(options)).items())
            self.credentials, self.interceptors = credentials, list(interceptors)
            self._idempotent = frozenset(idempotent)

    def is_idempotent(self, method: str) -> bool:
        return not self._idempotent.isdisjoint((method, method.rpartition("/")[2]))


@dataclass
class Unsent(Exception):
    """The call ends without a further attempt."""

    code: grpc.StatusCode
    details: str


class Link(ABC):
    """A channel to one instance. A broken one is replaced, so only the breaker decides when to connect again."""

    channel: Any
    # The calls that use the link. A retired one is closed after the last of them.
    users = 0
    retired = has_connected = False

    @abstractmethod
    def state(self, *, connect: bool = False) -> State: ...

    @abstractmethod
    async def wait_for_change(self, state: State, seconds: float) -> None: ...

    @abstractmethod
    def close_soon(self) -> None: ...

    def has_failed_to_connect(self) -> bool:
        return self.state() is State.TRANSIENT_FAILURE

    def is_broken(self) -> bool:
        # In this order, a connection that another thread has just seen does not count as dropped.
        had_connected, state = self.has_connected, self.state()
        return state in (State.TRANSIENT_FAILURE, State.SHUTDOWN) or (had_connected and state is not State.READY)


class Links:
    """The links of one channel. They exist only for current instances, and for calls that still run."""

    def __init__(self, io: Io, resolver: Callable[[], Resolver], new_link: Callable[[str], Link]) -> None:
        self.io, self.resolver, self._new_link = io, resolver, new_link
        # Follows each change of `state`.
        self.signal = Signal()
        self._lock = threading.RLock()
        self._current: dict[str, Link] = {}
        self._open: set[Link] = set()
        self._closed = False
        Callback(io, resolver(), lambda _: self._prune(), self._instances, lambda: None).start()

    def _instances(self) -> Sequence[Any]:
        resolver = self.resolver()
        return () if self._closed or resolver.closed or resolver.error else resolver.instances

    def state(self) -> State:
        return State.SHUTDOWN if self._closed else State.READY if self._instances() else State.TRANSIENT_FAILURE

    def _prune(self) -> None:
        with self._lock:
            for authority in self._current.keys() - {each.authority for each in self._instances()}:
                self._retire(self._current.pop(authority))
        self.signal.notify()

    def _retire(self, link: Link) -> None:
        link.retired = True
        if not link.users and link in self._open:
            self._open.remove(link)
            link.close_soon()

    def take(self, authority: str) -> Link:
        """The caller must `give_back` the link."""
        with self._lock:
            if self._closed:
                raise Unsent(Code.CANCELLED, "the channel is closed")
            if (link := self._current.get(authority)) and link.is_broken():
                self._retire(self._current.pop(authority))
            if not link or link.retired:
                link = self._new_link(authority)
                self._open.add(link)
                # The instance may have left since it was picked.
                link.retired = all(each.authority != authority for each in self._instances())
                if not link.retired:
                    self._current[authority] = link
            link.users += 1
            return link

    def give_back(self, link: Link) -> None:
        with self._lock:
            link.users -= 1
            if link.retired:
                self._retire(link)

    def close(self) -> list[Link]:
        """Returns the links whose channels the caller must close."""
        with self._lock:
            links, self._open, self._current, self._closed = self._open, set(), {}, True
        self.signal.notify()
        return list(links)


@dataclass(frozen=True)
class Shape:
    """A method of a service."""

    # The name of the channel's function for it, such as "unary_stream".
    kind: str
    idempotent: bool

    @property
    def streams_requests(self) -> bool:
        return self.kind.startswith("stream")

    @property
    def streams_responses(self) -> bool:
        return self.kind.endswith("stream")


class Route:
    """The attempts of one call. Each `connect` that returns needs one `finish` or `drop`."""

    def __init__(self, links: Links, shape: Shape, timeout: float | None, wait_for_ready: bool | None) -> None:
        self._links, self._shape, self._waits = links, shape, wait_for_ready
        self._deadline = None if timeout is None else time.monotonic() + timeout
        self._retries = ATTEMPTS - 1 if shape.idempotent and shape.kind == "unary_unary" else 0
        self._resolver = links.resolver()
        self._tried: set[str] = set()
        self._held: tuple[Attempt, Link] | None = None
        self.cancelled = self._starts_over = False

    def left(self) -> float | None:
        return None if self._deadline is None else max(self._deadline - time.monotonic(), 0)

    def _within(self, seconds: float) -> float:
        left = self.left()
        return seconds if left is None else min(seconds, left)

    def _require_wanted(self) -> None:
        if self.cancelled:
            raise Unsent(Code.CANCELLED, "the call was cancelled")
        if self.left() == 0:
            raise Unsent(Code.DEADLINE_EXCEEDED, f"no instance of {self._resolver.name} has served the call in time")

    def _pick(self) -> Link | None:
        """Returns None if the call must wait for an instance."""
        if not self._held:
            self._require_wanted()
            resolver = self._resolver
            try:
                resolver.require_open()
                attempt = resolver.balancer.pick(self._tried) if self._tried else resolver.pick()
            except QuorateError as error:
                if self._waits and isinstance(error, NoInstances):
                    return None
                raise Unsent(Code.UNAVAILABLE, str(error)) from error
            if not attempt:
                if self._waits or self._starts_over:
                    return None
                raise Unsent(Code.UNAVAILABLE, f"no instance of {resolver.name} has served the call")
            self._tried.add(attempt.instance.id)
            self._held = attempt, self._links.take(attempt.instance.authority)
        return self._held[1]

    def _has_untried(self) -> bool:
        return any(each.id not in self._tried for each in self._resolver.instances)

    def _may_begin(self, link: Link) -> bool:
        if link.state(connect=True) is State.READY:
            link.has_connected = True
            return True
        # The last instance gets the call in any state, so that the caller sees gRPC's own cause of a failure.
        return not self._waits and not self._has_untried()

    def is_ready(self) -> bool:
        """Whether `connect` needs no wait."""
        return bool((link := self._pick()) and self._may_begin(link))

    async def connect(self) -> Any:
        """Returns the channel for the next attempt."""
        try:
            while True:
                if not (link := self._pick()):
                    self._tried.clear()
                    await self._links.io.sleep(self._within(_PAUSE_S))
                elif await self._connects(link):
                    return link.channel
                else:
                    self._resolver.balancer.failed(self._release(), _NO_CONNECTION, at_once=True)
        except BaseException:
            self.drop()
            raise

    async def _connects(self, link: Link) -> bool:
        began = time.monotonic()
        while not self._may_begin(link):
            # A deadline that is shorter than the limit must also teach the breaker about a silent instance.
            if link.is_broken() or time.monotonic() - began >= CONNECT_WITHIN_S or self.left() == 0:
                return False
            self._require_wanted()
            if (state := link.state()) is not State.READY:
                await link.wait_for_change(state, self._within(_LOOK_EVERY_S))
        return True

    def _release(self) -> Attempt:
        assert self._held
        (attempt, link), self._held = self._held, None
        self._links.give_back(link)
        return attempt

    def drop(self) -> None:
        """Ends an attempt that says nothing about its instance."""
        if self._held:
            self._resolver.balancer.dropped(self._release())

    def finish(self, code: grpc.StatusCode, details: str | None) -> bool:
        """Records the status of an attempt. Returns whether another attempt follows."""
        assert self._held
        balancer, link, shape = self._resolver.balancer, self._held[1], self._shape
        # A deadline is a usual end of a stream.
        if code is Code.CANCELLED or (code is Code.DEADLINE_EXCEEDED and shape.kind != "unary_unary"):
            self.drop()
            # A server that stops cancels the calls that it has not begun.
            return code is Code.CANCELLED and self._may_repeat()
        if code not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
            link.has_connected = True
            balancer.succeeded(self._release())
            return False
        # The text alone proves nothing, because an instance may pass on the error of its own call.
        unsent = (details or "").startswith("failed to connect to all") and link.has_failed_to_connect()
        balancer.failed(self._release(), _NO_CONNECTION if unsent else f"the status {code.name}", at_once=unsent)
        if code is not Code.UNAVAILABLE or shape.streams_requests or self.cancelled or self.left() == 0:
            return False
        if unsent:
            return bool(self._waits) or self._has_untried()
        return self._may_repeat()

    def _may_repeat(self) -> bool:
        """Without another instance, the call goes to the same one after a pause, because workers may share it."""
        self._retries -= 1
        if self._retries < 0 or self.cancelled or self.left() == 0 or not self._resolver.balancer.take_retry():
            return False
        self._starts_over = not self._has_untried()
        return True
