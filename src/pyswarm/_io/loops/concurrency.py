"""Estimates whether calls arrive one at a time or concurrently.

Batching lowers the cost per caller: requests share a turn and a disk write, and responses that are
sent together wake a client's process only once. But waiting for a batch takes an iteration of the
event loop, which a single caller should not pay for.
"""

RECENT_S = 0.005  # two callers within this time count as concurrent. A request takes less.

BURST_GAP_S = 0.00015  # two messages within this time are a burst. A commit takes longer.
BURST_MEMORY_S = 0.05  # how long another burst is expected, so that its first message waits too


class ConcurrencyHint:
    """Remembers the last caller, and when two last overlapped."""

    __slots__ = ("_last_caller", "_last_overlap_at", "_last_seen_at")

    def __init__(self) -> None:
        self._last_caller: object = None
        self._last_seen_at = self._last_overlap_at = float("-inf")

    def has(self, caller: object, now: float) -> bool:
        """Record a call of ``caller``; return whether there are other callers at this time.

        Callers that are answered together also return together, however long their batch took. The
        first call after an overlap therefore counts as concurrent too.
        """
        follows_overlap = self._last_caller is not None and (
            self._last_overlap_at == self._last_seen_at
        )
        if caller != self._last_caller and now < self._last_seen_at + RECENT_S:
            self._last_overlap_at = now
        self._last_caller, self._last_seen_at = caller, now
        return follows_overlap or now < self._last_overlap_at + RECENT_S


class BurstHint:
    """Distinguishes single messages from bursts."""

    __slots__ = ("_last_overlap_at", "_last_seen_at")

    def __init__(self) -> None:
        self._last_seen_at = self._last_overlap_at = float("-inf")

    def is_alone(self, now: float) -> bool:
        """Record a message; return whether no other one is likely to follow it at once."""
        if now < self._last_seen_at + BURST_GAP_S:
            self._last_overlap_at = now
        self._last_seen_at = now
        return now >= self._last_overlap_at + BURST_MEMORY_S
