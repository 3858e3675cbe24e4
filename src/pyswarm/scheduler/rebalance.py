"""Rebalancing: finds running tasks that would get a better node if they were placed now.

Each task in turn is removed from the scheduler's state and placed again. It moves only if its new
node ranks strictly better (see :mod:`~pyswarm.scheduler.pools` for the ranking), or if its old node
no longer fits. So nodes that are equally good exchange no tasks, and a balanced swarm has no moves.
A task that moves holds its resources on the old node until its successor runs, so no move relies on
resources that another move frees.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

import attrs

from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.model.states import TaskState
from pyswarm.scheduler.explain import GroupView
from pyswarm.scheduler.node import NodeInfo
from pyswarm.scheduler.placement import affinity
from pyswarm.scheduler.scheduler import Scheduler

ROUNDS_MAX = 4
"""Rounds over all tasks: a move may let another task fit, but the first round finds most."""


@attrs.frozen
class Move:
    """A task that would be better on another node; ``reason`` says why."""

    task_id: str
    service: str
    slot: int
    node: str
    """The name of the node that the task leaves."""
    target: str
    target_id: str
    reason: str

    def __str__(self) -> str:
        return f"{self.service}.{self.slot}: {self.node} -> {self.target} ({self.reason})"


def rebalance(
    scheduler: Scheduler, tasks: Iterable[Task], now: float, max_moves: int | None = None
) -> tuple[Move, ...]:
    """Return the moves that give better nodes to ``tasks``, which run and are in ``scheduler``.

    The services that need the fewest moves come first. ``scheduler`` must have no waiting tasks; it
    is left as if all moves were made.
    """
    scheduler.may_evict = False
    waiting = sorted(tasks, key=partial(_urgency, scheduler))
    found: dict[str, list[Move]] = {}
    for _ in range(ROUNDS_MAX):
        left = []
        for task in waiting:
            move = _better_place(scheduler, task, now)
            if move is None:
                left.append(task)
            else:
                found.setdefault(task.service_id, []).append(move)
        if len(left) == len(waiting):
            break
        waiting = left
    ordered = sorted(found.values(), key=lambda moves: (len(moves), moves[0].service))
    return tuple(move for moves in ordered for move in moves)[:max_moves]


def _urgency(scheduler: Scheduler, task: Task) -> tuple[str, int, int, int]:
    """Return a sort key: a service's tasks on its fullest nodes come first, so that fewer move."""
    info = scheduler.by_id.get(task.node_id)
    if info is None:
        return task.service_name, 0, 0, -task.slot
    count = scheduler.services.get(task.service_id, {}).get(info.index, 0)
    return task.service_name, -count, -info.active_tasks, -task.slot


def _better_place(scheduler: Scheduler, task: Task, now: float) -> Move | None:
    """Place one task again and return its move; None if no other node is better."""
    info = scheduler.by_id.get(task.node_id)
    if info is None:
        return None
    scheduler.remove_task(task.id)
    again = replace(task, node_id="", state=TaskState.PENDING, err="", assigned_generic=())
    scheduler.upsert_task(again)
    placed = next((one.new for one in scheduler.schedule(now) if one.placed), None)
    scheduler.remove_task(task.id)
    target = scheduler.by_id[placed.node_id] if placed is not None else info
    reason = "" if target is info else _advantage(scheduler, again, info, target)
    if not reason or placed is None:
        scheduler.upsert_task(task)
        return None
    scheduler.upsert_task(replace(task, desired_state=TaskState.SHUTDOWN))
    scheduler.upsert_task(replace(placed, id=f"{task.id}.moved"))
    name = task.service_name or task.service_id
    return Move(task.id, name, task.slot, info.name, target.name, target.id, reason)


def _advantage(scheduler: Scheduler, task: Task, here: NodeInfo, there: NodeInfo) -> str:
    """Return why ``there`` is better than ``here`` for a task on neither; "" if it is not."""
    group = scheduler.group_of(task)
    rejecter = scheduler.rejected_by(here, group)
    if rejecter is not None:
        return rejecter.missing(here, group)
    view = GroupView(scheduler, group)
    levels = view.levels(None)
    now, then = view.rank(here, None, levels), view.rank(there, None, levels)
    if then >= now:
        return ""
    if affinity(there, group) > affinity(here, group):
        return f"{there.name} has a higher affinity"
    if not scheduler.spreads or group.policy.affinities:
        return f"{there.name} is better by the strategy {scheduler.strategy.name}"
    return _difference(now, then, here, there, view, levels)


def _difference(
    now: Sequence[float],
    then: Sequence[float],
    here: NodeInfo,
    there: NodeInfo,
    view: GroupView,
    levels: dict[tuple[str, ...], int],
) -> str:
    """Describe the first criterion in which two ranks differ."""
    place = next(index for index, one in enumerate(now) if one != then[index])
    more, fewer = round(now[place]), round(then[place])
    branches = len(view.group.levels)
    if place < branches:
        old = view.candidate(here, None, levels).branches[place][0]
        new = view.candidate(there, None, levels).branches[place][0]
        return f"{new!r} has {fewer} other tasks of the service, {old!r} has {more}"
    if place == branches:
        return f"its tasks failed {more} times on {here.name} recently"
    of = " of the service" if place == branches + 1 else ""
    return f"{there.name} has {fewer} other tasks{of}, {here.name} has {more}"
