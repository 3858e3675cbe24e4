"""Runs long computations (:mod:`pyswarm._base.steps`) beside a node's other work."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TypeVar

import trio

from pyswarm._base import steps as budget
from pyswarm._base.steps import Steps
from pyswarm._io.clock import simulated_clock
from pyswarm._io.loops.thread import in_thread

T = TypeVar("T")

VERSIONS_MAX = 3
"""The versions of the store that paused reads keep. Each may cost a copy of its tables."""

COPIES_MAX = 2
"""The paused reads that build a structure as large as the swarm. The others wait in turn."""


class Pacer:
    """Lets the computations of one node take turns. After its first step, each waits until the
    others have made one, so that their number does not lengthen an iteration of the event loop.
    Only one runs in a thread at a time, since each thread takes the GIL from the loop."""

    def __init__(self) -> None:
        self._loop_turn = trio.Lock()
        self._thread_turn = trio.Lock()
        self._copies = trio.Semaphore(COPIES_MAX)
        self._versions: Counter[int] = Counter()  # with the number of reads that keep each
        self._waiting_reads = trio.lowlevel.ParkingLot()

    def may_keep(self, version: int) -> bool:
        """Return whether a further read may keep this version of the store while it pauses."""
        return version in self._versions or len(self._versions) < VERSIONS_MAX

    async def wait_for_room(self) -> None:
        """Wait until a version is released. All waiting reads then continue together, so that they
        share the next version."""
        await self._waiting_reads.park()

    @contextmanager
    def keeping(self, version: int) -> Iterator[None]:
        """Count a read that keeps this version of the store during the block."""
        self._versions[version] += 1
        try:
            yield
        finally:
            self._versions[version] -= 1
            if not self._versions[version]:
                del self._versions[version]
                if len(self._versions) < VERSIONS_MAX:
                    self._waiting_reads.unpark_all()

    async def pause(self) -> None:
        """Wait until each of the other computations has made a step."""
        async with self._loop_turn:
            pass

    async def run(self, steps: Steps[T]) -> T:
        """Return the result of ``steps``. If they are short, this is not a checkpoint."""
        return (await self.run_counted(steps))[0]

    async def run_counted(self, steps: Steps[T]) -> tuple[T, int]:
        """Like :meth:`run`, but also return the number of objects that were handled."""
        objects, pause_at = 0, budget.STEP_OBJECTS
        is_copying = False
        try:
            while True:
                try:
                    step = next(steps)
                except StopIteration as end:
                    return end.value, objects
                if callable(step):
                    await self._call(step)
                elif step == budget.COPYING:
                    if not is_copying:
                        await self._begin_copy()
                        is_copying = True
                elif (objects := objects + (step or 1)) >= pause_at:
                    pause_at = objects + budget.STEP_OBJECTS
                    await self.pause()
        finally:
            if is_copying:
                self._copies.release()
            steps.close()

    async def _begin_copy(self) -> None:
        try:
            self._copies.acquire_nowait()
        except trio.WouldBlock:
            await self._copies.acquire()

    async def _call(self, function: Callable[[], None]) -> None:
        if simulated_clock() is not None:  # the end of a thread would change the history
            return function()
        async with self._thread_turn:
            return await in_thread(function)
