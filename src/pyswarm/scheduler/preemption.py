"""Chooses the tasks that must stop so that a task of higher priority fits.

On each node, all tasks of lower priority are left out. If the waiting task then fits, they are put
back one by one, starting with the highest priority, as long as it still fits. The rest are the
victims, so no task is stopped that does not help. The best node is the one whose most important
victim has the lowest priority, and then the one with the fewest victims.

Tasks that are stopping already count as gone. A waiting task therefore finds the room that was made
for it again, with no victims, and no record of a preemption has to be stored.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from pyswarm.model.objects import Task
from pyswarm.model.states import TaskState
from pyswarm.scheduler.group import TaskGroup
from pyswarm.scheduler.node import NodeInfo
from pyswarm.scheduler.state import ClusterState

NO_VICTIM = -(1 << 62)  # below every priority


@attrs.frozen
class NodeAfterEviction:
    """A node as it will be once ``victims`` and its stopping tasks have ended."""

    node: NodeInfo
    victims: tuple[Task, ...]
    cost: tuple[int, int, int]


class Preemption:
    """Finds room for waiting tasks one after another, and collects the ``victims``."""

    def __init__(self, state: ClusterState, accepts: Callable[[NodeInfo, TaskGroup], bool]) -> None:
        self.victims: dict[str, Task] = {}
        self._state, self._accepts = state, accepts
        self._group: TaskGroup | None = None
        self._rooms: dict[str, NodeAfterEviction | None] = {}  # for ``_group``, by node id

    def take_room(self, group: TaskGroup, node_id: str = "") -> NodeInfo | None:
        """Return the best node for one more task, without its victims; None if there is none.

        ``node_id`` restricts the search to one node.
        """
        if group is not self._group:
            self._group, self._rooms = group, {}
        nodes = self._state.by_id
        for id in [node_id] if node_id else nodes:
            if id not in self._rooms:
                self._rooms[id] = self._room(nodes[id], group)
        best = min(filter(None, self._rooms.values()), key=lambda room: room.cost, default=None)
        if best is None:
            return None
        del self._rooms[best.node.id]
        for victim in best.victims:
            for task in self._with_gang(victim):
                self.victims[task.id] = task
                self._rooms.pop(task.node_id, None)
        return best.node

    def _room(self, info: NodeInfo, group: TaskGroup) -> NodeAfterEviction | None:
        if not group.shape.admits(info):
            return None
        trial = NodeInfo(info.index, info.node, info.class_id)
        candidates = []
        for task in info.tasks.values():
            if task.desired_state > TaskState.COMPLETE or task.id in self.victims:
                continue
            if self._state.can_evict(task) and self._priority(task) < group.policy.priority:
                candidates.append(task)
            else:
                trial.add(task)
        if not self._accepts(trial, group):
            return None
        victims = []
        for task in sorted(candidates, key=self._worth_keeping):
            trial.add(task)
            if not self._accepts(trial, group):
                trial.remove(task)
                victims.append(task)
        highest = max(map(self._priority, victims), default=NO_VICTIM)
        stopped = {task.id for victim in victims for task in self._with_gang(victim)}
        return NodeAfterEviction(trial, tuple(victims), (highest, len(stopped), info.index))

    def _priority(self, task: Task) -> int:
        return self._state.policy(task.service_id).priority

    def _worth_keeping(self, task: Task) -> tuple[int, bool, int, int, float, str]:
        """Return a sort key. Keeping small tasks first leaves few, large victims."""
        policy, reserved = self._state.policy(task.service_id), task.spec.resources.reservations
        size = (reserved.nano_cpus, reserved.memory_bytes)
        return (-policy.priority, not policy.is_gang, *size, task.created_at, task.id)

    def _with_gang(self, task: Task) -> list[Task]:
        """Return the tasks that stop if ``task`` does."""
        is_gang = self._state.policy(task.service_id).is_gang
        return self._state.active_tasks_of(task.service_id) if is_gang else [task]
