"""The read-only view of the cluster that custom filters and strategies get."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from pyswarm.model.objects import Task
from pyswarm.model.states import TaskState
from pyswarm.scheduler.matching.demand import Demand
from pyswarm.scheduler.matching.node import NodeInfo, with_owners


class ClusterView:
    """All nodes with their tasks, including the tasks that were placed a moment ago."""

    __slots__ = ("_nodes", "_labels", "_reserved", "_shows_owners", "demand")

    def __init__(self, nodes: dict[str, NodeInfo], labels: Mapping[str, Mapping[str, str]]) -> None:
        self._nodes = nodes
        self._labels = labels
        self._reserved: Collection[str] = ()  # the ids of the reservations on all nodes
        self._shows_owners = False  # see `GuardedFilter._refused_version`
        self.demand: Demand = Demand(nodes)
        """The average CPUs and memory that tasks reserve along with each generic resource."""

    @property
    def nodes(self) -> Collection[NodeInfo]:
        """Every node, in the order in which they joined."""
        nodes = self._nodes.values()
        return list(map(with_owners, nodes)) if self._shows_owners else nodes

    def node(self, node_id: str) -> NodeInfo:
        """Return the node with this id, such as a task's ``node_id``. Raises ``KeyError``."""
        info = self._nodes[node_id]
        return with_owners(info) if self._shows_owners else info

    def _substitute(self, info: NodeInfo) -> NodeInfo:
        """Show a copy of a node in its place, and return the version that was shown before."""
        shown = self._nodes.get(info.id, info)
        if shown is not info:
            self._nodes[info.id] = info
        return shown

    def tasks_of(self, service_name: str) -> list[Task]:
        """Return the tasks of a service that have a node and are not being stopped."""
        return [
            task
            for node in self._nodes.values()
            for task in node.tasks.values()
            if task.service_name == service_name and task.desired_state <= TaskState.COMPLETE
        ]

    def service_labels(self, task: Task) -> Mapping[str, str]:
        """Return the current labels of a task's service."""
        return self._labels.get(task.service_id, task.service_labels)
