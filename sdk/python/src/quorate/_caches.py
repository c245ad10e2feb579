"""The keys of a subtree in memory."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from quorate._errors import Failure, Unavailable
from quorate._fork import gate
from quorate._io import Io, post
from quorate._key_wait import KeyWait
from quorate._layers import with_changes
from quorate._mirror import Mirror
from quorate._sealed import FailedOpening
from quorate._types import KeyValue, Tree, key_value_of, to_bytes, to_text
from quorate._watches import PROGRESS_MS, Watcher, Watches, change_of
from quorate._wire.watch_pb2 import Event, WatchCreate, WatchResponse

if TYPE_CHECKING:
    from quorate._core import Core

# A member may be behind when it reports progress, so a caller that waits for a revision asks again this often.
_ASK_EVERY_S = 0.1
_PAUSE_AFTER_REFUSAL_S = 1.0


def tree_of(state: bytes) -> tuple[Tree, int]:
    """Returns the tree of a copy, and the id of its cluster."""
    message = WatchResponse.FromString(state)
    return Tree(_keys_of(message.events), message.header.revision, 0), message.header.cluster_id


def _keys_of(events: Sequence[Event]) -> dict[str, KeyValue]:
    return {kv.key: kv for kv in (key_value_of(event.kv) for event in events)}


def _message_of(tree: Tree, cluster_id: int) -> WatchResponse:
    message = WatchResponse(snapshot=True)
    message.header.cluster_id, message.header.revision = cluster_id, tree.revision
    for each in tree.values():
        kv = message.events.add().kv
        kv.key, kv.value, kv.version, kv.lease_id = to_bytes(each.key), each.value, each.version, each.lease_id
        kv.create_revision, kv.mod_revision = each.create_revision, each.mod_revision
    return message


class CacheWatcher(Mirror, Watcher):
    """Keeps the keys of a subtree."""

    logs_refusals = True

    def __init__(self, watches: Watches, path: str, configuration_only: bool) -> None:
        create = WatchCreate(key=to_bytes(path, "path"), scope=WatchCreate.SUBTREE, snapshot=True)
        create.progress_interval_ms, create.configuration_only = PROGRESS_MS, configuration_only
        Watcher.__init__(self, watches, create)
        self.path = to_text(create.key)
        self.label = f"the cache of {self.path}"
        self.file = self.caller.copies.file("configuration cache" if configuration_only else "cache", self.path)
        self._lock = threading.Lock()
        self._keys: Mapping[str, KeyValue] = {}
        self._tree: Tree | None = None
        self.revision = 0
        self._resets = -1
        # Rises with each change of the keys, and when an awaited key arrives, but not with mere progress.
        self.version = 0
        self._key_wait = KeyWait(self, self.identity_changed)

    def follow(self) -> Watches:
        self.resume()
        return self.watches

    def broke(self, failure: Failure) -> None:
        self.interrupted()
        self.fell_behind(failure)

    def cancelled(self, failure: Failure) -> None:
        self.watches.remove(self)
        self.fell_behind(failure)
        self.runtime.loop.call_later(_PAUSE_AFTER_REFUSAL_S, self.resume)

    def took_tree(self) -> None:
        self._key_wait.clear()
        self.keep()

    def await_key(self, failure: FailedOpening, version: int) -> None:
        """Lets the listeners read this version of the tree again when its value opens."""
        if version == self.version:
            self._key_wait.add(failure)

    def identity_changed(self) -> None:
        self.version += 1
        self.signal.notify()

    def stop(self) -> None:
        self._key_wait.clear()
        super().stop()

    def stored(self) -> tuple[Tree, int]:
        """Returns the tree for the copy, and the id of its cluster."""
        return self.tree(), self.create.cluster_id

    def snapshot(self) -> Callable[[], WatchResponse]:
        tree, cluster_id = self.stored()
        return lambda: _message_of(tree, cluster_id)

    async def restore(self, state: bytes) -> None:
        tree, cluster_id = await self.runtime.off_loop(lambda: tree_of(state))
        if not self.version:
            if not self.accepts_copy(cluster_id):
                return
            self._replace(tree.revision, tree._keys)
        self.ready = True

    def bequeath(self, core: Core) -> CacheWatcher:
        heir = CacheWatcher(core.watches, self.path, self.create.configuration_only)
        heir._keys, heir.revision = self._keys, self.revision
        heir.version, heir._resets = self.version, self._resets
        return heir

    def get(self, key: str) -> KeyValue | None:
        with self._lock:
            return self._keys.get(key)

    def tree(self) -> Tree:
        with self._lock:
            if self._tree is None:
                self._tree = Tree(self._keys, self.revision, self._resets)
            return self._tree

    def changed(self, revision: int, events: Sequence[Event]) -> None:
        keys = with_changes(self._keys, map(change_of, events))
        # The gate keeps a fork from copying the new keys with the old revision.
        with gate, self._lock:
            self._keys, self._tree, self.revision = keys, None, revision
            self.version += 1
        self.took_tree()

    def replaced(self, revision: int, events: Sequence[Event]) -> None:
        self.caller.contact.confirmed()
        self.caller.cluster_id = self.create.cluster_id
        self._replace(revision, _keys_of(events))
        self.took_tree()

    def _replace(self, revision: int, keys: Mapping[str, KeyValue]) -> None:
        with self._lock:
            self._keys, self._tree, self.revision = keys, None, revision
            self._resets += 1
            self.version += 1

    async def reach(self, io: Io, revision: int, timeout: float) -> None:
        """Waits for a revision. Only a progress mark tells of a revision that has changed other keys."""
        deadline = time.monotonic() + timeout
        while not await io.until(self.signal, lambda: self.revision >= revision or self.error or self.closed, 0):
            left = deadline - time.monotonic()
            if left <= 0:
                raise Unavailable(f"the cache is at revision {self.revision}, and has not reached {revision} in time")
            post(self.runtime.loop, self.watches.ask_for_progress)
            await io.until(self.signal, lambda: self.revision >= revision, min(left, _ASK_EVERY_S))

    def advanced(self) -> None:
        with self._lock:
            if self.revision < self.create.start_revision - 1:
                self._tree, self.revision = None, self.create.start_revision - 1
        self.caught_up()
        self.signal.notify()
