"""The parts of `once_per` that need no cluster: the slot of a call, and the parameters of the decorated function.

A tick is one due time of the scheduler, which calls on each host. The bounds are those of `quorate once --per`.
"""

from __future__ import annotations

import inspect
import re
from datetime import datetime, timedelta, tzinfo

from quorate._errors import InvalidArgument
from quorate._runs import LastRun

_HOUR_MS = 3_600_000
# A change of the clocks brings two runs one hour closer. A scheduler may be five minutes late.
_SHIFT_MS = 65 * 60_000
# The calls of one tick may be this far apart. A longer time would let more runs by hand replace a tick.
_SPREAD_MAX_MS = 15 * 60_000
# A call may be this early. Cron's last call in a period, a minute before its end, must not count as early.
_EARLY_MAX_MS = 15_000


class Periods:
    def __init__(self, period_ms: int, zone: tzinfo | str | None, skew_ms: int = 0) -> None:
        # Few programs need this module, and its import is slow.
        from zoneinfo import ZoneInfo

        self._period_ms, self._skew_ms = period_ms, skew_ms
        try:
            self._zone = zone if zone is None or isinstance(zone, tzinfo) else ZoneInfo(zone)
        except (LookupError, ValueError, TypeError, OSError):
            raise InvalidArgument(
                f'zone must be a tzinfo or a name such as "Europe/London", not {zone!r}; '
                "a system without time zones needs the package tzdata"
            ) from None

    def _on_clock(self, time_ms: int) -> int:
        """Short periods ignore the zone. Otherwise they would skip the hour that repeats in autumn."""
        time_ms += self._skew_ms
        if self._zone and self._period_ms > _HOUR_MS:
            offset = datetime.fromtimestamp(time_ms // 1000, self._zone).utcoffset() or timedelta()
            time_ms += offset // timedelta(milliseconds=1)
        return time_ms

    def slot_at(self, time_ms: int) -> int:
        return self._on_clock(time_ms) // self._period_ms * self._period_ms

    def choose(self, called_ms: int, owner: str, run: LastRun | None, record: int | None) -> tuple[int, int]:
        """Returns the slot of a call, and the milliseconds from the call until it may begin."""
        period_ms, own = self._period_ms, self.slot_at(called_ms)
        if not run or (run_ms := run.began_ms if run.called_ms is None else run.called_ms) is None:
            return own, 0
        # The spread is below half a period, so the calls of two ticks are farther apart.
        spread_ms = min(period_ms * 2 // 5, _SPREAD_MAX_MS)
        since_ms, passed_ms = called_ms - run_ms, self._on_clock(called_ms) - own
        is_recorded = run.slot == str(record)
        # Each retry renews the last run. The bound on `passed_ms` keeps a series of retries from taking the next tick.
        if run.slot == str(own - period_ms) and max(abs(since_ms), passed_ms) <= spread_ms:
            # A host calls once for each tick, except to retry. So its own recorded run was a late one.
            is_next_tick = is_recorded and _host_of(run.owner or "") == _host_of(owner)
            return own if is_next_tick else own - period_ms, 0
        if is_recorded and record == own and period_ms - min(since_ms, passed_ms) <= min(spread_ms, _EARLY_MAX_MS):
            return own + period_ms, period_ms - passed_ms
        return own, 0

    def lacks_zone(self, since_run_ms: int) -> bool:
        """Whether a call this long after the run of its slot is probably meant for the next local period."""
        period_ms = self._period_ms
        return not self._zone and period_ms > _HOUR_MS and since_run_ms >= max(period_ms - _SHIFT_MS, period_ms / 2)


def _host_of(owner: str) -> str:
    return owner.rpartition(":")[0]


def without_guard(signature: inspect.Signature) -> tuple[inspect.Signature, int]:
    """Returns the signature that callers see, and the position of the guard.

    Only the parameters show a method, because Celery's `bind=True` makes one from a function after its decoration.
    """
    parameters = list(signature.parameters.values())
    named = [each for each in parameters if each.kind in (each.POSITIONAL_ONLY, each.POSITIONAL_OR_KEYWORD)]
    position = 0
    if named and not _is_guard(named[0]) and (named[0].name in ("self", "cls") or any(map(_is_guard, named[1:2]))):
        position = 1
    del parameters[position : min(position + 2, len(named))]
    return signature.replace(parameters=parameters), position


def _is_guard(parameter: inspect.Parameter) -> bool:
    return parameter.name.strip("_") == "guard" or bool(re.search(r"\bGuard\b", str(parameter.annotation)))
