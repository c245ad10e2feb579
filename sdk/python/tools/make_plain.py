"""Makes the plain classes from those of `quorate.aio`. Usage: make_plain.py DIR writes them to DIR/quorate/_plain."""

import re
import sys
from pathlib import Path

SOURCE = Path(__file__).parent.parent / "src/quorate/aio"
REPLACEMENTS = {
    r" *@opens\n": "",
    r"\bopens, ": "",
    r"\bAwaitable, ": "",
    r"\bAwaitable\[([^\[\]]+)\]": r"\1",
    r"an `async with`": "a `with`",
    r"\b(async|await) ": "",
    r"__a(enter|exit|iter|next)__": r"__\1__",
    r"Async(Iterator|Iteration)": r"\1",
}


def main() -> None:
    target = Path(sys.argv[1]) / "quorate/_plain"
    target.mkdir(parents=True, exist_ok=True)
    for source in SOURCE.glob("*.py"):
        if source.stem in ("__init__", "_mode"):
            continue
        text = source.read_text()
        for pattern, replacement in REPLACEMENTS.items():
            text = re.sub(pattern, replacement, text)
        (target / source.name).write_text(
            f"# Generated from aio/{source.name} by `make generate`. DO NOT EDIT!\n{text}"
        )


if __name__ == "__main__":
    main()
