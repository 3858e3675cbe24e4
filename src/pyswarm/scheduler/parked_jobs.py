"""Parks whole jobs whose tasks have rules of their own: gangs, limits of replicas, or filters.

One waiting task of such a job says nothing about other jobs, since its siblings may be the
obstacle. But while a job has neither a node nor a reservation for any task, an equal job behind it
cannot get one either. :mod:`~pyswarm.scheduler.job_lines` gets each job when it nears the front.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Hashable, Iterator
from itertools import islice

import attrs

from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.scheduler.contention import Contention
from pyswarm.scheduler.placement import Decision
from pyswarm.scheduler.plugins import Scope

_COMPARED_PARTS = frozenset({"service_labels", "shape", "max_replicas"})  # by `_kind_of`

Order = tuple[float, str, str]  # as in the scheduler's queue; it ends with the service's id


@attrs.define(eq=False)
class _Line:
    kind: Hashable
    front: dict[str, _Job] = attrs.Factory(dict)
    orders: list[Order] = attrs.Factory(list)  # of the parked jobs, sorted


@attrs.define(eq=False)
class _Job:
    tasks: dict[str, Task] = attrs.Factory(dict)
    order: Order = (0.0, "", "")
    line: _Line | None = None  # None from a change until `advance`


class ParkedJobs:
    """Lines of equal jobs. The methods that yield a job's tasks have given that job up, and the
    caller must pass it to the scheduler before it asks for the next."""

    def __init__(self, front_tasks: int) -> None:
        self._front_tasks = front_tasks
        self._lines: dict[Hashable, _Line] = {}
        self.jobs: dict[str, _Job] = {}  # this and the following are by service id
        self._in_front: dict[str, _Line] = {}
        self._changed: dict[str, None] = {}
        self._without_reason: dict[str, None] = {}

    @property
    def is_used(self) -> bool:
        return bool(self.jobs or self._lines)

    def add(self, task: Task) -> None:
        self.jobs.setdefault(task.service_id, _Job()).tasks[task.id] = task
        self.note_change(task.service_id)

    def discard(self, task: Task) -> None:
        """Forget the earlier version of a task that was created, changed or removed."""
        id = task.service_id
        if id in self._in_front and task.id not in self._in_front[id].front[id].tasks:
            del self._in_front.pop(id).front[id]  # it is no longer equal to the others
        if id in self.jobs:
            self.jobs[id].tasks.pop(task.id, None)
            self.note_change(id)

    def note_change(self, service_id: str) -> None:
        if (job := self.jobs.get(service_id)) is not None:
            self._changed[service_id] = None
            if job.line is not None:
                del job.line.orders[bisect_left(job.line.orders, job.order)]
                job.line = None

    def take(self, service_id: str) -> list[Task]:
        """Give up a job, and return its tasks."""
        self.note_change(service_id)
        del self._changed[service_id]
        self._without_reason.pop(service_id, None)
        return list(self.jobs.pop(service_id).tasks.values())

    def advance(self, state: Contention) -> Iterator[list[Task]]:
        """Put the changed jobs into their lines, and fill all fronts. An empty list stands for a
        job that stays parked, so that the caller can pause."""
        known = {key[0]: None for key in state.groups} if self._changed else {}
        for id in list(self._changed):
            job = self.jobs[id]
            batches = {(t.created_at, t.spec_version): t for t in job.tasks.values()}
            if len(batches) != 1 or id in known or id in self._in_front or state.counts_of(id):
                yield self.take(id)
                continue
            (task,) = batches.values()
            kind = _kind_of(state, task, len(job.tasks))
            job.line = self._lines.setdefault(kind, _Line(kind))
            job.order = task.created_at, task.service_name, id
            insort(job.line.orders, job.order)
            if not all(task.err for task in job.tasks.values()):
                self._without_reason[id] = None
            yield []
        self._changed = {}
        for line in list(self._lines.values()):
            for id, job in list(line.front.items()):
                if state.waiting.keys().isdisjoint(job.tasks):
                    del line.front[id], self._in_front[id]
            yield from self._fill(state, line, self._front_tasks)
            if not line.front:
                del self._lines[line.kind]

    def follow(self, state: Contention, service_id: str) -> Iterator[list[Task]]:
        """Yield the next job if nothing holds up the line of a job that was just served."""
        if service_id in self._in_front:
            yield from self._fill(state, self._in_front[service_id], 1)

    def write_reasons(self, state: Contention, decisions: list[Decision], limit: int) -> bool:
        """Give new jobs the reason of their front. Return whether any work is left."""
        firsts = {line: next(_blockers(state, line), None) for line in self._lines.values()}
        for id in list(self._without_reason):
            job = self.jobs[id]
            if len(decisions) < limit and job.line and (first := firsts[job.line]) and first.err:
                del self._without_reason[id]
                for old in [task for task in job.tasks.values() if not task.err]:
                    job.tasks[old.id] = replace(old, err=first.err, status_at=state.now)
                    decisions.append(Decision(old, job.tasks[old.id]))
        is_free = any(line.orders and first is None for line, first in firsts.items())
        return is_free or bool(self._without_reason)

    def _fill(self, state: Contention, line: _Line, wanted: int) -> Iterator[list[Task]]:
        missing = wanted - len(list(islice(_blockers(state, line), wanted)))
        while missing > 0 and line.orders:
            id = line.orders[0][-1]
            job = line.front[id] = self.jobs[id]
            self._in_front[id] = line
            yield self.take(id)
            missing -= len(_blocking_tasks(state, job, line.kind))


def _blockers(state: Contention, line: _Line) -> Iterator[Task]:
    for job in reversed(line.front.values()) if line.orders else ():
        if job.order < line.orders[0]:
            yield from _blocking_tasks(state, job, line.kind)


def _blocking_tasks(state: Contention, job: _Job, kind: Hashable) -> list[Task]:
    """Return the waiting tasks of a job if they hold up all later jobs of this kind."""
    reads, owners = state._filter_reads, state.reservations.owners
    if reads.scope is not Scope.NODE or not _COMPARED_PARTS.issuperset(reads.service_parts):
        return []
    tasks = [state.waiting[id].tasks[id] for id in job.tasks if id in state.waiting]
    if not tasks or state.counts_of(tasks[0].service_id) or state.shape(tasks[0]).needs.party:
        return []
    if any(task.id in owners or task.id in state._held_back for task in tasks):
        return []
    service_id = tasks[0].service_id
    if state.policy(service_id).max_replicas_per and any(state.tasks_of(service_id)):
        return []  # stopping tasks count for this limit
    return tasks if _kind_of(state, tasks[0], len(tasks)) == kind else []


def _kind_of(state: Contention, task: Task, count: int) -> Hashable:
    """Return everything that decides whether a job with ``count`` such tasks can start."""
    policy = state.policy(task.service_id)
    labels = state.cluster.service_labels(task) if state.filters else None
    limit, size = task.spec.placement.max_replicas, count if policy.is_gang else 1
    return state.shape(task).needs, policy, limit, size, labels
