"""Reads numbers, booleans and durations from text, as all of Quorate's libraries do."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from datetime import timedelta
from decimal import Decimal

_BOOLEANS = {"true": True, "false": False, "1": True, "0": False, "yes": True, "no": False, "on": True, "off": False}
_NANOSECONDS = {"ns": 1, "us": 1000, "µs": 1000, "ms": 10**6, "s": 10**9, "m": 60 * 10**9, "h": 3600 * 10**9}
_PART = rf"([0-9]+(?:\.[0-9]*)?|\.[0-9]+)({'|'.join(_NANOSECONDS)})"


def _float(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError("expected a finite number")
    return number


def _decimal(text: str) -> Decimal:
    if not (number := Decimal(text)).is_finite():
        raise ValueError("expected a finite number")
    return number


def _integer(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        # This checks the grammar, and bounds the exponent.
        _float(text)
    if (number := Decimal(text)) != number.to_integral_value():
        raise ValueError("expected a whole number")
    return int(number)


def _duration(text: str) -> timedelta:
    parts = text[1:] if text.startswith(("+", "-")) else text
    if parts.startswith("PT"):
        parts = parts[2:].lower()
    if text != "0" and not re.fullmatch(f"(?:{_PART})+", parts):
        raise ValueError("expected numbers with units, as in 1m30s")
    nanoseconds = sum(Decimal(number) * _NANOSECONDS[unit] for number, unit in re.findall(_PART, parts))
    return timedelta(microseconds=float(nanoseconds) / (-1000 if text.startswith("-") else 1000))


READERS: dict[object, Callable[[str], object]] = {
    bool: lambda text: _BOOLEANS[text.lower()],
    int: _integer,
    float: _float,
    Decimal: _decimal,
    timedelta: _duration,
}
