"""The units of a generic resource on one node, and how much of each the tasks hold.

A node offers named units, or a number of units, which are then named "0", "1" and so on. A task
holds whole units or a share of one unit. A share goes to the fullest unit that has room for it,
which keeps as many units as possible whole.

A task may hold counted units without their names: an earlier release assigned it, or the node has
too many units to name. It then reduces the number of free units, without holding a particular unit.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from pyswarm.model.resources import UNIT, GenericResource, Resources

NUMBERED_MAX = 256
"""A node that counts more units offers an amount, such as bandwidth, rather than devices. Listing
the whole units that each task holds would only fill the log."""

Free = int | tuple[str, ...]
"""The units of a generic resource that no task uses: a number, or their names in order."""


class Units:
    """One kind of generic resource on one node."""

    __slots__ = ("kind", "names", "total", "held", "unnamed", "whole", "remainders")

    def __init__(self, kind: str, offered: Free) -> None:
        self.kind: str = kind
        self.names: tuple[str, ...] = offered if isinstance(offered, tuple) else ()
        self.total: int = len(offered) if isinstance(offered, tuple) else offered
        self.held: dict[str, int] = {}
        """The thousandths that tasks hold of each unit that is in use."""
        self.unnamed: int = 0
        self.whole: int = self.total
        """The number of units that no task uses."""
        self.remainders: tuple[int, ...] = ()
        """The free thousandths of each partly used unit, smallest first."""

    @property
    def free(self) -> Free:
        """The units that no task uses."""
        return tuple(self._unused()) if self.names else self.whole

    @property
    def largest_share(self) -> int:
        """The most thousandths that are free on one unit."""
        return UNIT if self.whole > 0 else max(self.remainders, default=0)

    def has(self, need: GenericResource) -> bool:
        """Return whether there is room for a reservation."""
        if not need.thousandths:
            return need.count <= self.whole
        return self.whole > 0 or (bool(self.remainders) and need.thousandths <= self.remainders[-1])

    def claim(self, need: GenericResource) -> GenericResource:
        """Choose the units for a reservation. The caller must have checked that it fits."""
        if need.thousandths:
            shared = ((free, name) for free, name in self._shared() if free >= need.thousandths)
            name = best[1] if (best := min(shared, default=None)) else next(self._unused())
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
            self.held[name] = self.held.get(name, 0) + sign * (held.thousandths or UNIT)
            if not self.held[name]:
                del self.held[name]
        self.whole = self.total - self.unnamed - len(self.held)
        if held.thousandths or self.remainders:
            self.remainders = tuple(sorted(free for free, _ in self._shared()))

    def _shared(self) -> Iterator[tuple[int, str]]:
        for name, used in self.held.items():
            if used < UNIT and self._exists(name):
                yield UNIT - used, name

    def _unused(self) -> Iterator[str]:
        return (name for name in self.names or map(str, range(self.total)) if name not in self.held)

    def _exists(self, name: str) -> bool:
        if self.names:
            return name in self.names
        return name.isdecimal() and int(name) < self.total


def same_units(old: tuple[GenericResource, ...], new: tuple[GenericResource, ...]) -> bool:
    """Return whether two assignments are equal, including the numbers of their counted units."""
    return old == new and all(a.numbered == b.numbered for a, b in zip(old, new, strict=True))


def offered_resources(resources: Resources) -> dict[str, Free]:
    """Return a node's generic resources by kind."""
    free: dict[str, Free] = {}
    for resource in resources.generic:
        known = free.get(resource.kind)
        if resource.names:
            names = known if isinstance(known, tuple) else ()
            free[resource.kind] = tuple(dict.fromkeys(names + resource.names))
        elif not isinstance(known, tuple):
            free[resource.kind] = (known or 0) + resource.count
    return free


def units_of(resources: Resources) -> dict[str, Units]:
    """Return the units that a node offers by kind, with none in use."""
    return {kind: Units(kind, free) for kind, free in offered_resources(resources).items()}
