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
    return _run(MANUAL / "sdk/python/README.md", text, names)


def run_new_example(text: str, **names: Any) -> dict[str, Any]:
    """The same for an example that the README of the previous release lacks."""
    return _run(HOME / "README.md", text, names)


def _run(readme: Path, text: str, names: dict[str, Any]) -> dict[str, Any]:
    examples = re.findall(r"```python\n(.*?)```", readme.read_text(), re.DOTALL)
    [code] = (each for each in examples if text in each)
    names["__name__"] = "readme"
    exec(compile(re.sub(r'"(/|(?=jobs/|planner"))', '"/t/', code), readme, "exec", dont_inherit=True), names)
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
