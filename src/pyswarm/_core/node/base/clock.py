"""Cluster time: the clock that stamps objects, and by which the leader measures durations.

Cluster time advances with the leader's monotonic clock. Every manager follows it with its own
monotonic clock, and continues it when it becomes the leader, so wall clocks that differ or jump
affect no duration. :mod:`pyswarm._core.node.timekeeping` keeps cluster time close to the real date.

Schedules follow the leader's wall clock instead.
"""

from __future__ import annotations

import attrs

from pyswarm._base.durations import LONG, Durations, Histogram
from pyswarm._core.store import Change, Store
from pyswarm.model.value import value


def earlier(one: float | None, other: float) -> float:
    """Return the earlier of two deadlines, of which the first may be None."""
    return other if one is None or other < one else one


@value
class ClockReading:
    """A reading of cluster time that one manager sends to another.

    ``term`` is the term of the leader that supplied the time, or 0 if the time is not known.
    ``time`` excludes the corrections in ``Swarm.clock_steps``, because the recipient may have
    applied more or fewer of them than the sender.
    """

    term: int = 0
    time: float = 0.0


class ClusterClock:
    """One manager's reading of cluster time. It converts the node's monotonic clock to cluster
    time and back."""

    __slots__ = ("_offset", "_steps", "_term", "is_set", "wall_ahead")

    def __init__(self, stamp: float, wall: float, now: float) -> None:
        self._offset = stamp - now
        self._steps = 0.0  # the value of ``Swarm.clock_steps`` that the offset includes
        self._term = 0  # the term of the leader whose time this clock follows
        self.is_set: bool = False
        """False after a start, while the time since the last entry is unknown. The clock then runs
        on from that entry's stamp, so it may be behind but is never ahead."""
        self.set_wall_clock(wall, now)

    def follow(self, store: Store, term: int, now: float) -> None:
        """Account for the entry of ``term`` that ``store`` has just applied."""
        if store.has_swarm and (steps := store.swarm.clock_steps) != self._steps:
            self._offset += steps - self._steps
            self._steps = steps
        # A leader of a later term may have been behind the time that this clock was set to.
        if term > self._term or store.stamp - now > self._offset:
            self._offset, self._term = store.stamp - now, max(term, self._term)

    def reading(self, now: float) -> ClockReading:
        """Return the time for another manager."""
        return (
            ClockReading(self._term, self.at(now) - self._steps) if self.is_set else ClockReading()
        )

    def set(self, reading: ClockReading, now: float) -> None:
        """Take over another manager's time, unless this clock already follows a later leader."""
        if reading.term and reading.term >= self._term:
            self._offset = reading.time + self._steps - now
            self._term, self.is_set = reading.term, True

    def lead(self, store: Store, term: int, now: float) -> None:
        """Become the source of cluster time for ``term``."""
        self._offset, self._term = max(self._offset, store.stamp - now), term
        self.is_set = True

    def skip(self, seconds: float) -> None:
        """Move forward by time that has passed while no manager ran."""
        self._offset += seconds

    def set_wall_clock(self, wall: float, now: float) -> None:
        """Record the wall-clock time at monotonic ``now``."""
        self.wall_ahead: float = wall - now

    def wall(self, at: float) -> float:
        """Return the wall clock's time at a moment of cluster time."""
        return self.monotonic(at) + self.wall_ahead

    def monotonic_at(self, wall: float) -> float:
        """Return the monotonic time at which the wall clock will show ``wall``."""
        return wall - self.wall_ahead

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
