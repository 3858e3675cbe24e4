"""The scheduler's agenda: all work that is due, and the groups that wait for a change.

The other parts read its fields, but change them only through its methods. A *pass* serves the due
tasks in the order of the queue.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Hashable, Iterable, Mapping
from math import inf

import attrs

from pyswarm.model.objects import Task
from pyswarm.scheduler.matching.group import GroupKey, TaskGroup, Turn
from pyswarm.scheduler.matching.shape import Shape
from pyswarm.scheduler.matching.verdicts import Verdicts


@attrs.frozen
class Refusal:
    """Whether a custom filter would keep a group waiting even if the nodes had room."""

    nodes: int  # the number of nodes that it rejects if so, and else 0
    accepted: str  # the id of a node that it accepts, except for a gang
    freed: int  # the ends of the change logs when the filter was asked
    altered: int


Refusals = dict[Hashable, Refusal]


class PendingShape:
    """A shape for which no node was found: its verdicts, and the waiting groups that have this
    shape."""

    __slots__ = ("verdicts", "groups", "stale", "freed", "refusals")

    def __init__(self, shape: Shape) -> None:
        self.verdicts: Verdicts = Verdicts(shape)
        self.stale: bool = True  # whether a reason may have to be written again
        self.freed: int = 0  # the position in the change log `freed`, for custom filters
        self.groups: dict[GroupKey, TaskGroup] = {}
        self.refusals: Refusals = {}


@attrs.define(eq=False, repr=False)
class Agenda:
    """What the scheduler has to do next."""

    due: dict[GroupKey, TaskGroup] = attrs.Factory(dict)
    """The groups that need a decision."""
    fresh: list[TaskGroup] = attrs.Factory(list)
    """Groups that became due, or gained an older task, since the queue was last sorted."""
    queue: list[Turn] = attrs.Factory(list)
    """The turns of the due groups, in reverse order. Some entries may be out of date."""
    preassigned_due: dict[str, None] = attrs.Factory(dict)
    to_shut_down: dict[str, Task] = attrs.Factory(dict)
    pending: dict[Shape, PendingShape] = attrs.Factory(dict)
    held_back: dict[str, str] = attrs.Factory(dict)
    """The tasks that could preempt only beyond a budget, each with that budget's service."""
    postponed: dict[str, float] = attrs.Factory(dict)
    """The tasks that back off after repeated preemptions, each with the end of its delay."""
    renew_at: float = inf
    must_retry_all: bool = False
    must_renew: bool = False
    must_restart: bool = False
    must_repeat: bool = False

    @property
    def has_work(self) -> bool:
        has_tasks = bool(self.due or self.preassigned_due or self.to_shut_down)
        return has_tasks or self.needs_pass or self.must_renew or self.must_retry_all

    @property
    def deadline(self) -> float:
        """The time at which work becomes due without any change; infinite if there is none."""
        return min([self.renew_at, *self.postponed.values()])

    # Groups

    def add(self, group: TaskGroup) -> None:
        """Queue a group for a decision."""
        self.due[group.key] = group
        if not self.fresh or self.fresh[-1] is not group:
            self.fresh.append(group)

    def add_all(self, groups: Iterable[TaskGroup]) -> None:
        for group in groups:
            self.add(group)

    def discard(self, group: TaskGroup) -> None:
        """Note that a group is no longer due."""
        self.due.pop(group.key, None)

    def keep_pending(self, group: TaskGroup, freed_end: int) -> None:
        """Let a group that has had its turn wait for a change."""
        self.due.pop(group.key, None)
        pending = self.pending.get(group.shape)
        if pending is None:
            pending = self.pending[group.shape] = PendingShape(group.shape)
        pending.groups[group.key] = group
        pending.stale = True
        pending.freed = freed_end
        group.text = None

    def review_reasons(self) -> None:
        """Have all reasons checked. They name the custom filters that reject full nodes, and that
        can change while the verdicts of the built-in filters stay the same."""
        for pending in self.pending.values():
            pending.stale = True

    def forget(self, group: TaskGroup) -> None:
        """Note that a group is neither due nor pending."""
        self.due.pop(group.key, None)
        if self.pending and (pending := self.pending.get(group.shape)) is not None:
            pending.groups.pop(group.key, None)
            if not pending.groups:
                del self.pending[group.shape]

    # Single tasks

    def add_preassigned(self, task_ids: Iterable[str]) -> None:
        self.preassigned_due.update(dict.fromkeys(task_ids))

    def reset_preassigned(self, task_ids: Iterable[str]) -> None:
        """Leave only these preassigned tasks due, after a trial was undone."""
        self.preassigned_due = dict.fromkeys(task_ids)

    def add_shutdown(self, task: Task) -> None:
        self.to_shut_down[task.id] = task

    def discard_task(self, task_id: str) -> None:
        """Note that a task outside the groups is no longer due."""
        self.preassigned_due.pop(task_id, None)
        self.to_shut_down.pop(task_id, None)

    def hold_back(self, budgets: Mapping[str, str]) -> None:
        self.held_back.update(budgets)

    def postpone(self, task_id: str, until: float) -> None:
        self.postponed[task_id] = until

    def resume(self, task_id: str) -> None:
        self.postponed.pop(task_id, None)

    def is_postponed(self, group: TaskGroup) -> bool:
        return bool(self.postponed) and not self.postponed.keys().isdisjoint(group.tasks.keys())

    def begin_call(self, now: float) -> list[str]:
        """Return the tasks that are tried again whatever has changed: those whose time has come,
        and those that wait for a budget, since any change may have freed it."""
        if self.renew_at <= now:
            self.must_renew, self.renew_at = True, inf
        resumed = [id for id, until in self.postponed.items() if until <= now]
        for id in resumed:
            del self.postponed[id]
        held_back, self.held_back = self.held_back, {}
        return [*held_back, *resumed]

    # Passes

    @property
    def needs_pass(self) -> bool:
        return self.must_restart or self.must_repeat

    def restart_pass(self) -> None:
        """End the pass after this turn, since room was freed that an earlier task may want."""
        self.must_restart = True

    def repeat_pass(self) -> None:
        """Serve the queue again once its end is reached."""
        self.must_repeat = True

    def begin_pass(self) -> bool:
        """Return whether the previous pass has asked for this one."""
        is_repeated = self.needs_pass
        self.must_restart = self.must_repeat = False
        return is_repeated

    def end_pass(self) -> None:
        if not self.due:
            self.queue.clear()
            self.fresh.clear()

    def renew_reservations(self) -> None:
        """Have the next pass search for all reservations again."""
        self.must_renew = True

    def renew_reservations_at(self, time: float) -> None:
        self.renew_at = time

    def retry_all(self) -> None:
        """Have the next call serve every known task, as a new scheduler would. A call that is under
        way ends after this turn."""
        self.must_retry_all = self.must_renew = self.must_restart = True

    def begin_retry(self) -> None:
        self.must_retry_all = False

    def begin_renewal(self) -> None:
        self.must_renew = False

    # The order of the queue

    def enqueue(self) -> None:
        """Sort the fresh groups into the queue."""
        if self.fresh:
            due = self.due
            self.queue += [  # `TaskGroup.turn`, inlined
                (-g.policy.priority, g.age, g._name, g.key)
                for g in self.fresh
                if due.get(g.key) is g
            ]
            self.fresh.clear()
            self.queue.sort(reverse=True)  # cheap: it is made of sorted runs

    def requeue(self, key: GroupKey) -> None:
        """Give a group its next turn, if it is still due."""
        if key in self.due:
            queue, turn = self.queue, self.due[key].turn
            queue.insert(bisect_left(queue, True, key=lambda other: other <= turn), turn)

    def take_turn(self) -> TaskGroup | None:
        """Remove the first turn and return its group, or None if the turn is out of date."""
        rank, age, _, key = self.queue.pop()
        group = self.due.get(key)
        if group is None or rank != -group.policy.priority:
            return None
        if group.age > age:  # its oldest task left after it was queued
            self.requeue(key)
            return None
        return group

    def rival_of(self, group: TaskGroup) -> Turn | None:
        """Return the next turn in the queue that belongs to another group."""
        while self.queue:
            *_, key = turn = self.queue[-1]
            if key != group.key and key in self.due:
                return turn
            self.queue.pop()
        return None
