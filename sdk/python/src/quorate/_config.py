"""A cache that is read as a type. Its value and its copy on disk are always those of the last valid tree."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Generic, TypeVar

from quorate._caches import CacheWatcher, tree_of
from quorate._decode import Mismatch, parser_of
from quorate._errors import Failure, InvalidConfig, Kind
from quorate._io import log
from quorate._types import Tree
from quorate._watches import Watches

if TYPE_CHECKING:
    from quorate._core import Core

T = TypeVar("T")

EMPTY = Tree({}, 0, 0)
# A message names at most this many keys.
_NAMED_KEYS = 20


def differences(old: Tree, new: Tree) -> tuple[str, ...]:
    differing = (key for key in {*old, *new} if key not in old or key not in new or old[key].value != new[key].value)
    return tuple(sorted(differing))


class ConfigWatcher(CacheWatcher, Generic[T]):
    def __init__(self, watches: Watches, path: str, target: Callable[..., T]) -> None:
        self._target, self._parse = target, parser_of(path, target)
        super().__init__(watches, path)
        self.label = f"the configuration {path}"
        self.file = self.caller.copies.file("config", path, getattr(target, "__qualname__", ""))
        self.valid: tuple[T, Tree] | None = None
        # The cluster from which the valid value comes.
        self._origin = 0
        # Set while another cluster answers, and has no valid tree.
        self._foreign: Failure | None = None
        # Rises with each new valid value.
        self.updates = 0
        # The fault of the newest tree, and the last fault of any tree.
        self.invalid: InvalidConfig | None = None
        self.last_invalid: InvalidConfig | None = None
        self._judged: Tree | None = None
        self._judging: asyncio.Task[None] | None = None

    def took_tree(self) -> None:
        self._judging = self._judging or self.runtime.spawn(self._judge_all())

    def caught_up(self) -> None:
        # The value is old until the parser has seen the tree.
        if not self._judging and not self._foreign:
            super().caught_up()

    async def _judge_all(self) -> None:
        version = None
        while version != self.version and not (self.closed or self.error):
            version = self.version
            await self._judge(self.tree(), self.create.cluster_id)
            if version == self.version and self.is_current and not self._foreign:
                super().caught_up()
            self.signal.notify()
        self._judging = None

    async def _judge(self, tree: Tree, cluster_id: int) -> None:
        if self._judged is None or await self._differences(self._judged, tree):
            try:
                value = await self.runtime.off_loop(lambda: self._parse(tree))
            except Exception as cause:
                await self._reject(tree, cause)
            else:
                if not self.valid or await self._differences(self.valid[1], tree):
                    self.valid = value, tree
                    self.updates += 1
                    self.keep()
                self.invalid = None
            self._judged = tree
        self._compare_origin(cluster_id)

    def _compare_origin(self, cluster_id: int) -> None:
        if not self.valid or cluster_id == self._origin:
            self._foreign = None
        elif not self.invalid:
            self._origin, self._foreign = cluster_id, None
            self.keep()
        else:
            message = f"{self.label} is stale: its value comes from another cluster, and this one has no valid value"
            if not self._foreign:
                log.warning("%s", message)
            self.stale = self._foreign = Failure(message, Kind.FIX_REQUEST, temporary=False, raises=InvalidConfig)

    async def _differences(self, old: Tree, new: Tree) -> tuple[str, ...]:
        return await self.runtime.off_loop(lambda: differences(old, new))

    async def _reject(self, tree: Tree, cause: Exception) -> None:
        if not self.valid:
            await self.open_copy()
        keys = await self._differences(self.stored()[0], tree)
        # The text of another exception may quote a secret.
        fault = str(cause) if isinstance(cause, Mismatch) else f"the parser has raised {type(cause).__name__}"
        named = ", ".join(keys[:_NAMED_KEYS]) + ", …" * (len(keys) > _NAMED_KEYS)
        error = InvalidConfig(f"invalid configuration at {self.path}: {fault}; changed keys: {named or 'none'}")
        error.keys, error.__cause__ = keys, cause
        if self.valid:
            log.warning("%s; the last valid value stays", error)
            self.invalid = self.last_invalid = error
        else:
            self.end(error)

    def stored(self) -> tuple[Tree, int]:
        return (self.valid[1] if self.valid else EMPTY), self._origin

    async def restore(self, state: bytes) -> None:
        tree, cluster_id = await self.runtime.off_loop(lambda: tree_of(state))
        try:
            value = await self.runtime.off_loop(lambda: self._parse(tree))
        except Exception:
            log.debug("the copy of %s does not fit the type", self.label)
        else:
            if not self.valid and self.accepts_copy(cluster_id):
                self.valid, self._origin, self.ready = (value, tree), cluster_id, True

    def bequeath(self, core: Core) -> ConfigWatcher[T]:
        heir = ConfigWatcher(core.watches, self.path, self._target)
        heir.valid, heir.updates, heir._judged = self.valid, self.updates, self._judged
        heir.invalid, heir.last_invalid = self.invalid, self.last_invalid
        heir._origin, heir._foreign = self._origin, self._foreign
        return heir
