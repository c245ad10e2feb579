"""The health function that `set_health` steers."""

from __future__ import annotations

import asyncio
import threading

# The message of the adapter's errors. A stack frame shows its line, so no `raise` may spell it out.
SECRET = "12-secret"


class HealthMode:
    def __init__(self, mode: str) -> None:
        self._for_thread, self._for_task = threading.Event(), asyncio.Event()
        self.set(mode)

    def set(self, mode: str) -> None:
        self._mode = mode
        for returns in (self._for_thread, self._for_task):
            (returns.clear if mode == "hang" else returns.set)()

    def _result(self) -> str:
        if self._mode == "throw":
            raise RuntimeError(SECRET)
        return self._mode

    async def run(self) -> str:
        while self._mode == "hang":
            await self._for_task.wait()
        return self._result()

    def run_plain(self) -> str:
        while self._mode == "hang":
            self._for_thread.wait()
        return self._result()
