"""How the asyncio classes wait.

`tools/make_plain.py` makes the plain classes from the other modules of this package. Those modules therefore pass each
coroutine of the core through `run`, and await nothing else but their own methods.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Coroutine, Generator
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Any, ParamSpec, TypeVar

from quorate._io import ASYNC

T = TypeVar("T")
C = TypeVar("C", bound=AbstractAsyncContextManager[Any])
P = ParamSpec("P")

IO = ASYNC


def run(coroutine: Coroutine[Any, Any, T]) -> Coroutine[Any, Any, T]:
    return coroutine


class Opening(Coroutine[Any, Any, C]):
    """A call that opens something. Use it with `async with`, or await it and close the result later."""

    def __init__(self, coroutine: Coroutine[Any, Any, C]) -> None:
        self._coroutine = coroutine

    def send(self, value: Any) -> Any:
        """Implements the protocol of coroutines, so that the call can be a task."""
        return self._coroutine.send(value)

    def throw(self, *error: Any) -> Any:
        """Implements the protocol of coroutines."""
        return self._coroutine.throw(*error)

    def close(self) -> None:
        """Implements the protocol of coroutines. This does not close the result."""
        self._coroutine.close()

    def __await__(self) -> Generator[Any, None, C]:
        return self._coroutine.__await__()

    async def __aenter__(self) -> C:
        self._opened = await self._coroutine
        return self._opened

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await self._opened.__aexit__(kind, error, traceback)


def opens(function: Callable[P, Coroutine[Any, Any, C]]) -> Callable[P, Opening[C]]:
    @functools.wraps(function)
    def opening(*arguments: P.args, **keywords: P.kwargs) -> Opening[C]:
        return Opening(function(*arguments, **keywords))

    return opening
