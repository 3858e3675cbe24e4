"""Keeps a task that waits for a device or a host port from blocking idle CPUs and memory.

The task cannot start before a holder of that device has ended, and it then *inherits* the holder's
CPUs and memory. It is unknown which holder ends first, so only the least that any of them would
free counts. The task therefore starts no later than if it had reserved everything.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import NamedTuple

import attrs

from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.model.resources import UNIT
from pyswarm.scheduler.matching.node import NodeInfo, host_ports, queued_on
from pyswarm.scheduler.matching.reservation import Holder, Reservation, resources_of


class Shortage(NamedTuple):
    """How much of a device or port must become free, and how much of it each donor holds."""

    missing: int
    held: list[tuple[Task, int]]

    def least_freed(self, resource: str) -> int:
        """Return a lower bound for what ending this shortage frees of another resource."""
        sizes: list[tuple[int, int]] = sorted(
            (getattr(resources_of(task), resource), amount) for task, amount in self.held
        )
        fewest_tasks = -(-self.missing // max(amount for _, amount in sizes))
        by_count = sum(size for size, _ in sizes[:fewest_tasks])
        return max(by_count, min(size * self.missing // amount for size, amount in sizes))


def less_inherited(
    reservation: Reservation, info: NodeInfo, may_end: Callable[[Task], bool]
) -> Reservation:
    """Return a reservation that is about to be put on a node, without what its owner inherits."""
    reservation = reservation.in_full()
    shortages = [one for one in _shortages(reservation, info, may_end) if one.held]
    if not shortages:
        return reservation
    remaining = {}
    for name in ("nano_cpus", "memory_bytes"):
        promised = sum(
            getattr(resources_of(earlier.owner), name) - getattr(earlier.resources, name)
            for earlier in queued_on(info)
        )
        inherited = max(0, max(shortage.least_freed(name) for shortage in shortages) - promised)
        remaining[name] = max(0, getattr(reservation.resources, name) - inherited)
    donors = tuple(task.id for shortage in shortages for task, _ in shortage.held)
    return attrs.evolve(
        reservation, resources=replace(reservation.resources, **remaining), donors=donors
    )


def _shortages(
    reservation: Reservation, info: NodeInfo, may_end: Callable[[Task], bool]
) -> Iterator[Shortage]:
    tasks = info.tasks.values()
    for port in host_ports(reservation):
        yield Shortage(1, [(task, 1) for task in tasks if port in host_ports(task)])
    for need in reservation.resources.generic:
        if (units := info.units.get(need.kind)) is None or units.has(need):
            continue
        held = [(task, amount) for task in tasks if (amount := _amount(task, need.kind)) > 0]
        reserved = sum(_amount(one, need.kind) for one in (*queued_on(info), reservation))
        missing = sum(amount for _, amount in held) + reserved - units.total * UNIT
        # Enough may be free in total, but divided among several units.
        yield Shortage(max(missing, 1), [(task, amount) for task, amount in held if may_end(task)])


def _amount(holder: Holder, kind: str) -> int:
    return sum(held.amount for held in holder.assigned_generic if held.kind == kind)
