"""Pauses a node of a ``LocalSwarm`` that runs in real time.

The process holds its trio tasks as it does in virtual time. An ordinary asyncio loop cannot be
asked to skip a task, so each task is detached from the future that it waits for.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

import trio

from pyswarm._io import internals
from pyswarm._io.loops import AsyncioLoop, user_loop
from pyswarm._io.loops.awaited_work import Follower
from pyswarm._io.virtual.virtual_process import VirtualProcess
from pyswarm.errors import Cancelled

ROUNDS_MAX = 100
"""How many rounds of the loop a pause waits for the busy tasks of its process before it begins."""


class RealTimePauser:
    """Pauses one process. Use it in the node's loop."""

    def __init__(self, process: VirtualProcess) -> None:
        self._process = process
        self._detached: dict[asyncio.Task[Any], list[Callable[[], object]]] = {}
        """The functions that attach each task again. Only the asyncio loop uses this."""

    async def pause(self, seconds: float, swarm: trio.Nursery) -> None:
        """Pause the process, which runs in the nursery ``swarm``. Another task ends the pause,
        since the caller may be paused too."""
        internals.require(internals.PAUSES)
        if isinstance(user_loop(), AsyncioLoop):
            internals.require(internals.ASYNCIO_PAUSES)
        scope, ended = trio.CancelScope(), trio.Event()

        async def run() -> None:
            with scope, suppress(Cancelled):  # the application's loop may end first
                await self._pause(seconds, swarm)
            ended.set()

        trio.lowlevel.spawn_system_task(run)
        try:
            await ended.wait()
        finally:
            scope.cancel()

    async def _pause(self, seconds: float, swarm: trio.Nursery) -> None:
        process, loop = self._process, user_loop()
        for _ in range(ROUNDS_MAX):
            if process.pauses or process.is_idle():
                break
            await trio.lowlevel.checkpoint()
        if process.has_ended:
            return
        process.pause(swarm)
        try:
            if isinstance(loop, AsyncioLoop):
                process.for_asyncio_tasks(self._detach)
                process.hold_step(partial(process.for_asyncio_tasks, self._attach))
            await trio.sleep(seconds)
            if isinstance(loop, AsyncioLoop) and process.pauses == 1:
                await loop.run(self._take_next_step)
        finally:
            if process.pauses:
                process.resume()

    # -- in the asyncio loop

    def _detach(self, task: asyncio.Task[Any]) -> None:
        if task.done() or task in self._detached or not self._process.pauses:
            return
        awaited = internals.awaited_future(task)
        if awaited is None or awaited.done():  # its next step is due
            task.get_loop().call_soon(self._detach, task)
            return
        for wake, context in internals.done_callbacks(awaited):
            owner = getattr(wake, "__self__", None)
            if owner is task or (isinstance(owner, Follower) and owner.task is task):
                awaited.remove_done_callback(wake)
                attach = partial(awaited.add_done_callback, wake, context=context)
                self._detached.setdefault(task, []).append(attach)

    def _attach(self, task: asyncio.Task[Any]) -> None:
        for attach in self._detached.pop(task, ()):
            attach()

    async def _take_next_step(self) -> None:
        """Let the application run before its node can tell it what it has lost."""
        for task in list(self._detached):
            self._attach(task)
        await asyncio.sleep(0)
