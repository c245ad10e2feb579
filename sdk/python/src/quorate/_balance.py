"""Chooses among the instances of a service. A failing instance rests, and then gets one trial. For any thread."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Collection, Sequence
from dataclasses import dataclass

from quorate._io import entropy, log
from quorate._types import Instance

# These numbers are the same in all of Quorate's libraries.
ATTEMPTS, CONNECT_WITHIN_S = 4, 1.0
_FAILURES_IN_A_ROW = 5
_WINDOW_S, _WINDOW_CALLS = 10.0, 20
_REST_S, _REST_MAX_S = 0.5, 30.0
_RETRIES_PER_SUCCESS, _RETRIES_PER_S = 0.2, 10
# The budget saves at most the allowance of one window.
_RETRIES_MAX = _RETRIES_PER_S * _WINDOW_S


@dataclass
class _Window:
    """The recent results of an instance that does not rest."""

    began: float = 0.0
    calls: int = 0
    failures: int = 0
    in_a_row: int = 0

    def count(self, now: float, *, failed: bool) -> bool:
        """Returns whether the instance fails too often."""
        if now - self.began >= _WINDOW_S:
            self.began, self.calls, self.failures = now, 0, 0
        self.calls += 1
        self.failures += failed
        self.in_a_row = self.in_a_row + 1 if failed else 0
        return self.in_a_row >= _FAILURES_IN_A_ROW or _WINDOW_CALLS <= self.calls <= 2 * self.failures


@dataclass
class _Rest:
    until: float
    length: float
    # The results of requests from before the rest say nothing new.
    began: float
    trial: Attempt | None = None


@dataclass(eq=False)
class Attempt:
    """One request to an instance."""

    instance: Instance
    sent: float
    # A program has reported the result without naming its request, so it may be that of the trial.
    is_reported: bool = False


def _key(instance: Instance) -> tuple[str, str, int]:
    return instance.id, instance.address, instance.port


class Balancer:
    def __init__(self, prefer_zone: str | None) -> None:
        self.prefer_zone = prefer_zone
        self._lock = threading.Lock()
        self._instances: Sequence[Instance] = ()
        # The draw while no instance rests.
        self._usual = self._draw(())
        self._windows: dict[object, _Window] = {}
        self._rests: dict[object, _Rest] = {}
        self._budget, self._budget_at = _RETRIES_MAX, time.monotonic()

    def update(self, instances: Sequence[Instance]) -> None:
        with self._lock:
            self._instances, self._usual = instances, self._draw(instances)
            self._windows = {key: self._windows.get(key) or _Window() for key in map(_key, instances)}
            self._rests = {key: rest for key, rest in self._rests.items() if key in self._windows}

    def _draw(self, instances: Sequence[Instance]) -> tuple[Sequence[Instance], list[int]]:
        """Returns the best of the instances, and the running sums of their weights."""
        live = [each for each in instances if not each.expired]
        best = [each for each in live if each.zone == self.prefer_zone] or live or instances
        return best, list(itertools.accumulate(each.weight for each in best))

    def pick(self, tried: Collection[str] = ()) -> Attempt | None:
        """Returns None if all instances are among the ids in `tried`."""
        with self._lock:
            now = time.monotonic()
            instances, sums = self._usual
            if tried or self._rests:
                resting = {key for key, rest in self._rests.items() if now < rest.until}
                untried = [each for each in self._instances if each.id not in tried]
                instances, sums = self._draw([each for each in untried if _key(each) not in resting])
                if not instances:
                    instances, sums = untried, list(itertools.accumulate(each.weight for each in untried))
            if not instances:
                return None
            [instance] = entropy.choices(instances, cum_weights=sums)
            attempt = Attempt(instance, now)
            if (rest := self._rests.get(_key(instance))) and now >= rest.until:
                rest.until, rest.trial = now + _REST_MAX_S, attempt
            return attempt

    def succeeded(self, attempt: Attempt) -> None:
        key = _key(attempt.instance)
        with self._lock:
            self._budget += _RETRIES_PER_SUCCESS
            if recovers := (rest := self._rests.get(key)) and attempt.sent >= rest.began:
                del self._rests[key]
            if window := self._windows.get(key):
                window.count(time.monotonic(), failed=False)
        if recovers:
            log.warning("calling the instance %s/%s again", attempt.instance.service, attempt.instance.id)

    def failed(self, attempt: Attempt, cause: str, *, at_once: bool) -> None:
        """`cause` is for the log, so it must not quote a URL, a header or a body."""
        instance = attempt.instance
        key, now = _key(instance), time.monotonic()
        with self._lock:
            if rest := self._rests.get(key):
                if attempt is not rest.trial and not (attempt.is_reported and (rest.trial or now >= rest.until)):
                    return
            elif key not in self._windows or not (at_once or self._windows[key].count(now, failed=True)):
                return
            length = min(2 * rest.length, _REST_MAX_S) if rest else _REST_S
            self._rests[key] = _Rest(now + length * entropy.uniform(0.75, 1.25), length, now)
            self._windows[key] = _Window()
        if not rest:
            name = f"{instance.service}/{instance.id}"
            log.warning("stopped calling the instance %s at %s: %s", name, instance.authority, cause)

    def dropped(self, attempt: Attempt) -> None:
        """Makes the next request the trial, because this one has no result."""
        with self._lock:
            if (rest := self._rests.get(_key(attempt.instance))) and attempt is rest.trial:
                rest.until, rest.trial = 0.0, None

    def take_retry(self) -> bool:
        with self._lock:
            now = time.monotonic()
            budget = min(self._budget + (now - self._budget_at) * _RETRIES_PER_S, _RETRIES_MAX)
            self._budget, self._budget_at = budget - (budget >= 1), now
            return budget >= 1
