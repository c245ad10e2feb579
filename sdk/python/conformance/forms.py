"""Converts between the JSON of the protocol and the library's values."""

from __future__ import annotations

from typing import Any

import quorate

Json = dict[str, Any]


def seconds(request: Json, field: str) -> float | None:
    return request[field] / 1000 if field in request else None


def error_json(error: quorate.QuorateError) -> Json:
    return {"kind": error.kind.value, "reason": error.reason, "happened": error.happened.value, "message": str(error)}


def kv_json(kv: quorate.KeyValue | None) -> Json | None:
    numbers = ("create_revision", "mod_revision", "version", "lease_id")
    return (
        {"key": kv.key, "value": kv.value.hex(), **{name: str(getattr(kv, name)) for name in numbers}} if kv else None
    )


def leader_json(leader: quorate.Leader | None) -> Json:
    return {"leader": {"term": str(leader.term), "value": leader.value.hex()} if leader else None}


def changes_json(transaction: quorate.Changes) -> Json:
    changes = [
        {"kind": "put" if each.kv else "delete", "key": each.key, "value": each.kv.value.hex() if each.kv else ""}
        for each in transaction.changes
    ]
    return {"revision": str(transaction.revision), "changes": changes}


def compare_of(fields: Json) -> quorate.Compare:
    operand = bytes.fromhex(fields["operand"]) if fields["target"] == "value" else int(fields["operand"])
    return quorate.Compare(fields["key"], fields["target"], fields["relation"], operand)


def check_of(fields: Json) -> quorate.Check:
    given: Json = {name: fields.get(name) for name in ("http", "tcp", "grpc", "failures")}
    return quorate.Check(interval=seconds(fields, "interval_ms"), ttl=seconds(fields, "ttl_ms"), **given)


def operation_of(fields: Json) -> quorate.Operation:
    if fields["op"] == "put":
        return quorate.Put(fields["key"], bytes.fromhex(fields["value"]))
    return quorate.Get(fields["key"]) if fields["op"] == "get" else quorate.Delete(fields["key"])
