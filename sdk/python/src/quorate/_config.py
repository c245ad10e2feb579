"""A cache that is read as a type. Its copy on disk is always that of the last valid tree.

So is its value, unless it holds a valid candidate. One task judges trees and candidates, publishes, and then reports.
A candidate is accepted once all callbacks have returned from it. A refusal by the program is final.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from quorate._caches import CacheWatcher, tree_of
from quorate._callbacks import Callback
from quorate._decode import Parser, fault_of
from quorate._errors import Failure, InvalidConfig, Kind
from quorate._io import log, post
from quorate._reader import Offer, Reader, identity
from quorate._sealed import FailedOpening, Unopened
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


class ChangeCallback(Callback[T]):
    """A callback of a configuration. The verdict on a candidate waits for it, and its exception is a refusal."""

    _resource: ConfigWatcher[Any]

    def start(self) -> None:
        # The last update from which the function has returned. It is not None in the child of a fork.
        self._applied = cast("int | None", self._seen)
        with self._resource._lock:
            self._resource.callbacks = [*(each for each in self._resource.callbacks if not each.is_orphaned), self]
        super().start()

    def is_behind(self, update: int) -> bool:
        if self.is_orphaned:
            return False
        return self._applied is None or self._applied < update

    async def _call(self, value: T) -> None:
        # The value may be newer than `_seen`.
        watcher, newest = self._resource, self._resource.newest_update()
        try:
            await super()._call(value)
        except BaseException as error:
            if not isinstance(error, asyncio.CancelledError):
                watcher.refuse(f"a callback has raised {type(error).__name__}", newest)
            raise
        finally:
            # The loop gets this after any refusal by the function.
            post(watcher.runtime.loop, self._returned, self._seen)

    def _returned(self, update: int) -> None:
        self._applied = update
        self._resource.callback_returned()


class ConfigWatcher(CacheWatcher, Generic[T]):
    def __init__(
        self, watches: Watches, path: str, target: Callable[..., T], reader: str | None, program: str | None
    ) -> None:
        self._given_name = watches.caller.default_reader if reader is None else reader
        self._program = watches.caller.default_program if program is None else program
        who = identity(self._given_name, self._program)
        self._target = target
        self._parse = Parser(path, target, watches.caller.identity_file, watches.caller.runtime.secrecy)
        super().__init__(watches, path, configuration_only=True)
        self.label = f"the configuration {path}"
        self.file = self.caller.copies.file("config", path, getattr(target, "__qualname__", ""))
        self.valid: tuple[T, Tree] | None = None
        # The cluster from which the valid value comes.
        self._origin = 0
        # Set while another cluster answers, and has no valid tree.
        self._foreign: Failure | None = None
        # Rises with each change of the published value.
        self.updates = 0
        # The fault of the newest tree, and the last fault of any tree.
        self.invalid: InvalidConfig | None = None
        self.last_invalid: InvalidConfig | None = None
        self._judged: Tree | None = None
        self._judged_version = 0
        # The value for which the newest tree is invalid, and whether the identity file has changed its outcome.
        self._unopened: FailedOpening | None = None
        self._has_new_identity = False
        self._judging: asyncio.Task[None] | None = None
        self.candidate: tuple[T, Tree] | None = None
        self._reader = Reader(watches, self.path, who, self._took_offer)
        # The revisions of the newest valid tree and of the newest tree, and the text for `invalid`.
        self._valid_revision = self._judged_revision = 0
        self._fault = ""
        # The id of the judged candidate, and its fault.
        self._verdict = 0, ""
        self._warned_candidate = 0
        self.callbacks: list[ChangeCallback[Any]] = []
        # The first update with the candidate, and whether a callback has yet to return from it.
        self._candidate_since, self._is_applying = 0, False
        # The last candidate that the program has refused, and the reason.
        self._refusal = 0, ""
        self.closed_by_failure = False

    def published(self) -> tuple[T, Tree]:
        published = self.candidate or self.valid
        assert published
        return published

    def newest_update(self) -> int:
        """No value that any thread has read is newer, even while the loop publishes a candidate."""
        return max(self.updates, self._candidate_since)

    def refuse(self, fault: str, update: int) -> None:
        """Refuses the candidate, unless it came after that update. Any thread may call this."""
        post(self.runtime.loop, self._refuse, fault, update)

    def _refuse(self, fault: str, update: int) -> None:
        candidate_id, earlier_fault = self._verdict
        if candidate_id and not earlier_fault and update >= self._candidate_since and not (self.closed or self.error):
            self._refusal = self._verdict = candidate_id, fault
            self._report()
            self.took_tree()

    def callback_returned(self) -> None:
        if self._is_applying:
            self._report()

    async def begin(self) -> None:
        await super().begin()
        self._start_reader()

    def follow(self) -> Watches:
        watches = super().follow()
        # The heir of a fork has a value already.
        self._start_reader()
        return watches

    def _start_reader(self) -> None:
        if self.ready and not (self.closed or self.error):
            self._report()
            self._reader.start()

    def _report(self) -> None:
        refused = (self._judged_revision, self._fault) if self.invalid else (0, "")
        self._is_applying &= any(each.is_behind(self._candidate_since) for each in self.callbacks)
        verdict = (0, "") if self._is_applying and not self._verdict[1] else self._verdict
        # The revision of another cluster means nothing to this one.
        self._reader.report(0 if self._foreign else self._valid_revision, refused, verdict)

    def stop(self) -> None:
        self._reader.leave(orderly=not (self.closed_by_failure or self.runtime.program_failed))
        super().stop()

    async def release(self) -> None:
        await super().release()
        if self._reader.leaving:
            await asyncio.wait([self._reader.leaving])

    def _took_offer(self) -> None:
        # A value from a copy or a fork is no base for a candidate, so the candidate waits for the first tree.
        if self.version:
            self.took_tree()

    def took_tree(self) -> None:
        self._judging = self._judging or self.runtime.spawn(self._judge_all())

    def identity_changed(self) -> None:
        self._has_new_identity = True
        super().identity_changed()
        self.took_tree()

    def caught_up(self) -> None:
        # The value is old until the parser has seen the tree.
        if not self._judging and not self._foreign:
            super().caught_up()

    async def _judge_all(self) -> None:
        version, offer, refusal = None, None, None
        while version != self.version or offer is not self._reader.offer or refusal != self._refusal:
            if self.closed or self.error:
                break
            version, tree = self.version, self.tree()
            if version != self._judged_version:
                await self._judge(tree, self.create.cluster_id)
                self._judged_version = version
            offer, refusal = self._reader.offer, self._refusal
            await self._judge_offer(offer, tree)
            self._report()
            if version == self.version and self.is_current and not self._foreign:
                super().caught_up()
            self.signal.notify()
        self._judging = None

    async def _read(self, tree: Tree, *, is_candidate: bool = False) -> T:
        return await self.runtime.off_loop(lambda: self._parse(tree, is_candidate=is_candidate))

    async def _judge(self, tree: Tree, cluster_id: int) -> None:
        if self._judged is None or await self._differences(self._judged, tree) or self._has_new_identity:
            self._key_wait.clear()
            self._unopened, self._has_new_identity = None, False
            try:
                value = await self._read(tree)
            except Exception as cause:
                self._unopened = cause.failure if isinstance(cause, Unopened) else None
                await self._reject(tree, cause)
            else:
                if not self.valid or await self._differences(self.valid[1], tree):
                    self.valid = value, tree
                    if not self.candidate:
                        self.updates += 1
                    self.keep()
                self.invalid = None
            self._judged = tree
        if self._unopened:
            self._key_wait.add(self._unopened)
        self._judged_revision = tree.revision
        if not self.invalid:
            self._valid_revision = tree.revision
        self._compare_origin(cluster_id)

    async def _judge_offer(self, offer: Offer | None, tree: Tree) -> None:
        if not self.valid:
            return
        candidate, fault, refusal = None, "", self._refusal
        if offer and offer.id == refusal[0]:
            fault = refusal[1]
        elif offer:
            changed = await self.runtime.off_loop(lambda: offer.applied_to(tree))
            try:
                candidate = await self._read(changed, is_candidate=True), changed
            except Exception as cause:
                fault = fault_of(cause)
        old, new = self.published(), candidate or self.valid
        differs = old is not new and await self._differences(old[1], new[1])
        # A candidate that was withdrawn or refused meanwhile must not reach the program.
        if offer is not self._reader.offer or refusal != self._refusal or self.closed or self.error:
            return
        if offer and candidate and self._verdict != (offer.id, ""):
            self._candidate_since, self._is_applying = self.updates + bool(differs), True
        self.candidate, self._verdict = candidate, (offer.id if offer else 0, fault)
        if differs:
            self.updates += 1
        if offer and fault and offer.id != self._warned_candidate:
            self._warned_candidate = offer.id
            log.warning("%s has refused candidate %d: %s; the last valid value stays", self.label, offer.id, fault)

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
        fault = self._fault = fault_of(cause)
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
            value = await self._read(tree)
        except Exception:
            log.debug("the copy of %s does not fit the type", self.label)
        else:
            if not self.valid and self.accepts_copy(cluster_id):
                self.valid, self._origin, self.ready = (value, tree), cluster_id, True
                self._valid_revision = tree.revision

    def bequeath(self, core: Core) -> ConfigWatcher[T]:
        heir = ConfigWatcher(core.watches, self.path, self._target, self._given_name, self._program)
        heir.valid, heir.updates, heir._judged = self.valid, self.updates, self._judged
        heir.invalid, heir.last_invalid = self.invalid, self.last_invalid
        heir._origin, heir._foreign = self._origin, self._foreign
        heir._valid_revision, heir._judged_revision = self._valid_revision, self._judged_revision
        heir._fault, heir._unopened = self._fault, self._unopened
        # The child is a new reader, which no rollout has chosen yet. So it returns to the tree.
        if self.candidate:
            heir.updates += 1
        return heir
