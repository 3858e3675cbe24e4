"""Runs long computations (:mod:`pyswarm._base.steps`) beside a node's other work."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from typing import TypeVar

import trio

from pyswarm._base import steps as budget
from pyswarm._base.steps import Steps
from pyswarm._io.ioutil.clock import simulated_clock
from pyswarm._io.ioutil.thread import in_thread

T = TypeVar("T")


class Pacer:
    """Lets the computations of one node take turns. After its first step, each waits until the
    others have made one, so that their number does not lengthen an iteration of the event loop.
    Only one runs in a thread at a time, since each thread takes the GIL from the loop."""

    def __init__(self) -> None:
        self._loop_turn = trio.Lock()
        self._thread_turn = trio.Lock()

    async def run(self, steps: Steps[T]) -> T:
        """Return the result of ``steps``. If they are short, this is not a checkpoint."""
        return (await self.run_counted(steps))[0]

    async def run_counted(self, steps: Steps[T]) -> tuple[T, int]:
        """Like :meth:`run`, but also return the number of objects that were handled."""
        objects, pause_at = 0, budget.STEP_OBJECTS
        with closing(steps):
            while True:
                try:
                    step = next(steps)
                except StopIteration as end:
                    return end.value, objects
                if callable(step):
                    await self._call(step)
                elif (objects := objects + (step or 1)) >= pause_at:
                    pause_at = objects + budget.STEP_OBJECTS
                    async with self._loop_turn:
                        pass

    async def _call(self, function: Callable[[], None]) -> None:
        if simulated_clock() is not None:  # the end of a thread would change the history
            return function()
        async with self._thread_turn:
            return await in_thread(function)
