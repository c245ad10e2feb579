"""The document in `<name>.last-run`. It helps `once_per` to choose a slot, but only `<name>.slot` uses one up."""

from __future__ import annotations

import json
from dataclasses import asdict, dataclass

from quorate._secrecy import Secrecy

_ERROR_CHARACTERS = 200


@dataclass
class LastRun:
    slot: str | None
    owner: str | None
    key: str | None
    began_ms: int | None
    ended_ms: int | None = None
    result: str | None = "running"
    error: str | None = None
    called_ms: int | None = None

    @staticmethod
    def parse(value: bytes) -> LastRun | None:
        """Takes a field of the wrong type as missing."""
        try:
            fields = json.loads(value).items()
        except (ValueError, AttributeError, RecursionError):
            return None
        text = {name: each for name, each in fields if type(each) is str}.get
        number = {name: each for name, each in fields if type(each) is int}.get
        times = number("began_ms"), number("ended_ms")
        outcome = text("result"), text("error")
        return LastRun(text("slot"), text("owner"), text("key"), *times, *outcome, number("called_ms"))

    def to_json(self) -> str:
        return json.dumps({name: each for name, each in asdict(self).items() if each is not None})

    @property
    def fault(self) -> str | None:
        if self.result == "failed":
            return "its work has failed" + (f" ({_first_line(self.error)})" if self.error else "")
        return "its work was stopped" if self.result == "stopped" else None


def summary_of(error: BaseException, secrecy: Secrecy) -> str:
    return _first_line(secrecy.describe(error))


def _first_line(text: str) -> str:
    return text[:_ERROR_CHARACTERS].splitlines()[0].encode(errors="replace").decode()
