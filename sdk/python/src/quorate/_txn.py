"""The parts of a transaction, and the messages for writes."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import KW_ONLY, dataclass
from typing import Literal, Protocol, TypeAlias

from quorate._errors import InvalidArgument
from quorate._types import Data, Duration, Expect, KeyValue, key_value_of, to_bytes, to_millis, to_seconds
from quorate._wire import kv_pb2 as wire

_RELATIONS = {"=": wire.Compare.EQUAL, "!=": wire.Compare.NOT_EQUAL, ">": wire.Compare.GREATER, "<": wire.Compare.LESS}
_TARGETS = ("value", "version", "create_revision", "mod_revision", "lease_id", "exists")


class AnyLease(Protocol):
    """A lease of `quorate` or of `quorate.aio`."""

    @property
    def id(self) -> int: ...


@dataclass(frozen=True)
class Compare:
    """A condition of a transaction, such as `Compare("/counter", "mod_revision", "=", 7)`.

    A missing key has 0 for its version, revisions and lease. No condition on its value holds, not even "!=".

    Attributes:
        key: The key.
        target: The property of the key.
        relation: How the property relates to the operand.
        operand: Text or bytes for "value", a bool for "exists", and otherwise an integer.
    """

    key: Data
    target: Literal["value", "version", "create_revision", "mod_revision", "lease_id", "exists"]
    relation: Literal["=", "!=", ">", "<"]
    operand: Data | int


@dataclass(frozen=True)
class Get:
    """Reads a key in a transaction. It sees the earlier writes of the transaction."""

    key: Data


@dataclass(frozen=True)
class Put:
    """Writes a key in a transaction. The fields are the arguments of `Client.put`."""

    key: Data
    value: Data
    _: KW_ONLY
    lease: AnyLease | None = None
    ttl: Duration | None = None


@dataclass(frozen=True)
class Delete:
    """Deletes a key in a transaction. The fields are the arguments of `Client.delete`."""

    key: Data
    _: KW_ONLY
    subtree: bool = False


Operation: TypeAlias = Get | Put | Delete
"""A step of a transaction."""


@dataclass(frozen=True, slots=True)
class TxnResult:
    """The outcome of a transaction. It is true if `then` ran.

    Attributes:
        succeeded: All conditions held, so `then` ran. Otherwise `otherwise` ran.
        revision: The revision of the store afterwards.
        replayed: The answer to the first attempt was lost, and the cluster has repeated its decision.
        reads: The key that each `Get` found, or None for a missing key. The cluster does not remember reads, so after
            a replay this is None as a whole. A transaction without a `Put` or `Delete` is never replayed.
    """

    succeeded: bool
    revision: int
    replayed: bool
    reads: tuple[KeyValue | None, ...] | None

    def __bool__(self) -> bool:
        return self.succeeded


def put_request(key: Data, value: Data, lease: AnyLease | None, ttl: Duration | None) -> wire.PutRequest:
    request = wire.PutRequest(key=to_bytes(key), value=to_bytes(value, "value"))
    if lease is not None:
        if ttl is not None:
            raise InvalidArgument("a key has either a lease or a ttl; pass only one of them")
        if not isinstance(getattr(lease, "id", None), int):
            raise InvalidArgument(f"lease must come from Client.lease, but it is a {type(lease).__name__}")
        request.lease_id = lease.id
    elif ttl is not None:
        request.ttl_ms = to_millis(to_seconds(ttl, "ttl"))
    return request


def delete_request(key: Data, subtree: bool) -> wire.DeleteRequest:
    scope = wire.DeleteRequest.SUBTREE if subtree else wire.DeleteRequest.KEY
    return wire.DeleteRequest(key=to_bytes(key), scope=scope)


def set_expect(request: wire.PutRequest | wire.DeleteRequest, expect: Expect | None) -> None:
    if expect is None:
        return
    if expect == "absent":
        request.expect.absent = True
    elif expect == "present":
        request.expect.present = True
    elif isinstance(expect, int) and not isinstance(expect, bool):
        request.expect.mod_revision = expect
    else:
        raise InvalidArgument(f'expect must be "absent", "present" or a mod_revision, not {expect!r}')


def txn_request(when: Iterable[Compare], then: Iterable[Operation], otherwise: Iterable[Operation]) -> wire.TxnRequest:
    return wire.TxnRequest(
        compares=[_compare(each) for each in when],
        then=[_operation(each) for each in then],
        otherwise=[_operation(each) for each in otherwise],
    )


def only_reads(request: wire.TxnRequest) -> bool:
    return all(each.HasField("get") for each in (*request.then, *request.otherwise))


def txn_result(response: wire.TxnResponse) -> TxnResult:
    gets = (each.get for each in response.responses if each.HasField("get"))
    reads = (
        None if response.replayed else tuple(key_value_of(each.kv) if each.HasField("kv") else None for each in gets)
    )
    return TxnResult(response.succeeded, response.header.revision, response.replayed, reads)


def prefix_end(prefix: bytes) -> bytes:
    """The first key after all keys with the prefix. It is empty if there is no such key."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes([stem[-1] + 1]) if stem else b""


def _compare(compare: Compare) -> wire.Compare:
    if not isinstance(compare, Compare):
        raise InvalidArgument(f"a condition must be a Compare, not {type(compare).__name__}")
    if compare.relation not in _RELATIONS:
        raise InvalidArgument(f"the relation must be one of {', '.join(_RELATIONS)}; it is {compare.relation!r}")
    if compare.target not in _TARGETS:
        raise InvalidArgument(f"the target must be one of {', '.join(_TARGETS)}; it is {compare.target!r}")
    operand = compare.operand
    if isinstance(operand, int) == (compare.target == "value"):
        raise InvalidArgument(f"the {compare.target} of a key cannot be compared with a {type(operand).__name__}")
    message = wire.Compare(key=to_bytes(compare.key), relation=_RELATIONS[compare.relation])
    setattr(message, compare.target, operand if isinstance(operand, int) else to_bytes(operand, "operand"))
    return message


def _operation(operation: Operation) -> wire.TxnOp:
    match operation:
        case Get():
            return wire.TxnOp(get=wire.GetRequest(key=to_bytes(operation.key)))
        case Put():
            return wire.TxnOp(put=put_request(operation.key, operation.value, operation.lease, operation.ttl))
        case Delete():
            return wire.TxnOp(delete=delete_request(operation.key, operation.subtree))
    raise InvalidArgument(f"an operation must be a Get, Put or Delete, not {type(operation).__name__}")
