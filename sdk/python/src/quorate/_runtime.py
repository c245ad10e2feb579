"""The private thread of a client. Its event loop runs all renewals and streams, and the waits that must be cancellable.

The state of these belongs to that thread. Other threads only read it, or submit coroutines.
"""

from __future__ import annotations

import asyncio
import contextvars
import copy
import os
import selectors
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Future
from typing import Any, TypeVar, cast

from quorate import _gevent
from quorate._errors import Closed, QuorateError
from quorate._io import ASYNC, Io, Signal, log, post
from quorate._secrecy import Secrecy

T = TypeVar("T")

# `close` waits this long for callbacks that still run. A callback may block for ever, or wait for `close` itself.
_JOIN_WITHIN_S = 1.0


def _new_selector(pid: int) -> selectors.BaseSelector:
    # Unlike epoll, poll has no state in the kernel that the child of a fork could change.
    selector: Any = getattr(selectors, "PollSelector", selectors.SelectSelector)()
    select = selector.select

    def select_in_parent(timeout: float | None) -> Any:
        ready = select(timeout)
        if os.getpid() != pid:
            # A greenlet survives a fork. In the child, it would renew the parent's leases and take its wake-ups.
            threading.Event().wait()
        return ready

    selector.select = select_in_parent
    return cast("selectors.BaseSelector", selector)


class Runtime:
    def __init__(self) -> None:
        self.pid = os.getpid()
        self.loop = asyncio.SelectorEventLoop(_new_selector(self.pid))
        # The open handles, in the order of their creation.
        self.resources: dict[Resource, None] = {}
        # `close` cancels the calls, then awaits the cleanups, and cancels the background tasks last.
        self.calls: set[asyncio.Task[Any]] = set()
        self.cleanups: set[asyncio.Task[Any]] = set()
        self._background: set[asyncio.Task[Any]] = set()
        self.closing = False
        # Callers may use a deregistered instance of this client until this time.
        self.drained_at = 0.0
        # The program may end with a failure, so a rollout must not take the close for an orderly one.
        self.program_failed = False
        self.secrecy = Secrecy()
        self._stopped = False
        self._lock = threading.Lock()
        self._threads: set[threading.Thread] = set()
        self.thread = threading.Thread(target=self._run, name="quorate-core", daemon=True)
        _RUNNING.add(self)
        self.thread.start()

    def _run(self) -> None:
        _gevent.hide_loop()
        self.loop.run_forever()
        while tasks := asyncio.all_tasks(self.loop):
            for task in tasks:
                task.cancel()
            self.loop.run_until_complete(asyncio.wait(tasks))
        self.loop.close()
        _RUNNING.discard(self)

    def spawn(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts a background task. Only for the client's own thread."""
        task = self._start(coroutine, self._background)
        task.add_done_callback(_log_error)
        return task

    def clean_up(self, coroutine: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Starts a task that `close` awaits. Only for the client's own thread."""
        task = self._start(coroutine, self.cleanups)
        task.add_done_callback(_log_error)
        return task

    def _start(self, coroutine: Coroutine[Any, Any, T], group: set[asyncio.Task[Any]]) -> asyncio.Task[T]:
        task = self.loop.create_task(coroutine)
        group.add(task)
        task.add_done_callback(group.discard)
        return task

    def submit(self, coroutine: Coroutine[Any, Any, T], group: set[asyncio.Task[Any]] | None = None) -> Job[T]:
        """Starts a task from any thread. Without a group, it is a background task."""
        job: Job[T] = Job()
        self._submit(job, coroutine, group)
        return job

    def _submit(self, job: Job[T], coroutine: Coroutine[Any, Any, T], group: set[asyncio.Task[Any]] | None) -> None:
        def start() -> None:
            job.task = self._start(coroutine, self._background if group is None else group)
            job.task.add_done_callback(job.take_outcome)
            if self.closing and group is self.calls:
                job.task.cancel()

        with self._lock:
            if self._stopped:
                coroutine.close()
                job.set_exception(Closed("the client is closed"))
            else:
                # A hold's timers would keep the caller's context, and through it perhaps the previous hold.
                self.loop.call_soon_threadsafe(start, context=contextvars.Context())

    def post(self, function: Callable[..., object], *arguments: object) -> None:
        """Calls a function on the loop, from any thread, without the caller's context."""
        contextvars.Context().run(post, self.loop, function, *arguments)

    async def call(self, io: Io, coroutine: Coroutine[Any, Any, T]) -> T:
        """Runs a coroutine on the client's own thread. It goes on if the caller is interrupted."""
        job = self.submit(coroutine, self.cleanups)
        await job.wait(io, None)
        return job.result()

    async def open(self, io: Io, coroutine: Coroutine[Any, Any, R]) -> R:
        """Runs a coroutine that opens a resource. If the caller is interrupted, the resource does not stay open."""
        job: Job[R] = Job()

        def abandon() -> None:
            if job.task:
                job.task.cancel()
                job.task.add_done_callback(close_result)

        def close_result(task: asyncio.Task[R]) -> None:
            if not task.cancelled() and not task.exception():
                self.clean_up(task.result().close())

        try:
            self._submit(job, coroutine, self.calls)
            await job.wait(io, None)
            return job.result()
        except BaseException:
            post(self.loop, abandon)
            raise

    async def off_loop(self, function: Callable[[], T]) -> T:
        """Runs the user's code or a slow function on another thread, so that renewals go on."""
        job: Job[T] = Job()

        def call() -> None:
            try:
                job.set_result(function())
            except Exception as error:
                job.set_exception(error)
            except BaseException as error:
                # A `sys.exit()` in a parser must neither end the loop nor leave it waiting.
                wrapped = RuntimeError(f"the function has raised {type(error).__name__}")
                wrapped.__cause__ = error
                job.set_exception(wrapped)

        try:
            self.start_thread(call, "quorate-worker")
        except RuntimeError:
            # Python 3.12 starts no thread during its exit.
            call()
        await job.wait(ASYNC, None)
        return job.result()

    def start_thread(self, target: Callable[[], None], name: str) -> None:
        thread = threading.Thread(target=target, name=name, daemon=True)
        thread.start()
        with self._lock:
            self._threads = {thread, *(each for each in self._threads if each.is_alive())}

    def stop(self) -> None:
        """Ends the loop after all submitted coroutines have started, so that each job gets an outcome."""
        with self._lock:
            if not self._stopped:
                self._stopped = True
                self.loop.call_soon_threadsafe(self.loop.stop)

    async def join(self, io: Io) -> None:
        # `Thread.join` would block the loop of an asyncio caller.
        while self.thread.is_alive():
            await io.sleep(0.001)
        deadline = time.monotonic() + _JOIN_WITHIN_S
        for thread in self._threads - {threading.current_thread()}:
            while thread.is_alive() and time.monotonic() < deadline:
                await io.sleep(0.001)


# The child of a fork must not collect the parent's loops and tasks, because their finalizers would run.
_RUNNING: set[Runtime] = set()


class Job(Future[T]):
    """The outcome of a task, for other threads."""

    task: asyncio.Task[T] | None = None

    def take_outcome(self, task: asyncio.Task[T]) -> None:
        if task.cancelled():
            self.set_exception(Closed("the client was closed during the call"))
        elif error := task.exception():
            self.set_exception(error)
        else:
            self.set_result(task.result())

    async def wait(self, io: Io, timeout: float | None) -> bool:
        waker = io.waker()
        self.add_done_callback(waker)
        await waker.wait(timeout)
        return self.done()


class Resource:
    """The state behind a handle, such as a lock or a watch. The client closes those that are still open."""

    def __init__(self, runtime: Runtime) -> None:
        self.runtime = runtime
        self.signal = Signal()
        # The owner of the handle has closed it.
        self.closed = False
        # The resource has ended for another cause. Callers get copies, because each `raise` extends the traceback.
        self.error: QuorateError | None = None
        # The functions that move the callbacks to the resource that replaces this one in the child of a fork.
        self.movers: list[Callable[[Resource], None]] = []
        runtime.resources[self] = None

    @property
    def inherited(self) -> bool:
        return self.runtime.pid != os.getpid()

    def refuse_inherited(self) -> None:
        if self.inherited:
            raise Closed("this handle was opened before a fork, and belongs to the parent; open it again in the child")

    def require_open(self) -> None:
        self.refuse_inherited()
        if self.closed:
            raise Closed("this handle is closed")
        if self.error:
            raise copy.copy(self.error)

    def end(self, error: QuorateError) -> None:
        if not self.closed and not self.error:
            self.error = error
            self._finish()

    async def close_from(self, io: Io) -> None:
        """Closes the resource from any thread. This goes on if the caller is interrupted."""
        await self.runtime.call(io, self.close())

    async def close(self) -> None:
        if not self.closed:
            self.closed = True
            if not self.error:
                self._finish()
            await self.release()

    def _finish(self) -> None:
        self.runtime.resources.pop(self, None)
        self.stop()
        self.signal.notify()

    def stop(self) -> None:
        """Ends the timers and streams of the resource. It is called once."""

    def client_closes(self) -> None:
        self.end(Closed("the client is closed"))

    async def release(self) -> None:
        """Removes what the resource has in the cluster."""


R = TypeVar("R", bound=Resource)


def _log_error(task: asyncio.Task[None]) -> None:
    if not task.cancelled() and (error := task.exception()):
        log.error("a task of the client has failed", exc_info=error)
