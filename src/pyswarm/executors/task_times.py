"""Records when this node's tasks were prepared, started and ended, by its own clock.

An agent's status reports have no timestamps, since managers add them, but a query to the node
itself needs these times. The times are lost with the process: after a restart, the times of earlier
tasks are unknown.
"""

from __future__ import annotations

import attrs

from pyswarm._base.env import Clock
from pyswarm._core.agent import Operation, OperationDone, Started


@attrs.define
class TaskTimes:
    """Times in seconds since the epoch; 0.0 if unknown or not yet reached."""

    created_at: float = 0.0
    started_at: float = 0.0
    ended_at: float = 0.0
    is_removed: bool = False
    """Whether a client removed the task from the executor before the swarm did."""


class TaskTimesTable:
    """The times of one executor's tasks."""

    def __init__(self, clock: Clock) -> None:
        self.clock = clock
        self._times: dict[str, TaskTimes] = {}

    def of(self, task_id: str) -> TaskTimes:
        """Return a task's times; all are 0.0 for an unknown task."""
        return self._times.get(task_id, TaskTimes())

    def note_started(self, task_id: str) -> None:
        """Record that the task runs. START may take longer, until the task is healthy."""
        times = self._times.setdefault(task_id, TaskTimes())
        times.started_at, times.ended_at = self.clock.realtime(), 0.0

    def note(self, done: OperationDone) -> None:
        """Record the end of an operation."""
        if done.operation is Operation.REMOVE:
            if done.error is None:
                self._times.pop(done.task_id, None)
            return
        times = self._times.setdefault(done.task_id, TaskTimes())
        now = self.clock.realtime()
        if done.operation is Operation.PREPARE:
            times.created_at = now
        elif not times.ended_at and not isinstance(done.result, Started):
            times.ended_at = now

    def removed(self, task_id: str) -> None:
        """Record that a client removed the task."""
        self._times.setdefault(task_id, TaskTimes()).is_removed = True
