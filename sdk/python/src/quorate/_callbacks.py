"""Calls the functions that users register, never on the client's own loop."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Callable
from typing import Generic, TypeVar

from quorate._errors import InvalidArgument
from quorate._io import Io, complete, log, post
from quorate._runtime import Resource

T = TypeVar("T")

# A loop refers to its tasks only weakly.
_TASKS: set[asyncio.Task[None]] = set()


class Callback(Generic[T]):
    """Calls `function(value())` whenever `version()` differs from that of the last call. The first one is None.

    A plain callback gets a thread while it runs, and an asyncio callback a task on the loop that registered it. So a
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
        if not callable(function):
            raise InvalidArgument(f"the callback must be a function, not {type(function).__name__}")
        if io.blocks and inspect.iscoroutinefunction(function):
            raise InvalidArgument("a coroutine function as a callback needs quorate.aio")
        resource.refuse_inherited()
        self._resource, self._function, self._version, self._value = resource, function, version, value
        self._loop = None if io.blocks else asyncio.get_running_loop()
        self._lock = threading.Lock()
        self._seen: object = None
        self._running = False

    def start(self) -> None:
        self._resource.signal.subscribe(self._look)
        self._look()

    def _look(self) -> None:
        with self._lock:
            if self._running or self._version() == self._seen:
                return
            self._running = True
        if self._loop:
            post(self._loop, self._start_task)
        else:
            self._resource.runtime.start_thread(lambda: complete(self._catch_up()), "quorate-callback")

    def _start_task(self) -> None:
        task = asyncio.ensure_future(self._catch_up())
        _TASKS.add(task)
        task.add_done_callback(_TASKS.discard)

    async def _catch_up(self) -> None:
        while True:
            with self._lock:
                version = self._version()
                if version == self._seen:
                    self._running = False
                    return
                self._seen = version
            try:
                result = self._function(self._value())
                if self._loop and inspect.isawaitable(result):
                    await result
            except Exception:
                log.exception("a callback has raised an exception")
