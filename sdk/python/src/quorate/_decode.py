"""Reads a subtree as a type. The type decides how text is read. No message of this module contains a value."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import json
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Any, TypeVar

from quorate._errors import InvalidArgument
from quorate._types import Tree

T = TypeVar("T")

_UNIONS = (typing.Union, types.UnionType)
_SEQUENCES = (list, tuple, set, frozenset, Sequence)
_MAPPINGS = (dict, Mapping)
_BOOLEANS = {"true": True, "false": False, "1": True, "0": False, "yes": True, "no": False, "on": True, "off": False}
_ABSENT = object()


class Mismatch(ValueError):
    """A key does not fit its type."""


@dataclasses.dataclass
class _Key:
    value: bytes | None = None
    below: dict[str, _Key] = dataclasses.field(default_factory=dict)
    # What the documents above say about this field.
    member: Any = _ABSENT


@dataclasses.dataclass
class _Fraction:
    """Keeps the spelling of a JSON number such as 1.10."""

    text: str


def parser_of(path: str, target: Callable[..., T]) -> Callable[[Tree], T]:
    if isinstance(target, type) or typing.get_origin(target):
        return lambda tree: typing.cast("T", _read(nest(tree, path), target, path))
    if not callable(target):
        raise InvalidArgument(f"the target must be a type or a function, not {type(target).__name__}")
    return target


def nest(tree: Tree, path: str) -> _Key:
    """Leaves out Consul's folders."""
    root = _Key()
    for key, kv in tree.items():
        if kv.value or not key.endswith("/"):
            node = root
            for name in key[len(path.rstrip("/")) :].split("/")[1:] if key != path else ():
                node = node.below.setdefault(name, _Key())
            node.value = kv.value
    return root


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
        return None if _is_none(node, target) else _first_fit(node, arguments, key)
    if hasattr(kind, "model_validate"):
        return kind.model_validate(for_pydantic(node, kind))
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        return _record(_fields(node, kind), kind, key)
    if kind in _MAPPINGS:
        names, values = arguments or (str, Any)
        items = _fields(node, target).items()
        return {_read(name.encode(), names, key): _read(each, values, f"{key}/{name}") for name, each in items}
    if kind in _SEQUENCES:
        items = _document(node, list)
        fixed = kind is tuple and arguments and ... not in arguments
        pairs = zip(items, arguments if fixed else (arguments or (Any,))[:1] * len(items), strict=True)
        return (list if kind is Sequence else kind)(_read(each, of, key) for each, of in pairs)
    if kind is Any:
        return for_pydantic(node, Any)
    node = _single(node)
    if isinstance(node, _Fraction):
        node = node.text
    if kind is bytes and isinstance(node, bytes):
        return node
    if node in (None, _ABSENT) or isinstance(node, dict | list):
        raise Mismatch(f"{key} must be a single value")
    text = _text(node) if isinstance(node, bytes | str) else json.dumps(node)
    if kind is typing.Literal or isinstance(kind, enum.EnumMeta):
        choices: Any = arguments or kind
        return {str(getattr(each, "value", each)): each for each in choices}[text.strip()]
    if kind is bool:
        return _BOOLEANS[text.strip().lower()]
    return text if kind is str else getattr(kind, "fromisoformat", kind)(text.strip())


def _first_fit(node: Any, choices: Sequence[Any], key: str) -> Any:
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


def _single(node: Any) -> Any:
    """Ignores the keys below."""
    if not isinstance(node, _Key):
        return node
    return node.member if node.value is None else node.value


def _document(node: Any, form: type) -> Any:
    document = _single(node)
    if isinstance(document, bytes):
        document = json.loads(_text(document).strip() or "null", parse_float=_Fraction)
    if document is _ABSENT and form is list and node.below:
        raise TypeError("expected a JSON array")
    if document in (None, _ABSENT):
        return form()
    if not isinstance(document, form):
        raise TypeError(f"expected a {form.__name__}")
    return document


def _merge(base: Any, over: Any) -> Any:
    if not (isinstance(base, dict) and isinstance(over, dict)):
        return over
    return base | {name: _merge(base.get(name), each) for name, each in over.items()}


def _fields(node: Any, target: Any) -> dict[str, Any]:
    """Returns the members of an object and the keys below it, which win."""
    given = _document(node, dict)
    if isinstance(node, _Key):
        given = _merge(node.member, given)
        given |= {name: _Key(each.value, each.below, given.get(name, _ABSENT)) for name, each in node.below.items()}
    return {name: each for name, each in given.items() if not _is_absent(each, _type_of_child(target, name))}


def _is_record(kind: Any) -> bool:
    return hasattr(kind, "model_fields") or dataclasses.is_dataclass(kind) or typing.is_typeddict(kind)


def _has_fields(kind: Any) -> bool:
    return kind in _MAPPINGS or _is_record(kind)


def _is_null(node: Any, kinds: list[Any]) -> bool:
    if isinstance(node, _Key) and (node.below or (not node.value and isinstance(node.member, dict))):
        return False
    value = _single(node)
    if isinstance(value, bytes) and str not in kinds and bytes not in kinds:
        return value.strip() in (b"", b"null")
    return value in (None, _ABSENT, b"")


def _is_none(node: Any, target: Any) -> bool:
    kinds = _kinds(target)
    return types.NoneType in kinds and _is_null(node, kinds)


def _is_absent(node: Any, target: Any) -> bool:
    kinds = _kinds(target)
    if all(map(_is_record, kinds)):
        return _is_null(node, kinds)
    return _single(node) is _ABSENT and not any(kind in (Any, *_SEQUENCES) or _has_fields(kind) for kind in kinds)


def _kinds(target: Any) -> list[Any]:
    return [typing.get_origin(each) or each for each in _choices(target)]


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
    if _is_none(node, target):
        return None
    if getattr(target, "__pydantic_root_model__", False):
        return for_pydantic(node, target.model_fields["root"].annotation)
    kinds, value = _kinds(target), _single(node)
    takes_text = str in kinds or bytes in kinds
    is_directory = isinstance(node, _Key) and bool(node.below)
    has_fields = any(map(_has_fields, kinds))
    # After an error, pydantic refuses the value and names its field.
    with contextlib.suppress(ValueError, TypeError):
        if isinstance(value, list) or (not takes_text and any(kind in _SEQUENCES for kind in kinds)):
            items = {of for each in _choices(target) for of in typing.get_args(each) if of is not ...}
            item = items.pop() if len(items) == 1 else Any
            return [for_pydantic(each, item) for each in _document(node, list)]
    with contextlib.suppress(ValueError, TypeError):
        is_object = value is _ABSENT or isinstance(value, dict) or (is_directory and (has_fields or Any in kinds))
        if is_object or (has_fields and not takes_text):
            fields = _fields(node, target).items()
            return {name: for_pydantic(each, _type_of_child(target, name)) for name, each in fields}
    if isinstance(value, _Fraction):
        return value.text if float not in kinds and (str in kinds or Decimal in kinds) else float(value.text)
    with contextlib.suppress(ValueError):
        if isinstance(value, bytes) and bytes not in kinds:
            return _text(value).strip() if not takes_text and {bool, int, float} & set(kinds) else _text(value)
    return value
