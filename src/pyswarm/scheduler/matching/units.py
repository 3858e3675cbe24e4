"""The units of a generic resource on one node, and how much of each the tasks hold.

A node offers named units, or a number of units, which are then named "0", "1" and so on. A task
holds whole units or a share of one unit. A share goes to the fullest unit that has room for it,
which keeps as many units as possible whole.

A task may hold counted units without their names: it was stored before format 4, or the node has
too many units to name. It then reduces the number of free units, without holding a particular unit.

Counted units are interchangeable, so a task keeps its numbers when its node offers fewer, as long
as the count suffices. If a node goes from 4 GPUs to 2, its only task keeps running with unit "3".
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import islice

from pyswarm.model.resources import UNIT, GenericResource, Resources

NUMBERED_MAX = 256
"""The most units of a counted resource that are tracked individually. A larger count usually stands
for an amount, such as bandwidth, rather than devices, and listing each task's units would only
enlarge the Raft log."""

Free = int | tuple[str, ...]
"""The units of a generic resource that no task uses: a number, or their names in order."""


class Units:
    """One kind of generic resource on one node."""

    __slots__ = (
        *("kind", "names", "total", "held", "unnamed", "whole", "partly_free"),
        *("_positions", "_first_unused", "_shared", "_remainders"),
    )

    def __init__(self, kind: str, offered: Free) -> None:
        self.kind: str = kind
        self.names: tuple[str, ...] = offered if isinstance(offered, tuple) else ()
        self.total: int = len(offered) if isinstance(offered, tuple) else offered
        self.held: dict[str, int] = {}
        """The thousandths that tasks hold of each unit that is in use."""
        self.unnamed: int = 0
        self.whole: int = self.total
        """The number of units that no task uses."""
        self.partly_free: int = 0
        """The sum of :attr:`remainders`."""
        self._positions = {name: position for position, name in enumerate(self.names)}
        self._first_unused = 0  # all units before this position are in use
        self._shared: list[tuple[int, str]] = []  # the remainder and name of each unit, sorted
        self._remainders: tuple[int, ...] | None = ()

    @property
    def remainders(self) -> tuple[int, ...]:
        """The free thousandths of each partly used unit, smallest first."""
        if self._remainders is None:
            self._remainders = tuple([free for free, _ in self._shared])
        return self._remainders

    @property
    def largest_remainder(self) -> int:
        """The most thousandths that are free on a partly used unit."""
        return self._shared[-1][0] if self._shared else 0

    @property
    def free(self) -> Free:
        """The units that no task uses."""
        return tuple(self._unused()) if self.names else self.whole

    @property
    def largest_share(self) -> int:
        """The most thousandths that are free on one unit."""
        return UNIT if self.whole > 0 else self.largest_remainder

    def has(self, need: GenericResource) -> bool:
        """Return whether there is room for a reservation."""
        if not need.thousandths:
            return need.count <= self.whole
        return self.whole > 0 or need.thousandths <= self.largest_remainder

    def claim(self, need: GenericResource) -> GenericResource:
        """Choose the units for a reservation. The caller must have checked that it fits."""
        if need.thousandths:
            best = bisect_left(self._shared, (need.thousandths, ""))
            name = self._shared[best][1] if best < len(self._shared) else next(self._unused())
            return GenericResource(self.kind, names=(name,), thousandths=need.thousandths)
        if not self.names and self.total > NUMBERED_MAX:
            return GenericResource(self.kind, need.count)
        chosen = tuple(islice(self._unused(), max(need.count, 0)))
        if self.names:
            return GenericResource(self.kind, names=chosen)
        return GenericResource(self.kind, need.count, numbered=chosen)

    def can_hold(self, held: GenericResource) -> bool:
        """Return whether a task can keep what it was assigned, beside the tasks added so far."""
        if not held.names:
            return not self.names and held.count <= self.whole
        if not (self.names or held.thousandths) or not all(map(self._exists, held.names)):
            return False
        room = UNIT - (held.thousandths or UNIT)
        return all(
            self.held[name] <= room if name in self.held else self.whole > 0 for name in held.names
        )

    def hold(self, held: GenericResource, sign: int) -> None:
        """Add what a task was assigned, or remove it if ``sign`` is -1."""
        names = held.names
        if self.names:
            names = tuple(filter(self._exists, names))
        elif held.numbered:
            names = held.numbered
        elif not held.thousandths:
            self.unnamed += sign * (held.count or len(names))
            names = ()
        for name in names:
            before = self.held.get(name, 0)
            used = self.held[name] = before + sign * (held.thousandths or UNIT)
            if not used:
                del self.held[name]
            if self._exists(name):
                self._update_indexes(name, before, used)
        self.whole = self.total - self.unnamed - len(self.held)

    def _update_indexes(self, name: str, before: int, used: int) -> None:
        """Record that a unit's use has changed, without looking at the other units."""
        if 0 < before < UNIT:
            del self._shared[bisect_left(self._shared, (UNIT - before, name))]
            self.partly_free -= UNIT - before
            self._remainders = None
        if 0 < used < UNIT:
            insort(self._shared, (UNIT - used, name))
            self.partly_free += UNIT - used
            self._remainders = None
        if not used:
            position = self._positions[name] if self.names else int(name)
            self._first_unused = min(self._first_unused, position)
        while self._first_unused < self.total and self._name(self._first_unused) in self.held:
            self._first_unused += 1

    def _name(self, position: int) -> str:
        return self.names[position] if self.names else str(position)

    def _unused(self) -> Iterator[str]:
        names = map(self._name, range(self._first_unused, self.total))
        return (name for name in names if name not in self.held)

    def _exists(self, name: str) -> bool:
        if self.names:
            return name in self._positions
        return name.isdecimal() and int(name) < self.total


def same_units(old: tuple[GenericResource, ...], new: tuple[GenericResource, ...]) -> bool:
    """Return whether two assignments are equal, including the numbers of their counted units."""
    return old == new and all(a.numbered == b.numbered for a, b in zip(old, new, strict=True))


def units_of(resources: Resources) -> dict[str, Units]:
    """Return the units that a node offers by kind, with none in use."""
    free: dict[str, Free] = {}
    for resource in resources.generic:
        known = free.get(resource.kind)
        if resource.names:
            names = known if isinstance(known, tuple) else ()
            free[resource.kind] = tuple(dict.fromkeys(names + resource.names))
        elif not isinstance(known, tuple):
            free[resource.kind] = (known or 0) + resource.count
    return {kind: Units(kind, offered) for kind, offered in free.items()}
