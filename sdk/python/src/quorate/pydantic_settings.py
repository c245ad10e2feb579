"""A source for pydantic-settings. It needs the extra `quorate[pydantic-settings]`.

pydantic's errors carry their input, and a source returns before the validation. So the source opens sealed values only
inside the constructor of a `QuorateSettings`, which replaces those errors.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import Any

from pydantic import ValidationError
from pydantic.fields import FieldInfo
from pydantic_settings import BaseSettings, PydanticBaseSettingsSource, SettingsError

import quorate
from quorate._decode import fault_of, for_pydantic, mismatch_of, without_sealed_names
from quorate._io import post
from quorate._nodes import nest
from quorate._sealed import Opener, Unopened, is_sealed

__all__ = ["QuorateSettings", "QuorateSettingsSource"]

# The path, the opener and the tree of one call of a source.
_Reading = tuple[str, Opener, quorate.Tree]
# The calls that the running constructor has made.
_READINGS: ContextVar[list[_Reading]] = ContextVar("quorate_readings")


class QuorateSettings(BaseSettings):
    """A `BaseSettings` for which `QuorateSettingsSource` opens sealed values.

    If a value was opened, a failed validation raises `quorate.InvalidConfig`, which names the keys and has no values.
    Otherwise the class is a plain `BaseSettings`, and raises pydantic's own errors.
    """

    def __init__(self, /, *arguments: Any, **values: Any) -> None:
        readings: list[_Reading] = []
        token = _READINGS.set(readings)
        try:
            super().__init__(*arguments, **values)
        except Exception as error:
            opened = [(path, opener, tree) for path, opener, tree in readings if opener.keys]
            if not opened or isinstance(error, quorate.InvalidConfig):
                raise
            replacement = _without_values(error, type(self), opened)
        else:
            return
        finally:
            _READINGS.reset(token)
        # Inside `except`, the original error would become the context of this one.
        raise replacement


def _without_values(error: Exception, kind: type, opened: list[_Reading]) -> quorate.InvalidConfig:
    for path, opener, tree in opened:
        fault = fault_of(mismatch_of(error, kind, path) if isinstance(error, ValidationError) else error)
        if (shown := without_sealed_names(fault, opener, tree)) != fault:
            break
    for _, opener, tree in opened:
        shown = without_sealed_names(shown, opener, tree)
    return quorate.InvalidConfig(f"invalid configuration at {path}: {shown}")


class _Refuser(Opener):
    def open(self, key: str, source: Any) -> Any:
        if is_sealed(source):
            raise Unopened(
                f"{key} is sealed, and the errors of a BaseSettings would show its plain text; "
                "derive the class from quorate.pydantic_settings.QuorateSettings"
            )
        return source


class QuorateSettingsSource(PydanticBaseSettingsSource):
    """Reads settings from the current tree of a cache. Return it from `settings_customise_sources`.

    Paths below that of the cache are nested fields. They override the JSON object in the cache's own key.
    Open the cache with `configuration_only=True`, so that the keys of locks and jobs do not become fields.

    For a `QuorateSettings`, the source opens sealed values with the identity of the cache's client. It leaves those
    that an earlier source overrides. A value that does not open, or is for another class, raises
    `quorate.InvalidConfig`. When its key reaches the identity file, the cache calls its listeners again.
    """

    def __init__(self, settings_cls: type[BaseSettings], cache: quorate.Cache | quorate.aio.Cache) -> None:
        super().__init__(settings_cls)
        self._cache = cache

    def __call__(self) -> dict[str, Any]:
        """Returns all values, from one revision."""
        cache, watcher = self._cache, self._cache._resource
        version, tree = watcher.version, cache.tree
        if (readings := _READINGS.get(None)) is None:
            opener: Opener = _Refuser(None, {}, watcher.runtime.secrecy)
        else:
            opener = Opener(watcher.caller.identity_file, {}, watcher.runtime.secrecy)
            readings.append((cache.path, opener, tree))
        root = nest(tree, cache.path, opener)
        root.overrides = self.current_state
        try:
            values = for_pydantic(root, self.settings_cls)
        except Unopened as error:
            if opener.failure:
                post(watcher.runtime.loop, watcher.await_key, opener.failure, version)
            raise _without_values(error, self.settings_cls, [(cache.path, opener, tree)]) from None
        if not isinstance(values, dict):
            raise SettingsError(f"the key {self._cache.path} must be a JSON object or a directory")
        return values

    def get_field_value(self, field: FieldInfo, field_name: str) -> tuple[Any, str, bool]:
        """Returns the value of one field."""
        return self().get(field_name), field_name, False
