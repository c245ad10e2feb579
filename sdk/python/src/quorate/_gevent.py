"""Adapts gRPC and the client's loop to gevent, whose patches turn each thread into a greenlet."""

from __future__ import annotations

import asyncio
import importlib
import sys
import weakref
from typing import Any

from quorate._fork import gate

_HELPER_ENDS_WITHIN_S = 2.0
_LOOPS: weakref.WeakKeyDictionary[Any, asyncio.AbstractEventLoop | None] = weakref.WeakKeyDictionary()


def adapt() -> None:
    """Runs before each new client. gunicorn patches a worker after the fork, so the time of the import is too early."""
    monkey = sys.modules.get("gevent.monkey")
    if gate.cooperative or not (monkey and monkey.is_module_patched("threading")):
        return
    gate.cooperate()
    if not getattr(sys.modules.get("grpc._cython.cygrpc"), "g_gevent_activated", False):
        importlib.import_module("grpc.experimental.gevent").init_gevent()
    helper = _Helper()
    gate.around_fork = helper.stop, helper.resume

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

    If that thread waits during a fork, the child hangs at its exit.
    """

    def __init__(self) -> None:
        self._grpc = sys.modules["grpc._cython.cygrpc"]
        self._stopped = False
        self._patience = _HELPER_ENDS_WITHIN_S

    def stop(self) -> None:
        self._stopped = gate.is_anchored and hasattr(self._grpc, "gevent_decrement_channel_count")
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
    hidden, _LOOPS[greenlet] = _LOOPS[greenlet], asyncio._get_running_loop()
    asyncio._set_running_loop(hidden)
