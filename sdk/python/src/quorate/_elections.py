"""Follows who leads an election. Terms never decrease within a cluster, and a resume repeats no leader."""

from __future__ import annotations

import collections

from quorate._calls import Caller
from quorate._connection import Connection, Method
from quorate._errors import Failure
from quorate._streams import Follower, Loading, Stream
from quorate._types import Leader, leader_of
from quorate._wire.election_pb2 import LeaderResponse, ObserveRequest

# A reader that is further behind misses the oldest changes.
_BACKLOG = 10_000


class Observer(Follower[LeaderResponse], Loading):
    method = Method("Election/Observe", LeaderResponse)
    large, needs_quorum = True, False

    def __init__(self, caller: Caller, name: bytes) -> None:
        Follower.__init__(self, caller)
        Loading.__init__(self, caller)
        self.queue: collections.deque[Leader | None] = collections.deque(maxlen=_BACKLOG)
        self._name = name
        self._last: Leader | None = None
        self._cluster_id = self._revision = 0

    async def begin(self) -> None:
        self.start()
        await self.load(self)

    def request(self, connection: Connection) -> ObserveRequest:
        same_cluster = connection.cluster_id == self._cluster_id
        return ObserveRequest(name=self._name, min_revision=self._revision if same_cluster else 0)

    def received(self, stream: Stream[LeaderResponse], message: LeaderResponse) -> None:
        stream.due.stop()
        self._cluster_id, self._revision = message.header.cluster_id, message.header.revision
        leader = leader_of(message)
        if not self.ready or leader != self._last:
            self.queue.append(leader)
            self.ready, self._last = True, leader
            self.signal.notify()

    def broke(self, failure: Failure) -> None:
        if failure.reason == "COMPACTED":
            self._revision = 0
        elif not failure.temporary:
            self.refused(failure)
