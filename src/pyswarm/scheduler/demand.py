"""The CPUs and memory that the tasks on the nodes need for each unit of a generic resource.

The averages are rounded to their leading binary digits. They then change rarely, which lets the
scheduler keep the scores that depend on them. They are derived from the placed tasks alone, so a
plan, a swarm and its next leader all arrive at the same ones.
"""

from __future__ import annotations

from pyswarm.model.objects import Task
from pyswarm.model.resources import UNIT

SIGNIFICANT_BITS = 3  # an average is off by at most an eighth

Typical = tuple[int, int, int]
"""Thousandths of a generic resource, with the nano-CPUs and bytes that tasks need for as many."""


def _rounded(number: int, bits: int) -> int:
    dropped = number.bit_length() - bits
    return number if dropped <= 0 else (number + (1 << dropped - 1)) >> dropped << dropped


class Demand:
    """Averages over the tasks that hold generic resources."""

    __slots__ = ("typical", "key", "_totals")

    def __init__(self) -> None:
        self.typical: dict[str, Typical] = {}
        """By kind. The amount is about that of one task, and at least one unit."""
        self.key: tuple[tuple[str, Typical], ...] = ()
        """The same as ``typical``, as a key for caches."""
        self._totals: dict[str, tuple[int, int, int, int]] = {}

    def count(self, task: Task, sign: int) -> None:
        """Add a task, or remove it if ``sign`` is -1."""
        reserved = task.spec.resources.reservations
        for held in task.assigned_generic:
            if held.amount <= 0:
                continue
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
