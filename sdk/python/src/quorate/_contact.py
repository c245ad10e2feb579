"""Whether the client has contact with a quorum. Each change is logged once.

A failure only raises a doubt. If no other request clears it, a probe decides. So the loss of one member, a pause of the
process and a handle that still backs off change nothing.
"""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Awaitable, Callable

from quorate._errors import Failure
from quorate._io import log
from quorate._runtime import Resource, Runtime
from quorate._types import ClientState

_INTERRUPTED_AFTER_S = 3.0
# A failover is usually over before the first probe.
_FIRST_PROBE_AFTER_S = 1.0
_PROBE_EVERY_S = 0.3


class Contact(Resource):
    def __init__(self, runtime: Runtime, probe: Callable[[], Awaitable[object]]) -> None:
        """`probe` makes one attempt that needs a quorum. Like each attempt, it calls `confirmed` or `failed`."""
        super().__init__(runtime)
        self.state: ClientState = "connected"
        # The last failure since the last confirmation.
        self.failure: Failure | None = None
        # A `connect` that fails says so by its error, and needs no probe or log line.
        self.connecting = False
        # When an outage has last failed an attempt, and a whole call.
        self.attempt_failed_at = self.call_failed_at = -math.inf
        self._probe = probe
        self._lock = threading.Lock()
        self._doubted_at: float | None = None
        self._probing = False

    @property
    def interrupted(self) -> bool:
        return self.state == "interrupted"

    def had_outage(self, within: float) -> bool:
        """Whether attempts fail now, or a call has failed in the last `within` seconds."""
        return self._doubted_at is not None or time.monotonic() - self.call_failed_at <= within

    def confirmed(self) -> None:
        if self._doubted_at is not None:
            with self._lock:
                recovers = self.interrupted
                self.state, self._doubted_at, self.failure = "connected", None, None
            if recovers:
                log.warning("the Quorate cluster is reachable again")
                self.signal.notify()

    def failed(self, failure: Failure, *, interrupts: bool = False) -> None:
        with self._lock:
            self.failure = failure
            if self.connecting or not failure.is_outage:
                return
            self.attempt_failed_at = time.monotonic()
            self._doubted_at = self._doubted_at or self.attempt_failed_at
            starts, self._probing = not self._probing, True
        if interrupts:
            self._interrupt(failure, 0)
        if starts:
            self.runtime.submit(self._decide())

    def _interrupt(self, failure: Failure, after: float) -> None:
        with self._lock:
            if self.interrupted or self._doubted_at is None or time.monotonic() - self._doubted_at < after:
                return
            self.state = "interrupted"
        log.warning("the Quorate cluster is unreachable: %s", failure.message)
        self.signal.notify()

    async def _decide(self) -> None:
        await asyncio.sleep(_FIRST_PROBE_AFTER_S)
        failures = 0
        while True:
            with self._lock:
                if self._doubted_at is None:
                    self._probing = False
                    return
            try:
                await self._probe()
                failures = 0
            except Failure as failure:
                failures += 1
                if not failure.is_outage:
                    # A refusal is no outage, but neither does it show a quorum.
                    if not self.interrupted:
                        self.confirmed()
                    await asyncio.sleep(_FIRST_PROBE_AFTER_S)
                elif failures > 1:
                    # A single probe may have met the one member that is down.
                    self._interrupt(failure, _INTERRUPTED_AFTER_S)
            await asyncio.sleep(_PROBE_EVERY_S)
