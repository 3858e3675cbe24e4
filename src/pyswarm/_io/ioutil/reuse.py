"""Lets one lock object be entered repeatedly, and by several tasks or threads.

A ``Startable`` runs only once. It serves the first ``with`` statement itself, and creates another
for each later one. Several can be open at once, under a semaphore or after a lost lease, so each is
recorded under the task or thread that entered it. A generator is recorded too, because it can be
resumed elsewhere, as the dependencies of a web framework are in its thread pool.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Generic, NamedTuple, TypeVar

import trio

B = TypeVar("B")

_GENERATOR_FLAGS = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_INTERMEDIARIES = ("pyswarm.", "contextlib")  # the modules between a `with` statement and this one


class _Holder(NamedTuple):
    task: object
    generator: FrameType | None


class Uses(Generic[B]):
    """The open blocks of one lock object, which the methods receive as ``original``."""

    def __init__(self, create: Callable[[], B]) -> None:
        self.create = create
        self._first = threading.Lock()  # acquired by the first use, and never released
        self._is_reused = False
        self._open: dict[_Holder, B] = {}

    def next(self, original: B, is_used: bool) -> B:
        """Return a block for the caller to enter."""
        caller = _caller()
        if caller in self._open or _Holder(caller.task, None) in self._open:
            raise RuntimeError(
                "this lock is not reentrant: leave its block before entering it again"
            )
        if not is_used and self._first.acquire(blocking=False):
            return original
        self._is_reused = True
        return self.create()

    def add(self, block: B) -> None:
        """Record that the caller has entered a block."""
        self._open[_caller()] = block

    def discard(self) -> None:
        """Forget the caller's block, if it has one."""
        self._open.pop(_caller(), None)

    def current(self, original: B) -> B | None:
        """Return the caller's block, or else ``original``. Return None if the object has had
        several users, and ``original`` is the open block of another."""
        blocks = self._open.copy()
        if len(holders := _matching_caller([*blocks])) == 1:
            return blocks[holders[0]]
        is_taken = self._is_reused and any(block is original for block in blocks.values())
        return None if is_taken else original

    def pop(self, original: B) -> B:
        """Forget and return the block that the caller leaves."""
        holders = [*self._open]
        holders = _matching_caller(holders) or holders  # another task may close an exit stack
        if len(holders) > 1:
            raise RuntimeError(
                "a lock object with several holders must be left by the task or thread that "
                "entered it: create another for each use"
            )
        return self._open.pop(holders[0]) if holders else original


def _matching_caller(holders: list[_Holder]) -> list[_Holder]:
    """Return the holders that match the caller best."""
    caller = _caller()
    return (
        [one for one in holders if one == caller]
        or [one for one in holders if one.generator and one.generator is caller.generator]
        or [one for one in holders if one.task is caller.task]
    )


def _caller() -> _Holder:
    frame = sys._getframe(1)
    while frame.f_back and frame.f_globals.get("__name__", "").startswith(_INTERMEDIARIES):
        frame = frame.f_back
    return _Holder(_task(), frame if frame.f_code.co_flags & _GENERATOR_FLAGS else None)


def _task() -> object:
    """Return the current task, or else the current thread."""
    for current_task in (trio.lowlevel.current_task, asyncio.current_task):
        with suppress(RuntimeError):
            if (task := current_task()) is not None:
                return task
    return threading.current_thread()
