"""All state of a client in one process, and the order in which it is closed."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from typing import TypeVar

from quorate._calls import Caller
from quorate._claims import Claims
from quorate._errors import Closed
from quorate._io import Io
from quorate._leases import Keeper
from quorate._settings import Settings
from quorate._streams import Loading
from quorate._watches import Watches

L = TypeVar("L", bound=Loading)


class Core:
    def __init__(self, settings: Settings) -> None:
        self.caller = Caller(settings)
        self.runtime = self.caller.runtime
        self.keeper = Keeper(self.caller)
        self.watches = Watches(self.caller)
        self.claims = Claims(self.keeper, self.watches)

    async def load(self, make: Callable[[Core], L]) -> L:
        resource = make(self)
        await resource.begin()
        return resource

    async def close(self, io: Io) -> None:
        """Goes on in the background if the caller is interrupted."""
        await self.runtime.submit(self._close()).wait(io, None)
        await self.runtime.join(io)

    async def _close(self) -> None:
        runtime = self.runtime
        if runtime.closing:
            return
        runtime.closing = True
        try:
            # Holders hear of the end before their locks are released.
            resources = list(runtime.resources)
            for resource in resources:
                resource.client_closes()
            for resource in resources:
                runtime.clean_up(resource.release())
            for task in runtime.calls:
                task.cancel()
            # A cancelled wait adds a cleanup. Each cleanup ends within the time limit of a call.
            while pending := runtime.calls | runtime.cleanups:
                await asyncio.wait(pending)
        finally:
            self.caller.endpoints.close()
            runtime.stop()


class Cores:
    """Gives each process a core of its own, so the child of a fork has new threads, connections and write ids."""

    def __init__(self, settings: Settings) -> None:
        self._settings = settings
        self._core = Core(settings)
        self._closed = False
        # A fork may copy a lock while it is held, so each process has its own.
        self._locks: dict[int, threading.Lock] = {}

    def current(self) -> Core:
        if self._core.runtime.pid != (pid := os.getpid()):
            with self._locks.setdefault(pid, threading.Lock()):
                if self._closed:
                    raise Closed("the client is closed")
                if self._core.runtime.pid != pid:
                    self._core = Core(self._settings)
        return self._core

    async def close(self, io: Io) -> None:
        with self._locks.setdefault(pid := os.getpid(), threading.Lock()):
            self._closed = True
        if self._core.runtime.pid == pid:
            await self._core.close(io)
