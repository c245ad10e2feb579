"""The loop of the drivers in Python. README.md has the protocol."""

import sys
from collections.abc import Callable
from contextlib import AbstractContextManager

# Takes a holder and a path. The holder has the path inside the context.
Recipe = Callable[[str, str], AbstractContextManager[None]]


def serve(recipes: dict[str, Recipe], refusal: type[Exception], check_sessions: Callable[[], None]) -> None:
    held: dict[tuple[str, str], AbstractContextManager[None]] = {}
    for line in sys.stdin:
        verb, recipe, holder, path = line.split()
        try:
            if verb == "take":
                held[holder, path] = recipes[recipe](holder, path)
                held[holder, path].__enter__()
            else:
                held.pop((holder, path)).__exit__(None, None, None)
            answer = "ok"
        except refusal as error:
            answer = f"failed {error!r}"
        check_sessions()
        print(answer, flush=True)
