"""Parks whole jobs whose tasks have rules of their own: gangs, limits, neighbours or filters.

One waiting task of such a job says nothing about other jobs, since its siblings may be the
obstacle. But while a job has neither a node nor a reservation for any task, an equal job behind it
cannot get one either. :mod:`~pyswarm.scheduler.queueing.job_lines` gets each job when it nears the
front.

Custom filters do not matter while a job lacks room anyway. Once they refuse it, it holds up only
the jobs that agree with it in everything that the filters read, and those get a line of their own.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Hashable, Iterator
from itertools import islice

import attrs

from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.scheduler.matching.group import group_key
from pyswarm.scheduler.matching.neighbours import mentions
from pyswarm.scheduler.placing.placement import Decision
from pyswarm.scheduler.tracking.state import ClusterState

_UNIQUE_PARTS = frozenset({"service_id", "service_name", "task.service_id", "task.service_name"})

Order = tuple[float, str, str]  # as in the scheduler's queue; it ends with the service's id


@attrs.define(eq=False)
class _Line:
    kind: Hashable
    inputs: Hashable  # what the filters read of its jobs, or () if that may differ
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

    def advance(self, state: ClusterState) -> Iterator[list[Task]]:
        """Put the changed jobs into their lines, and fill all fronts. An empty list stands for a
        job that stays parked, so that the caller can pause."""
        for line in self._lines.values() if state.shapes.on_neighbours else ():
            yield from self._find_changed(state, line)
        known = {key[0]: None for key in state.waiting.groups} if self._changed else {}
        for id in list(self._changed):
            job = self.jobs[id]
            batches = {(t.created_at, t.spec_version): t for t in job.tasks.values()}
            if (
                len(batches) != 1
                or id in known
                or id in self._in_front
                or _has_placed_tasks(state, id)
            ):
                yield self.take(id)
                continue
            (task,) = batches.values()
            kind = _kind_of(state, task, len(job.tasks))
            job.line = self._lines.setdefault((kind, ()), _Line(kind, ()))
            job.order = task.created_at, task.service_name, id
            insort(job.line.orders, job.order)
            if not all(task.err for task in job.tasks.values()):
                self._without_reason[id] = None
            yield []
        self._changed = {}
        for line in list(self._lines.values()):
            for id, job in list(line.front.items()):
                if state.waiting.group_by_task.keys().isdisjoint(job.tasks):
                    del line.front[id], self._in_front[id]
            yield from self._fill(state, line, self._front_tasks)
            if not line.front:
                del self._lines[line.kind, line.inputs]

    def _find_changed(self, state: ClusterState, line: _Line) -> Iterator[list[Task]]:
        """Take the next jobs out of a line if a new constraint on neighbours names them."""
        position, blockers = 0, list(islice(_blockers(state, line), self._front_tasks))
        while position < min(self._front_tasks - len(blockers), len(line.orders)):
            tasks = self.jobs[id := line.orders[position][-1]].tasks
            if _kind_of(state, next(iter(tasks.values())), len(tasks)) == line.kind:
                position += 1
            else:
                self.note_change(id)
            yield []

    def follow(self, state: ClusterState, service_id: str) -> Iterator[list[Task]]:
        """Yield the next job if nothing holds up the line of a job that was just served."""
        if (line := self._in_front.get(service_id)) is None:
            return
        job = line.front[service_id]
        inputs = _inputs_of(state, job) if _is_refused(state, job) else line.inputs
        if inputs is None:  # it holds up no job, and would slow down each search of the front
            del line.front[service_id], self._in_front[service_id]
        elif inputs != line.inputs:
            own = self._lines.setdefault((line.kind, inputs), _Line(line.kind, inputs))
            own.front[service_id], self._in_front[service_id] = line.front.pop(service_id), own
        yield from self._fill(state, line, 1)

    def write_reasons(self, state: ClusterState, decisions: list[Decision], limit: int) -> bool:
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

    def _fill(self, state: ClusterState, line: _Line, wanted: int) -> Iterator[list[Task]]:
        missing = wanted - len(list(islice(_blockers(state, line), wanted)))
        while missing > 0 and line.orders:
            id = line.orders[0][-1]
            job = self.jobs[id]
            own = self._lines.get((line.kind, _inputs_of(state, job)), line)
            if own is not line and any(_blockers_before(state, own, job.order)):
                job.line = own
                insort(own.orders, line.orders.pop(0))
                yield []
                continue
            line.front[id], self._in_front[id] = job, line
            yield self.take(id)
            missing -= len(_blocking_tasks(state, job, line))


def _blockers(state: ClusterState, line: _Line) -> Iterator[Task]:
    return _blockers_before(state, line, line.orders[0]) if line.orders else iter(())


def _blockers_before(state: ClusterState, line: _Line, order: Order) -> Iterator[Task]:
    for job in reversed(line.front.values()):
        if job.order < order:
            yield from _blocking_tasks(state, job, line)


def _blocking_tasks(state: ClusterState, job: _Job, line: _Line) -> list[Task]:
    """Return the waiting tasks of a job if they hold up all later jobs of this line."""
    tasks = [
        state.waiting.group_by_task[id].tasks[id]
        for id in job.tasks
        if id in state.waiting.group_by_task
    ]
    if not tasks or _has_placed_tasks(state, tasks[0].service_id):
        return []
    if any(
        task.id in state.reservations.owners or task.id in state.agenda.held_back for task in tasks
    ):
        return []
    if _is_refused(state, job) and _inputs_of(state, job) != line.inputs:
        return []
    return tasks if _kind_of(state, tasks[0], len(tasks)) == line.kind else []


def _has_placed_tasks(state: ClusterState, service_id: str) -> bool:
    """Return whether a job's own tasks set it apart. Some rules also count stopping tasks."""
    counts_stopping = (
        state.shapes.on_neighbours or state.settings.policy(service_id).max_replicas_per
    )
    if counts_stopping and state.stopping:
        return any(state.tasks_of(service_id))
    return bool(state.counts_of(service_id))


def _is_refused(state: ClusterState, job: _Job) -> bool:
    groups = filter(None, map(state.waiting.group_by_task.get, job.tasks))
    return bool(state.filters) and any(group._is_refused_by_filter for group in groups)


def _inputs_of(state: ClusterState, job: _Job) -> Hashable:
    """Return what the custom filters read of a job, or None if no other job can agree with it."""
    reads, task = state.plugins.filter_reads, next(iter(job.tasks.values()))
    groups = filter(None, map(state.waiting.group_by_task.get, job.tasks))
    is_told_apart = any(group._is_told_apart for group in groups)
    if is_told_apart or not _UNIQUE_PARTS.isdisjoint(reads.service_parts):
        return None
    return reads.key(state.waiting.new_group(group_key(task), task)) if reads.service_parts else ()


def _kind_of(state: ClusterState, task: Task, count: int) -> Hashable:
    """Return everything but the custom filters' inputs that decides whether a job with ``count``
    such tasks can start."""
    group = state.waiting.group_by_task.get(task.id)
    shape = state.shapes.of(task) if group is None else group.shape
    policy, needs = state.settings.policy(task.service_id), shape.needs
    role: Hashable = None
    # The job's name matters only where a constraint mentions it.
    if service := needs.constrained_service:
        found = (
            one for texts in state.shapes.on_neighbours for one in mentions(texts, service.name)
        )
        role, needs = (service.stack, *sorted(found)), attrs.evolve(needs, party=None)
    limit, size = task.spec.placement.max_replicas, count if policy.is_gang else 1
    return needs, role, policy, limit, size
