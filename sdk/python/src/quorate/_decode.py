"""Reads a subtree as a type, by the rules in sdk/conformance/tables. No message of this module contains a value."""

from __future__ import annotations

import codecs
import contextlib
import dataclasses
import enum
import functools
import re
import sys
import types
import typing
from collections.abc import Callable, Iterator, Mapping, Sequence
from datetime import timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, Generic, TypeVar

from quorate._errors import InvalidArgument
from quorate._nodes import ABSENT, Fraction, Node, fold, nest
from quorate._scalars import READERS
from quorate._sealed import OpenedTree, Opener, SealedText, Unopened
from quorate._secrecy import Secrecy
from quorate._types import Tree

T = TypeVar("T")

_UNIONS = (typing.Union, types.UnionType)
_SEQUENCES = (list, tuple, set, frozenset, Sequence)
_MAPPINGS = (dict, Mapping)
_FAULTS = (ValueError, TypeError, KeyError, ArithmeticError)
# These validators of pydantic read the stored text themselves.
_RAW_VALIDATORS = ("BeforeValidator", "PlainValidator", "WrapValidator")


class Mismatch(ValueError):
    """A key does not fit its type."""


def fault_of(cause: BaseException) -> str:
    # The text of another exception may quote a secret.
    return str(cause) if isinstance(cause, Mismatch | Unopened) else f"the parser has raised {type(cause).__name__}"


def mismatch_of(error: Exception, target: Any, key: str) -> Mismatch:
    """Names the keys of a failed validation. pydantic's own text would quote the values."""
    faults: list[Any] = getattr(error, "errors", list)()
    named = [f"{'/'.join(map(str, [key, *fault['loc']]))} ({fault['type']})" for fault in faults]
    return Mismatch(f"{', '.join(named) or key} does not fit {getattr(target, '__name__', target)}")


def without_sealed_names(fault: str, opener: Opener, tree: Tree) -> str:
    """A path into a sealed document would quote a part of its plain text."""
    if documents := [key for key in sorted(opener.keys) if f"{fold(key)}/" in fold(fault)]:
        return f"{documents[0]}/* {'does not open' if opener.failure else 'does not fit its type'}"
    # pydantic's path can differ from the key: it names the choice of a union, and numbers the items of a list anew.
    hidden = opener.opened_names() - {"", *(name for key in tree for name in key.split("/"))}
    for name in sorted((name for name in hidden if name in fault), key=len, reverse=True):
        fault = re.sub(rf"/{re.escape(name)}(?=[/ ])", "/*", fault)
    return fault


class Parser(Generic[T]):
    """Reads trees as one target. It keeps the opened values of the last valid tree, to spare their key exchanges."""

    def __init__(
        self, path: str, target: Callable[..., T], identity_file: Path | None = None, secrecy: Secrecy | None = None
    ) -> None:
        self._is_type = isinstance(target, type) or bool(typing.get_origin(target)) or target is SealedText
        if not self._is_type and not callable(target):
            raise InvalidArgument(f"the target must be a type or a function, not {type(target).__name__}")
        self._path, self._target, self._identity_file = path, target, identity_file
        self._known: dict[str, bytes] = {}
        self._secrecy = secrecy or Secrecy()

    def __call__(self, tree: Tree, *, is_candidate: bool = False) -> T:
        opener = Opener(self._identity_file, self._known, self._secrecy)
        try:
            if self._is_type:
                value = typing.cast("T", _read(nest(tree, self._path, opener), self._target, self._path))
            else:
                value = self._target(OpenedTree(tree, opener))
        except BaseException as error:
            if not opener.keys and not opener.failure:
                raise
            fault = fault_of(error)
        else:
            if not is_candidate:
                self._known = opener.opened
            return value
        # The new error has no cause, because that may quote a plain text.
        fault = without_sealed_names(fault, opener, tree)
        raise Unopened(fault, opener.failure) if opener.failure else Mismatch(fault)


def _read(node: Node, target: Any, key: str) -> Any:
    try:
        return _convert(node, target, key)
    except Mismatch:
        raise
    except _FAULTS as error:
        raise mismatch_of(error, target, key) from error


def _convert(node: Node, target: Any, key: str) -> Any:
    node, target = _bound(node, target), str if target is SealedText else target
    kind, arguments = typing.get_origin(target) or target, typing.get_args(target)
    if kind in _UNIONS:
        return None if _is_none(node, target) else _first_fit(node, target, key)
    if hasattr(kind, "model_validate"):
        return kind.model_validate(for_pydantic(node, kind))
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        return _record(node, kind, key)
    if kind in _MAPPINGS:
        names, values = arguments or (str, Any)
        return {
            _read(Node(name, [name.encode()]), names, key): _read(each, values, f"{key}/{name}")
            for name, each, _ in _fields(node, target)
        }
    if kind in _SEQUENCES:
        items = node.items()
        fixed = kind is tuple and arguments and ... not in arguments
        pairs = zip(items, arguments if fixed else (arguments or (Any,))[:1] * len(items), strict=True)
        return (list if kind is Sequence else kind)(_read(each, of, f"{key}/{each.name}") for each, of in pairs)
    if kind is Any:
        return for_pydantic(node, Any)
    if kind is bytes and isinstance(node.value, bytes):
        return node.single()
    text = node.text()
    node.single()
    if constants := _constants(target):
        return constants[text.strip()]
    reader: Any = READERS.get(kind) or getattr(kind, "fromisoformat", kind)
    return text if kind is str else reader(text.strip())


def _bound(node: Node, target: Any) -> Node:
    return node.as_stored() if SealedText in _choices(target) else node


def _constants(target: Any) -> dict[str, Any]:
    literals = typing.get_args(target) if typing.get_origin(target) is typing.Literal else ()
    members: Any = target if isinstance(target, enum.EnumMeta) else literals
    return {str(getattr(each, "value", each)): each for each in members}


def _first_fit(node: Node, union: Any, key: str) -> Any:
    choices = [each for each in typing.get_args(union) if each is not types.NoneType]
    if node.value is ABSENT:
        # Keys are fields rather than items.
        choices.sort(key=lambda each: _kinds(each)[0] in _SEQUENCES)
    elif int in choices and re.search("[.eE]", _text_or_none(node) or ""):
        # "1.0" is a string or a float rather than an integer.
        choices.sort(key=lambda each: each is int)
    for choice in choices:
        try:
            return _read(node, choice, key)
        except Mismatch as error:
            last = error
    raise last


def _text_or_none(node: Node) -> str | None:
    try:
        return node.text()
    except _FAULTS:
        return None


def _record(node: Node, kind: Any, key: str) -> Any:
    given, hints, values = {name: each for name, each, _ in _fields(node, kind)}, _declared(kind), {}
    for field in (each for each in dataclasses.fields(kind) if each.init):
        if child := given.get(field.name):
            values[field.name] = _read(child, hints[field.name], f"{key}/{child.name}")
        elif field.default is dataclasses.MISSING and field.default_factory is dataclasses.MISSING:
            raise Mismatch(f"{key}/{field.name} is missing or empty")
    return kind(**values)


def _fields(node: Node, target: Any) -> Iterator[tuple[str, Node, Any]]:
    """Yields each field or entry that has a value, with its possible types."""
    records = [_declared(kind) for kind in _kinds(target) if _is_record(kind)]
    maps = [each for each in _choices(target) if typing.get_origin(each) in _MAPPINGS]
    entries = [of for each in maps for of in typing.get_args(each)[1:]]
    takes_all = any(map(_takes_all_names, _kinds(target)))
    for name, child in node.fields({name: None for record in records for name in record}).items():
        of = (*(record[name] for record in records if name in record), *entries)
        read = _bound(child, of) if of or takes_all else child.as_stored()
        if not _is_absent(read, of or Any):
            yield name, read, of or Any


def _takes_all_names(kind: Any) -> bool:
    """Whether the program may get the values of names that it has not declared."""
    if not _is_record(kind):
        return kind is not types.NoneType
    config = getattr(kind, "model_config", None) or getattr(kind, "__pydantic_config__", {})
    return config.get("extra") == "allow" or (typing.is_typeddict(kind) and not _declared(kind))


def _declared(kind: Any) -> dict[str, Any]:
    """Returns the types of a record's fields, by the names that it reads."""
    if hasattr(kind, "model_fields"):
        return dict(_model_fields(kind))
    try:
        return _hints(kind)
    except NameError:
        # pydantic also resolves the local types of a TypedDict.
        if typing.is_typeddict(kind):
            return {}
        raise


_hints = functools.lru_cache(typing.get_type_hints)


def _model_fields(model: Any) -> Iterator[tuple[str, Any]]:
    """A field with its own parser also has the type `object`, which keeps its text as it is."""
    parsed = _fields_with_parsers(model)
    by_name = model.model_config.get("populate_by_name") or model.model_config.get("validate_by_name")
    for name, field in model.model_fields.items():
        of = (field.annotation, object) if parsed & {name, "*"} or _has_parser(field.metadata) else field.annotation
        if any(type(each).__name__ == "Json" for each in field.metadata):
            of = Any
        for alias in getattr(field.validation_alias, "choices", [field.validation_alias or name]):
            yield (alias, of) if isinstance(alias, str) else (alias.path[0], Any)
        if by_name:
            yield name, of


def _fields_with_parsers(model: Any) -> set[str]:
    """Only `__pydantic_decorators__` shows a `field_validator`. pydantic documents that name, but not its content."""
    try:
        validators = [each.info for each in model.__pydantic_decorators__.field_validators.values()]
        return {name for info in validators if info.mode != "after" for name in info.fields}
    except AttributeError:
        # All fields then get their stored text. pydantic may refuse a spelling, but no parser gets a changed value.
        return {"*"}


def _is_root_model(kind: Any) -> bool:
    # pydantic is optional, and a root model has loaded it.
    return getattr(sys.modules.get("pydantic"), "RootModel", None) in getattr(kind, "__mro__", ())


def _has_parser(metadata: Sequence[object]) -> bool:
    return any(type(each).__name__ in _RAW_VALIDATORS for each in metadata)


def _is_record(kind: Any) -> bool:
    return hasattr(kind, "model_fields") or dataclasses.is_dataclass(kind) or typing.is_typeddict(kind)


def _has_fields(kind: Any) -> bool:
    return kind in _MAPPINGS or _is_record(kind)


def _has_parts(kind: Any) -> bool:
    return kind in (Any, *_SEQUENCES) or _has_fields(kind)


def _is_text(kind: Any) -> bool:
    kind = getattr(kind, "__supertype__", kind)
    if not isinstance(kind, type) or isinstance(kind, enum.EnumMeta):
        return False
    return issubclass(kind, str | bytes | re.Pattern) or hasattr(kind, "get_secret_value")


def _is_null(node: Node, kinds: list[Any]) -> bool:
    value = node.value
    if node.below and any(map(_has_parts, kinds)):
        return False
    if not isinstance(value, bytes):
        return value in (None, ABSENT)
    text = value.removeprefix(codecs.BOM_UTF8).strip()
    if not text and any(map(_has_fields, kinds)) and any(isinstance(each, dict) for each in node.sources[-2:]):
        return False
    return not value if str in kinds or bytes in kinds else text in (b"", b"null")


def _is_none(node: Node, target: Any) -> bool:
    kinds = _kinds(target)
    return types.NoneType in kinds and _is_null(node, kinds)


def _is_absent(node: Node, target: Any) -> bool:
    kinds = _kinds(target)
    if node.value is ABSENT:
        return not any(map(_has_parts, kinds))
    if not _is_null(node, kinds):
        return False
    if any(kind in (Any, types.NoneType, *_SEQUENCES, *_MAPPINGS) for kind in kinds):
        return False
    if object in kinds and not any(map(_is_record, kinds)):
        return False
    if node.value is None:
        return True
    return not any(map(_is_text, kinds)) and not any(node.text().strip() in _constants(of) for of in _choices(target))


def _kinds(target: Any) -> list[Any]:
    return [str if each is SealedText else typing.get_origin(each) or each for each in _choices(target)]


def _choices(target: Any) -> list[Any]:
    """Flattens unions, and tuples of types."""
    kind, arguments = typing.get_origin(target), typing.get_args(target)
    if kind is typing.Annotated:
        return _choices(arguments[0]) + [object] * _has_parser(arguments[1:])
    if kind in _UNIONS or isinstance(target, tuple):
        return [each for choice in arguments or target for each in _choices(choice)]
    # An alias from the statement `type` may be optional, or a string.
    return _choices(target.__value__) if type(target).__name__ == "TypeAliasType" else [target]


def for_pydantic(node: Node, target: Any) -> Any:
    """Parses JSON where the type has parts. A wrong value stays, so that pydantic refuses it and names its field."""
    node = _bound(node, target)
    if _is_none(node, target):
        return None
    kinds, value = _kinds(target), node.value
    only, *others = {kind for kind in kinds if kind not in (types.NoneType, object)} or {object}
    if not others and _is_root_model(only):
        return for_pydantic(node, _declared(only)["root"])
    takes_text, has_fields = str in kinds or bytes in kinds, any(map(_has_fields, kinds))
    is_list = any(kind in _SEQUENCES for kind in kinds) and not (has_fields if value is ABSENT else takes_text)
    with contextlib.suppress(ValueError, TypeError):
        if isinstance(value, list) or is_list:
            items = {of for each in _choices(target) for of in typing.get_args(each) if of is not ...}
            item = items.pop() if len(items) == 1 else Any
            return [for_pydantic(each, item) for each in node.items()]
    with contextlib.suppress(ValueError, TypeError):
        is_object = value is ABSENT or isinstance(value, dict) or (node.below and (has_fields or Any in kinds))
        if is_object or (has_fields and not takes_text):
            return {name: for_pydantic(each, of) for name, each, of in _fields(node, target)}
    return _single_for_pydantic(node, kinds, None if others or object in kinds else only)


def _single_for_pydantic(node: Node, kinds: list[Any], only: Any) -> Any:
    """`only` is the one type whose spelling the library decides, or None."""
    value = node.single()
    if (text := _text_or_none(node)) is None or (isinstance(value, bytes) and bytes in kinds):
        return value
    if only and (spelled := _respelled(value, text, only)) is not None:
        return spelled
    if isinstance(value, Fraction):
        return text if float not in kinds and (str in kinds or Decimal in kinds) else float(text)
    if isinstance(value, bytes):
        return text.strip() if str not in kinds and {bool, int, float} & set(kinds) else text
    return value


def _respelled(value: object, text: str, kind: Any) -> object:
    """Returns what pydantic needs to follow the common rules, or None if the value itself does."""
    if _is_text(kind):
        return text
    if kind not in (int, float, timedelta):
        return None
    try:
        read = READERS[kind](text.strip())
    except _FAULTS:
        # pydantic knows further durations. It would take `nan` and `inf` for numbers, and JSON's `true` as well.
        with contextlib.suppress(ValueError):
            if kind is float and float(text):
                return "not finite"
        return None if kind is timedelta else text.strip()
    return str(read) if kind is not timedelta and isinstance(value, bytes | str) else read
