"""The immutable keys of a cache. A change shares most of them with the state before it."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping

from quorate._types import Change, KeyValue


class _Layers(Mapping[str, KeyValue]):
    """`recent` overrides `base`, and has None for a deleted key. Neither changes."""

    __slots__ = ("base", "recent", "size")

    def __init__(self, base: dict[str, KeyValue], recent: dict[str, KeyValue | None], size: int) -> None:
        self.base, self.recent, self.size = base, recent, size

    def __getitem__(self, key: str) -> KeyValue:
        kv = self.recent[key] if key in self.recent else self.base[key]
        if kv is None:
            raise KeyError(key)
        return kv

    def __iter__(self) -> Iterator[str]:
        return iter(_merged(self.base, self.recent))

    def __len__(self) -> int:
        return self.size


def _merged(base: dict[str, KeyValue], recent: dict[str, KeyValue | None]) -> dict[str, KeyValue]:
    keys = base.copy()
    for key, kv in recent.items():
        if kv:
            keys[key] = kv
        else:
            keys.pop(key, None)
    return keys


def with_changes(keys: Mapping[str, KeyValue], changes: Iterable[Change]) -> Mapping[str, KeyValue]:
    """Returns the keys after a transaction, and leaves `keys` as they are."""
    if isinstance(keys, _Layers):
        base, recent = keys.base, keys.recent.copy()
    else:
        base, recent = keys if isinstance(keys, dict) else dict(keys), {}
    size = len(keys)
    for change in changes:
        size += bool(change.kv) - bool(recent.get(change.key, base.get(change.key)))
        recent[change.key] = change.kv
    # Each change copies `recent`, and each merge copies `base`. The square root makes the sum of both smallest.
    return _merged(base, recent) if len(recent) ** 2 > len(base) else _Layers(base, recent, size)
