"""Lets a leader pause in the middle of a search over many nodes.

Such a search is a generator. Wherever it can pause, it yields the work that it has just done, in
units of one node's check by the built-in filters. Nothing changes during a pause, so pausing
changes no decision.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice
from typing import TypeVar

T = TypeVar("T")

Steps = Generator[int, None, T]

FILTER_WORK = 2  # asking the custom filters about a node
RESCORE_WORK = 2  # updating a node's entry in a cached ranking
TREE_WORK = 3  # the same in a tree
SCORE_WORK = 4  # checking and scoring a node
COPY_WORK = 4  # copying a node, without its tasks
VICTIM_WORK = 2  # trying whether one task must end
TASK_WORK = 4  # reporting or parking a task
GROUP_WORK = 4  # beginning a group's turn, or comparing its reason
DECISION_WORK = 4
SORTED_PER_UNIT = 4  # cached answers that are sorted in one unit of work
GLANCES_PER_UNIT = 8  # tasks of which one field is read in one unit of work

BATCH_NODES = 32
CORRECTIONS_MAX = 128


class Interrupted(Exception):
    """The search for the top of a lazy heap has done its share of work. The heap is valid, and the
    same call continues the search."""


class Corrections:
    """Counts the corrected entries of lazy heaps. A search usually corrects one or two, which is
    too little work to pay for a generator, but it can meet an outdated entry for every node."""

    __slots__ = ("_count",)

    def __init__(self) -> None:
        self._count = 0

    def count(self) -> None:
        self._count += 1
        if not self._count % CORRECTIONS_MAX:
            raise Interrupted


def resumed(search: Callable[[], T]) -> Steps[T]:
    """Return the result of a search, with a pause wherever it is :class:`Interrupted`."""
    while True:
        try:
            return search()
        except Interrupted:
            pass
        yield CORRECTIONS_MAX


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
