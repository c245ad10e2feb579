"""Watches, and the one stream that all those of a client share.

A watch takes only whole transactions. After a break it resumes behind the last whole one, so it has no gap and no
duplicate.
"""

from __future__ import annotations

import collections
import itertools
import threading
import time
from collections.abc import Sequence

from quorate._calls import SILENCE_S, Caller
from quorate._connection import Method
from quorate._errors import Failure, Kind, QuorateError, Unavailable
from quorate._io import Io, log, post
from quorate._streams import Follower, Loading, Stream
from quorate._types import Change, Changes, KeyValue, Tree, key_value_of, to_text
from quorate._wire.watch_pb2 import (
    Event,
    WatchCancel,
    WatchCreate,
    WatchEnd,
    WatchProgress,
    WatchRequest,
    WatchResponse,
)

# Progress keeps the revision of an idle watch ahead of compactions.
PROGRESS_MS = 5000
# A member may be behind when it reports progress, so a caller that waits for a revision asks again this often.
_ASK_EVERY_S = 0.1
# A watch whose reader is this far behind leaves the stream. It resumes when the reader has caught up.
_BACKLOG_BYTES = 4 << 20
# About the memory that a change needs beside its key and value.
_CHANGE_BYTES = 300
_ENDS = {
    WatchEnd.COMPACTED: "COMPACTED",
    WatchEnd.OTHER_CLUSTER: "COMPACTED",
    WatchEnd.INVALID: "INVALID_ARGUMENT",
    WatchEnd.PERMISSION_DENIED: "PERMISSION_DENIED",
}


class Watcher(Loading):
    """One watch. `create` always holds the request that resumes it."""

    def __init__(self, watches: Watches, create: WatchCreate) -> None:
        super().__init__(watches.caller)
        self.watches, self.create = watches, create
        # A member has confirmed the watch on the current stream.
        self.following = False
        self._held: list[Event] = []
        # The header's revision and cluster, while the parts of a snapshot arrive.
        self._snapshot: tuple[int, int] | None = None

    async def begin(self) -> None:
        self.watches.add(self)
        await self.load(self.watches)

    def changed(self, revision: int, events: Sequence[Event]) -> None:
        """Takes one whole transaction."""

    def replaced(self, revision: int, events: Sequence[Event]) -> None:
        """Takes the whole state."""

    def advanced(self) -> None:
        """Follows each message that leaves no snapshot incomplete."""

    def interrupted(self) -> None:
        self.following, self._held, self._snapshot = False, [], None

    def stop(self) -> None:
        self.watches.remove(self)

    def take(self, message: WatchResponse) -> None:
        create, header = self.create, message.header
        self.following = True
        self.progress += 1
        if message.snapshot:
            self._held, self._snapshot = [], (header.revision, header.cluster_id)
        self._held.extend(message.events)
        if self._snapshot:
            if message.fragment:
                return
            (revision, create.cluster_id), events = self._snapshot, self._held
            self._held, self._snapshot = [], None
            create.start_revision, create.min_revision = revision + 1, revision
            self.replaced(revision, events)
        elif create.start_revision or not create.snapshot:
            create.start_revision = create.start_revision or header.revision + 1
            create.cluster_id = create.cluster_id or header.cluster_id
            if header.cluster_id == create.cluster_id:
                create.min_revision = max(create.min_revision, header.revision)
            self._take_changes(message)
        else:
            return
        self.advanced()

    def _take_changes(self, message: WatchResponse) -> None:
        if message.fragment and self._held and self._held[0].kv.mod_revision == self._held[-1].kv.mod_revision:
            return
        whole = [(at, list(events)) for at, events in itertools.groupby(self._held, lambda each: each.kv.mod_revision)]
        self._held = whole.pop()[1] if message.fragment and whole else []
        for revision, events in whole:
            self.create.start_revision = revision + 1
            self.changed(revision, events)
        if message.progress_revision and not self._held:
            self.create.start_revision = max(self.create.start_revision, message.progress_revision + 1)


class Watches(Follower[WatchResponse]):
    method = Method("Watch/Watch", WatchResponse)

    def __init__(self, caller: Caller) -> None:
        super().__init__(caller)
        self._ids = itertools.count(1)
        self._watchers: dict[int, Watcher] = {}
        self._unconfirmed: set[int] = set()

    def add(self, watcher: Watcher) -> None:
        # A new id keeps late messages of an earlier turn of this watcher away from it.
        watcher.create.watch_id = next(self._ids)
        self._watchers[watcher.create.watch_id] = watcher
        if self.stream:
            self._create(self.stream, watcher)
        self.start()

    def remove(self, watcher: Watcher) -> None:
        watch_id = watcher.create.watch_id
        watcher.interrupted()
        if not self._watchers.pop(watch_id, None):
            return
        self._unconfirmed.discard(watch_id)
        if not self._watchers:
            self.stop()
        elif self.stream:
            self.stream.send(WatchRequest(cancel=WatchCancel(watch_id=watch_id)))
            if not self._unconfirmed:
                self.stream.due.stop()

    def ask_for_progress(self) -> None:
        if self.stream:
            self.stream.send(WatchRequest(progress=WatchProgress()))

    def _create(self, stream: Stream[WatchResponse], watcher: Watcher) -> None:
        if not self._unconfirmed:
            stream.due.start(SILENCE_S)
        self._unconfirmed.add(watcher.create.watch_id)
        stream.send(WatchRequest(create=watcher.create))

    def opened(self, stream: Stream[WatchResponse]) -> None:
        self._unconfirmed.clear()
        for watcher in self._watchers.values():
            self._create(stream, watcher)

    def received(self, stream: Stream[WatchResponse], message: WatchResponse) -> None:
        # A confirmation may wait behind the snapshot of another watch, so the parts of that count as progress.
        if self._unconfirmed and (message.watch_id in self._unconfirmed or message.fragment):
            self._unconfirmed.discard(message.watch_id)
            if self._unconfirmed:
                stream.due.start(SILENCE_S)
            else:
                stream.due.stop()
        watcher = self._watchers.get(message.watch_id)
        if not watcher:
            return
        if not message.HasField("end"):
            watcher.take(message)
        elif reason := _ENDS.get(message.end.reason):
            text, revision = message.end.message, message.end.compact_revision
            watcher.end(Failure(text, Kind.FIX_REQUEST, reason, temporary=False, revision=revision).error())
        else:
            stream.end(Failure(message.end.message or "the member has ended a watch", reason="NO_QUORUM"))

    def broke(self, failure: Failure) -> None:
        for watcher in list(self._watchers.values()):
            watcher.interrupted()
            if not failure.temporary:
                watcher.refused(failure)


def _change_of(event: Event) -> Change:
    kv = None if event.kind == Event.DELETE else key_value_of(event.kv)
    return Change(kv.key if kv else to_text(event.kv.key), kv)


class QueueWatcher(Watcher):
    """Queues transactions for a reader on another thread."""

    def __init__(self, watches: Watches, create: WatchCreate) -> None:
        super().__init__(watches, create)
        self.queue: collections.deque[tuple[Changes, int]] = collections.deque()
        self._lock = threading.Lock()
        self._backlog = 0
        self._paused = False

    def changed(self, revision: int, events: Sequence[Event]) -> None:
        size = sum(len(event.kv.key) + len(event.kv.value) + _CHANGE_BYTES for event in events)
        with self._lock:
            self.queue.append((Changes(revision, tuple(map(_change_of, events))), size))
            self._backlog += size

    def advanced(self) -> None:
        self.ready = True
        with self._lock:
            self._paused = self._backlog > _BACKLOG_BYTES
            pauses = self._paused
        if pauses:
            self.watches.remove(self)
        self.signal.notify()

    def pop(self) -> Changes:
        with self._lock:
            changes, size = self.queue.popleft()
            self._backlog -= size
            if self._paused and self._backlog <= _BACKLOG_BYTES // 2:
                self._paused = False
                post(self.runtime.loop, self._resume)
        return changes

    def _resume(self) -> None:
        if not self.closed and not self.error:
            self.watches.add(self)


class CacheWatcher(Watcher):
    """Keeps the keys of a subtree. They are copied only when a `Tree` that shares them is out."""

    def __init__(self, watches: Watches, create: WatchCreate) -> None:
        super().__init__(watches, create)
        self._lock = threading.Lock()
        self._keys: dict[str, KeyValue] = {}
        self._shared = False
        self._tree: Tree | None = None
        self.revision = 0
        self._resets = -1
        # Rises with each change of the keys, but not with mere progress.
        self.version = 0

    def end(self, error: QuorateError) -> None:
        # A program that only has a callback would not notice.
        if self.ready and not self.runtime.closing:
            log.warning("the cache of %s has ended: %s", to_text(self.create.key), error)
        super().end(error)

    def get(self, key: str) -> KeyValue | None:
        with self._lock:
            return self._keys.get(key)

    def tree(self) -> Tree:
        with self._lock:
            if self._tree is None:
                self._tree, self._shared = Tree(self._keys, self.revision, self._resets), True
            return self._tree

    def changed(self, revision: int, events: Sequence[Event]) -> None:
        with self._lock:
            if self._shared:
                self._keys, self._shared = self._keys.copy(), False
            for change in map(_change_of, events):
                if change.kv:
                    self._keys[change.key] = change.kv
                else:
                    self._keys.pop(change.key, None)
            self._tree, self.revision = None, revision
            self.version += 1

    def replaced(self, revision: int, events: Sequence[Event]) -> None:
        keys = {kv.key: kv for kv in (key_value_of(event.kv) for event in events)}
        with self._lock:
            self._keys, self._shared, self._tree, self.revision = keys, False, None, revision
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
        self.ready = True
        self.signal.notify()
