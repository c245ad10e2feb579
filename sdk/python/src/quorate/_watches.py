"""Watches, and the one stream that all those of a client share.

A watch takes only whole transactions. After a break it resumes behind the last whole one, so it has no gap and no
duplicate.
"""

from __future__ import annotations

import collections
import itertools
import threading
from collections.abc import Sequence

from quorate._calls import Caller
from quorate._connection import Method
from quorate._errors import Failure, Kind
from quorate._io import post
from quorate._streams import Follower, Loading, Stream
from quorate._types import Change, Changes, key_value_of, to_text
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

    logs_refusals = False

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

    @property
    def is_current(self) -> bool:
        return self.following and not self._snapshot

    def broke(self, failure: Failure) -> None:
        self.interrupted()
        if not failure.temporary:
            self.refused(failure)

    def cancelled(self, failure: Failure) -> None:
        """Handles a refusal of this watch alone."""
        self.end(failure.error())

    def resume(self) -> None:
        if not self.closed and not self.error:
            self.watches.add(self)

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
    large, needs_quorum = True, False

    def __init__(self, caller: Caller) -> None:
        super().__init__(caller)
        self._ids = itertools.count(1)
        self._watchers: dict[int, Watcher] = {}
        self._unconfirmed: set[int] = set()

    def awaits_answer(self) -> bool:
        return not all(watcher.is_current for watcher in self._watchers.copy().values())

    def is_worth_a_warning(self, refusal: Failure) -> bool:
        return not all(watcher.logs_refusals for watcher in self._watchers.values())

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
            stream.due.start(stream.patience)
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
                stream.due.start(stream.patience)
            else:
                stream.due.stop()
        watcher = self._watchers.get(message.watch_id)
        if not watcher:
            return
        if not message.HasField("end"):
            watcher.take(message)
        elif reason := _ENDS.get(message.end.reason):
            text, revision = message.end.message, message.end.compact_revision
            watcher.cancelled(Failure(text, Kind.FIX_REQUEST, reason, temporary=False, revision=revision))
        else:
            stream.end(Failure(message.end.message or "the member has ended a watch", reason="NO_QUORUM"))

    def broke(self, failure: Failure) -> None:
        for watcher in list(self._watchers.values()):
            watcher.broke(failure)


def change_of(event: Event) -> Change:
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
            self.queue.append((Changes(revision, tuple(map(change_of, events))), size))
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
                post(self.runtime.loop, self.resume)
        return changes
