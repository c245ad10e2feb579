"""Prints the public API, one promise in each line. An optional parameter has its own line, so a new one breaks none."""

import dataclasses
import enum
import inspect
from collections.abc import Iterator

import quorate
import quorate.httpx
import quorate.pydantic_settings
import quorate.pytest_plugin
import quorate.testing

PROTOCOLS = {"__aenter__", "__aiter__", "__contains__", "__enter__", "__getitem__", "__init__", "__iter__", "__len__"}


def is_ours(value: object) -> bool:
    return str(getattr(value, "__module__", "")).startswith("quorate.")


def signature(name: str, found: inspect.Signature) -> Iterator[str]:
    required = [each for each in found.parameters.values() if each.default is each.empty]
    yield f"{name}{found.replace(parameters=required)}".replace("'", "")
    for position, each in enumerate(found.parameters.values()):
        if each not in required:
            default = each.default.name if isinstance(each.default, enum.Enum) else each.default
            shown = "..." if " at 0x" in repr(default) else repr(default)
            place = "" if each.kind is each.KEYWORD_ONLY else f" at {position}"
            yield f"{name} takes {each.name}: {each.annotation} = {shown}{place}"


def members(name: str, kind: type) -> Iterator[str]:
    for base in kind.__mro__[1:-1]:
        if base.__name__ in quorate.__all__ or base.__module__ in ("builtins", "collections.abc"):
            yield f"{name} is a {base.__name__}"
    if issubclass(kind, enum.Enum):
        yield from (f"{name}.{member.name} = {member.value!r}" for member in kind)
        return
    found: dict[str, object] = {}
    for base in filter(is_ours, reversed(kind.__mro__)):
        fields = inspect.get_annotations(base)
        yield from (f"{name}.{field}: {fields[field]}" for field in fields if not field.startswith("_"))
        found |= {member: value for member, value in vars(base).items() if member not in fields}
    if dataclasses.is_dataclass(kind):
        yield from (f"{name} has {field.name} at {at}" for at, field in enumerate(dataclasses.fields(kind)))
    # Programs create only dataclasses, whose fields say how, test members and integrations.
    if not name.startswith(("testing.", "httpx.", "pydantic_settings.")):
        found.pop("__init__", None)
    for member, value in found.items():
        if not member.startswith("_") or member in PROTOCOLS:
            yield from describe(f"{name}.{member}", value)


def describe(name: str, value: object) -> Iterator[str]:
    if isinstance(value, property) and value.fget:
        yield f"{name}: {inspect.signature(value.fget).return_annotation}"
    elif isinstance(value, staticmethod | classmethod):
        yield from describe(name, value.__func__)
    elif inspect.isfunction(value):
        yield from signature(f"async {name}" if inspect.iscoroutinefunction(value) else name, inspect.signature(value))
    elif inspect.isclass(value) and is_ours(value):
        yield name
        yield from members(name, value)
    else:
        yield name


for module in (quorate, quorate.aio, quorate.httpx, quorate.pydantic_settings, quorate.testing, quorate.pytest_plugin):
    own = [name for name, value in vars(module).items() if getattr(value, "__module__", "") == module.__name__]
    for public in getattr(module, "__all__", own):
        if not public.startswith("_"):
            print(*describe(f"{module.__name__}.{public}".removeprefix("quorate."), getattr(module, public)), sep="\n")
