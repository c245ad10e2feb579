"""Joins the caller's trace, if the program has imported OpenTelemetry. This module never loads it.

A span has no value and no text of an exception. No span ends on the client's loop, because an exporter may block.
"""

from __future__ import annotations

import contextlib
import functools
import importlib
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

_NOTHING = contextlib.nullcontext()
# The key of the innermost `_Block` in OpenTelemetry's context.
_BLOCK_KEY = "quorate.block"


def _loaded(name: str) -> Any:
    # The import waits if another thread is still loading the module.
    return importlib.import_module(name) if sys.modules.get(name) else None


def _current_span() -> Any:
    return (trace := _loaded("opentelemetry.trace")) and trace.get_current_span()


def _header_of(span: Any) -> tuple[tuple[str, str], ...]:
    if not span or not (ids := span.get_span_context()).is_valid:
        return ()
    return (("traceparent", f"00-{ids.trace_id:032x}-{ids.span_id:016x}-{ids.trace_flags:02x}"),)


def traceparent() -> tuple[tuple[str, str], ...]:
    """The metadata that makes a member's span a child of the current one."""
    return _header_of(_current_span())


def _make_current(span: Any, block: _Block | None) -> None:
    context, with_span = _loaded("opentelemetry.context"), _loaded("opentelemetry.trace").set_span_in_context(span)
    # `detach` would log an error if a framework leaves a block in another context than the one that has entered it.
    context.attach(context.set_value(_BLOCK_KEY, block, with_span))


def _current_block() -> _Block | None:
    block = _loaded("opentelemetry.context").get_value(_BLOCK_KEY)
    return block if block and block.hold is _current_span() else None


class _Block:
    """The time in which a hold is the current span. Blocks may end in any order."""

    def __init__(self, hold: Any) -> None:
        self.hold, self._has_ended = hold, False
        # The span that returns afterwards, and its block if that span is a hold.
        self._before, self._outer = _current_span(), _current_block()
        self._unlink_ended()
        _make_current(hold, self)

    def _unlink_ended(self) -> None:
        block = self
        while outer := block._outer:
            if outer._has_ended:
                block._before, block._outer = outer._before, outer._outer
            else:
                block = outer

    def leave(self) -> None:
        self._has_ended = True
        if (innermost := _current_block()) and innermost._has_ended:
            innermost._unlink_ended()
            _make_current(innermost._before, innermost._outer)


def leave_trace() -> None:
    """Separates a new task or thread from the trace of the caller that has started it."""
    if context := _loaded("opentelemetry.context"):
        context.attach(context.Context())


def uninstrumented() -> contextlib.AbstractContextManager[Any]:
    """Hides a call from the automatic instrumentation of gRPC.

    That would make a root span of each probe, send the baggage, and turn a stream into a generator without `cancel`.
    """
    suppress = getattr(_loaded("opentelemetry.instrumentation.utils"), "suppress_instrumentation", None)
    return suppress() if suppress else _NOTHING


def with_propagation(metadata: Any) -> Any:
    """Adds the headers that the instrumentation of gRPC would have added to an `uninstrumented` call."""
    if not _loaded("opentelemetry.instrumentation.grpc"):
        return metadata
    headers: dict[str, str] = {}
    importlib.import_module("opentelemetry.propagate").inject(headers)
    added = {name.lower(): value for name, value in headers.items()}
    return (*(each for each in metadata or () if each[0] not in added), *added.items())


class ClaimTrace:
    """The spans of one wait for a lock and of its hold. An election has no `lock_name`, and no spans."""

    def __init__(self, lock_name: str | None) -> None:
        self._name = lock_name
        self._parent: Any = None
        self._hold: Any = None
        self._granted_ns: int | None = None
        self._has_ended = False
        # The metadata for the request that waits.
        self.header: tuple[tuple[str, str], ...] = ()

    def _start(self, name: str, **attributes: str) -> Any:
        if not self._parent or self._name is None:
            return None
        trace = _loaded("opentelemetry.trace")
        named = {f"quorate.lock.{key}": value for key, value in {"name": self._name, **attributes}.items()}
        return trace.get_tracer("quorate").start_span(name, trace.set_span_in_context(self._parent), attributes=named)

    @contextlib.contextmanager
    def waiting(self) -> Iterator[None]:
        """Surrounds the wait, in the caller's thread or task."""
        self._parent = _current_span()
        span = self._start("quorate.lock.wait")
        self.header = _header_of(span) or _header_of(self._parent)
        failed = True
        try:
            yield
            failed = False
        finally:
            if span:
                _end(span, failed, self._granted_ns)

    def granted(self, token: int) -> None:
        self._granted_ns = time.time_ns()
        hold = self._start("quorate.lock.hold", token=str(token))
        # Without a provider, old versions of the API return an invalid span, which would hide the caller's.
        self._hold = hold if _header_of(hold) else None

    def enter(self) -> Callable[[], None]:
        """Makes the hold the current span. Returns the function that undoes this."""
        return _Block(self._hold).leave if self._hold else lambda: None

    def ending(self, *, lost: bool) -> Callable[[], None] | None:
        """Returns the function that ends the span of the hold, to the first caller only."""
        if self._has_ended or not self._hold or not self._hold.is_recording():
            return None
        self._has_ended = True
        return functools.partial(_end, self._hold, lost, time.time_ns())


def _end(span: Any, failed: bool, time_ns: int | None) -> None:
    if failed:
        trace = _loaded("opentelemetry.trace")
        span.set_status(trace.Status(trace.StatusCode.ERROR))
    span.end(time_ns)
