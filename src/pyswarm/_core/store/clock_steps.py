"""Moves the times in stored objects when cluster time is corrected.

Durations are differences between cluster time and a stored time. A correction would cut them short
or prolong them, so every manager moves the recent times by the same amount as the clock when it
applies the entry. Older times are records of the past, and change only if they would otherwise be
later than the recent times. The order of all times is kept, and no object gets a new version.
The exceptions are the starts of time limits and of cooldowns, which move at any age.
"""

from collections.abc import Callable
from functools import cache
from typing import Any

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model.encoding.format_gates import RECORDS_FORMAT
from pyswarm.model.objects import Resource, Service, Task
from pyswarm.model.replace import replace
from pyswarm.model.wire import MALFORMED, packed, unpacked
from pyswarm.model.work import WORK_KIND, WorkRecord

RECENT_S = 900.0
"""Times of this age or less move with the clock. This exceeds the lifetime of request records, the
longest back-off, and the wait before a dead replica is removed."""


_TIME_SUFFIXES = ("_at", "_after", "_since")
_OTHER_TIMES = ("at", "crash_counts_until", "current_until", "finalizer_until", "last_execution")
_PARTS_WITH_TIMES = ("update_status", "job_status", "failures", "failed_starts", "rolled_back")


def step_times(rows: dict[str, Any], now: float, seconds: float, format: int) -> None:
    """Replace the objects in ``rows`` whose times move when the clock goes from ``now`` to ``now +
    seconds``, in a swarm of this storage format."""
    recent = now - RECENT_S

    def move(time: float) -> float:
        return time + seconds if time >= recent else min(time, recent + seconds)

    for id, old in rows.items():
        new = _moved(old, move)
        if format < RECORDS_FORMAT:
            if isinstance(old, Service):
                new = replace(new, rolled_back=old.rolled_back)
        elif isinstance(old, Resource) and old.spec.kind == WORK_KIND:
            new = _moved_work_record(new, move)
        elif isinstance(old, Service) and old.scaled_at:
            new = replace(new, scaled_at=old.scaled_at + seconds)
        elif isinstance(old, Task) and old.timed_since:
            new = replace(new, timed_since=old.timed_since + seconds)
        rows[id] = new


def _moved_work_record(resource: Resource, move: Callable[[float], float]) -> Resource:
    try:
        record = _moved(unpacked(WorkRecord, resource.spec.payload), move)
    except (InvalidArgument, *MALFORMED):
        return resource  # a raw resource can have any payload, and an entry must always apply
    return replace(resource, spec=replace(resource.spec, payload=packed(record)))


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
