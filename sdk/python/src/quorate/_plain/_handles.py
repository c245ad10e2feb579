# Generated from aio/_handles.py by `make generate`. DO NOT EDIT!
"""The handles of watches, caches, services and registrations."""

from __future__ import annotations

import contextlib
import time
from abc import ABC, abstractmethod
from collections.abc import Iterator, Callable
from types import TracebackType
from typing import Any, Generic, TypeVar, cast

from quorate._balance import Attempt
from quorate._caches import CacheWatcher
from quorate._callbacks import Callback
from quorate._config import EMPTY, ChangeCallback, ConfigWatcher, differences
from quorate._core import Cores
from quorate._discovery import Registrar, Resolver
from quorate._elections import Observer
from quorate._errors import Closed, InvalidArgument, InvalidConfig, QuorateError, checked_arguments
from quorate._mirror import Mirror
from quorate._reader import is_failing
from quorate._runtime import Resource
from quorate._streams import read_error
from quorate._types import (
    Changes,
    ConfigChange,
    Duration,
    Health,
    Instance,
    KeyValue,
    Leader,
    RegistrationState,
    Tree,
    to_health,
    to_limit,
)
from quorate._watches import QueueWatcher

from ._mode import IO, run

T = TypeVar("T")
R = TypeVar("R", bound=Resource)
M = TypeVar("M", bound=Mirror)
H = TypeVar("H", bound="Closing")
N = TypeVar("N", bound="Handle[Any]")


class Closing(ABC):
    """Closes itself at the end of a `with` block."""

    @abstractmethod
    def close(self) -> None: ...

    def __enter__(self: H) -> H:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()


class Handle(Closing, Generic[R]):
    def __init__(self, resource: R) -> None:
        self._opened = resource

    @property
    def _resource(self) -> R:
        return self._opened

    def __enter__(self: N) -> N:
        if self._resource.closed:
            self._resource.require_open()
        return self

    def close(self) -> None:
        """Ends the use of this handle. A second call does nothing, and neither does a call in the child of a fork."""
        resource = self._resource
        if not resource.inherited:
            try:
                run(resource.close_from(IO))
            except Closed:
                # The client has ended the resource, and its thread is gone.
                resource.closed = True

    def _wait(self, ready: Callable[[], object], timeout: Duration | None = None) -> bool:
        """Waits until `ready` is true or the resource has ended. Returns False if the time is over first."""
        resource, limit = self._resource, to_limit(timeout, "timeout")
        resource.refuse_inherited()
        return run(IO.until(resource.signal, lambda: ready() or resource.closed or resource.error, limit))


class Queue(Handle[R], Generic[R, T]):
    @abstractmethod
    def _is_filled(self) -> bool: ...

    @abstractmethod
    def _pop(self) -> T:
        """Raises IndexError if the queue is empty."""

    def next(self, timeout: Duration | None = None) -> T:
        """Waits for the next item, as a loop over this handle does.

        Raises:
            TimeoutError: There was no item within `timeout`. The handle stays usable.
            Closed: The handle or the client is closed.
        """
        while self._wait(self._is_filled, timeout):
            if self._resource.closed or not self._is_filled():
                self._resource.require_open()
            with contextlib.suppress(IndexError):
                return self._pop()
        raise TimeoutError(f"nothing has changed within the timeout of {timeout}")

    def __iter__(self) -> Iterator[T]:
        return self

    def __next__(self) -> T:
        try:
            return self.next()
        except Closed:
            if self._resource.closed:
                raise StopIteration from None
            raise


class Watch(Queue[QueueWatcher, Changes]):
    """An iterator of transactions. Each comes once, whole and in order, also across members.

    A loop ends when the watch is closed. It raises `Compacted` if the cluster no longer has the next change, and
    `AccessDenied` if the right to read was withdrawn. A slow reader blocks nothing else.
    """

    def _is_filled(self) -> bool:
        return bool(self._resource.queue)

    def _pop(self) -> Changes:
        return self._resource.pop()


class Observation(Queue[Observer, Leader | None]):
    """An iterator of the leaders of an election, from the current one on. None means that there is no leader."""

    def _is_filled(self) -> bool:
        return bool(self._resource.queue)

    def _pop(self) -> Leader | None:
        return self._resource.queue.popleft()


class Live(Handle[R], Generic[R, T]):
    _callback: type[Callback[Any]] = Callback

    @abstractmethod
    def _version(self) -> object:
        """Differs after each change, and is never None."""

    @abstractmethod
    def _value(self) -> T: ...

    def _reader(self) -> Callable[[], T]:
        """Returns the function that gives one listener its values."""
        return self._value

    def on_change(self, callback: Callable[[T], object]) -> None:
        """Calls a function with the current state, and again after each change. A slow function skips states.

        In `quorate`, the function runs on a thread of its own. In `quorate.aio`, it runs on the caller's event loop,
        and may be a coroutine function. Its exceptions are logged. A `Config` accepts a candidate when the function has
        returned, and refuses it after an exception.
        """
        self._resource.require_open()
        self._callback(IO, self._resource, callback, self._version, self._reader()).start()

    def changes(self) -> Iterator[T]:
        """Yields the current state, and again after each change, until `close`. A slow reader skips states."""
        seen: object = None
        read = self._reader()

        def has_changed() -> bool:
            return self._version() != seen

        while self._wait(has_changed) and not self._resource.closed:
            self._resource.require_open()
            seen = self._version()
            yield read()


class Mirrored(Live[M, T]):
    def __init__(self, resource: M, cores: Cores) -> None:
        super().__init__(resource)
        self._cores = cores

    def _newest(self) -> M:
        while heir := (mirror := self._opened).heir:
            self._opened = cast("M", heir)
        return mirror

    @property
    def _resource(self) -> M:
        mirror = self._opened
        if mirror.inherited and not mirror.closed:
            self._cores.current()
            return self._newest()
        return mirror

    def close(self) -> None:
        """Ends the use of this handle in this process. A second call does nothing."""
        if (mirror := self._newest()).inherited:
            mirror.closed = True
        super().close()

    @property
    def following(self) -> bool:
        """False while no member sends the changes."""
        return not self.stale

    @property
    def stale(self) -> bool:
        """True while the state may be old, because of an outage or a refusal. The client keeps trying."""
        return self.stale_cause is not None

    @property
    def stale_cause(self) -> QuorateError | None:
        """Why the state is stale, or None."""
        try:
            self._resource.require_open()
        except QuorateError as error:
            return error
        return read_error(failure) if (failure := self._resource.stale) else None


class Config(Mirrored[ConfigWatcher[T], ConfigChange[T]], Generic[T]):
    """A key or a subtree as a typed value. An invalid change leaves the last valid value in place."""

    _callback = ChangeCallback

    def _version(self) -> int:
        return self._resource.updates

    def _value(self) -> ConfigChange[T]:
        return self._reader()()

    def _reader(self) -> Callable[[], ConfigChange[T]]:
        last = EMPTY

        def read() -> ConfigChange[T]:
            nonlocal last
            before, (value, last) = last, self._resource.published()
            return ConfigChange(value, last.revision, differences(before, last))

        return read

    @property
    def value(self) -> T:
        """The last valid value. Read fields that belong together from one value."""
        self._resource.require_open()
        return self._resource.published()[0]

    @property
    def candidate(self) -> bool:
        """True while `value` is the candidate of a rollout. The tree does not have it yet, and it may be withdrawn."""
        return self._resource.candidate is not None

    def refuse(self, reason: str) -> None:
        """Refuses the candidate, also an accepted one, so its rollout goes back. Without one, this does nothing.

        The call does not wait: the last valid value returns like any other change. All who may read the path see
        `reason`, so it must not quote a secret.
        """
        if self.candidate:
            self._resource.refuse(str(reason) or "the program refuses it", self._resource.newest_update())

    def close(self) -> None:
        """Ends the use of this handle in this process. A second call does nothing."""
        self._newest().closed_by_failure |= is_failing()
        super().close()

    @property
    def invalid(self) -> InvalidConfig | None:
        """Why the newest state is invalid, or None if it is valid."""
        return self._resource.invalid

    def on_invalid(self, callback: Callable[[InvalidConfig], object]) -> None:
        """Calls a function once for each invalid state, also the current one. It runs as for `on_change`."""
        self._resource.require_open()
        last = self._resource.last_invalid
        corrected = None if self.invalid else last

        def newest() -> Any:
            error = self._resource.last_invalid
            return None if error is corrected else error

        Callback(IO, self._resource, callback, newest, newest).start()


class Cache(Mirrored[CacheWatcher, Tree]):
    """A copy of a subtree in memory. During an outage or a refusal it keeps the last state, and later catches up."""

    def _version(self) -> int:
        return self._resource.version

    def _value(self) -> Tree:
        return self._resource.tree()

    @property
    def tree(self) -> Tree:
        """The current state. It never changes, so read keys that belong together from one tree."""
        self._resource.require_open()
        return self._value()

    @property
    def path(self) -> str:
        """The root of the subtree."""
        return self._opened.path

    def get(self, key: str) -> KeyValue | None:
        """Returns a key of the current state, such as "/config/pool", or None."""
        self._resource.require_open()
        return self._resource.get(key)

    def wait_until(self, revision: int, timeout: Duration | None = None) -> Tree:
        """Returns a state that has at least this revision, such as that of the caller's own write.

        Raises:
            Unavailable: The cache has not reached it within `timeout`, which is by default that of the client.
        """
        watcher, limit = self._resource, to_limit(timeout, "timeout")
        watcher.require_open()
        with checked_arguments:
            run(watcher.reach(IO, revision, watcher.caller.timeout if limit is None else limit))
        return self.tree


class Service(Mirrored[Resolver, tuple[Instance, ...]]):
    """The healthy instances of a service, in memory. Without a cluster it keeps the last ones."""

    def _version(self) -> object:
        return self._resource.instances

    def _value(self) -> tuple[Instance, ...]:
        return self._resource.instances

    @property
    def instances(self) -> tuple[Instance, ...]:
        """The instances, in the order of their ids."""
        self._resource.require_open()
        return self._value()

    @property
    def name(self) -> str:
        """The name of the service."""
        return self._opened.name

    def pick(self) -> Instance:
        """Draws an instance by weight, from the preferred zone if that has a live one. This needs no request.

        It avoids instances that rest after a failure or have expired, unless there are no others.

        Raises:
            NoInstances: The service has no healthy instance.
        """
        self._resource.require_open()
        return self._resource.pick().instance

    def report_failure(self, instance: Instance) -> None:
        """Lets an instance rest for 0.5 s. `pick` then returns it once, as a trial, whose failure doubles the rest.

        Report successes too. Without a result, the next trial comes after 30 s, which is also the longest rest.
        """
        self._resource.balancer.failed(_reported(instance), "the program has reported a failure", at_once=True)

    def report_success(self, instance: Instance) -> None:
        """Ends the rest of an instance."""
        self._resource.balancer.succeeded(_reported(instance))


def _reported(instance: Instance) -> Attempt:
    if not isinstance(instance, Instance):
        raise InvalidArgument(f"the instance must come from Service.pick, but it is a {type(instance).__name__}")
    return Attempt(instance, time.monotonic(), is_reported=True)


class Registration(Live[Registrar, RegistrationState]):
    """Keeps an instance registered, and registers it again after a loss.

    `close` deregisters it, and then waits for `drain`. Stop the server only afterwards.
    """

    def _version(self) -> object:
        return self._resource.state

    def _value(self) -> RegistrationState:
        return self._resource.state

    @property
    def state(self) -> RegistrationState:
        """The state now."""
        self._resource.refuse_inherited()
        return self._value()

    @property
    def address(self) -> str | None:
        """The address of the instance. It is None until a background registration has found its own."""
        return self._resource.address

    def report(self, health: Health, note: str = "") -> None:
        """Reports the health of the instance. Callers do not see a "critical" one. `note` gives people the reason.

        The call waits until the cluster has the report. It never changes a successor with the same id. A
        registration that stands by returns at once, and keeps the report until it takes over.

        A report renews the TTL checks. With a health function, the instance has the worse of the last report and the
        function's last result.

        Raises:
            OutcomeUnknown: No member has confirmed the report in time. The client still delivers it, until `close`.
        """
        registrar = self._resource
        registrar.require_open()
        with checked_arguments:
            run(registrar.runtime.call(IO, registrar.report(to_health(health), note)))
