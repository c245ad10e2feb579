"""Merges keys and JSON documents. Only the reader of a node decides whether it is a value, an object or a list.

A sealed value is opened when its node is read, so a key that no field binds needs no identity.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from quorate._sealed import Opener, is_sealed
from quorate._types import Tree, to_bytes

ABSENT = object()


@dataclass
class Fraction:
    """Keeps the spelling of a JSON number such as 1.10."""

    text: str


@dataclass
class Node:
    # The name as it is stored.
    name: str
    # The members of the documents above, and then the bytes of the key itself. The last one wins.
    sources: list[Any] = field(default_factory=list)
    below: dict[str, Node] = field(default_factory=dict)
    # A node gets the following fields from its parent. Without an opener, sealed texts stay as they are.
    key: str = ""
    opener: Opener | None = None
    # The values of sources with a higher priority than the tree, by the names of the fields.
    overrides: Mapping[str, Any] = field(default_factory=dict)

    @property
    def value(self) -> Any:
        return self._opened(self.sources[-1]) if self.sources else ABSENT

    def _opened(self, source: Any) -> Any:
        return self.opener.open(self.key, source) if self.opener else source

    def single(self) -> Any:
        """The value for a field without parts, which must not get a sealed text inside a longer one."""
        value = self.value
        if self.opener:
            self.opener.refuse_mark(self.key, value)
        return value

    def as_stored(self) -> Node:
        return replace(self, opener=None)

    def _adopt(self, child: Node, name: str) -> Node:
        opener, override = self.opener, self.overrides.get(name, {})
        has_parts = isinstance(override, Mapping)
        if opener and name in self.overrides:
            # `quorate exec` passes a whole sealed document as one variable, and no identity.
            is_replaced = not opener.has_identity and bool(child.sources) and is_sealed(child.sources[-1])
            opener = opener if has_parts and not is_replaced else None
        key = f"{self.key.rstrip('/')}/{child.name}"
        return Node(child.name, child.sources, child.below, key, opener, override if has_parts else {})

    def text(self) -> str:
        value = self.value
        if value in (None, ABSENT) or isinstance(value, dict | list):
            raise TypeError("expected a single value")
        if isinstance(value, bytes):
            return value.decode("utf-8-sig")
        return value.text if isinstance(value, Fraction) else value if isinstance(value, str) else json.dumps(value)

    def over(self, base: Node | None) -> Node:
        return Node(self.name, base.sources + self.sources, self.below) if base else self

    def fields(self, declared: Collection[str]) -> dict[str, Node]:
        """Returns the members and keys, under their declared names if they have one."""
        documents = [_document(self.value, dict) or {}]
        # JSON's null hides the objects before it, but an empty key does not.
        with contextlib.suppress(ValueError, TypeError):
            for source in self.sources[-2::-1] if self.value is not None else ():
                if source is None:
                    break
                documents.insert(0, _document(self._opened(source), dict))
        layers = [{name: Node(name, [each]) for name, each in document.items()} for document in documents]
        merged: dict[str, Node] = {}
        for layer in (*layers, self.below):
            for name, node in _renamed(layer, declared).items():
                merged[name] = node.over(merged.get(name))
        return {name: self._adopt(node, name) for name, node in merged.items()}

    def items(self) -> list[Node]:
        return [self._adopt(item, item.name) for item in self._items()]

    def _items(self) -> list[Node]:
        if (array := _document(self.value, list)) is None:
            return [self.below[name] for name in sorted(self.below, key=_position)]
        items = (Node(str(index), [each]) for index, each in enumerate(array))
        return [self.below[item.name].over(item) if item.name in self.below else item for item in items]


def nest(tree: Tree, path: str, opener: Opener) -> Node:
    """Leaves out Consul's folders."""
    root = Node(path, key=path, opener=opener)
    for key, kv in tree.items():
        if kv.value or not key.endswith("/"):
            node = root
            for name in key[len(path.rstrip("/")) :].split("/")[1:] if key != path else ():
                node = node.below.setdefault(name, Node(name))
            node.sources = [kv.value]
    return root


def _document(source: Any, form: type) -> Any:
    if isinstance(source, bytes) or (isinstance(source, str) and source.lstrip().startswith(("[", "{"))):
        text = source.decode("utf-8-sig") if isinstance(source, bytes) else source
        source = json.loads(text.strip() or "null", parse_float=Fraction, parse_constant=Fraction)
    if source in (None, ABSENT):
        return None
    if not isinstance(source, form):
        raise TypeError(f"expected a {form.__name__}")
    return source


def _position(name: str) -> tuple[int, bytes]:
    return int(name) if name.isascii() and name.isdigit() else -1, to_bytes(name)


def fold(name: str) -> str:
    return name.lower().replace("-", "").replace("_", "")


def _renamed(layer: dict[str, Node], declared: Collection[str]) -> dict[str, Node]:
    missing = {fold(name): name for name in list(declared)[::-1] if name not in layer}
    if not missing:
        return layer
    names = {name: missing.pop(fold(name), name) for name in sorted(layer) if name not in declared}
    return {names.get(name, name): node for name, node in layer.items()}
