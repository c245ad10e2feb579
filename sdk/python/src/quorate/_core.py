"""All state of a client in one process, and the order in which it is closed."""

from __future__ import annotations

import asyncio
import atexit
import collections
import os
import threading
import time
from collections.abc import Callable, Collection
from typing import TypeVar

from quorate import _gevent
from quorate._calls import Caller
from quorate._claims import Claims
from quorate._discovery import Registrar
from quorate._errors import Closed
from quorate._fork import gate
from quorate._io import BLOCKING, Io, complete, log, post
from quorate._jobs import Runner
from quorate._leases import Keeper
from quorate._mirror import Mirror
from quorate._reader import is_failing
from quorate._runtime import Resource
from quorate._scopes import Scope, enclosing
from quorate._settings import Settings
from quorate._streams import Loading
from quorate._watches import Watches

L = TypeVar("L", bound=Loading)

# During an outage, each step of closing waits this long for the cluster.
_STEP_IN_OUTAGE_S = 1.0
# The holders are signalled after this time, even if a deregistration still goes on.
_DEREGISTER_WITHIN_S = 2.0
_LOOK_EVERY_S = 0.01
# The first use in the child of a fork waits this long for the newest states. Then it goes on with the parent's.
_REOPEN_WITHIN_S = 1.0
_WARNED_JOBS_MAX = 256


class Core:
    def __init__(self, settings: Settings, shutdown_wait: float) -> None:
        _gevent.adapt()
        self.shutdown_wait = shutdown_wait
        self.caller = Caller(settings)
        self.runtime = self.caller.runtime
        self.keeper = Keeper(self.caller)
        self._watches = Watches(self.caller)
        self.claims = Claims(self.keeper, self._watches)
        # The jobs whose key for the last run was refused. A program may use a new name for each job.
        self.warned_jobs: collections.deque[str] = collections.deque(maxlen=_WARNED_JOBS_MAX)
        # The scopes that wait in `close`, and so cannot end before it.
        self._closers: set[Scope] = set()
        self._has_begun_to_close = False

    @property
    def watches(self) -> Watches:
        """The stream for new watches. A member that the client has left may not have its last writes yet."""
        if (stream := self._watches.stream) and stream.connection.retired:
            self._watches = Watches(self.caller)
        return self._watches

    async def load(self, make: Callable[[Core], L]) -> L:
        resource = make(self)
        await resource.begin()
        return resource

    async def new_runner(self, name: str) -> Runner:
        return Runner(self.claims, name, self.shutdown_wait)

    def inherit(self, parent: Core) -> list[tuple[Resource, Resource]]:
        """Reopens the parent's caches, configurations and services. Returns each resource with its heir."""
        self.runtime.secrecy = parent.runtime.secrecy
        pairs = [
            (old, old.bequeath(self))
            for old in list(parent.runtime.resources)
            if isinstance(old, Mirror) and old.ready and not old.closed
        ]
        for old, heir in pairs:
            old.heir, heir.ready = heir, True
            post(self.runtime.loop, heir.follow)
        deadline = time.monotonic() + _REOPEN_WITHIN_S
        while any(heir.stale for _, heir in pairs) and time.monotonic() < deadline:
            time.sleep(_LOOK_EVERY_S)
        return [(parent.caller.contact, self.caller.contact), *pairs]

    async def close(self, io: Io) -> None:
        """Goes on in the background if the caller is interrupted."""
        self.runtime.program_failed |= is_failing()
        await self.runtime.submit(self._close(enclosing())).wait(io, None)
        await self.runtime.join(io)

    def close_at_exit(self) -> None:
        # Python does not tell an exit handler the exit code.
        self.runtime.program_failed = True
        for scope in self.claims.scopes.copy():
            if not scope.runs_at_exit():
                scope.end()
        try:
            self.runtime.start_thread(lambda: None, "quorate-exit")
        except RuntimeError:
            gate.threadless = True
        drain = max([self.runtime.drained_at - time.monotonic(), 0, *(each.drain for each in self._registrars())])
        limit = drain + self.shutdown_wait + 2 * self.caller.timeout
        if complete(self.runtime.submit(self._close(())).wait(BLOCKING, limit)):
            complete(self.runtime.join(BLOCKING))

    async def _close(self, own: Collection[Scope]) -> None:
        """`own` has the scopes around the call of `close`."""
        runtime = self.runtime
        self._closers.update(own)
        if self._has_begun_to_close:
            return
        self._has_begun_to_close = True
        try:
            await self._drain()
            runtime.closing = True
            self.claims.direct.close()
            for task in runtime.calls:
                task.cancel()
            for hold in list(self.claims.holds):
                hold.client_closes()
            in_use = await self._await_works()
            mirrors = [each for each in list(runtime.resources) if isinstance(each, Mirror)]
            await self._end([*self.claims.holds, *runtime.resources], in_use)
            # A copy does not need the cluster, so an outage must not cut it off.
            await asyncio.gather(*(each.release() for each in mirrors))
        finally:
            self.caller.endpoints.close()
            runtime.stop()

    def _registrars(self) -> list[Registrar]:
        return [each for each in list(self.runtime.resources) if isinstance(each, Registrar)]

    async def _drain(self) -> None:
        """Deregisters all instances. The program still serves meanwhile, so its calls and locks must still work."""
        if registrars := self._registrars():
            for each in registrars:
                each.client_closes()
            limit = _STEP_IN_OUTAGE_S if self.caller.contact.interrupted else _DEREGISTER_WITHIN_S
            await asyncio.wait([self.runtime.clean_up(each.release()) for each in registrars], timeout=limit)
        # A deregistration that ends meanwhile moves the time.
        while (left := self.runtime.drained_at - time.monotonic()) > 0:  # noqa: ASYNC110
            await asyncio.sleep(left)

    async def _await_works(self) -> Collection[Resource]:
        """Returns the leases under which a work still runs."""
        deadline = time.monotonic() + self.shutdown_wait
        while time.monotonic() < deadline:
            if all(scope in self._closers or scope.hold.closed for scope in self.claims.scopes.copy()):
                break
            await asyncio.sleep(_LOOK_EVERY_S)
        running = {scope.hold for scope in self.claims.scopes.copy()} & self.claims.holds
        for hold in running:
            log.warning("the work under %s still runs, so it is not released, and ends after its TTL", hold.claim.label)
            hold.abandon()
        return {hold.lease for hold in running}

    async def _end(self, resources: list[Resource], in_use: Collection[Resource] = ()) -> None:
        runtime = self.runtime
        for resource in resources:
            resource.client_closes()
        for resource in resources:
            if resource not in in_use:
                runtime.clean_up(resource.release())
        # A cancelled wait adds a cleanup. Each cleanup ends within the time limit of a call.
        while pending := runtime.calls | runtime.cleanups:
            await asyncio.wait(pending, timeout=_STEP_IN_OUTAGE_S)
            if self.caller.contact.interrupted:
                break


class Cores:
    """Gives each process a core of its own, so the child of a fork has new threads, connections and write ids."""

    def __init__(self, settings: Settings, shutdown_wait: float) -> None:
        self._settings = settings
        self._core = Core(settings, shutdown_wait)
        self._closed = False
        # A fork may copy a lock while it is held, so each process has its own.
        self._locks: dict[int, threading.Lock] = {}
        atexit.register(self._close_at_exit)

    def current(self) -> Core:
        if self._core.runtime.pid != (pid := os.getpid()):
            with self._locks.setdefault(pid, threading.Lock()):
                if self._closed:
                    raise Closed("the client is closed")
                if self._core.runtime.pid != pid:
                    core = Core(self._settings, self._core.shutdown_wait)
                    heirs, self._core = core.inherit(self._core), core
                    for old, heir in heirs:
                        for move in old.movers:
                            move(heir)
        return self._core

    async def close(self, io: Io) -> None:
        with self._locks.setdefault(pid := os.getpid(), threading.Lock()):
            self._closed = True
        if self._core.runtime.pid == pid:
            await self._core.close(io)
        atexit.unregister(self._close_at_exit)

    def _close_at_exit(self) -> None:
        if self._core.runtime.pid == os.getpid():
            self._core.close_at_exit()
