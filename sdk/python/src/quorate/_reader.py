"""The stream on which a configuration reports its verdicts and gets candidates. All of this runs on the client's loop.

The stream is auxiliary: it opens at the member that serves the watch, and only the watch and the calls cause failovers.
"""

from __future__ import annotations

import asyncio
import os
import socket
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import PurePath

from quorate._connection import Connection, Method
from quorate._errors import Failure, InvalidArgument, checked_arguments
from quorate._io import entropy
from quorate._layers import with_changes
from quorate._streams import Follower, Stream
from quorate._types import Change, Tree
from quorate._watches import Watches, change_of
from quorate._wire.config_pb2 import ReadRequest, ReadResponse

# The limits of the protocol.
_NAME_BYTES = 128
_FAULT_BYTES = 256
# An upgrade or a new right is rare, so the reader asks seldom.
_PAUSE_WITHOUT_SERVICE_S = 30.0
# `close` waits this long for the member to learn that the reader has not crashed.
_LEAVE_WITHIN_S = 1.0


def _cut(text: str, size: int | None) -> str:
    """Also replaces surrogates, which protobuf refuses."""
    return text.encode(errors="replace")[:size].decode(errors="ignore")


def is_failing() -> bool:
    """Whether the caller runs because of an exception, or of an exit with another code than 0."""
    error = sys.exc_info()[1]
    # `asyncio.run` cancels the other tasks when one exits.
    while isinstance(error, asyncio.CancelledError):
        error = error.__context__
    return error.code not in (None, 0) if isinstance(error, SystemExit) else isinstance(error, Exception)


def identity(name: str | None, program: str | None) -> ReadRequest:
    """The fields by which a rollout chooses and groups its readers."""
    if not isinstance(program, str | None):
        raise InvalidArgument(f"the program must be a str, not {type(program).__name__}")
    return ReadRequest(
        name=_reader_name(name),
        has_default_name=name is None,
        program=_cut(program or "", _NAME_BYTES),
        executable=_cut(_executable(), _NAME_BYTES),
    )


def _executable() -> str:
    """The module of `python -m`, or the script. `python -c` and the prompt have neither."""
    spec = getattr(sys.modules.get("__main__"), "__spec__", None)
    if spec and spec.name != "__main__":
        return str(spec.name).removesuffix(".__main__")
    script = sys.argv[0] if sys.argv else ""
    return "" if script.startswith("-") else PurePath(script).name


def _reader_name(given: str | None) -> str:
    """The default is not cached, because a fork changes it."""
    if given is None:
        pid = f"-{os.getpid()}"
        return _cut(socket.gethostname(), _NAME_BYTES - len(pid)) + pid
    with checked_arguments:
        if not 0 < len(str.encode(given)) <= _NAME_BYTES:
            raise InvalidArgument(f"the name in reader or QUORATE_READER must have 1 to {_NAME_BYTES} bytes")
    return given


@dataclass(frozen=True)
class Offer:
    """A candidate that a member has sent."""

    id: int
    changes: tuple[Change, ...]

    def applied_to(self, tree: Tree) -> Tree:
        return Tree(with_changes(tree._keys, self.changes), tree.revision, tree.resets)


class Reader(Follower[ReadResponse]):
    method = Method("Config/Read", ReadResponse)
    large, needs_quorum, auxiliary = True, False, True

    def __init__(self, watches: Watches, path: str, who: ReadRequest, offer_changed: Callable[[], None]) -> None:
        super().__init__(watches.caller)
        self._watches, self._offer_changed = watches, offer_changed
        self._state = ReadRequest(path=_cut(path, None), session=entropy.randrange(1, 1 << 64), pulse=1)
        self._state.MergeFrom(who)
        # The candidate that is neither withdrawn nor expired.
        self.offer: Offer | None = None
        # A member sends the changes once on each stream, and may prolong a candidate that has expired here.
        self._last_sent: Offer | None = None
        self._expiry: asyncio.TimerHandle | None = None
        self.leaving: asyncio.Task[None] | None = None

    def report(self, revision: int, refused_tree: tuple[int, str], verdict: tuple[int, str]) -> None:
        """Each pair has a revision or a candidate's id, and the fault."""
        state = self._state
        state.revision = revision
        state.refused_revision, state.fault = refused_tree[0], _cut(refused_tree[1], _FAULT_BYTES)
        state.candidate_id, state.candidate_fault = verdict[0], _cut(verdict[1], _FAULT_BYTES)
        if not self.leaving:
            self._send()

    def _send(self) -> None:
        if self.stream:
            # gRPC serializes the request later, on another thread.
            request = ReadRequest()
            request.CopyFrom(self._state)
            self.stream.send_latest(request)

    def take_connection(self) -> Connection:
        watch = self._watches.stream
        return self.caller.endpoints.take(watch.connection if watch else None)

    def awaits_answer(self) -> bool:
        # A stream that keeps failing must not delay the forks of the program.
        last = self.last_failure
        return super().awaits_answer() and (not last or last.forked)

    def is_worth_a_warning(self, refusal: Failure) -> bool:
        return False

    def pause_after_refusal(self, failure: Failure) -> float:
        if failure.reason in ("UNIMPLEMENTED", "PERMISSION_DENIED"):
            return _PAUSE_WITHOUT_SERVICE_S
        return super().pause_after_refusal(failure)

    def opened(self, stream: Stream[ReadResponse]) -> None:
        super().opened(stream)
        self._send()

    def received(self, stream: Stream[ReadResponse], message: ReadResponse) -> None:
        if self.leaving or not message.HasField("header"):
            return
        stream.due.stop()
        if self._expiry:
            self._expiry.cancel()
        if not message.candidate_id:
            self._last_sent = None
        else:
            if message.changes or not self._last_sent or self._last_sent.id != message.candidate_id:
                self._last_sent = Offer(message.candidate_id, tuple(map(change_of, message.changes)))
            self._expiry = self.caller.runtime.loop.call_later(message.valid_ms / 1000, self._hold, None)
            self._state.pulse += 1
            self._send()
        self._hold(self._last_sent)

    def _hold(self, offer: Offer | None) -> None:
        if offer != self.offer:
            self.offer = offer
            self._offer_changed()

    def broke(self, failure: Failure) -> None:
        if self.leaving:
            self.stop()

    def leave(self, *, orderly: bool) -> None:
        if self._expiry:
            self._expiry.cancel()
        if self.stream and (self.offer or self._state.candidate_id) and orderly:
            self._state.leaving = True
            self._send()
            self.leaving = self.caller.runtime.spawn(self._stop_after(self.stream))
        else:
            self.stop()

    async def _stop_after(self, stream: Stream[ReadResponse]) -> None:
        await asyncio.wait([stream.ended], timeout=_LEAVE_WITHIN_S)
        self.stop()
