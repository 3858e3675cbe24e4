"""An estimate of whether callers come one by one or at the same time.

Work for several callers together costs less for each: requests share a turn and a write to the
disk, and answers that leave together wake a client's process once. But waiting for the others takes
a round of the loop, which a single caller should not pay.
"""

from __future__ import annotations

RECENT_S = 0.005  # two callers within this time count as concurrent. A request takes less.

BURST_GAP_S = 0.00015  # two messages within this time are a burst. A commit takes longer.
BURST_MEMORY_S = 0.05  # how long another burst is expected, so that its first message waits too


class ConcurrencyHint:
    """Remembers the last caller, and when two last overlapped."""

    __slots__ = ("_came_at", "_last", "_met_at")

    def __init__(self) -> None:
        self._last: object = None
        self._came_at = self._met_at = float("-inf")

    def has(self, who: object, now: float) -> bool:
        """Record a call of ``who``; return whether there are other callers at this time."""
        if who != self._last and now < self._came_at + RECENT_S:
            self._met_at = now
        self._last, self._came_at = who, now
        return now < self._met_at + RECENT_S


class BurstHint:
    """Tells messages that come one by one from those that come in bursts."""

    __slots__ = ("_came_at", "_met_at")

    def __init__(self) -> None:
        self._came_at = self._met_at = float("-inf")

    def is_alone(self, now: float) -> bool:
        """Record a message; return whether no other one is likely to follow it at once."""
        if now < self._came_at + BURST_GAP_S:
            self._met_at = now
        self._came_at = now
        return now >= self._met_at + BURST_MEMORY_S
