# Generated from aio/_guards.py by `make generate`. DO NOT EDIT!
"""The handles of leases, locks and leaderships.

In the plain form, a signal handler such as that of Ctrl-C can raise in any function. So each step from the grant to the
`with` block, and from the block to the release, gives the hold up after any error.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Coroutine
from types import TracebackType
from typing import Any, TypeVar

from quorate._callbacks import Callback
from quorate._connection import M, Method
from quorate._errors import InvalidArgument, LockLost, QuorateError, WriteId
from quorate._holds import Grip
from quorate._leases import KeptLease, Losable
from quorate._scopes import Blocks, Scope, enclosing
from quorate._types import Data, Duration, to_bytes, to_text

from ._handles import Handle
from ._mode import IO, run
from ._writer import Writer

L = TypeVar("L", bound=Losable)
G = TypeVar("G", bound="Guard")


class Held(Handle[L]):
    def check(self) -> None:
        """Raises `LockLost`, or `LeaseLost` for a lease, unless this is still held. It needs no request.

        The clock counts a pause of the process and a sleep of the machine. A loss is final.
        """
        self._resource.require_open()

    @property
    def lost(self) -> bool:
        """True after a loss. Closing in time is no loss."""
        return self._resource.loss() is not None

    def wait_lost(self, timeout: Duration | None = None) -> bool:
        """Waits for a loss. Returns False if `timeout` is over first, or if the handle is closed in time."""
        self._wait(lambda: self.lost, timeout)
        return self.lost

    def on_lost(self, callback: Callable[[QuorateError], object]) -> None:
        """Calls a function once with the error, if this is lost or already was.

        In `quorate`, the function runs on a thread of its own. In `quorate.aio`, it runs on the caller's event loop,
        and may be a coroutine function.
        """
        held = self._resource
        Callback(IO, held, callback, lambda: held.error, lambda: held.loss() or held.lost_error("it has ended")).start()


class Lease(Held[KeptLease]):
    """A lease that the client renews in the background. `close` revokes it, and deletes its keys."""

    @property
    def id(self) -> int:
        """The id, which its keys have as `lease_id`."""
        return self._resource.id


class Guard(Held[Grip], Writer):
    """A held lock. It belongs to no thread or task.

    The writes of a guard are fenced: the cluster applies them only while the lock is held. Otherwise they raise
    `LockLost`. The first `with` block uses the hold of this guard. Each further one waits for the lock again.
    """

    def __init__(self, grip: Grip, again: Callable[[], Coroutine[Any, Any, Grip]] | None = None) -> None:
        super().__init__(grip)
        self._again, self._entries = again, itertools.count()
        self._blocks: Blocks[tuple[Grip, Scope]] = Blocks()

    @property
    def _resource(self) -> Grip:
        # Only the thread or task of a further block gets its hold. For all others, the guard stays ended.
        block = self._blocks.current()
        return block[0] if block else self._opened

    @classmethod
    def _open(cls: type[G], take: Callable[[], Coroutine[Any, Any, Grip]]) -> G:
        grip = run(take())
        try:
            return cls(grip, take)
        except BaseException:
            Guard(grip)._give_up()
            raise

    def _give_up(self) -> None:
        with contextlib.suppress(LockLost):
            self.close()

    def __enter__(self: G) -> G:
        grip = None if next(self._entries) else self._opened
        try:
            if grip is None or grip.closed or grip.inherited:
                if not self._again:
                    raise InvalidArgument("the guard of a job cannot begin a block; the job releases it")
                grip = run(self._again())
            self._blocks.enter((grip, Scope(grip.hold)))
            if loss := grip.loss():
                raise loss
            return self if grip is self._opened else type(self)(grip, self._again)._entered()
        except BaseException:
            if (block := self._blocks.current()) and block[0] is grip:
                self._leave()
            if grip and not grip.closed:
                Guard(grip)._give_up()
            raise

    def _entered(self: G) -> G:
        next(self._entries)
        return self

    def _leave(self) -> Grip:
        """Ends the caller's block, and returns its hold. After an interrupt, the block is still there."""
        # `ExitStack.push` leaves a block that it has not entered.
        if not self._blocks:
            return self._opened
        return self._blocks.leave(lambda block: block[1].end())[0]

    @property
    def token(self) -> int:
        """The fencing token, larger than those of all earlier holders. Other stores must refuse a smaller one."""
        return self._resource.hold.token

    @property
    def key(self) -> str:
        """The key that exists as long as the hold."""
        return to_text(self._resource.hold.key)

    def _send(self, method: Method[M], request: Any, repeat: WriteId | None, writes: bool) -> Coroutine[Any, Any, M]:
        grip = self._resource
        hold = grip.hold
        # An earlier attempt may have been applied before the loss. Only the cluster knows, so a repetition is sent.
        if repeat is None or hold.inherited:
            grip.require_fence()
        request.fence.key, request.fence.token = hold.key, hold.token
        call = hold.caller.write(IO, method, request, repeat) if writes else hold.caller.read(IO, method, request)
        return hold.write(IO, call)

    def close(self) -> None:
        """Releases the lock. Without a cluster, the release goes on in the background.

        A second call does nothing, and neither does a call in the child of a fork.

        Raises:
            LockLost: The lock was lost before, so another holder may have run. Fenced writes that returned are valid.
        """
        hold = self._resource
        was_open = not hold.closed and not hold.inherited
        super().close()
        # A `with` block may go on after the release.
        for scope in enclosing():
            if scope.hold.closed:
                scope.leave_span()
        if was_open and (loss := hold.loss()):
            raise loss

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        grip = None
        try:
            grip = self._leave()
            Guard(grip).close()
        except LockLost:
            # The loss must not hide the block's own error, such as an `OutcomeUnknown` or a cancellation.
            if error is None:
                raise
        except BaseException:
            # A task is cancelled only while it waits, and then the release has begun.
            if IO.blocks:
                Guard(grip or self._leave())._give_up()
            raise


class Leadership(Guard):
    """A won election. Its `token` is the term, and `close` resigns."""

    def proclaim(self, value: Data) -> None:
        """Changes the value that observers see. Raises `LockLost` if the leadership is lost."""
        self._resource.require_fence()
        run(self._resource.hold.proclaim(IO, to_bytes(value, "value")))
