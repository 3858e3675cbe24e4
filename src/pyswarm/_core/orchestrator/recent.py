"""Tracks the most recently allocated address or port, where the search for a free one continues.

That position is not stored. It is derived from the newest remaining *holder* (an object that holds
an address or port), so every manager computes the same position. Holders are kept in a sorted list.
New holders nearly always sort last, and removed holders are skipped when a lookup reaches them.
"""

from bisect import insort
from typing import Generic, TypeVar

V = TypeVar("V")
Age = tuple[float, int, str, int, str]
"""The sort key of a holder: creation time, then kind, service, slot and id."""

_SLACK = 64
"""The list is rebuilt when its stale entries outnumber the live entries by more than this."""


class RecentHolders(Generic[V]):
    """Holders in order of creation, each with a value."""

    __slots__ = ("_holders", "_order")

    def __init__(self) -> None:
        self._holders: dict[str, tuple[Age, V]] = {}
        self._order: list[tuple[Age, str]] = []

    def set(self, holder: str, age: Age, value: V) -> None:
        before = self._holders.get(holder)
        self._holders[holder] = age, value
        if before is not None and before[0] == age:
            return
        insort(self._order, (age, holder))
        if len(self._order) > 2 * len(self._holders) + _SLACK:
            self._order = sorted((key, name) for name, (key, _) in self._holders.items())

    def drop(self, holder: str) -> None:
        self._holders.pop(holder, None)

    def last(self) -> V | None:
        """Return the value of the most recently created holder; None if there is none."""
        while self._order:
            age, holder = self._order[-1]
            if (known := self._holders.get(holder)) is not None and known[0] == age:
                return known[1]
            self._order.pop()
        return None
