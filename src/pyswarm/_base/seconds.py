"""Converts the durations that callers pass to seconds, the unit of all other code.

A duration is a number of seconds, a ``timedelta``, or a string in Go's syntax with the additional
unit ``d`` for 24 hours.
"""

import re
from datetime import timedelta
from math import isfinite

from pyswarm.errors import InvalidArgument, shown

_UNIT_NANOSECONDS = {
    "ns": 1,
    "us": 1e3,
    "µs": 1e3,
    "μs": 1e3,
    "ms": 1e6,
    "s": 1e9,
    "m": 60e9,
    "h": 3600e9,
    "d": 86400e9,
}
_duration_part = re.compile(r"([0-9]{1,18}\.?[0-9]{0,18}|\.[0-9]{1,18})(ns|us|µs|μs|ms|s|m|h|d)")


def parse_duration(text: float | str | timedelta) -> float:
    """Convert ``"7d"``, ``"1h10m"``, ``"300ms"`` or a ``timedelta`` to seconds. A number is in
    seconds already."""
    if isinstance(text, timedelta):
        return text.total_seconds()
    if isinstance(text, (int, float)) and not isinstance(text, bool):
        if not isfinite(text):
            raise InvalidArgument(f"time: invalid duration {text}")
        return float(text)
    if not isinstance(text, str):
        raise InvalidArgument(
            f"time: invalid duration {shown(text)}",
            hint='pass a number of seconds, a timedelta, or a string such as "1m30s"',
        )
    sign, rest = (-1.0, text[1:]) if text.startswith("-") else (1.0, text.removeprefix("+"))
    if rest == "0":
        return 0.0
    nanoseconds = position = 0  # whole nanoseconds, as in Go, so that the sum is exact
    while position < len(rest):
        part = _duration_part.match(rest, position)
        if part is None:
            break
        nanoseconds += round(float(part[1]) * _UNIT_NANOSECONDS[part[2]])
        position = part.end()
    if not rest or position < len(rest):
        raise InvalidArgument(
            f'time: invalid duration "{text}"', hint='write it like "1m30s" or "500ms"'
        )
    return sign * (nanoseconds / 10**9)


def as_seconds(duration: float | str | timedelta) -> float:
    """Convert a string or a ``timedelta`` to seconds. The caller checks any other value."""
    return parse_duration(duration) if isinstance(duration, (str, timedelta)) else duration


def optional_seconds(duration: float | str | timedelta | None) -> float | None:
    """Like :func:`as_seconds`, for a duration that may be None."""
    return None if duration is None else as_seconds(duration)
