"""Checks whether the history of a register is linearizable.

Several clients read and write one register at the same time. Each operation has a beginning and, if
its outcome is known, an end. The history is linearizable if each operation can be given one moment
between its beginning and its end so that every read returns the value written last (Herlihy and
Wing, 1990). An operation of unknown outcome may have its moment at any later time, or never.

The search is Wing and Gong's with Lowe's memoization: take an operation that began before every
other pending operation ended, check that it agrees with the register's value, and continue; never
visit the same state (operations taken, value) twice.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf

import attrs

__all__ = ["Operation", "is_linearizable", "next_states"]


@attrs.frozen
class Operation:
    """One read or write as its client saw it."""

    kind: str
    """``"write"`` or ``"read"``."""
    value: object
    """What was written, or what the read returned."""
    begin: int
    end: int | None
    """When the operation ended, or None if its outcome is unknown. Leave out reads with an unknown
    outcome, because they prove nothing."""


def is_linearizable(history: Sequence[Operation], initial: object = None) -> bool:
    """Return whether ``history`` is linearizable."""
    operations = sorted(history, key=lambda operation: operation.begin)
    required = 0
    for position, operation in enumerate(operations):
        assert operation.kind in ("write", "read")
        if operation.end is not None:
            required |= 1 << position
    seen: set[tuple[int, object]] = set()
    stack: list[tuple[int, object]] = [(0, initial)]
    while stack:
        taken, value = stack.pop()
        if taken & required == required:
            return True
        if (taken, value) in seen:
            continue
        seen.add((taken, value))
        stack.extend(next_states(operations, taken, value))
    return False


def next_states(
    operations: Sequence[Operation], taken: int, value: object
) -> list[tuple[int, object]]:
    """Return the states after each operation that began before any pending operation ended."""
    states: list[tuple[int, object]] = []
    first_end = inf
    for position, operation in enumerate(operations):
        if operation.begin > first_end:
            break
        if taken >> position & 1:
            continue
        if operation.end is not None:
            first_end = min(first_end, operation.end)
        if operation.kind == "write":
            states.append((taken | 1 << position, operation.value))
        elif operation.value == value:
            # A read that fits now changes nothing: it is always right to take it at once.
            return [(taken | 1 << position, value)]
    states.reverse()
    return states
