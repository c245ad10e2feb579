"""The values that calls take and return, and their conversion from and to messages."""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from datetime import timedelta
from functools import cached_property
from types import MappingProxyType
from typing import Generic, Literal, TypeAlias, TypeVar

from quorate._errors import InvalidArgument
from quorate._wire import common_pb2, discovery_pb2, election_pb2

T = TypeVar("T")

ClientState: TypeAlias = Literal["connected", "interrupted"]
"""A client is interrupted when its requests have reached no quorum for 3 s."""
Data: TypeAlias = str | bytes
"""A key, a name or a value. Text is sent as UTF-8."""
Duration: TypeAlias = float | timedelta
"""A time in seconds, or a `timedelta`."""
Expect: TypeAlias = Literal["absent", "present"] | int
"""The state that a key must have for a write: absent, present, or a `mod_revision`."""
Health: TypeAlias = Literal["passing", "warning", "critical"]
"""The health of an instance. Only critical instances are hidden from callers."""
RegistrationState: TypeAlias = Literal["registering", "registered", "interrupted", "lost", "ended"]
"""An interrupted registration has no contact with the cluster. It is lost when that has lasted for its TTL."""


@dataclass(frozen=True, slots=True)
class KeyValue:
    """A key with its value.

    Attributes:
        key: The key. Bytes that are not UTF-8 appear as surrogates, so the text can be passed to any call.
        value: The value.
        create_revision: The revision that created the key.
        mod_revision: The revision that wrote the key last.
        version: The number of writes since the key was created, counted from 1.
        lease_id: The lease that owns the key, or 0.
    """

    key: str
    value: bytes
    create_revision: int
    mod_revision: int
    version: int
    lease_id: int

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()


@dataclass(frozen=True, slots=True)
class Child:
    """An entry of a directory. It can be a key and a directory at once.

    Attributes:
        name: The last segment of its path.
        is_key: It has a value.
        is_directory: It has children.
    """

    name: str
    is_key: bool
    is_directory: bool


@dataclass(frozen=True, slots=True)
class PutResult:
    """The outcome of a put.

    Attributes:
        revision: The revision of the write.
        key: The written key. With `sequential`, this is the new name.
    """

    revision: int
    key: str


@dataclass(frozen=True, slots=True)
class DeleteResult:
    """The outcome of a delete.

    Attributes:
        revision: The revision of the store afterwards.
        deleted: The number of deleted keys.
    """

    revision: int
    deleted: int


@dataclass(frozen=True, slots=True)
class Change:
    """A change of one key.

    Attributes:
        key: The key.
        kv: The key as it was written, or None if it was deleted.
    """

    key: str
    kv: KeyValue | None


@dataclass(frozen=True, slots=True)
class Changes:
    """The changes that one transaction made to the watched keys.

    Attributes:
        revision: The revision of the transaction.
        changes: At least one change.
    """

    revision: int
    changes: tuple[Change, ...]


@dataclass(frozen=True)
class ConfigChange(Generic[T]):
    """A valid state of a configuration.

    Attributes:
        value: The value.
        revision: The revision of the store that it shows.
        keys: The sorted keys whose values differ from those that this listener got last. At first, these are all.
    """

    # The value may have the plain text of a sealed one.
    value: T = field(repr=False)
    revision: int
    keys: tuple[str, ...]


class Tree(Mapping[str, KeyValue]):
    """An immutable state of a cache. It maps whole keys, such as "/config/pool", in byte order."""

    revision: int
    """The revision of the store that the tree shows."""
    resets: int
    """How often the cache had to read the whole state again, after a compaction or a restore."""

    def __init__(self, keys: Mapping[str, KeyValue], revision: int, resets: int) -> None:
        self._keys, self.revision, self.resets = keys, revision, resets

    def __getitem__(self, key: str) -> KeyValue:
        return self._keys[key]

    def __iter__(self) -> Iterator[str]:
        return iter(self._order)

    def __len__(self) -> int:
        return len(self._keys)

    def __repr__(self) -> str:
        return f"<Tree of {len(self)} keys at revision {self.revision}>"

    @cached_property
    def _order(self) -> list[str]:
        return sorted(self._keys, key=to_bytes)


@dataclass(frozen=True, slots=True)
class Leader:
    """The leader of an election.

    Attributes:
        term: The fencing token of the leadership. It is larger than that of all earlier leaders.
        value: The value that the leader has announced, such as its address.
    """

    term: int
    value: bytes

    @property
    def text(self) -> str:
        """The value, decoded as UTF-8."""
        return self.value.decode()


@dataclass(frozen=True, slots=True)
class Instance:
    """An instance of a service.

    Attributes:
        service: The name of the service.
        id: The id of the instance within the service.
        address: An IP address or a host name.
        port: The port.
        tags: The tags by which callers can filter.
        metadata: Further information for callers.
        weight: The share of the load, relative to other instances.
        zone: The zone, or "".
        health: "passing" or "warning".
        expired: Its lease has ended. It is still listed because most instances of the service expired at once.
    """

    service: str
    id: str
    address: str
    port: int
    tags: tuple[str, ...]
    metadata: Mapping[str, str] = field(hash=False)
    weight: int
    zone: str
    health: str
    expired: bool

    @property
    def authority(self) -> str:
        """The "host:port" for a URL or a gRPC target. An IPv6 address gets brackets."""
        bare_ipv6 = ":" in self.address and not self.address.startswith("[")
        return f"[{self.address}]:{self.port}" if bare_ipv6 else f"{self.address}:{self.port}"


def to_bytes(data: Data, what: str = "key") -> bytes:
    if isinstance(data, str):
        try:
            return data.encode("utf-8", "surrogateescape")
        except UnicodeEncodeError as error:
            raise InvalidArgument(f"the {what} is not valid Unicode ({error.reason}); pass bytes") from None
    if isinstance(data, bytes | bytearray | memoryview):
        return bytes(data)
    raise InvalidArgument(f"the {what} must be str or bytes, not {type(data).__name__}")


def to_text(key: bytes) -> str:
    return key.decode("utf-8", "surrogateescape")


def to_seconds(duration: Duration, what: str, *, zero: bool = False) -> float:
    seconds = duration.total_seconds() if isinstance(duration, timedelta) else duration
    # The upper limit of 30 years keeps every deadline within the range of the system's timers.
    is_number = isinstance(seconds, int | float) and not isinstance(seconds, bool)
    if not is_number or not 0 <= seconds < 1e9 or (seconds == 0 and not zero):
        least = "0 or more" if zero else "more than 0"
        raise InvalidArgument(f"{what} must be a finite number of seconds or a timedelta, {least}; it is {duration!r}")
    return seconds


def to_limit(duration: Duration | None, what: str) -> float | None:
    return None if duration is None else to_seconds(duration, what, zero=True)


def to_millis(seconds: float) -> int:
    """Never returns 0, which asks a member for its default."""
    return max(1, math.ceil(round(seconds * 1000, 3)))


def to_tags(tags: Iterable[str]) -> list[str]:
    """Takes a single string as one tag, not as its letters."""
    return [tags] if isinstance(tags, str) else list(tags)


def to_health(health: Health) -> discovery_pb2.Health:
    known = {"passing": discovery_pb2.PASSING, "warning": discovery_pb2.WARNING, "critical": discovery_pb2.CRITICAL}
    if health not in known:
        raise InvalidArgument(f'health must be "passing", "warning" or "critical", not {health!r}')
    return known[health]


def key_value_of(kv: common_pb2.KeyValue) -> KeyValue:
    return KeyValue(to_text(kv.key), kv.value, kv.create_revision, kv.mod_revision, kv.version, kv.lease_id)


def leader_of(response: election_pb2.LeaderResponse) -> Leader | None:
    return Leader(response.leader.term, response.leader.value) if response.HasField("leader") else None


def instance_of(wire: discovery_pb2.Instance) -> Instance:
    return Instance(
        service=wire.service,
        id=wire.id,
        address=wire.address,
        port=wire.port,
        tags=tuple(wire.tags),
        metadata=MappingProxyType(dict(wire.metadata)),
        weight=wire.weight or 100,
        zone=wire.zone,
        health="warning" if wire.health == discovery_pb2.WARNING else "passing",
        expired=wire.expired,
    )
