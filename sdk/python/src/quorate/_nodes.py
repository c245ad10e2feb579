"""Merges keys and JSON documents. Only the reader of a node decides whether it is a value, an object or a list."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Any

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

    @property
    def value(self) -> Any:
        return self.sources[-1] if self.sources else ABSENT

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
                documents.insert(0, _document(source, dict))
        layers = [{name: Node(name, [each]) for name, each in document.items()} for document in documents]
        merged: dict[str, Node] = {}
        for layer in (*layers, self.below):
            for name, node in _renamed(layer, declared).items():
                merged[name] = node.over(merged.get(name))
        return merged

    def items(self) -> list[Node]:
        if (array := _document(self.value, list)) is None:
            return [self.below[name] for name in sorted(self.below, key=_position)]
        items = (Node(str(index), [each]) for index, each in enumerate(array))
        return [self.below[item.name].over(item) if item.name in self.below else item for item in items]


def nest(tree: Tree, path: str) -> Node:
    """Leaves out Consul's folders."""
    root = Node(path)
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


def _fold(name: str) -> str:
    return name.lower().replace("-", "").replace("_", "")


def _renamed(layer: dict[str, Node], declared: Collection[str]) -> dict[str, Node]:
    missing = {_fold(name): name for name in list(declared)[::-1] if name not in layer}
    if not missing:
        return layer
    names = {name: missing.pop(_fold(name), name) for name in sorted(layer) if name not in declared}
    return {names.get(name, name): node for name, node in layer.items()}
