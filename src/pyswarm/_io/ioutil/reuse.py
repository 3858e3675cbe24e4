"""Lets one lock object be entered repeatedly, and by several tasks or threads.

A ``Startable`` runs only once. It serves the first ``with`` statement itself, and creates another
for each later one. Several can be open at once, under a semaphore or after a lost lease, so each is
recorded under the task or thread that entered it.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Generic, TypeVar

import trio

B = TypeVar("B")


class Uses(Generic[B]):
    """The open blocks of one lock object, which the methods receive as ``original``."""

    def __init__(self, create: Callable[[], B]) -> None:
        self.create = create
        self._first = threading.Lock()  # acquired by the first use, and never released
        self._open: dict[object, B] = {}

    def next(self, original: B, is_used: bool) -> B:
        """Return a block for the caller to enter."""
        if _caller() in self._open:
            raise RuntimeError(
                "this lock is not reentrant: leave its block before entering it again"
            )
        return original if not is_used and self._first.acquire(blocking=False) else self.create()

    def add(self, block: B) -> None:
        """Record that the caller has entered a block."""
        self._open[_caller()] = block

    def discard(self) -> None:
        """Forget the caller's block, if it has one."""
        self._open.pop(_caller(), None)

    def current(self, original: B) -> B:
        """Return the caller's block, or else ``original``."""
        return self._open.get(_caller(), original)

    def pop(self, original: B) -> B:
        """Forget and return the block that the caller leaves."""
        caller, callers = _caller(), [*self._open]
        if callers and caller not in callers:  # a fixture may be torn down in another task
            if len(callers) > 1:
                raise RuntimeError(
                    "a lock object with several holders must be left by the task or thread that "
                    "entered it: create another for each use"
                )
            caller = callers[0]
        return self._open.pop(caller, original)


def _caller() -> object:
    """Return the current task, or else the current thread."""
    for current_task in (trio.lowlevel.current_task, asyncio.current_task):
        with suppress(RuntimeError):
            if (task := current_task()) is not None:
                return task
    return threading.current_thread()
