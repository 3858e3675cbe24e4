"""The named random decisions of a history, which shrinking can leave out one by one."""

from __future__ import annotations

from collections.abc import Collection

from pyswarm._base.env import Rng


class Decisions:
    """The random decisions of one history.

    Each decision, such as ``crash-3``, has its own name and randomness, so one decision can be left
    out while the other decisions stay the same. :mod:`~simulator.shrinking` relies on that.
    """

    def __init__(self, rng: Rng) -> None:
        self._rng = rng
        # The names of the decisions to take; None means all.
        self.only: Collection[str] | None = None
        self._numbers: dict[str, int] = {}
        self.taken: list[str] = []

    def take(self, kind: str) -> Rng | None:
        """Return the next decision's own randomness, or None if it is left out."""
        number = self._numbers[kind] = self._numbers.get(kind, 0) + 1
        name = f"{kind}-{number}"
        if self.only is not None and name not in self.only:
            return None
        self.taken.append(name)
        return self._rng.child(name)
