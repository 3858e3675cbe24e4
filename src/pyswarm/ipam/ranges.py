"""A set of integers, stored as disjoint, sorted, half-open ranges.

It is the free list of a pool. A range takes the same memory whatever its size, so 16 million unused
subnets cost as much as one, and a search for the lowest free one skips everything leased. Adding
and removing bisect flat lists of integers, whose tails move by ``memmove``.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator


class Ranges:
    """Integers as ranges ``[low, high)``; adjacent ranges are merged."""

    __slots__ = ("_highs", "_lows")

    def __init__(self) -> None:
        self._lows: list[int] = []
        self._highs: list[int] = []

    def add(self, low: int, high: int) -> None:
        """Add all of ``[low, high)``; some may be in the set already."""
        if low >= high:
            return
        lows, highs = self._lows, self._highs
        first = bisect_left(highs, low)  # the first range that ends at or after low
        after = bisect_right(lows, high)  # one past the last that starts at or before high
        if first < after:
            low = min(low, lows[first])
            high = max(high, highs[after - 1])
        lows[first:after] = (low,)
        highs[first:after] = (high,)

    def remove(self, low: int, high: int) -> None:
        """Remove all of ``[low, high)``; some may not be in the set."""
        if low >= high:
            return
        lows, highs = self._lows, self._highs
        first = bisect_right(highs, low)  # the first range that ends after low
        after = bisect_left(lows, high)  # one past the last that starts before high
        if first >= after:
            return
        if first + 1 == after and lows[first] == low and highs[first] > high:
            lows[first] = high  # the common case: the start of a range is removed
            return
        keep_lows = [lows[first]] if lows[first] < low else []
        keep_highs = [low] if keep_lows else []
        if highs[after - 1] > high:
            keep_lows.append(high)
            keep_highs.append(highs[after - 1])
        lows[first:after] = keep_lows
        highs[first:after] = keep_highs

    def lowest(self, low: int, high: int) -> int | None:
        """Return the lowest member in ``[low, high)``; None if there is none."""
        at = bisect_right(self._highs, low)
        if at == len(self._lows):
            return None
        member = max(self._lows[at], low)
        return member if member < high else None

    def highest(self, low: int, high: int) -> int | None:
        """Return the highest member in ``[low, high)``; None if there is none."""
        at = bisect_left(self._lows, high) - 1
        if at < 0:
            return None
        member = min(self._highs[at], high) - 1
        return member if member >= low else None

    def __iter__(self) -> Iterator[tuple[int, int]]:
        return zip(self._lows, self._highs, strict=True)

    def count(self) -> int:
        return sum(self._highs) - sum(self._lows)

    def __repr__(self) -> str:
        return f"<Ranges {' '.join(f'{low}-{high - 1}' for low, high in self)}>"
