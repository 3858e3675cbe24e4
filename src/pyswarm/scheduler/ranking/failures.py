"""Recent failures: nodes on which a service's tasks keep failing are avoided for a while.

A failure is a task that has a slot and ended FAILED or REJECTED. It counts for five minutes, only
for its service and spec version, so an update starts without failures. From five failures on, the
node ranks behind every node with fewer failures. Tasks that were created for a node (global
services) do not count.

All of this is derived from the tasks. A failed task shows its state and its time. Since a slot
keeps fewer tasks than may fail in five minutes, each successor also records the failures before it
(:func:`failures_to_record`). So every manager counts the same.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from heapq import heappop, heappush

from pyswarm.model.objects import Failure, Task
from pyswarm.model.rules.causes import ErrorCause, error_cause
from pyswarm.model.rules.stored_texts import HUNG_MARK
from pyswarm.model.states import TaskState

FAILURES_PENALISED = 5  # SwarmKit's maxFailures
FAILURE_SECONDS = 300.0  # SwarmKit's monitorFailures
NO_PENALTIES: dict[str, int] = {}

Version = tuple[str, int]  # a service id and a version of its spec

Event = tuple[Version, str, str, float]  # one failure: service version, node id, task id and time


def is_failure(task: Task) -> bool:
    """Return whether ``task`` counts as a failure of its node.

    Slot 0 belongs to tasks of global services, but also to the first slot of a job. The failures of
    a global job are counted too, without effect, because its tasks are never ranked.
    """
    return (
        task.state in (TaskState.FAILED, TaskState.REJECTED)
        and (task.slot != 0 or task.job_iteration is not None)
        and task.node_id != ""
    )


def failures_to_record(
    slot_tasks: Iterable[Task], spec_version: int, now: float
) -> tuple[Failure, ...]:
    """Return the failures that a new task of a slot must record, which are all that still count at
    ``now``, oldest first.

    The newest five failures of each node suffice to determine whether it is penalised, and for how
    long.
    """
    by_node: dict[str, dict[str, Failure]] = {}  # by node and task
    for task in slot_tasks:
        if task.spec_version != spec_version:
            continue
        for failure in _recorded_by(task):
            if failure.at + FAILURE_SECONDS > now:
                by_node.setdefault(failure.node_id, {})[failure.task_id] = failure
    newest = [
        failure
        for failures in by_node.values()
        for failure in sorted(failures.values(), key=_age)[-FAILURES_PENALISED:]
    ]
    return tuple(sorted(newest, key=_age))


def _age(failure: Failure) -> tuple[float, str]:
    return failure.at, failure.task_id


def _recorded_by(task: Task) -> tuple[Failure, ...]:
    own = (Failure(task.id, task.node_id, task.status_at),) if is_failure(task) else ()
    # Five attempts that hang would take too long.
    if own and error_cause(task.err) in (ErrorCause.START_HUNG, ErrorCause.PULL_STALLED):
        return (*task.failures, *with_penalty(own, HUNG_MARK))
    return (*task.failures, *own)


def with_penalty(failures: Sequence[Failure], mark: str) -> tuple[Failure, ...]:
    """Return one node's failures, with the last one repeated until the node is penalised."""
    last = failures[-1]
    ids = (f"{last.task_id}{mark}{n}" for n in range(len(failures), FAILURES_PENALISED))
    return (*failures, *(Failure(id, last.node_id, last.at) for id in ids))


class Failures:
    """Recent failures by service version and node."""

    __slots__ = ("by_task", "counts", "deadlines", "penalties", "recorders")

    def __init__(self) -> None:
        self.recorders: dict[Event, int] = {}
        """For each failure, the number of tasks that record it."""
        self.counts: dict[tuple[Version, str], int] = {}  # failures by service version and node
        self.by_task: dict[str, tuple[Event, ...]] = {}
        self.deadlines: list[tuple[float, Event]] = []
        self.penalties: dict[Version, dict[str, int]] = {}

    def record(self, task: Task) -> None:
        """Count a task's own failure, and the failures of its predecessors that it records."""
        version = (task.service_id, task.spec_version)
        events = tuple([(version, f.node_id, f.task_id, f.at) for f in _recorded_by(task)])
        self.add(task.id, events)

    def add(self, task_id: str, events: tuple[Event, ...]) -> None:
        """Count the failures that a task records, unless they are counted for it already."""
        known = self.by_task.get(task_id, ())
        self.by_task[task_id] = events
        for event in events:
            if event in known:
                continue
            if event not in self.recorders:
                heappush(self.deadlines, (event[3] + FAILURE_SECONDS, event))
                self._update_penalty(event[0], event[1], 1)
            self.recorders[event] = self.recorders.get(event, 0) + 1

    def forget(self, task_id: str) -> Iterator[str]:
        """Drop the failures that a task records; yields the nodes that rank better without them."""
        for event in self.by_task.pop(task_id, ()):
            if event in self.recorders:
                self.recorders[event] -= 1
                if not self.recorders[event]:
                    yield from self._drop(event)

    def expire(self, now: float) -> Iterator[str]:
        """Drop failures older than five minutes; yields the nodes that rank better without them."""
        while self.deadlines and self.deadlines[0][0] <= now:
            event = heappop(self.deadlines)[1]
            if event in self.recorders:
                yield from self._drop(event)

    def _drop(self, event: Event) -> Iterator[str]:
        version, node_id, *_ = event
        is_penalised = node_id in self.penalties.get(version, {})
        del self.recorders[event]
        self._update_penalty(version, node_id, -1)
        if is_penalised:
            yield node_id

    def _update_penalty(self, version: Version, node_id: str, change: int) -> None:
        number = self.counts.pop((version, node_id), 0) + change
        if number:
            self.counts[version, node_id] = number
        penalised = self.penalties.get(version)
        if number >= FAILURES_PENALISED:
            self.penalties.setdefault(version, {})[node_id] = number
        elif penalised is not None:
            penalised.pop(node_id, None)
            if not penalised:
                del self.penalties[version]
