"""The read-only view of the cluster that custom filters and strategies get.

A filter sees one consistent swarm: the swarm as it would be after the decision in question. Three
layers produce it, each on top of the one before:

1. A search for room *assumes* its decision so far. Its victims and the stopping tasks are gone from
   all nodes, and its tasks have their reservations.
2. The filter's *second question* shows the owners of all reservations as tasks (:class:`Owners`).
3. The node that the filter is asked about replaces its namesake, since it may be a trial copy.

The first two layers are computed when a plug-in first reads them, and are kept until a change.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from copy import copy
from enum import IntEnum

from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.model.states import NodeState, TaskState
from pyswarm.scheduler.base.steps import GLANCES_PER_UNIT
from pyswarm.scheduler.matching.demand import Demand
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.reservation import KEPT, RESERVED, Holder

COMPLETE = TaskState.COMPLETE


class Owners(IntEnum):
    """The waiting tasks that count as active tasks of the nodes on which they have room."""

    NONE = 0
    QUEUED = 1
    """Those with a reservation. A slot that keeps room is asked in this way, because such slots
    would otherwise wait for each other after a limit was lowered."""
    ALL = 2
    """Also the slots that keep room, so that a restart or an update keeps its place in a limit."""


class ClusterView:
    """All nodes with their tasks, including the tasks that were placed a moment ago."""

    __slots__ = (
        *("_nodes", "_labels", "_owners", "_will_return", "_future", "_shown", "_asked"),
        *("_is_copy", "_asker", "_versions", "_stand_ins", "_found", "_work", "demand"),
    )

    def __init__(self, nodes: dict[str, NodeInfo], labels: Mapping[str, Mapping[str, str]]) -> None:
        self._nodes = nodes
        self._labels = labels
        self._owners: Collection[str] = ()  # the ids of the tasks that have room set aside
        self._will_return: Callable[[Holder], bool] | None = None  # see `Reservations.will_return`
        self._future: Callable[[NodeInfo], NodeInfo] | None = None  # see `_assuming`
        self._shown = Owners.NONE
        self._asked: NodeInfo | None = None  # the node of the current question, as it is shown
        self._is_copy = False  # whether its tasks may differ from those in `_versions`
        self._asker = ""  # the id of the task that the second question is about
        self._versions: dict[Owners, dict[str, NodeInfo]] = {}
        self._stand_ins: dict[str, str] = {}  # the node of each reservation in `_versions`
        self._found: dict[tuple[Owners, bool], dict[str, list[Task]]] = {}  # by service name
        self._work = 0  # what plug-ins have read, in the units of `ClusterState.work`
        self.demand: Demand = Demand(nodes)
        """The average CPUs and memory that tasks reserve along with each generic resource."""

    @property
    def nodes(self) -> Collection[NodeInfo]:
        """Every node, in the order in which they joined."""
        nodes = self._all_nodes()
        self._work += len(nodes)
        patches = self._patches()
        return {**nodes, **patches}.values() if patches else nodes.values()

    def node(self, node_id: str) -> NodeInfo:
        """Return the node with this id, such as a task's ``node_id``. Raises ``KeyError``."""
        nodes = self._all_nodes()
        return self._patches().get(node_id) or nodes[node_id]

    def tasks_of(self, service_name: str, *, stopping: bool = False) -> list[Task]:
        """Return the tasks of a service that have a node and are not being stopped.

        With ``stopping=True``, also return those that are being stopped, unless their node is down.
        Use that for a limit on the processes that run, such as a number of licences.

        When a filter is asked for the second time, the result includes the other tasks that have a
        reservation or keep their slot's room. They have the state ``PENDING``.
        """
        tasks = self._by_name(stopping).get(service_name, [])
        self._work += 1 + len(tasks) // GLANCES_PER_UNIT
        if not (self._is_copy or self._asker):
            return tasks.copy()
        own, asked = RESERVED + self._asker, self._asked if self._is_copy else None
        if asked is None:
            return [task for task in tasks if task.id != own]
        node_id, nodes = asked.id, self._nodes
        tasks = [task for task in tasks if task.node_id != node_id and task.id != own]
        if here := [
            one for one in _counted_tasks(asked, stopping) if one.service_name == service_name
        ]:
            tasks = sorted(tasks + here, key=lambda task: nodes.get(task.node_id, asked).index)
        return tasks

    def tasks_with_label(self, label: str, *, stopping: bool = False) -> list[Task]:
        """Like :meth:`tasks_of`, for all services that have a label, given as ``KEY`` or
        ``KEY=VALUE``. Unlike its name, a service's labels do not depend on its stack."""
        key, has_value, value = label.partition("=")
        samples = [tasks[0] for tasks in self._by_name(stopping).values()]
        if self._is_copy and self._asked is not None:
            samples += _counted_tasks(self._asked, stopping)
        self._work += len(samples) // GLANCES_PER_UNIT
        values = {task.service_name: self.service_labels(task).get(key) for task in samples}
        names = (n for n, v in values.items() if (v == value if has_value else v is not None))
        return [task for name in names for task in self.tasks_of(name, stopping=stopping)]

    def _by_name(self, stopping: bool) -> dict[str, list[Task]]:
        if (by_name := self._found.get((self._shown, stopping))) is None:
            by_name = self._found[self._shown, stopping] = {}
            for info in self._all_nodes().values():
                self._work += 1 + len(info.tasks) // GLANCES_PER_UNIT
                for task in _counted_tasks(info, stopping):
                    by_name.setdefault(task.service_name, []).append(task)
        return by_name

    def service_labels(self, task: Task) -> Mapping[str, str]:
        """Return the current labels of a task's service."""
        return self._labels.get(task.service_id, task.service_labels)

    def _forget(self) -> None:
        """Note that a node, a task, a reservation or the assumed decision has changed."""
        if self._found or self._versions:
            self._found, self._versions, self._stand_ins = {}, {}, {}

    @contextmanager
    def _assuming(self, future: Callable[[NodeInfo], NodeInfo]) -> Iterator[None]:
        """Show each node as ``future`` returns it. Call :meth:`_forget` when its results change."""
        before, self._future = self._future, future
        self._forget()
        try:
            yield
        finally:
            self._future = before
            self._forget()

    def _all_nodes(self) -> dict[str, NodeInfo]:
        if self._future is None and not self._shown:
            return self._nodes
        if (nodes := self._versions.get(self._shown)) is None:
            nodes = self._versions[self._shown] = {}
            for id, actual in self._nodes.items():
                info = actual if self._future is None else self._future(actual)
                self._stand_ins |= dict.fromkeys(info._reservations, id)
                nodes[id] = self._with_owners(info, self._shown) if self._shown else info
                self._work += 1 if nodes[id] is actual else 1 + len(actual.tasks)
        return nodes

    def _patches(self) -> dict[str, NodeInfo]:
        """Return the nodes that differ from :meth:`_all_nodes` in the current question. A task does
        not compete with the room that is set aside for itself."""
        patches = {}
        for own in (RESERVED + self._asker, KEPT + self._asker) if self._asker else ():
            if (id := self._stand_ins.get(own)) is not None:
                info = self._nodes[id] if self._future is None else self._future(self._nodes[id])
                patches[id] = self._with_owners(info, self._shown, self._asker)
        if self._asked is not None:
            patches[self._asked.id] = self._asked
        return patches

    def _with_owners(self, info: NodeInfo, owners: Owners, asker: str = "") -> NodeInfo:
        """Return a read-only version of a node that has stand-ins among its ``tasks``, except for
        the task with the id ``asker``."""
        shows_kept = owners is Owners.ALL and info.node.state is not NodeState.DOWN
        will_return = self._will_return if shows_kept and self._owners else None
        stand_ins = {}
        for one in info._reservations.values():
            if one.owner.id != asker and one.owner.id not in info.tasks:
                is_active = not one.is_kept or (will_return is not None and will_return(one))
                stand_ins[one.id] = one.active_stand_in if is_active else one.stand_in
        if will_return is not None and info.active_tasks < len(info.tasks):
            for task in info.tasks.values():  # a stopping task stands in for its successor
                if task.desired_state > COMPLETE and will_return(task):
                    stand_ins[task.id] = replace(
                        task, state=TaskState.PENDING, desired_state=TaskState.RUNNING
                    )
        if not stand_ins:
            return info
        result = copy(info)
        result._reservations, result.tasks = {}, info.tasks | stand_ins
        result.active_tasks += sum(task.desired_state <= COMPLETE for task in stand_ins.values())
        return result


def _counted_tasks(info: NodeInfo, stopping: bool) -> list[Task]:
    may_run = stopping and info.node.state is not NodeState.DOWN
    return [
        task
        for task in info.tasks.values()
        if task.desired_state <= COMPLETE or (may_run and task.state is not TaskState.PENDING)
    ]
