"""Lets a leader pause in the middle of a search over many nodes.

Such a search is a generator. Wherever it can pause, it yields the work that it has just done, in
units of one node's check by the built-in filters. Nothing changes during a pause, so pausing
changes no decision.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator
from itertools import islice
from typing import TypeVar

T = TypeVar("T")

Steps = Generator[int, None, T]

BATCH_NODES = 32


def batches(items: Iterable[T]) -> Iterator[list[T]]:
    """Divide nodes that are checked so quickly that yielding after each would be noticeable."""
    rest = iter(items)
    while batch := list(islice(rest, BATCH_NODES)):
        yield batch


def finish(steps: Steps[T]) -> T:
    """Run a search without pausing, and return its result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result
