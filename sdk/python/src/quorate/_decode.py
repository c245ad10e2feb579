"""Reads a subtree as a type. The type decides how text is read. No message of this module contains a value."""

from __future__ import annotations

import dataclasses
import enum
import json
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from typing import Any, TypeVar

from quorate._errors import InvalidArgument
from quorate._types import Tree

T = TypeVar("T")

_UNIONS = (typing.Union, types.UnionType)
_SEQUENCES = (list, tuple, set, frozenset, Sequence)
_MAPPINGS = (dict, Mapping)
_BOOLEANS = {"true": True, "false": False, "1": True, "0": False, "yes": True, "no": False, "on": True, "off": False}


class Mismatch(ValueError):
    """A key does not fit its type."""


def parser_of(path: str, target: Callable[..., T]) -> Callable[[Tree], T]:
    if isinstance(target, type) or typing.get_origin(target):
        return lambda tree: typing.cast("T", _read(nest(tree, path), target, path))
    if not callable(target):
        raise InvalidArgument(f"the target must be a type or a function, not {type(target).__name__}")
    return target


def nest(tree: Tree, path: str) -> Any:
    """Returns the bytes of a key, or a dict for a directory. A key that has children counts as a directory."""
    root: dict[str, Any] = {"": {}}
    for key, kv in tree.items():
        *parents, name = key[len(path.rstrip("/")) :].rstrip("/").split("/")
        node = root
        for parent in parents:
            if not isinstance(node.get(parent), dict):
                node[parent] = {}
            node = node[parent]
        node[name] = kv.value
    return root[""]


def _read(node: Any, target: Any, key: str) -> Any:
    try:
        return _convert(node, target, key)
    except Mismatch:
        raise
    except (ValueError, TypeError, KeyError, ArithmeticError) as error:
        # pydantic's own text would quote the values.
        faults: list[Any] = getattr(error, "errors", list)()
        named = [f"{'/'.join(map(str, [key, *fault['loc']]))} ({fault['type']})" for fault in faults]
        raise Mismatch(f"{', '.join(named) or key} does not fit {getattr(target, '__name__', target)}") from error


def _convert(node: Any, target: Any, key: str) -> Any:
    """A node is the result of `nest`, or a part of a JSON document."""
    kind, arguments = typing.get_origin(target) or target, typing.get_args(target)
    if kind in _UNIONS:
        return _first_fit(node, arguments, key)
    if hasattr(kind, "model_validate"):
        return kind.model_validate(for_pydantic(node, kind))
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        return _record(_document(node, dict), kind, key)
    if kind in _MAPPINGS:
        names, values = arguments or (str, Any)
        items = _document(node, dict).items()
        return {_read(name.encode(), names, key): _read(each, values, f"{key}/{name}") for name, each in items}
    if kind in _SEQUENCES:
        items = _document(node, list)
        fixed = kind is tuple and arguments and ... not in arguments
        pairs = zip(items, arguments if fixed else (arguments or (Any,))[:1] * len(items), strict=True)
        return (list if kind is Sequence else kind)(_read(each, of, key) for each, of in pairs)
    if kind is Any:
        return for_pydantic(node, Any)
    if kind is bytes and isinstance(node, bytes):
        return node
    if node is None or isinstance(node, dict | list):
        raise Mismatch(f"{key} must be a single value")
    text = _text(node) if isinstance(node, bytes | str) else json.dumps(node)
    if kind is typing.Literal or isinstance(kind, enum.EnumMeta):
        choices: Any = arguments or kind
        return {str(getattr(each, "value", each)): each for each in choices}[text.strip()]
    if kind is bool:
        return _BOOLEANS[text.strip().lower()]
    return text if kind is str else getattr(kind, "fromisoformat", kind)(text.strip())


def _first_fit(node: Any, choices: Sequence[Any], key: str) -> Any:
    if types.NoneType in choices and node in (None, {}):
        return None
    for choice in choices:
        try:
            if choice is not types.NoneType:
                return _read(node, choice, key)
        except Mismatch as error:
            last = error
    raise last


def _record(given: Mapping[str, Any], kind: Any, key: str) -> Any:
    hints, values = typing.get_type_hints(kind), {}
    for field in (each for each in dataclasses.fields(kind) if each.init):
        if field.name in given:
            values[field.name] = _read(given[field.name], hints[field.name], f"{key}/{field.name}")
        elif field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING:
            raise Mismatch(f"{key}/{field.name} is missing")
    return kind(**values)


def _text(node: bytes | str) -> str:
    return node.decode("utf-8-sig") if isinstance(node, bytes) else node


def _document(node: Any, form: type) -> Any:
    document = json.loads(_text(node).strip() or "{}") if isinstance(node, bytes) else node
    if not isinstance(document, form):
        raise TypeError(f"expected a {form.__name__}")
    return document


def _choices(target: Any) -> list[Any]:
    kind, arguments = typing.get_origin(target), typing.get_args(target)
    if kind is typing.Annotated:
        return _choices(arguments[0])
    return [each for choice in arguments for each in _choices(choice)] if kind in _UNIONS else [target]


def _type_of_child(target: Any, name: str) -> Any:
    for choice in _choices(target):
        if typing.get_origin(choice) in _MAPPINGS and typing.get_args(choice):
            return typing.get_args(choice)[1]
        if dataclasses.is_dataclass(choice):
            return typing.get_type_hints(choice).get(name, Any)
        for own, field in getattr(choice, "model_fields", {}).items():
            if name in (own, field.validation_alias):
                return field.annotation
    return Any


def for_pydantic(node: Any, target: Any) -> Any:
    """Parses JSON where the type has parts. Other values stay text, which pydantic converts."""
    if isinstance(node, dict):
        return {name: for_pydantic(each, _type_of_child(target, name)) for name, each in node.items()}
    kinds = [typing.get_origin(each) or each for each in _choices(target)]
    if not isinstance(node, bytes) or bytes in kinds:
        return node
    try:
        if str in kinds:
            return _text(node)
        for kind in kinds:
            if kind in (*_SEQUENCES, *_MAPPINGS) or hasattr(kind, "model_fields") or dataclasses.is_dataclass(kind):
                return _document(node, object)
        return _text(node).strip() if {bool, int, float} & set(kinds) else _text(node)
    except ValueError:
        # pydantic refuses the bytes, and names their field.
        return node
