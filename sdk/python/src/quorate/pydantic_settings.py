"""A source for pydantic-settings. It needs the extra `quorate[pydantic-settings]`."""

from __future__ import annotations

from typing import Any

from pydantic.fields import FieldInfo
from pydantic_settings import BaseSettings, PydanticBaseSettingsSource, SettingsError

import quorate
from quorate._decode import for_pydantic
from quorate._nodes import nest
from quorate._sealed import Opener, Unopened

__all__ = ["QuorateSettingsSource"]


class QuorateSettingsSource(PydanticBaseSettingsSource):
    """Reads settings from the current tree of a cache. Return it from `settings_customise_sources`.

    Paths below that of the cache are nested fields. They override the JSON object in the cache's own key.
    Open the cache with `configuration_only=True`, so that the keys of locks and jobs do not become fields.

    Sealed values are opened with the identity of the cache's client, unless an earlier source overrides them. One that
    does not open raises `quorate.InvalidConfig`.
    """

    def __init__(self, settings_cls: type[BaseSettings], cache: quorate.Cache | quorate.aio.Cache) -> None:
        super().__init__(settings_cls)
        self._cache = cache

    def __call__(self) -> dict[str, Any]:
        """Returns all values, from one revision."""
        cache = self._cache
        root = nest(cache.tree, cache.path, Opener(cache._resource.caller.identity_file, {}, masks=True))
        root.overrides = self.current_state
        try:
            values = for_pydantic(root, self.settings_cls)
        except Unopened as error:
            raise quorate.InvalidConfig(f"invalid configuration at {cache.path}: {error}") from None
        if not isinstance(values, dict):
            raise SettingsError(f"the key {self._cache.path} must be a JSON object or a directory")
        return values

    def get_field_value(self, field: FieldInfo, field_name: str) -> tuple[Any, str, bool]:
        """Returns the value of one field."""
        return self().get(field_name), field_name, False
