"""What caches, configurations and services share. Once they have a state, no refusal, outage or fork ends them."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from google.protobuf.message import Message

from quorate._errors import Failure, QuorateError
from quorate._io import ASYNC, log
from quorate._streams import Follower, Loading, read_error

if TYPE_CHECKING:
    from quorate._core import Core

# The pause between two writes of a copy. Changes within it are stored together.
_STORE_EVERY_S = 0.5
# A new mirror waits for the file of a refused secret only while the refusal is this fresh.
_FILE_LAG_S = 5.0


class Mirror(Loading):
    label: str
    file: Path | None
    # Why the state may be old. It is None while a member sends the changes.
    stale: Failure | None = Failure("the cluster has not answered yet")
    # The mirror that replaces this one in the child of a fork.
    heir: Mirror | None = None
    _warned = _refused_copy = _unstored = False
    _storing: asyncio.Task[None] | None = None

    def follow(self) -> Follower[Any]:
        """Starts to follow the cluster."""
        raise NotImplementedError

    def snapshot(self) -> Callable[[], Message]:
        """Takes the state. The returned function converts it on another thread."""
        raise NotImplementedError

    async def restore(self, state: bytes) -> None:
        """Takes the state of a copy, unless the cluster's has come meanwhile."""
        raise NotImplementedError

    def bequeath(self, core: Core) -> Mirror:
        """Makes a mirror with the same state, in the child of a fork. It must take no lock of the parent."""
        raise NotImplementedError

    async def begin(self) -> None:
        await self.load(self.follow())

    async def wait_ready(self, follower: Follower[Any]) -> None:
        contact = self.caller.contact
        if contact.interrupted and (failure := contact.failure) and failure.is_outage:
            self.stale = failure
            await self.open_copy()
        try:
            await super().wait_ready(follower)
        except QuorateError:
            if not follower.last_failure or follower.last_failure.is_outage:
                await self.open_copy()
            if not self.ready:
                raise
        # A refusal may have ended the mirror while it read its copy.
        if self.error:
            raise self.error

    async def open_copy(self) -> None:
        file = self.file
        if file and (state := await self.runtime.off_loop(lambda: self.caller.copies.read(file))):
            await self.restore(state)

    def accepts_copy(self, cluster_id: int) -> bool:
        if self.caller.cluster_id in (0, cluster_id):
            return True
        if not self._refused_copy:
            self._refused_copy = True
            log.warning("%s does not use its copy %s, which comes from another cluster", self.label, self.file)
        return False

    def caught_up(self) -> None:
        self.stale, self._warned = None, False

    def fell_behind(self, failure: Failure) -> None:
        self.stale = failure
        if not self.ready:
            if not failure.temporary or (failure.is_refusal and self.caller.login.refused_for() > _FILE_LAG_S):
                self.end(read_error(failure))
        elif failure.is_refusal and not self._warned:
            self._warned = True
            log.warning("%s is stale, and keeps trying: %s", self.label, failure.message)

    def keep(self) -> None:
        """Stores a new state. The first one makes the mirror ready once it is on disk."""
        if self.file:
            self._unstored = True
            self._storing = self._storing or self.runtime.spawn(self._store(self.file))
        else:
            self.ready = True

    async def _store(self, file: Path) -> None:
        while self._unstored:
            self._unstored = False
            await self._write(file, self.snapshot())
            self.ready = True
            self.signal.notify()
            await ASYNC.until(self.signal, lambda: self.closed or self.error, _STORE_EVERY_S)
        self._storing = None

    async def _write(self, file: Path, state: Callable[[], Message]) -> None:
        await self.runtime.off_loop(lambda: self.caller.copies.write(file, state().SerializeToString()))

    async def release(self) -> None:
        if self._storing:
            await asyncio.wait([self._storing], timeout=self.caller.timeout)
