"""Serial allocation: numbers are handed out in ascending order, and freed numbers are reused late.

As in Swarm, this applies to addresses, dynamic ports and VXLAN ids. The search for a free number
starts after the last one allocated, and wraps at the end. So a freed number gets a new holder as
late as possible, when few peers still have outdated information about it.

Allocated numbers are bits in integers of 1,024 bits, in a dictionary by chunk. An unused chunk
takes no memory, so a /8 or an IPv6 /64 costs nothing until it is used, and 100,000 addresses take
some tens of kilobytes. The chunks with free numbers are :class:`Ranges`, so full chunks are skipped
at once, and a search reads at most two chunks before it wraps. As in Docker, allocating a
particular number does not move the position of the search.
"""

from __future__ import annotations

from collections.abc import Iterator

from .journal import Journal
from .ranges import Ranges

CHUNK = 1024  # bits in a chunk. An operation copies 128 bytes, and a full /16 has 64 chunks.
_FULL = (1 << CHUNK) - 1


class Serial:
    """Allocates the numbers of a window ``[low, high)`` serially, and any number on request."""

    __slots__ = ("_count", "_cursor", "_journal", "_open", "_taken", "available", "high", "low")

    def __init__(self, low: int, high: int, journal: Journal | None = None) -> None:
        assert 0 <= low <= high
        self.low: int = low
        self.high: int = high
        self._cursor = low
        self._count = 0
        self.available: int = high - low  # the free numbers in the window
        self._taken: dict[int, int] = {}
        self._open = Ranges()  # the chunks of the window with free numbers
        self._open.add(low // CHUNK, -(-high // CHUNK))
        self._journal = journal if journal is not None else Journal()

    @property
    def cursor(self) -> int:
        """The position at which the next search starts."""
        return self._cursor

    @cursor.setter
    def cursor(self, number: int) -> None:
        self._journal.note(self._set_cursor, self._cursor)
        self._set_cursor(number)

    def _set_cursor(self, number: int) -> None:
        self._cursor = number if self.low <= number < self.high else self.low

    def take_next(self) -> int | None:
        """Allocate the next free number from the cursor on, wrapping; None if there is none."""
        free_number = self._find(self._cursor, self.high)
        if free_number is None:
            free_number = self._find(self.low, self._cursor)
            if free_number is None:
                return None
        self._set(free_number)
        self._journal.note(self._untake_next, free_number, self._cursor)
        self._set_cursor(free_number + 1)
        return free_number

    def take(self, number: int) -> bool:
        """Allocate this number, inside the window or not; False if it is allocated already."""
        if number in self:
            return False
        self._set(number)
        self._journal.note(self._clear, number)
        return True

    def release(self, number: int) -> bool:
        """Free a number; False if it was not allocated."""
        if number not in self:
            return False
        self._clear(number)
        self._journal.note(self._set, number)
        return True

    def __contains__(self, number: int) -> bool:
        return bool(self._taken.get(number // CHUNK, 0) >> number % CHUNK & 1)

    def __iter__(self) -> Iterator[int]:
        """Yield the allocated numbers in ascending order."""
        for chunk, bits in sorted(self._taken.items()):
            while bits:
                lowest = bits & -bits
                yield chunk * CHUNK + lowest.bit_length() - 1
                bits ^= lowest

    def __len__(self) -> int:
        return self._count

    def _find(self, low: int, high: int) -> int | None:
        """Return the lowest free number in ``[low, high)``, which lies in the window."""
        chunk, offset = divmod(low, CHUNK)
        free = ~self._taken.get(chunk, 0) >> offset  # all bits above the chunk are 1
        free_number = low + (free & -free).bit_length() - 1
        if free_number >= (chunk + 1) * CHUNK:
            later = self._open.lowest(chunk + 1, -(-high // CHUNK))
            if later is None:
                return None
            free = ~self._taken.get(later, 0)
            free_number = later * CHUNK + (free & -free).bit_length() - 1
        return free_number if free_number < high else None

    def _set(self, number: int) -> None:
        chunk, offset = divmod(number, CHUNK)
        bits = self._taken.get(chunk, 0) | 1 << offset
        self._taken[chunk] = bits
        self._count += 1
        self.available -= self.low <= number < self.high
        if bits == _FULL:
            self._open.remove(chunk, chunk + 1)

    def _clear(self, number: int) -> None:
        chunk, offset = divmod(number, CHUNK)
        before = self._taken[chunk]
        bits = before & ~(1 << offset)
        if bits:
            self._taken[chunk] = bits
        else:
            del self._taken[chunk]
        self._count -= 1
        self.available += self.low <= number < self.high
        if before == _FULL and self.low // CHUNK <= chunk < -(-self.high // CHUNK):
            self._open.add(chunk, chunk + 1)

    def _untake_next(self, number: int, cursor: int) -> None:
        self._clear(number)
        self._cursor = cursor
