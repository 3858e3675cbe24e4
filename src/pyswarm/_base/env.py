"""Protocols for the outside world: clocks, randomness and entropy, which callers pass as arguments.

Nothing here reads a clock. Only :func:`system_entropy` uses the operating system, for packages that
are used alone.
"""

import hashlib
from collections.abc import Callable, MutableSequence, Sequence
from random import Random
from typing import Protocol, TypeVar

from pyswarm._base.exports import exported_by

T = TypeVar("T")

Entropy = Callable[[int], bytes]
"""``entropy(n)`` returns ``n`` unpredictable bytes, for keys, tokens and nonces; ids do not need
it."""


def system_entropy(size: int) -> bytes:
    """Return ``size`` bytes from the operating system."""
    import os

    return os.urandom(size)


class Clock(Protocol):
    """A monotonic clock and a wall clock."""

    def monotonic(self) -> float:
        """Return the seconds since an arbitrary start, for deadlines; they never go back."""
        ...

    def realtime(self) -> float:
        """Return the Unix time in seconds, for certificates and the start of cluster time."""
        ...


@exported_by("pyswarm.raft")
class Rng:
    """Seeded randomness that can be split by name.

    ``rng.child("raft")`` returns an independent stream, so that a new draw in one component changes
    no other. Only ``random()`` and ``getrandbits()`` of Python's generator are used, because Python
    guarantees their sequence.
    """

    __slots__ = ("_random", "_seed")

    def __init__(self, seed: int | str | bytes) -> None:
        if isinstance(seed, int):
            seed = b"i" + str(seed).encode()
        elif isinstance(seed, str):
            seed = b"s" + seed.encode()
        self._seed = hashlib.sha256(seed).digest()
        self._random: Random | None = (
            None  # created on first use, since most streams are only split
        )

    def _create_generator(self) -> Random:
        self._random = Random(int.from_bytes(self._seed, "big"))
        return self._random

    def child(self, name: str | int) -> Rng:
        """Return an independent stream, determined by the seed and the name alone."""
        return Rng(b"c" + self._seed + str(name).encode())

    def random(self) -> float:
        """Return a uniform number in [0, 1)."""
        return (self._random or self._create_generator()).random()

    def getrandbits(self, bits: int) -> int:
        """Return a uniform integer of ``bits`` bits."""
        return (self._random or self._create_generator()).getrandbits(bits)

    def below(self, bound: int) -> int:
        """Return a uniform integer in [0, bound)."""
        assert bound > 0
        bits = bound.bit_length()
        while (number := self.getrandbits(bits)) >= bound:
            pass
        return number

    def uniform(self, low: float, high: float) -> float:
        """Return a uniform number in [low, high)."""
        return low + (high - low) * (self._random or self._create_generator()).random()

    def chance(self, probability: float) -> bool:
        """Return True with the given probability."""
        return (self._random or self._create_generator()).random() < probability

    def choice(self, items: Sequence[T]) -> T:
        """Return one of ``items`` (not empty)."""
        return items[self.below(len(items))]

    def shuffle(self, items: MutableSequence[T]) -> None:
        """Shuffle ``items`` in place (Fisher-Yates)."""
        for last in range(len(items) - 1, 0, -1):
            other = self.below(last + 1)
            items[last], items[other] = items[other], items[last]

    def bytes(self, size: int) -> bytes:
        """Return ``size`` bytes; reproducible, so never for secrets outside a simulation."""
        return self.getrandbits(size * 8).to_bytes(size, "big") if size else b""

    def __repr__(self) -> str:
        return f"<Rng {self._seed[:4].hex()}>"
