"""Keeps the plain text of sealed values out of what the library logs or stores of the program's errors.

Any code of the program may quote an opened value. So after the first opening, only types and stack frames are shown.
"""

from __future__ import annotations

import contextlib
import traceback

from quorate._io import log


class Secrecy:
    """A client has one, which the child of a fork keeps. Any thread may use it."""

    def __init__(self) -> None:
        self.has_opened = False

    def message_of(self, error: BaseException) -> str:
        """Returns ": " and the message, or nothing if the error has none that may be shown."""
        text = ""
        if not self.has_opened:
            with contextlib.suppress(Exception):
                text = str(error).strip()
        return text and f": {text}"

    def describe(self, error: BaseException) -> str:
        return type(error).__name__ + self.message_of(error)

    def log_with_stack(self, level: int, event: str, error: BaseException) -> None:
        if self.has_opened:
            log.log(level, "%s (a message could quote a sealed value): %s", event, _without_messages(error))
        else:
            log.log(level, "%s", event, exc_info=error)


def _without_messages(error: BaseException) -> str:
    """The types and the stack frames of an error, of its causes, and of the members of a group."""
    parts, seen = list[str](), set[int]()
    pending: list[object] = [error]
    while pending:
        if not isinstance(each := pending.pop(), BaseException) or id(each) in seen:
            continue
        seen.add(id(each))
        parts.append("".join([f"{type(each).__name__}\n", *traceback.format_tb(each.__traceback__)]))
        pending.append(each.__cause__ if each.__suppress_context__ else each.__context__)
        if isinstance(grouped := getattr(each, "exceptions", None), tuple | list):
            pending += grouped
    return "caused by ".join(parts).rstrip()
