"""Moves a busy client to the leader, which saves each call two messages between members.

Open streams stay where they are.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Awaitable, Callable

from quorate._connection import Connection
from quorate._endpoints import Endpoints
from quorate._errors import Failure
from quorate._runtime import Runtime

# A client is busy with this many calls in one period. Others stay spread over the members.
_BUSY_CALLS = 100
_BUSY_PERIOD_S = 10.0


class LeaderSearch:
    def __init__(self, runtime: Runtime, endpoints: Endpoints, check: Callable[[Connection], Awaitable[None]]) -> None:
        """`check` reads the status of a connection's member."""
        self._runtime, self._endpoints, self._check = runtime, endpoints, check
        self._lock = threading.Lock()
        self._calls, self._period_end = 0, 0.0

    def count_call(self) -> None:
        """Notes a call that has needed the leader."""
        now = time.monotonic()
        with self._lock:
            if now > self._period_end:
                self._calls, self._period_end = 0, now + _BUSY_PERIOD_S
            self._calls += 1
            is_due = self._calls == _BUSY_CALLS
        if is_due and len(self._endpoints.addresses) > 1:
            self._runtime.submit(self._seek())

    async def _seek(self) -> None:
        endpoints = self._endpoints
        try:
            home = endpoints.take()
        except Failure:
            return
        try:
            if not await self._answers(home) or home.leader_id in (0, home.member_id):
                return
            for address in endpoints.addresses:
                if candidate := endpoints.take_candidate(home, address):
                    try:
                        is_leader = await self._answers(candidate) and candidate.member_id == home.leader_id
                        endpoints.settle(home, candidate, is_leader=is_leader)
                    finally:
                        endpoints.give_back(candidate)
        finally:
            endpoints.give_back(home)

    async def _answers(self, connection: Connection) -> bool:
        try:
            await self._check(connection)
        except Failure:
            return False
        return True
