"""The parts of `once_per` that need no cluster: slots in a time zone, and the parameters of the decorated function."""

from __future__ import annotations

import inspect
import re
from datetime import datetime, timedelta, tzinfo
from zoneinfo import ZoneInfo

from quorate._errors import InvalidArgument

_HOUR_MS = 3_600_000
# A change of the clocks brings two runs one hour closer. A scheduler may be five minutes late.
_SHIFT_MS = 65 * 60_000


class Periods:
    def __init__(self, period_ms: int, zone: tzinfo | str | None) -> None:
        self._period_ms = period_ms
        try:
            self._zone = zone if zone is None or isinstance(zone, tzinfo) else ZoneInfo(zone)
        except (LookupError, ValueError, TypeError, OSError):
            raise InvalidArgument(
                f'zone must be a tzinfo or a name such as "Europe/London", not {zone!r}; '
                "a system without time zones needs the package tzdata"
            ) from None

    def slot_at(self, time_ms: int) -> int:
        """Short periods ignore the zone. Otherwise they would skip the hour that repeats in autumn."""
        if self._zone and self._period_ms > _HOUR_MS:
            offset = datetime.fromtimestamp(time_ms // 1000, self._zone).utcoffset() or timedelta()
            time_ms += offset // timedelta(milliseconds=1)
        return time_ms // self._period_ms * self._period_ms

    def lacks_zone(self, since_run_ms: int) -> bool:
        """Whether a call this long after the run of its slot is probably meant for the next local period."""
        period_ms = self._period_ms
        return not self._zone and period_ms > _HOUR_MS and since_run_ms >= max(period_ms - _SHIFT_MS, period_ms / 2)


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
