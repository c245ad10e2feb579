"""The `with` blocks and jobs that work under a lock. A closing client waits for them."""

from __future__ import annotations

import asyncio
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import TYPE_CHECKING, Generic, TypeVar

if TYPE_CHECKING:
    from quorate._holds import Hold

T = TypeVar("T")

# The owner alone is not enough: a thread of a pool may enter a block for one request, and then serve another.
# The references are weak, because tasks and timers keep copies of a context. `Claims.scopes` has the open scopes.
_ENTERED: ContextVar[tuple[weakref.ref[Scope], ...]] = ContextVar("quorate_scopes", default=())


def _entered() -> list[Scope]:
    return [scope for reference in _ENTERED.get() if (scope := reference()) and scope.owner]


def current_owner() -> object:
    """The running task, or else the thread."""
    try:
        return asyncio.current_task() or threading.current_thread()
    except RuntimeError:
        return threading.current_thread()


def enclosing() -> list[Scope]:
    """The scopes that cannot end while the caller waits."""
    owner = current_owner()
    return [scope for scope in _entered() if owner in (scope.owner, *scope.awaits)]


class Scope:
    def __init__(self, hold: Hold) -> None:
        self.hold = hold
        self.owner: object = current_owner()
        # The tasks of the works for which the owner waits.
        self.awaits: list[object] = []
        self.leave_span = hold.claim.trace.enter()
        _ENTERED.set(tuple(map(weakref.ref, [*_entered(), self])))
        hold.claims.scopes.add(self)

    def end(self) -> None:
        self.owner = None
        self.hold.claims.scopes.discard(self)
        self.leave_span()

    def runs_at_exit(self) -> bool:
        owner = self.owner
        if isinstance(owner, asyncio.Task):
            return not owner.done() and owner.get_loop().is_running()
        return isinstance(owner, threading.Thread) and owner.is_alive() and owner is not threading.current_thread()


class Blocks(Generic[T]):
    """The open `with` blocks of one object, which several threads or tasks may enter."""

    def __init__(self) -> None:
        self._open: list[tuple[object, T]] = []

    def __bool__(self) -> bool:
        return bool(self._open)

    def enter(self, item: T) -> None:
        self._open.append((current_owner(), item))

    def _own(self) -> tuple[object, T] | None:
        owner = current_owner()
        return next((block for block in self._open[::-1] if block[0] is owner), None)

    def current(self) -> T | None:
        return block[1] if self._open and (block := self._own()) else None

    def leave(self, end: Callable[[T], None] = lambda _: None) -> T:
        """Removes the caller's block, after `end` has returned."""
        # A framework may leave a block on another thread than the one that has entered it.
        block = self._own() or self._open[0]
        end(block[1])
        self._open.remove(block)
        return block[1]
