from __future__ import annotations

import time
from collections.abc import Callable

import quorate

# Only a test that fails waits this many seconds.
PATIENCE = 60


def eventually(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the condition did not come true"
        time.sleep(0.005)


def until_contenders(q: quorate.Client, name: str, count: int) -> None:
    eventually(lambda: len(list(q.scan(f"{name}/"))) == count)
