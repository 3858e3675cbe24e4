"""Cluster time: the leader's clock, which never goes backwards.

A new leader starts its cluster time at the timestamp of the last entry or at the wall clock,
whichever is later. From there it advances with the local monotonic clock. So a deadline never
passes twice, even if a wall clock is set back or a new leader's clock is behind.

Schedules follow the wall clock, which may be behind cluster time, or be adjusted during a leader's
term.
"""

from __future__ import annotations

import attrs

from pyswarm.durations import LONG, Durations, Histogram
from pyswarm.store import Change


def earlier(one: float | None, other: float) -> float:
    """Return the earlier of two deadlines, of which the first may be None."""
    return other if one is None or other < one else one


class ClusterClock:
    """Converts the node's monotonic clock to cluster time and back."""

    __slots__ = ("_offset", "_wall_ahead")

    def __init__(self, stamp: float, wall: float, now: float) -> None:
        self._offset = max(stamp, wall) - now
        self.set_wall_clock(wall, now)

    def set_wall_clock(self, wall: float, now: float) -> None:
        """Record the wall-clock time at monotonic ``now``."""
        self._wall_ahead = wall - now

    def wall(self, at: float) -> float:
        """Return the wall clock's time at a moment of cluster time."""
        return self.monotonic(at) + self._wall_ahead

    def monotonic_at(self, wall: float) -> float:
        """Return the monotonic time at which the wall clock will show ``wall``."""
        return wall - self._wall_ahead

    def at(self, now: float) -> float:
        """Return cluster time at monotonic ``now``."""
        return self._offset + now

    def monotonic(self, at: float) -> float:
        """Return the monotonic time of a moment of cluster time."""
        return at - self._offset


def _long_durations() -> Durations:
    return Durations(LONG)


@attrs.frozen(eq=False)
class Timings:
    """The durations that a node has measured since it became a manager."""

    transactions: Durations = attrs.field(factory=_long_durations)
    """The time of each turn on the leader, from its decision until a majority has it on disk."""
    starts: Durations = attrs.field(factory=_long_durations)
    """The time from the creation of each task until the leader learns that it runs."""
    snapshots: Durations = attrs.field(factory=_long_durations)
    """The time from the capture of each snapshot until it is on disk."""
    writes: Durations = attrs.field(factory=_long_durations)
    """The time from each write call on this manager until the request is applied."""
    reads: Durations = attrs.field(factory=_long_durations)
    """The time of each read that had to wait until this manager knew the latest state. Other reads
    are not measured, because they take only a few microseconds, and measuring them would slow them
    down by about 14%."""

    def record_task_start(self, change: Change) -> None:
        """Count a task that the leader has just seen running."""
        old, new = change.old, change.new
        if new is not None and new.running_at and old is not None and not old.running_at:
            self.starts.add(max(new.running_at - new.created_at, 0.0))

    def histograms(self) -> dict[str, Histogram]:
        """Return the current counts by name."""
        return {
            field.name: getattr(self, field.name).histogram() for field in attrs.fields(Timings)
        }
