"""The two ways to wait: by blocking the thread, or by suspending on the running event loop.

Each operation is written once, as a coroutine that waits only through an `Io`. With `BLOCKING` such a coroutine never
suspends, so `complete` runs it on the caller's thread. A plain call therefore costs no switch of threads.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import random
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from typing import Any, TypeVar

T = TypeVar("T")

log = logging.getLogger("quorate")
# A program may seed the shared generator, and a fork copies its state. Ids must be unique despite both.
entropy = random.SystemRandom()
# A loop refers to its tasks only weakly.
_TASKS: set[asyncio.Task[None]] = set()
# Only these errors of the program may leave a task or thread of the library, because Python logs their messages.
INTERRUPTS = (KeyboardInterrupt, SystemExit, GeneratorExit, asyncio.CancelledError)


def complete(coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that waits only through `BLOCKING`."""
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    coroutine.close()
    raise RuntimeError("a coroutine was suspended in a plain call; use quorate.aio for asyncio code")


class Signal:
    """Tells its subscribers that some state has changed. A subscriber must not block."""

    def __init__(self) -> None:
        self._subscribers: dict[Callable[[], object], None] = {}

    def subscribe(self, subscriber: Callable[[], object]) -> None:
        self._subscribers[subscriber] = None

    def unsubscribe(self, subscriber: Callable[[], object]) -> None:
        self._subscribers.pop(subscriber, None)

    def notify(self) -> None:
        for subscriber in self._subscribers.copy():
            subscriber()


class Waker(ABC):
    """Serves one wait. Any thread may call it to end the wait, also before the wait begins."""

    @abstractmethod
    def __call__(self, _: object = None) -> None: ...

    @abstractmethod
    async def wait(self, timeout: float | None) -> None: ...


class _ThreadWaker(Waker):
    def __init__(self) -> None:
        self._event = threading.Event()

    def __call__(self, _: object = None) -> None:
        self._event.set()

    async def wait(self, timeout: float | None) -> None:
        # Windows refuses to wait for more than 49 days at once.
        self._event.wait(None if timeout is None else min(timeout, threading.TIMEOUT_MAX))


class _LoopWaker(Waker):
    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._future: asyncio.Future[None] = self._loop.create_future()

    def __call__(self, _: object = None) -> None:
        post(self._loop, self._wake)

    def _wake(self) -> None:
        if not self._future.done():
            self._future.set_result(None)

    async def wait(self, timeout: float | None) -> None:
        timer = None if timeout is None else self._loop.call_later(timeout, self._wake)
        try:
            await self._future
        finally:
            if timer:
                timer.cancel()


def post(loop: asyncio.AbstractEventLoop, function: Callable[..., object], *arguments: object) -> None:
    """Calls a function on a loop, from any thread. A closed loop has no use for it."""
    with contextlib.suppress(RuntimeError):
        loop.call_soon_threadsafe(function, *arguments)


def start_task(coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
    task = asyncio.ensure_future(coroutine)
    _TASKS.add(task)
    task.add_done_callback(_TASKS.discard)
    return task


class Io:
    def __init__(self, waker: Callable[[], Waker], *, blocks: bool) -> None:
        self.waker, self.blocks = waker, blocks

    async def sleep(self, seconds: float) -> None:
        await self.waker().wait(seconds)

    async def until(self, signal: Signal, ready: Callable[[], object], timeout: float | None) -> bool:
        """Waits until `ready` is true, and returns False if the time is over first."""
        deadline = None if timeout is None else time.monotonic() + timeout
        while True:
            waker = self.waker()
            signal.subscribe(waker)
            try:
                if ready():
                    return True
                left = None if deadline is None else deadline - time.monotonic()
                if left is not None and left <= 0:
                    return False
                await waker.wait(left)
            finally:
                signal.unsubscribe(waker)


BLOCKING = Io(_ThreadWaker, blocks=True)
ASYNC = Io(_LoopWaker, blocks=False)
