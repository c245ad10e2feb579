"""Adapts gRPC and the client's loop to gevent, whose patches turn each thread into a greenlet.

`_Helper` and `_swap_loop` use names with an underscore, because no public API does their jobs. Without gevent, neither
runs. The tests with gunicorn cover both.
"""

from __future__ import annotations

import asyncio
import importlib
import sys
import weakref
from typing import Any

from quorate._fork import gate
from quorate._io import log

_CYGRPC = "grpc._cython.cygrpc"
_HELPER_NEEDS = ("gevent_decrement_channel_count", "gevent_increment_channel_count", "g_gevent_pool")
_HELPER_ENDS_WITHIN_S = 2.0
_LOOPS: weakref.WeakKeyDictionary[Any, asyncio.AbstractEventLoop | None] = weakref.WeakKeyDictionary()


def adapt() -> None:
    """Runs before each new client. gunicorn patches a worker after the fork, so the time of the import is too early."""
    monkey = sys.modules.get("gevent.monkey")
    if gate.cooperative or not (monkey and monkey.is_module_patched("threading")):
        return
    gate.cooperate()
    # The program may have called this already. A second call does no harm.
    importlib.import_module("grpc.experimental.gevent").init_gevent()
    if all(hasattr(sys.modules.get(_CYGRPC), name) for name in _HELPER_NEEDS):
        helper = _Helper()
        gate.around_fork = helper.stop, helper.resume
    else:
        log.warning("with gevent and this version of grpcio, the child of a fork may hang at its exit")

    def switched(event: str, greenlets: tuple[Any, Any]) -> None:
        origin, target = greenlets
        if origin in _LOOPS:
            _swap_loop(origin)
        if target in _LOOPS:
            _swap_loop(target)
        if previous:
            previous(event, greenlets)

    previous = sys.modules["greenlet"].settrace(switched)


class _Helper:
    """Under gevent, gRPC keeps a real thread waiting while any channel is open, even the gate's anchor.

    If that thread waits during a fork, the child hangs at its exit. The only public way to end the thread is to close
    the last channel. But gRPC then shuts down in the background, and a fork during that time hangs too.
    """

    def __init__(self) -> None:
        self._grpc = sys.modules[_CYGRPC]
        self._stopped = False
        self._patience = _HELPER_ENDS_WITHIN_S

    def stop(self) -> None:
        self._stopped = gate.is_anchored
        if self._stopped:
            self._grpc.gevent_decrement_channel_count()
            if not self._grpc.g_gevent_pool.join(self._patience):
                # The program has other channels, so later forks would wait in vain too.
                self._patience = 0

    def resume(self) -> None:
        if self._stopped:
            self._grpc.gevent_increment_channel_count()


def grow_pool(threads: int) -> None:
    """Each wait of gRPC occupies a real thread of gevent's small pool, so a lasting wait must bring its own."""
    if gate.cooperative:
        sys.modules["gevent"].get_hub().threadpool.maxsize += threads


def hide_loop() -> None:
    """Hides the loop of the current greenlet from all others.

    asyncio keeps the running loop for each real thread. Django would refuse its ORM, and a second client could not run.
    """
    if gate.cooperative:
        _LOOPS[current := sys.modules["greenlet"].getcurrent()] = None
        _swap_loop(current)


def _swap_loop(greenlet: Any) -> None:
    try:
        running = asyncio.get_running_loop()
    except RuntimeError:
        running = None
    hidden, _LOOPS[greenlet] = _LOOPS[greenlet], running
    # asyncio exports this function for the authors of event loops, and has no other setter.
    asyncio._set_running_loop(hidden)
