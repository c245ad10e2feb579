"""Calls the functions that users register, never on the client's own loop."""

from __future__ import annotations

import asyncio
import inspect
import logging
import threading
from collections.abc import Callable
from typing import Generic, TypeVar

from quorate._errors import InvalidArgument
from quorate._io import INTERRUPTS, Io, complete, post, start_task
from quorate._runtime import Resource

T = TypeVar("T")

# The thread of a plain callback waits this long for the next change. Changes come in bursts, and a start is expensive.
_LINGER_S = 1.0


def check_function(io: Io, function: object, what: str) -> None:
    if not callable(function):
        raise InvalidArgument(f"the {what} must be a function, not {type(function).__name__}")
    if io.blocks and inspect.iscoroutinefunction(function):
        raise InvalidArgument(f"a coroutine function as the {what} needs quorate.aio")


class Callback(Generic[T]):
    """Calls `function(value())` whenever `version()` differs from that of the last call. The first one is None.

    A plain callback gets a thread of its own, and an asyncio callback a task on the loop that registered it. So a
    callback that blocks or raises disturbs no renewal. A slow callback skips versions.
    """

    def __init__(
        self,
        io: Io,
        resource: Resource,
        function: Callable[[T], object],
        version: Callable[[], object],
        value: Callable[[], T],
    ) -> None:
        check_function(io, function, "callback")
        resource.refuse_inherited()
        self._resource, self._function, self._version, self._value = resource, function, version, value
        self._loop = None if io.blocks else asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._seen: object = None
        self._running = False
        # Wakes the thread that waits for the next change.
        self._idle: threading.Event | None = None

    def start(self) -> None:
        if not self._loop:
            self._resource.movers.append(self._move)
        self._resource.signal.subscribe(self._look)
        self._look()

    def _move(self, heir: Resource) -> None:
        if self._running:
            # The fork has cut a call off.
            self._seen = None
        self._resource, self._lock, self._running, self._idle = heir, threading.Lock(), False, None
        self.start()

    @property
    def is_orphaned(self) -> bool:
        return bool(self._loop and self._loop.is_closed())

    def _look(self) -> None:
        if self.is_orphaned:
            self._resource.signal.unsubscribe(self._look)
            return
        with self._lock:
            if self._running or (self._version() == self._seen and not (self._idle and self._has_ended())):
                return
            self._running = True
            if idle := self._idle:
                self._idle = None
                idle.set()
                return
        if self._loop:
            post(self._loop, lambda: start_task(self._catch_up()))
        else:
            try:
                self._resource.runtime.start_thread(self._serve, "quorate-callback")
            except RuntimeError:
                # The process is out of threads, or Python 3.12 exits. The next signal tries again.
                self._running = False

    def _has_ended(self) -> bool:
        return bool(self._resource.closed or self._resource.error)

    def _serve(self) -> None:
        idle = threading.Event()
        while True:
            complete(self._catch_up(idle))
            if self._idle is idle:
                idle.wait(_LINGER_S)
            with self._lock:
                if self._idle is idle:
                    self._idle = None
                if not idle.is_set():
                    return
                idle.clear()

    async def _catch_up(self, idle: threading.Event | None = None) -> None:
        secrecy = self._resource.runtime.secrecy
        while True:
            with self._lock:
                version = self._version()
                if version == self._seen:
                    self._running, self._idle = False, None if self._has_ended() else idle
                    return
                self._seen = version
            try:
                await self._call(self._value())
            except asyncio.CancelledError as error:
                # The function may have awaited a task that it has cancelled. It must still get later versions.
                secrecy.log_with_stack(logging.DEBUG, "a callback was cancelled", error)
            except BaseException as error:
                if self._loop and isinstance(error, INTERRUPTS):
                    self._running = False
                    raise
                secrecy.log_with_stack(logging.ERROR, "a callback has raised an exception", error)

    async def _call(self, value: T) -> None:
        result = self._function(value)
        if self._loop and inspect.isawaitable(result):
            await result
