"""Measures what else tasks need when they use a generic resource, such as a GPU.

For the placed tasks, it records the CPUs and memory that they need per unit of the resource, and
the nodes that their constraints require.

The figures are rounded to their leading binary digits. They then change rarely, which lets the
scheduler keep the scores that depend on them. They are derived from the placed tasks alone, so a
plan, a swarm and its next leader all arrive at the same figures.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from itertools import product

from pyswarm.model.objects import Task
from pyswarm.model.resources import UNIT
from pyswarm.scheduler.matching.constraint import parse_all
from pyswarm.scheduler.matching.node import NodeInfo

SIGNIFICANT_BITS = 3  # an average is off by at most an eighth
# The fixed-point scale of the demand per unit. Integers keep the sums exact.
PRESSURE_SCALE = 1 << 32

Typical = tuple[int, int, int]
"""An amount of a generic resource in thousandths of a unit, followed by the nano-CPUs and the bytes
of memory that tasks need along with that amount."""

Requirement = tuple[str, tuple[str, ...]]  # a kind of generic resource, and constraints


def _rounded(number: int, bits: int) -> int:
    """Round a number to its leading ``bits`` binary digits."""
    dropped = number.bit_length() - bits
    return number if dropped <= 0 else (number + (1 << dropped - 1)) >> dropped << dropped


class Demand:
    """Averages over the tasks that hold generic resources."""

    __slots__ = ("typical", "key", "_totals", "_nodes", "_required", "_supply", "_scarce")

    def __init__(self, nodes: Mapping[str, NodeInfo] | None = None) -> None:
        self.typical: dict[str, Typical] = {}
        """The typical need for each kind. Its amount is roughly that of an average task, and at
        least one unit."""
        self.key: tuple[tuple[str, Typical], ...] = ()
        """The same as ``typical``, as a key for caches."""
        # By kind: the number of tasks, and their total thousandths, nano-CPUs and bytes.
        self._totals: dict[str, tuple[int, int, int, int]] = {}
        self._nodes = {} if nodes is None else nodes
        self._required: Counter[Requirement] = Counter()  # the thousandths that tasks hold
        self._supply: dict[Requirement, Counter[int]] = {}  # the units of matching node classes
        self._scarce: frozenset[int] | None = frozenset()

    @property
    def scarce(self) -> frozenset[int]:
        """The ids of the node classes whose units are in above-average demand by tasks with
        constraints. A task's demand is divided equally among all the units that it may use."""
        if self._scarce is None:
            pressures: Counter[tuple[str, int]] = Counter()
            averages: Counter[str] = Counter()
            for (kind, constraints), amount in self._required.items():
                supply = self._supply_of(kind, constraints)
                if 0 < supply.total() < (total := self._supply_of(kind, ()).total()):
                    weight = PRESSURE_SCALE * _rounded(amount, SIGNIFICANT_BITS)
                    averages[kind] += weight // total
                    pressures.update(
                        dict.fromkeys(product([kind], supply), weight // supply.total())
                    )
            self._scarce = frozenset(
                [id for (kind, id), pressure in pressures.items() if pressure > averages[kind]]
            )
        return self._scarce

    def _supply_of(self, kind: str, constraints: tuple[str, ...]) -> Counter[int]:
        """Return the number of units of a kind in each node class that meets the constraints."""
        if (supply := self._supply.get((kind, constraints))) is None:
            supply = self._supply[kind, constraints] = Counter()
            parsed = parse_all(constraints) or ()
            tests = [c for c in parsed if not (c.names_nodes or c.names_neighbours)]
            matches: dict[int, bool] = {}
            for info in self._nodes.values():
                if kind in info.units:
                    if info.class_id not in matches:
                        matches[info.class_id] = all(test.matches(info.node) for test in tests)
                    if matches[info.class_id]:
                        supply[info.class_id] += info.units[kind].total
        return supply

    def forget_nodes(self) -> None:
        """Note that a node was added, changed or removed."""
        self._supply.clear()
        self._scarce = None

    def _require(self, requirement: Requirement, amount: int) -> None:
        before = self._required[requirement]
        self._required[requirement] = before + amount
        if not before + amount:
            del self._required[requirement]
            self._supply.pop(requirement, None)
        if _rounded(before, SIGNIFICANT_BITS) != _rounded(before + amount, SIGNIFICANT_BITS):
            self._scarce = None

    def count(self, task: Task, sign: int) -> None:
        """Add a task, or remove it if ``sign`` is -1."""
        reserved = task.spec.resources.reservations
        for held in task.assigned_generic:
            if held.amount <= 0:
                continue
            if constraints := task.spec.placement.constraints:
                self._require((held.kind, constraints), sign * held.amount)
            tasks, amount, cpus, memory = self._totals.pop(held.kind, (0, 0, 0, 0))
            tasks += sign
            amount += sign * held.amount
            cpus += sign * reserved.nano_cpus
            memory += sign * reserved.memory_bytes
            if not tasks:
                del self.typical[held.kind]
                continue
            self._totals[held.kind] = (tasks, amount, cpus, memory)
            size = UNIT * _rounded(max(1, amount // (tasks * UNIT)), 1)
            self.typical[held.kind] = (
                size,
                _rounded(cpus * size // amount, SIGNIFICANT_BITS),
                _rounded(memory * size // amount, SIGNIFICANT_BITS),
            )
        self.key = tuple(sorted(self.typical.items()))
