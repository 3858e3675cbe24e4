"""Moves the times in stored objects when cluster time is corrected.

Durations are differences between cluster time and a stored time. A correction would cut them short
or prolong them, so every manager moves the recent times by the same amount as the clock when it
applies the entry. Older times are records of the past, and change only if they would otherwise be
later than the recent times. The order of all times is kept, and no object gets a new version.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

import attrs

from pyswarm.model.replace import replace

RECENT_S = 900.0
"""Times of this age or less move with the clock. This exceeds the lifetime of request records, the
longest back-off, and the wait before a dead replica is removed."""

_TIME_SUFFIXES = ("_at", "_after", "_since")
_OTHER_TIMES = ("at", "crash_counts_until", "finalizer_until", "last_execution")
_PARTS_WITH_TIMES = ("update_status", "job_status", "failures")


def step_times(rows: dict[str, Any], now: float, seconds: float) -> None:
    """Replace the objects in ``rows`` whose times move when the clock goes from ``now`` to ``now +
    seconds``."""
    recent = now - RECENT_S

    def move(time: float) -> float:
        return time + seconds if time >= recent else min(time, recent + seconds)

    for id, old in rows.items():
        rows[id] = _moved(old, move)


def _moved(value: Any, move: Callable[[float], float]) -> Any:
    if isinstance(value, tuple):
        return tuple([_moved(item, move) for item in value])
    changes = {}
    for name in time_fields(value.__class__):
        if old := getattr(value, name):  # 0.0 means "never"
            new = _moved(old, move) if name in _PARTS_WITH_TIMES else move(old)
            if new != old:
                changes[name] = new
    return replace(value, **changes) if changes else value


@cache
def time_fields(cls: Any) -> tuple[str, ...]:
    """Return the names of the fields that hold a cluster time, or parts with such fields."""
    names = (*_OTHER_TIMES, *_PARTS_WITH_TIMES)
    return tuple(
        field.name
        for field in attrs.fields(cls)
        if field.name in names or field.name.endswith(_TIME_SUFFIXES)
    )
