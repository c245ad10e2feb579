"""Makes `fork` and Ctrl-C safe for gRPC.

gRPC survives a fork only if no thread is inside it. Otherwise the child can crash or hang. So all channels are closed
before a fork, and threads wait at a gate until it is over. The parent then reconnects, as after a broken connection.
Forks in quick succession would starve it, so from time to time a fork first lets it catch up.
"""

from __future__ import annotations

import contextlib
import os
import threading
import time
import traceback
from collections.abc import Callable
from types import TracebackType

import grpc

# A fork waits at most this long for the other threads to leave gRPC. They need about a millisecond.
_LEAVE_WITHIN_S = 5.0
# Forks may disturb the clients for this long. The next one then waits for them, but not for longer than a failover.
_CATCH_UP_EVERY_S = 0.1
_CATCH_UP_WITHIN_S = 3.0
_CONDITION_CODE = (threading.Condition.__enter__.__code__, threading.Condition.__exit__.__code__)


def _release_conditions(trace: TracebackType) -> None:
    """Frees a lock of gRPC that an interrupt has left taken. Otherwise all other threads would hang at the channel.

    Ctrl-C during gRPC's C code is raised in the next Python function, which is often `Condition.__exit__`.
    """
    for frame, _ in traceback.walk_tb(trace):
        if frame.f_code in _CONDITION_CODE:
            # The lock refuses this if the thread does not own it.
            with contextlib.suppress(RuntimeError):
                frame.f_locals["self"].release()


class _Gate:
    """Surrounds each use of gRPC, as a context manager."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        # The functions that close the open channels.
        self.closers: set[Callable[[], None]] = set()
        # The id of each thread inside. A list needs no lock, so a thread can leave while a fork holds the gate.
        self._inside: list[int] = []
        self._anchors: dict[int, grpc.Channel] = {}
        # Each function says whether a stream or call waits for an answer. It gets the seconds that the fork has waited.
        self.behind: set[Callable[[float], bool]] = set()
        self._catch_up_at = 0.0
        self.forking = False
        # The threads are gevent's greenlets.
        self.cooperative = False
        # These run when all channels are closed, and after the fork in the parent.
        self.around_fork: tuple[Callable[[], None], Callable[[], None]] | None = None
        # The interpreter exits, and starts no more threads.
        self.threadless = False

    def cooperate(self) -> None:
        # A lock from before gevent's patches would admit all greenlets at once.
        self.lock, self.cooperative = threading.RLock(), True

    def __enter__(self) -> None:
        with self.lock:
            self._inside.append(threading.get_ident())

    def __exit__(self, _: object, __: object, trace: TracebackType | None) -> None:
        # The child of a fork has a new list.
        if (thread := threading.get_ident()) in self._inside:
            self._inside.remove(thread)
        if trace:
            _release_conditions(trace)

    @property
    def is_anchored(self) -> bool:
        return os.getpid() in self._anchors

    def anchor(self) -> None:
        """Keeps gRPC initialized, with a channel that never connects.

        Without a channel, gRPC shuts down in the background. A fork during that time hangs.
        """
        if not self.is_anchored:
            self._anchors[os.getpid()] = grpc.insecure_channel("dns:///anchor.invalid")

    def _let_catch_up(self) -> None:
        began = time.monotonic()
        if began < self._catch_up_at:
            return
        behind = self.behind.copy()
        while (waited := time.monotonic() - began) < _CATCH_UP_WITHIN_S:
            if not (behind := {each for each in behind if each in self.behind and each(waited)}):
                break
            time.sleep(0.002)
        self._catch_up_at = time.monotonic() + _CATCH_UP_EVERY_S

    def before_fork(self) -> None:
        try:
            self._let_catch_up()
        finally:
            self._close_all()

    def _close_all(self) -> None:
        self.lock.acquire()
        self.forking = True
        deadline = time.monotonic() + _LEAVE_WITHIN_S
        # A signal handler may fork while its own thread is inside, which cannot leave before the fork has ended.
        own = {threading.get_ident()}
        while (set(self._inside) - own or self.closers) and time.monotonic() < deadline:
            for close in list(self.closers):
                close()
            time.sleep(0.001)
        if self.around_fork:
            self.around_fork[0]()

    def after_fork_in_parent(self) -> None:
        if self.around_fork:
            self.around_fork[1]()
        self.forking = False
        self.lock.release()

    def after_fork_in_child(self) -> None:
        self.lock, self.closers, self._inside = threading.RLock(), set(), []
        self.behind, self.forking = set(), False


gate = _Gate()

if hasattr(os, "register_at_fork"):
    os.register_at_fork(
        before=gate.before_fork, after_in_parent=gate.after_fork_in_parent, after_in_child=gate.after_fork_in_child
    )
