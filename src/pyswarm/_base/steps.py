"""Long computations as generators, so that their driver can do other work in between.

A manager sends no heartbeat while it computes. A query whose cost grows with the swarm therefore
yields after each piece of work: the number of objects that it has handled, or None for one. It can
also yield a function, which the driver may call in a thread; see :func:`compute`.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice
from typing import TypeAlias, TypeVar, TypeVarTuple

T = TypeVar("T")
R = TypeVar("R")
Ts = TypeVarTuple("Ts")

Steps: TypeAlias = Generator[int | Callable[[], None] | None, None, T]

STEP_OBJECTS = 500
"""The driver pauses after this many objects, which take 1 to 10 ms."""

COPYING = -1
"""A step after which the query builds a structure as large as the swarm, such as a scheduler. The
driver lets only a few such queries proceed at once."""

SERVICE_COST = 10  # examining a service takes as long as this many of its tasks


def finish(steps: Steps[T]) -> T:
    """Run all steps without a pause, and return their result."""
    while True:
        try:
            step = next(steps)
        except StopIteration as end:
            result: T = end.value
            return result
        if callable(step):
            step()


def begin(steps: Steps[T]) -> tuple[T] | Steps[T]:
    """Run the first step. Return the result in a tuple if that was all, or else the other steps."""
    objects, is_copying = 0, False
    while True:
        try:
            step = next(steps)
        except StopIteration as end:
            return (end.value,)
        is_copying |= step == COPYING
        if callable(step) or (objects := objects + (step or 1)) >= STEP_OBJECTS:
            return _resume(is_copying, step if callable(step) else objects, steps)


def _resume(is_copying: bool, step: int | Callable[[], None], steps: Steps[T]) -> Steps[T]:
    if is_copying:
        yield COPYING
    yield step
    return (yield from steps)


def compute(objects: int, function: Callable[[*Ts], T], *args: *Ts) -> Steps[T]:
    """Return ``function(*args)``, which handles this many objects and cannot pause. If that is more
    than one step, it may run in another thread. It must therefore read only immutable values and
    views of a store, and must call no function of the application."""
    results: list[T] = []
    if objects > STEP_OBJECTS:
        yield lambda: results.append(function(*args))
    else:
        results.append(function(*args))
    yield objects
    return results.pop()


def select(accepts: Callable[[T], object], items: Iterable[T]) -> Steps[list[T]]:
    """Return ``list(filter(accepts, items))``."""
    selected: list[T] = []
    for batch in batches(items):
        selected += filter(accepts, batch)
        yield len(batch)
    return selected


def convert(function: Callable[[T], R], items: Iterable[T], cost: int = 1) -> Steps[list[R]]:
    """Return ``list(map(function, items))``. Each item takes as long as ``cost`` objects."""
    converted: list[R] = []
    for batch in batches(items, cost):
        converted += map(function, batch)
        yield cost * len(batch)
    return converted


def batches(items: Iterable[T], cost: int = 1) -> Iterator[list[T]]:
    """Split the items into lists of one step each."""
    remaining = iter(items)
    while batch := list(islice(remaining, STEP_OBJECTS // cost)):
        yield batch
