"""Notices when an executor itself fails, as opposed to one of its tasks.

A pyswarm error from ``prepare``, ``start`` or ``wait`` is a verdict on the task, whose status shows
it. Other exceptions, wrong results, and stops that fail or hang are noted for ``cluster.health()``.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from math import inf
from typing import Protocol

from pyswarm._core.agent import Executor, Exited, Started, TaskContext
from pyswarm._core.agent.abilities import ReportsOutages
from pyswarm.errors import SwarmError, TaskGone, TemporaryFailure

PLUGIN = "the executor"

HANG_S = 20.0
"""A call that should be brief is reported after this time, but it may still finish."""


class Faults(Protocol):
    """The node's :class:`~pyswarm._runtime.plugins.plugin_faults.PluginFaults`."""

    def note_failure(self, plugin: str, error: str, subject: str = "") -> bool: ...

    def clear(self, plugin: str, subject: str = "") -> None: ...

    def watch_call(
        self, plugin: str, method: str, limit_s: float
    ) -> AbstractContextManager[None]: ...


class ExecutorGuard:
    """Calls an executor's operations, and notes their failures once :attr:`faults` is set."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        self._reports_outages = isinstance(executor, ReportsOutages)
        self.faults: Faults | None = None

    async def prepare(self, task: TaskContext) -> None:
        with self._watch("prepare", inf):  # it may pull an image of any size
            await self._executor.prepare(task)

    async def start(self, task_id: str) -> Started:
        # A container's start lasts until it is healthy. An engine that hangs is an outage instead.
        with self._watch("start", inf if self._reports_outages else HANG_S):
            started = await self._executor.start(task_id)
            if isinstance(started, Started) and not (
                isinstance(started.container_id, str) and isinstance(started.pid, int)
            ):
                raise TypeError(f"start() returned {started!r}; expected a string and an integer")
            return started

    async def wait(self, task_id: str) -> Exited:
        with self._watch("wait", inf):
            exited = await self._executor.wait(task_id)
            if not isinstance(getattr(exited, "code", None), int):
                raise TypeError(f"wait() returned {exited!r}; expected Exited with an exit code")
            return exited

    async def shutdown(self, task_id: str) -> None:
        with self._watch("shutdown", inf, task_id):  # the bridge limits its time
            await self._executor.shutdown(task_id)

    async def terminate(self, task_id: str) -> None:
        with self._watch("terminate", HANG_S, task_id):
            await self._executor.terminate(task_id)

    async def remove(self, task_id: str) -> None:
        with self._watch("remove", HANG_S, task_id):
            await self._executor.remove(task_id)

    @contextmanager
    def _watch(self, method: str, limit_s: float, stopped_id: str = "") -> Iterator[None]:
        """A stop is repeated until it works, so the stops of other tasks do not end its failure."""
        if self.faults is None:
            yield
            return
        subject = stopped_id or method
        try:
            with self.faults.watch_call(PLUGIN, method, limit_s):
                yield
        except SwarmError as error:
            is_outage = self._reports_outages and isinstance(error, TemporaryFailure)
            if stopped_id and not (is_outage or isinstance(error, TaskGone)):
                self.faults.note_failure(PLUGIN, f"{method}() failed: {error.message}", subject)
            else:
                self.faults.clear(PLUGIN, subject)
            raise
        except Exception as error:
            self.faults.note_failure(PLUGIN, f"{method}() raised {type(error).__name__}", subject)
            raise
        self.faults.clear(PLUGIN, subject)
