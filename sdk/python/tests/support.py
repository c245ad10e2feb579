from __future__ import annotations

import os
import re
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import quorate

# Only a test that fails waits this many seconds.
PATIENCE = 60
HOUR_MS = 3_600_000
HOME = Path(__file__).parent.parent
# scripts/previous-manual names the pages of the previous release.
MANUAL = Path(os.environ.get("TEST_MANUAL", HOME / "../.."))


def run_example(text: str, **names: Any) -> dict[str, Any]:
    """Runs the README's example that contains a text, with its keys below /t. Returns its variables."""
    examples = re.findall(r"```python\n(.*?)```", (MANUAL / "sdk/python/README.md").read_text(), re.DOTALL)
    [code] = (each for each in examples if text in each)
    names["__name__"] = "readme"
    exec(re.sub(r'"(/|(?=jobs/|planner"))', '"/t/', code), names)
    return names


def tree_of(keys: dict[str, str]) -> quorate.Tree:
    return quorate.Tree({key: quorate.KeyValue(key, text.encode(), 1, 1, 1, 0) for key, text in keys.items()}, 1, 0)


def eventually(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline, "the condition did not come true"
        time.sleep(0.005)


def until_contenders(q: quorate.Client, name: str, count: int) -> None:
    eventually(lambda: len(list(q.scan(f"{name}/"))) == count)
