"""Keeps an error that recurs from filling the log: it gets one traceback, and then counts."""

from __future__ import annotations

from collections.abc import Hashable
from traceback import walk_tb

import attrs

COUNT_EVERY_S = 60.0  # the shortest interval between two lines about one error
SERIES_GAP_S = 600.0  # after this long without it, an error gets a traceback again
SERIES_MAX = 100  # beyond this, the error that occurred longest ago is forgotten


@attrs.define
class _Series:
    logged_at: float
    last_at: float
    count: int = 1


class RepeatedErrors:
    """The recent errors of one function. Two errors are the same if they have the same class and
    were raised along the same lines, since messages often contain ids or times."""

    def __init__(self) -> None:
        self._series: dict[Hashable, _Series] = {}

    def fields(self, error: BaseException, now: float) -> dict[str, object]:
        """Count an error. Return the further fields of its log event, or none if the event should
        be left out."""
        key = _origin(error)
        series = self._series.pop(key, None)
        if series is None or now - series.last_at >= SERIES_GAP_S:
            if len(self._series) >= SERIES_MAX:
                del self._series[next(iter(self._series))]
            self._series[key] = _Series(now, now)
            return {"exc": error}
        self._series[key] = series
        series.count, series.last_at = series.count + 1, now
        if now - series.logged_at < COUNT_EVERY_S:
            return {}
        series.logged_at = now
        return {"count": series.count}


def _origin(error: BaseException) -> tuple[object, ...]:
    # A set, because an exception that is raised again keeps the lines of its earlier tracebacks.
    lines = frozenset((frame.f_code, line) for frame, line in walk_tb(error.__traceback__))
    parts = error.exceptions if isinstance(error, BaseExceptionGroup) else ()
    return type(error), lines, frozenset(map(_origin, parts))
