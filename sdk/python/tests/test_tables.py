"""Runs the cases that all libraries share."""

import functools
import json
from dataclasses import asdict, field, make_dataclass
from datetime import timedelta
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock

import pytest
from pydantic import ValidationError, create_model
from pydantic_settings import BaseSettings, SettingsError

from quorate._balance import Attempt, Balancer
from quorate._decode import Mismatch, Parser
from quorate._types import instance_of
from quorate._wire.discovery_pb2 import Instance
from quorate.pydantic_settings import QuorateSettingsSource
from support import HOME, tree_of

READERS = ("dataclass", "model", "settings")
# The type of the field `v`, and its default.
FIELDS: dict[str, tuple[Any, Any]] = {
    "string": (str, ...),
    "integer": (int, ...),
    "long": (int, ...),
    "float": (float, ...),
    "boolean": (bool, ...),
    "duration": (timedelta, ...),
    "default_string": (str, "d"),
    "default_integer": (int, 7),
    "default_boolean": (bool, True),
    "optional_string": (str | None, None),
    "optional_integer": (int | None, None),
    "integer_list": (list[int], []),
    "string_list": (list[str], []),
    "integer_map": (dict[str, int], {}),
}
CACHE: Any = SimpleNamespace(path="/c", tree=None, _resource=MagicMock())


class Settings(BaseSettings, extra="ignore"):
    @classmethod
    def settings_customise_sources(cls, *_: Any, **__: Any) -> Any:
        return (QuorateSettingsSource(cls, CACHE),)


def cases(table: str) -> list[Any]:
    found = json.loads((HOME.parent / f"conformance/tables/{table}.json").read_bytes())
    return [pytest.param(case, id=case["name"]) for case in found if "python" not in case.get("except", {})]


def struct(reader: str, **fields: Any) -> Any:
    def declare(name: str, kind: Any, default: Any) -> Any:
        return (name, kind) if default is ... else (name, kind, field(default_factory=lambda: default))

    if reader == "dataclass":
        return make_dataclass("Struct", [declare(name, *each) for name, each in fields.items()])
    return create_model("Struct", __base__=Settings if reader == "settings" else None, **fields)


@functools.cache
def type_of(name: str, reader: str) -> Any:
    if name == "names":
        return struct(reader, max_size=(int, 7), minSize=(int, 7))
    pool = struct("model" if reader == "settings" else reader, size=(int, ...), idle=(int, 7))
    return struct(reader, v={**FIELDS, "nested": (pool, ...), "optional_nested": (pool | None, None)}[name])


@pytest.mark.parametrize("case", cases("decoding"))
def test_decoding(case: dict[str, Any]) -> None:
    CACHE.tree = tree_of(case["tree"])
    for reader in READERS:
        kind = type_of(case["type"], reader)
        read = kind if reader == "settings" else functools.partial(Parser("/c", kind), CACHE.tree)
        if "value" in case:
            value = asdict(read()) if reader == "dataclass" else read().model_dump()
            if case["type"] in ("long", "duration"):
                value["v"] = str(value["v"]) if case["type"] == "long" else value["v"] / timedelta(milliseconds=1)
            assert value == case["value"], reader
        elif reader == "settings":
            with pytest.raises((ValidationError, SettingsError)):
                read()
        else:
            # pydantic names the declared field. `InvalidConfig` adds the stored keys.
            key = case["invalid"].replace("-", "_") if reader == "model" else case["invalid"]
            with pytest.raises(Mismatch, match=key) as raised:
                read()
            assert "secret" not in str(raised.value)


@pytest.mark.parametrize("case", cases("breaker"))
def test_breaker(case: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    now_ms, calls = 1_000_000, dict[str, Attempt]()
    monkeypatch.setattr("quorate._balance.time", SimpleNamespace(monotonic=lambda: now_ms / 1000))
    balancer = Balancer("near")
    balancer.update([instance_of(Instance(id=zone, zone=zone)) for zone in ("near", "far")])
    ends: dict[str, Any] = {
        "succeeded": balancer.succeeded,
        "failed": functools.partial(balancer.failed, cause="failed", at_once=False),
        "refused": functools.partial(balancer.failed, cause="refused", at_once=True),
        "dropped": balancer.dropped,
    }

    def begin(*without: str) -> Attempt:
        attempt = balancer.pick(without)
        assert attempt
        return attempt

    for number, step in enumerate(case["steps"]):
        match step["do"]:
            case "wait":
                now_ms += step["ms"]
            case "begin":
                calls[step["call"]] = begin("far")
            case "end":
                ends[step["outcome"]](calls.pop(step["call"]))
            case "calls":
                for outcome in step["outcomes"] * step["times"]:
                    ends[outcome](begin("far"))
            case "admits":
                balancer.dropped(attempt := begin())
                assert (attempt.instance.id == "near") == step["expect"], number
            case "earn":
                for attempt in [begin()] * step["times"]:
                    balancer.succeeded(attempt)
            case "retries":
                assert sum(balancer.take_retry() for _ in range(step["times"])) == step["granted"], number
            case _:
                pytest.fail(f"unknown step {step}")
