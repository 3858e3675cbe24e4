"""Keeps the back of a long queue of jobs away from the scheduler.

Job tasks with equal needs and priority form a *line*. While one of them finds neither a node nor a
reservation, those behind it cannot find one either. So the scheduler knows only the front of each
line, and its work does not grow with the queue. The other tasks are *parked*. They get the front's
reason when they arrive, and keep it until they reach the front.

A job with rules of its own first waits as a whole (:mod:`~pyswarm.scheduler.queueing.parked_jobs`).
Unless it is a gang, its tasks then form a line without those of other jobs.

A placement can make a node suitable, as with ``services==cache``. The front then gets that node, as
it does whenever a leader's turn ends after that placement.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections import Counter
from itertools import islice
from typing import NamedTuple

import attrs

from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.model.states import TaskState
from pyswarm.scheduler.base.steps import GROUP_WORK, TASK_WORK, Steps
from pyswarm.scheduler.matching.group import GroupKey, TaskGroup, group_key, is_job
from pyswarm.scheduler.matching.shape import Needs
from pyswarm.scheduler.placing.placement import Decision
from pyswarm.scheduler.queueing.parked_jobs import ParkedJobs
from pyswarm.scheduler.tracking.state import ClusterState

FRONT_TASKS = 64  # the lines of ordinary jobs share this many once more tasks wait
OWN_FRONT_TASKS = 16  # the front of a job with its own rules, all of which each ending revisits
WHOLE_TASKS_MAX = 1024  # a larger job gets its own line at once


class Kind(NamedTuple):
    """What the tasks of one line have in common."""

    needs: Needs
    priority: int
    job: tuple[str, int] | None  # the service and spec version of a job with its own rules


class Order(NamedTuple):
    """A task's position, as in the scheduler's queue."""

    job: tuple[float, str, GroupKey]
    slot: int
    task_id: str

    @property
    def group_key(self) -> GroupKey:
        return self.job[-1]


@attrs.define(eq=False)
class _Line:
    kind: Kind
    front: dict[str, Order] = attrs.Factory(dict)
    parked: dict[str, Task] = attrs.Factory(dict)
    orders: list[Order] = attrs.Factory(list)  # of the parked tasks, sorted
    without_reason: dict[str, None] = attrs.Factory(dict)


class JobLines:
    """The lines in front of one scheduler, which each method gets as ``state``."""

    def __init__(self) -> None:
        self._lines: dict[Kind | None, _Line] = {}
        self.line_of: dict[str, _Line] = {}  # by the id of each parked task
        self.whole: ParkedJobs = ParkedJobs(FRONT_TASKS)
        self.has_work: bool = False
        self._shared_front = FRONT_TASKS

    def park(self, state: ClusterState, task: Task) -> bool:
        """Take a new version of a job's task, or return False if it is for the scheduler."""
        self.remove(task)
        if not _may_park(state, task):
            return False
        self.has_work = True
        kind = _kind_of(state, task)
        if kind is not None and (kind.job is None or kind in self._lines):
            self._line_up(task, kind)
            return True
        self.whole.add(task)
        if kind is not None and len(self.whole.jobs[task.service_id].tasks) > WHOLE_TASKS_MAX:
            self._release(state, self.whole.take(task.service_id))
        return True

    def _release(self, state: ClusterState, tasks: list[Task]) -> None:
        """Take the tasks of a job that no longer waits as a whole."""
        lines: dict[_Line, None] = {}
        for task in tasks:
            if (kind := _kind_of(state, task)) is None:
                state.upsert_task(task)
            else:
                lines[self._line_up(task, kind)] = None
        for line in lines:
            self._advance(state, line)

    def _line_up(self, task: Task, kind: Kind) -> _Line:
        line = self.line_of[task.id] = self._lines.setdefault(kind, _Line(kind))
        line.parked[task.id] = task
        insort(line.orders, _order(task))
        if not task.err:
            line.without_reason[task.id] = None
        return line

    def remove(self, task: Task) -> None:
        self.whole.discard(task)
        self._leave_line(task.id)

    def _leave_line(self, task_id: str) -> None:
        if (line := self.line_of.pop(task_id, None)) is not None:
            del line.orders[bisect_left(line.orders, _order(line.parked.pop(task_id)))]
            line.without_reason.pop(task_id, None)

    def fill_fronts(self, state: ClusterState) -> Steps[None]:
        if self.line_of:
            self._share_front(state)
        for line in list(self._lines.values()) if state.shapes.on_neighbours else ():
            yield from self._move_changed(state, line)
        for tasks in self.whole.advance(state) if self.whole.is_used else ():
            self._release(state, tasks)
            yield GROUP_WORK + TASK_WORK * len(tasks)
        for line in list(self._lines.values()):
            yield len(line.front)
            self._advance(state, line)
            if not line.front:
                del self._lines[line.kind]

    def _share_front(self, state: ClusterState) -> None:
        """Divide the front among the kinds of waiting jobs. The result must not depend on which
        tasks are parked, or a new leader would write other reasons."""
        sizes = Counter({kind: len(line.parked) for kind, line in self._lines.items()})
        for group in state.waiting.groups.values():
            if is_job(group.task):
                sizes[_kind_of_group(state, group)] += len(group.tasks)
        shared = [size for kind, size in sizes.items() if size and kind and kind.job is None]
        self._shared_front = (
            max(1, FRONT_TASKS // len(shared)) if sum(shared) > FRONT_TASKS else FRONT_TASKS
        )

    def _move_changed(self, state: ClusterState, line: _Line) -> Steps[None]:
        """Park the next tasks of a line again if a new constraint on neighbours names them. They
        could not hold up this line, so all of them would enter its front."""
        position, missing = 0, FRONT_TASKS - len(self._blockers(state, line, FRONT_TASKS))
        while position < min(missing, len(line.orders)):
            task = line.parked[line.orders[position].task_id]
            if _kind_of(state, task) == line.kind:
                position += 1
            elif not self.park(state, task):
                state.upsert_task(task)
            yield TASK_WORK

    def follow(self, state: ClusterState, served: TaskGroup) -> Steps[None]:
        """Fill the front of a served group's line if nothing holds the line up any more."""
        for tasks in self.whole.follow(state, served.service_id):
            self._release(state, tasks)
            yield GROUP_WORK + TASK_WORK * len(tasks)
        line = self._lines.get(_kind_of_group(state, served))
        if line is not None and not self._blockers(state, line, 1):
            self._advance(state, line)
        elif line is not None and not state.reservations.owners.keys().isdisjoint(served.tasks):
            self._admit_next_job(state, line)

    def double(self, state: ClusterState, group: TaskGroup) -> None:
        """Give a group as many tasks again as it has, if they are next in its line."""
        line, size = self._lines.get(_kind_of_group(state, group)), len(group.tasks)
        if line is not None and line.orders and line.orders[0].group_key == group.key:
            for order in line.orders[:size]:
                if order.group_key == group.key:
                    self._admit(state, line, order)

    def write_reasons(self, state: ClusterState, decisions: list[Decision], limit: int) -> None:
        self.has_work = self.whole.is_used and self.whole.write_reasons(state, decisions, limit)
        for line in self._lines.values():
            for first in self._blockers(state, line, 1) if line.without_reason else ():
                count = max(0, limit - len(decisions)) if first.err else 0
                for id in list(islice(line.without_reason, count)):
                    del line.without_reason[id]
                    old = line.parked[id]
                    line.parked[id] = replace(old, err=first.err, status_at=state.now)
                    decisions.append(Decision(old, line.parked[id]))
            self.has_work |= bool(line.without_reason)

    def _advance(self, state: ClusterState, line: _Line) -> None:
        line.front = {
            id: order for id, order in line.front.items() if id in state.waiting.group_by_task
        }
        if not line.parked:
            return
        wanted = min(FRONT_TASKS, OWN_FRONT_TASKS) if line.kind.job else self._shared_front
        missing = wanted - len(self._blockers(state, line, wanted))
        while missing and line.parked:
            missing -= self._admit(state, line, line.orders[0])
        self._admit_next_job(state, line)

    def _admit_next_job(self, state: ClusterState, line: _Line) -> None:
        """Let the front reach beyond a large job. While some of that job's tasks wait for stopping
        tasks, the line's backfill reservation goes to the next job."""
        front = [order for id, order in line.front.items() if id in state.waiting.group_by_task]
        blocking = (
            order for order in sorted(front) if _is_blocking(state, order.task_id, line.kind)
        )
        job = next((order.job for order in blocking), ())
        position = bisect_right(line.orders, job, key=lambda order: order.job)
        for first in line.orders[position : position + 1]:
            if not any(job < order.job and order < first for order in front):
                self._admit(state, line, first)

    def _admit(self, state: ClusterState, line: _Line, order: Order) -> bool:
        """Give the scheduler a parked task. Return whether it now holds up the line."""
        task = line.parked[order.task_id]
        self._leave_line(task.id)
        state.upsert_task(task)
        line.front[task.id] = order
        return _is_blocking(state, task.id, line.kind)  # a new neighbour may have changed its needs

    def _blockers(self, state: ClusterState, line: _Line, most: int) -> list[Task]:
        """Return tasks of the front that are ahead of all parked tasks, and hold them up."""
        if not line.orders:
            return []
        ahead = (id for id, order in reversed(line.front.items()) if order < line.orders[0])
        blocking = (id for id in ahead if _is_blocking(state, id, line.kind))
        return [state.waiting.group_by_task[id].tasks[id] for id in islice(blocking, most)]


def _is_blocking(state: ClusterState, task_id: str, kind: Kind) -> bool:
    group = state.waiting.group_by_task.get(task_id)
    if group is None or task_id in state.reservations.owners or task_id in state.agenda.held_back:
        return False
    if group._is_refused_by_filter and group._is_told_apart:
        return False  # the filter may accept the next task
    return _kind_of_group(state, group) == kind


def _kind_of_group(state: ClusterState, group: TaskGroup) -> Kind | None:
    """Return the line of a group's tasks, or None if they cannot wait in one."""
    if group.policy.is_gang:
        return None
    job = (
        group.key[:2]
        if group.has_limits or group.shape.constrained_service or state.filters
        else None
    )
    return Kind(group.shape.needs, group.policy.priority, job)


def _kind_of(state: ClusterState, task: Task) -> Kind | None:
    return _kind_of_group(state, state.waiting.new_group(group_key(task), task))


def _may_park(state: ClusterState, task: Task) -> bool:
    """Return whether a task waits for its first node."""
    if task.state is not TaskState.PENDING or task.desired_state is not TaskState.COMPLETE:
        return False
    has_past = (
        task.replaces or task.queued_at or task.failures or task.id in state.waiting.group_by_task
    )
    has_node = task.node_id or task.reserved_on or task.kept_room or task.volume_node
    if has_past or has_node or task.data_nodes is not None:
        return False
    return not (state.settings.policy(task.service_id).is_sticky or task.id in state.tasks)


def _order(task: Task) -> Order:
    return Order((task.created_at, task.service_name, group_key(task)), task.slot, task.id)
