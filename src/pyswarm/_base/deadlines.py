"""A timer queue: one deadline for each key, the earliest first.

The queue is a heap with lazy deletion: a deadline that moved or was dropped leaves a stale entry,
which is skipped later. Keys due at the same moment come in key order, regardless of when their
deadlines were set.
"""

from heapq import heapify, heappop, heappush
from typing import Generic, TypeVar

K = TypeVar("K", str, tuple[int, str])

_SLACK = 64
"""The heap is rebuilt when its stale entries outnumber the live entries by more than this."""


class Deadlines(Generic[K]):
    """Keys, each with the time at which it is due."""

    __slots__ = ("_at", "_heap")

    def __init__(self) -> None:
        self._at: dict[K, float] = {}
        self._heap: list[tuple[float, K]] = []

    def set(self, key: K, at: float) -> None:
        if self._at.get(key) == at:
            return
        self._at[key] = at
        heappush(self._heap, (at, key))
        if len(self._heap) > 2 * len(self._at) + _SLACK:
            self._heap = [(when, other) for other, when in self._at.items()]
            heapify(self._heap)

    def advance(self, key: K, at: float) -> None:
        """Move the deadline of a known key to ``at``, if that is earlier."""
        if at < self._at[key]:
            self.set(key, at)

    def discard(self, key: K) -> None:
        self._at.pop(key, None)

    def pop_due(self, now: float, most: int | None = None) -> list[K]:
        """Remove and return at most ``most`` keys that are due by ``now``, earliest first."""
        due: list[K] = []
        while self._heap and len(due) != most and (at := self.next()) is not None and at <= now:
            _, key = heappop(self._heap)
            del self._at[key]
            due.append(key)
        return due

    def next(self) -> float | None:
        """Return the earliest deadline; None if there is none."""
        while self._heap:
            at, key = self._heap[0]
            if self._at.get(key) == at:
                return at
            heappop(self._heap)
        return None

    def __contains__(self, key: K) -> bool:
        return key in self._at

    def __len__(self) -> int:
        return len(self._at)
