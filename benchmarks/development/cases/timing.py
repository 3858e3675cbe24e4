"""A row of the table, and the clock that it uses."""

from __future__ import annotations

import gc
import resource
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from harness.processes import cpu_seconds

FACTOR = 10
FLAT = 1
"""The growth of work that does not depend on the size."""

_spent: list[float] = []


class Case(NamedTuple):
    subject: str
    name: str
    size: int
    function: Callable[[int], object]
    """Prepares a size, and does the work inside :func:`timed`."""
    work: int = FACTOR
    forks: bool = True

    def seconds(self) -> tuple[float, float]:
        if self.forks:
            self.function(max(self.size // FACTOR, 1))  # for imports and generated code
        self.function(self.size)
        self.function(FACTOR * self.size)
        return _spent[-2], _spent[-1]


class Cases(list[Case]):
    def add(self, subject: str, name: str, size: int, work: int = FACTOR) -> Callable[[Any], Any]:
        """Return a decorator that adds its function as a row."""

        def decorate(function: Callable[[int], object]) -> Callable[[int], object]:
            self.append(Case(subject, name, size, function, work))
            return function

        return decorate


@contextmanager
def timed(daemon: int | None = None) -> Iterator[None]:
    """Record the block's CPU time in this process, its ended children and the ``daemon``."""

    def now() -> float:
        children = resource.getrusage(resource.RUSAGE_CHILDREN)
        others = children.ru_utime + children.ru_stime + (cpu_seconds(daemon) if daemon else 0)
        return time.process_time() + others

    gc.disable()
    began = now()
    yield
    _spent.append(now() - began)
    gc.enable()
