"""Groups of tasks that are placed together: pending tasks of one service and spec version.

Filters and strategies get the group instead of a task, because they usually treat all its tasks
alike. Where the tasks must be treated differently, as with sticky slots, limits per label or a
plug-in that reads the slot, each task forms its own group.

This module also defines the order of the queue (:data:`Turn`), which contains nothing random.
"""

from __future__ import annotations

from collections.abc import Mapping

from pyswarm.model.objects import Task
from pyswarm.model.settings.policies import NO_POLICY, Policy
from pyswarm.model.states import TaskOrigin, TaskState
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import Level, Shape, levels_of
from pyswarm.scheduler.matching.view import ClusterView

GroupKey = tuple[str, int, str]
"""Service id, spec version, and the nodes that the tasks avoid or need; the task's own id instead
of those if it has no spec version."""

Turn = tuple[int, float, str, GroupKey]
"""A position in the queue: the negated priority, the :func:`queue_time` and the service's name.
The key then orders the service's spec versions and slots."""

NO_CLUSTER = ClusterView({}, {})


def group_key(task: Task) -> GroupKey:
    """Return the key of a task's group; a task without a spec version has a group of its own."""
    if (task.tally is not None or task.data_nodes is not None) and task.spec_version:
        with_data = () if task.data_nodes is None else ("in", *task.data_nodes)
        return (task.service_id, task.spec_version, " ".join((*task.avoided_nodes, *with_data)))
    return (task.service_id, task.spec_version, "" if task.spec_version else task.id)


def single_key(task: Task) -> GroupKey:
    """Return the key of a group of ``task`` alone. Such keys sort in the order of placement."""
    is_free = task.data_nodes is None  # it comes later, so that it spreads away from others' data
    order = f"{not succeeds_stopped_task(task):d}{is_free:d}{task.slot:09}{task.id}"
    return (task.service_id, task.spec_version, order)


def succeeds_stopped_task(task: Task) -> bool:
    """Return whether an update stopped another task to make room for this one. Such a task is
    served before other waiting tasks, because the update cannot continue until it runs."""
    return bool(task.replaces) and task.origin is TaskOrigin.UPDATED


def is_planned_successor(task: Task) -> bool:
    """Return whether an update or a move stops another task once this one has room."""
    return bool(task.replaces) and (bool(task.takes_over) or task.origin is TaskOrigin.UPDATED)


def is_planned(task: Task) -> bool:
    """Return whether placing the task is a consequence of planned work, so that it preempts others
    only within their budgets.

    That is so if the swarm stops its predecessor on purpose, as in an update or a drain. It is also
    so if only a later change, such as one of a node's labels, admits it: the task has found no room
    before, or is the first of a global service that is older than the task. The replacement of a
    task that was lost, and has not crashed, is never planned work, however long it has waited.
    """
    if task.replaces or task.takes_over or task.origin is TaskOrigin.UPDATED:
        return True
    if task.origin is TaskOrigin.RESTARTED:
        return bool(task.err and task.crash_counts_until)
    return bool(task.err or task.queued_at)


def queued_at(task: Task) -> float:
    """Return when the task's slot first asked for room."""
    return task.queued_at or task.created_at


def queue_time(task: Task) -> float:
    """Return the time by which a waiting task is queued.

    A slot that has lost its room keeps its original time, and with it its place in the queue. A
    slot that has kept its room does not need that advantage, so it competes for any other room like
    new work.
    """
    return task.queued_at if task.queued_at and task.kept_room is None else task.created_at


def _placement_order(task: Task) -> tuple[bool, float, int, str]:
    if not task.queued_at and not task.replaces:  # most tasks, without further calls
        return True, task.created_at, task.slot, task.id
    return not succeeds_stopped_task(task), queue_time(task), task.slot, task.id


class TaskGroup:
    """Pending tasks of one service and spec version, for which a rule judges a node.

    A rule usually reads these members:

    * ``service_name`` and ``service_labels`` describe the service.
    * ``task`` is the task that is being placed, with its ``spec``, and ``slot`` is its slot.
    * ``count_on(node)`` is the number of the service's active tasks on a node.
    * ``cluster`` is a :class:`ClusterView` of all nodes and tasks, for rules across nodes.
    * ``policy`` has the service's priority and other scheduling policies.

    The methods ``put``, ``drop`` and ``in_order`` are only for the scheduler.
    """

    __slots__ = (
        "key",
        "shape",
        "max_replicas",
        "levels",
        "counts",
        "tasks",
        "sorted",
        "text",
        "age",
        "oldest",
        "policy",
        "keeps_reservations",
        "cluster",
        "full",
        "replaced",
        "_name",
        "_has_successors",
        "_is_refused_by_filter",
        "_is_told_apart",
    )

    def __init__(
        self,
        key: GroupKey,
        task: Task,
        shape: Shape,
        counts: dict[int, int],
        cluster: ClusterView = NO_CLUSTER,
    ) -> None:
        placement = task.spec.placement
        self.key: GroupKey = key
        self.shape: Shape = shape
        self.policy: Policy = NO_POLICY
        self.cluster: ClusterView = cluster
        """A read-only view of all nodes and their tasks."""
        self.max_replicas: int = placement.max_replicas
        self.levels: tuple[Level, ...] = ()
        if placement.preferences:
            self.levels = levels_of(placement.preferences)
        self.counts: dict[int, int] = counts  # active tasks of the service, by node index
        self.full: tuple[tuple[str, str], ...] = ()
        """The node labels and values at which other slots have reached ``max_replicas_per``."""
        self.replaced: tuple[int, ...] = ()
        """The node index of each active task that has a successor. Spreading does not count
        these tasks."""
        self.tasks: dict[str, Task] = {task.id: task}
        self.sorted: bool = True
        self.age: float = queue_time(task) if task.queued_at else task.created_at
        """The earliest :func:`queue_time` of the tasks."""
        self.oldest: int = 1  # the number of tasks with that time
        self._name = task.service_name
        self._has_successors = bool(task.replaces)
        """Whether any task may have an active predecessor. Only the group's turn resets it."""
        self._is_refused_by_filter = False
        """Whether, at its last turn, a custom filter rejected room that was otherwise suitable."""
        self._is_told_apart = False
        """Whether a plug-in has read anything in which the tasks of one spec differ."""
        self.keeps_reservations: bool = False
        """Whether each reservation of the tasks stays as it is until its own node changes."""
        self.text: str | None = None
        """The last reason that was written to the pending tasks, or None if it must be written."""

    @property
    def service_id(self) -> str:
        return self.key[0]

    @property
    def service_name(self) -> str:
        """The service's name. Unlike its id, it is the same in a plan and in a swarm."""
        return self._name

    @property
    def service_labels(self) -> Mapping[str, str]:
        """The service's current labels."""
        return self.cluster.service_labels(self.task)

    @property
    def slot(self) -> int:
        """The slot of the task that is being placed; 0 for a global service."""
        return self.task.slot

    @property
    def task(self) -> Task:
        """The task that is being placed, or any task of the group if they do not differ."""
        return next(iter(self.tasks.values()))

    @property
    def turn(self) -> Turn:
        """The position of the group's first task in the queue; the smallest is served first."""
        return (-self.policy.priority, self.age, self._name, self.key)

    @property
    def has_limits(self) -> bool:
        """Whether the service limits its replicas per node or per label."""
        return bool(self.max_replicas or self.policy.max_replicas_per)

    def count_on(self, node: NodeInfo) -> int:
        """Return the number of active tasks of the service on ``node``."""
        return self.counts.get(node.index, 0)

    def put(self, task: Task) -> None:
        self.sorted = False
        if task.replaces:
            self._has_successors = True
        self.tasks[task.id] = task
        time = queue_time(task) if task.queued_at else task.created_at
        if time <= self.age or not self.oldest:
            self.oldest = self.oldest + 1 if time == self.age else 1
            self.age = time

    def drop(self, task_id: str) -> None:
        task = self.tasks.pop(task_id)
        if (queue_time(task) if task.queued_at else task.created_at) == self.age:
            self.oldest -= 1
            if not self.oldest and self.tasks:
                ages = list(map(queue_time, self.tasks.values()))
                self.age = min(ages)
                self.oldest = ages.count(self.age)

    def in_order(self) -> dict[str, Task]:
        """Return the tasks in the order in which they are placed, which matters if not all of them
        fit."""
        if not self.sorted:
            ordered = sorted(self.tasks.values(), key=_placement_order)
            self.tasks = {task.id: task for task in ordered}
            self.sorted = True
        return self.tasks

    def __repr__(self) -> str:
        return f"<TaskGroup {self.key}: {len(self.tasks)} tasks>"


def is_job(task: Task) -> bool:
    """Return whether a task is meant to end by itself."""
    return task.job_iteration is not None or task.desired_state is TaskState.COMPLETE
