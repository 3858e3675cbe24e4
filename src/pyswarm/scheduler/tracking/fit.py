"""Asks the filters whether a node can take a task, and the strategy how good the node is."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping

import attrs

from pyswarm.model.objects import Task
from pyswarm.scheduler.base.steps import COPY_WORK, Steps
from pyswarm.scheduler.matching.filters import FILTERS, Filter
from pyswarm.scheduler.matching.group import TaskGroup
from pyswarm.scheduler.matching.node import NodeInfo, without
from pyswarm.scheduler.matching.reservation import Reservation
from pyswarm.scheduler.matching.verdicts import LABEL_LIMITS, PASSES, REPLICAS, first_rejection
from pyswarm.scheduler.ranking.failures import NO_PENALTIES, Failures
from pyswarm.scheduler.ranking.plugins import Plugins, Scope
from pyswarm.scheduler.ranking.strategy import Score, affinity


@attrs.define(eq=False, slots=False)
class Fit:
    """The built-in rules and the plug-ins together. It changes nothing."""

    _plugins: Plugins
    _failures: Failures
    _by_id: Mapping[str, NodeInfo]
    _sick: Mapping[int, str]

    def rejected_by(self, info: NodeInfo, group: TaskGroup) -> Filter | None:
        """Return the first filter that rejects a node for tasks of ``group``; None if none does."""
        verdict = first_rejection(info, group.shape)
        if verdict != PASSES:
            return FILTERS[verdict]
        if group.max_replicas and not FILTERS[REPLICAS].check(info, group):
            return FILTERS[REPLICAS]
        if group.full and not FILTERS[LABEL_LIMITS].check(info, group):
            return FILTERS[LABEL_LIMITS]
        return self._plugins.refusing_filter(info, group) if self._plugins.filters else None

    def has_room(self, info: NodeInfo, group: TaskGroup) -> bool:
        """Return whether a node passes all filters but the limits of replicas."""
        passes = first_rejection(info, group.shape) == PASSES
        return passes and self._plugins.refusing_filter(info, group) is None

    def filters_accept_all(
        self,
        waiting: Iterable[tuple[TaskGroup, Task]],
        reservations: Mapping[str, Reservation],
        future: Callable[[NodeInfo], NodeInfo],
    ) -> Steps[bool]:
        """Return whether the custom filters accept a whole decision: each task on the node of its
        reservation, beside all the others. ``future`` returns a node as the decision leaves it.

        A search has asked about each task at its turn, but the later tasks and their victims can
        change the answer of a filter that reads the cluster.
        """
        for group, task in waiting if self._plugins.filter_reads.sees_cluster else ():
            if (own := reservations.get(task.id)) is not None:
                info = without(future(self._by_id[own.node_id]), lambda other: False)
                info._take(own)
                group.counts[info.index] -= 1
                refusing = self._plugins.refusing_filter(info, group)
                group.counts[info.index] += 1
                if refusing is not None:
                    return False
                yield COPY_WORK + len(info.tasks)
        return True

    def spared_nodes(self, group: TaskGroup) -> Collection[int]:
        """Return the nodes on which a group preempts nothing, since its tasks would probably not
        start there: the sick nodes, unless even an empty healthy node could not take them."""
        if not self._sick or group.task.node_id:
            return ()
        healthy = filter(group.shape.on_healthy_nodes().admits, self._by_id.values())
        emptied = (without(info, lambda _: True) for info in healthy)
        return self._sick if any(self.has_room(info, group) for info in emptied) else ()

    def would_leave(self, task: Task, info: NodeInfo) -> bool:
        """Return whether a waiting task prefers any healthy node to its room on this node."""
        return info.index in self._sick and task.volume_node != info.id

    def preference(self, info: NodeInfo, group: TaskGroup) -> tuple[int, int]:
        """Return the part of a node's score that comes before any strategy: first the service's
        recent failures there, then its affinities."""
        penalty = self._failures.penalties.get(group.key[:2], NO_PENALTIES).get(info.id, 0)
        return penalty, -affinity(info, group) if group.policy.affinities else 0

    def score(self, info: NodeInfo, group: TaskGroup) -> Score:
        """Return a node's score within its branch."""
        return (*self.preference(info, group), *self._plugins.strategy.score(info, group))

    @property
    def reads_tasks(self) -> bool:
        """Whether a plug-in has read anything that differs between the tasks of one service."""
        return Scope.TASK in (self._plugins.filter_reads.scope, self._plugins.strategy_reads.scope)

    @property
    def filters_read_tasks(self) -> bool:
        """Whether the answer of a custom filter has depended on any task."""
        return self._plugins.filter_reads.scope is not Scope.NODE
