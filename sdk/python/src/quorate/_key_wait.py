"""Waits for a key that reaches the identity file after its sealed value. All of this runs on the client's loop.

The task exists only while a value does not open. It tries that value alone, and runs no code of the program.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from quorate._runtime import Resource
from quorate._sealed import FailedOpening

# The pause between two attempts. Each reads the identity file, and costs a key exchange.
_RETRY_EVERY_S = 2.0


class KeyWait:
    """Calls `changed` once when a value opens, or fails for another cause."""

    def __init__(self, resource: Resource, changed: Callable[[], None]) -> None:
        self._resource, self._changed = resource, changed
        self._failures: frozenset[FailedOpening] = frozenset()
        self._task: asyncio.Task[None] | None = None

    def add(self, failure: FailedOpening) -> None:
        if not (self._resource.closed or self._resource.error):
            self._failures |= {failure}
            self._task = self._task or self._resource.runtime.spawn(self._retry())

    def clear(self) -> None:
        if self._task:
            self._task.cancel()
        self._failures, self._task = frozenset(), None

    async def _retry(self) -> None:
        while True:
            await asyncio.sleep(_RETRY_EVERY_S)
            if await self._resource.runtime.off_loop(lambda: any(each.has_new_outcome() for each in self._failures)):
                break
        self._failures, self._task = frozenset(), None
        self._changed()
