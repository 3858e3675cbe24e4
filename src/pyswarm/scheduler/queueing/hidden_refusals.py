"""Finds the custom filters that alone would keep a group waiting, so that its reason names them.

The counts by first filter miss such a filter if the nodes are also full, or if it accepts only a
part of a gang. Every change may alter its answer for every waiting group, so it is asked about as
few nodes as an exact result allows.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable, Iterator
from contextlib import nullcontext
from itertools import chain

from pyswarm.model.replace import replace
from pyswarm.scheduler.base.steps import FILTER_WORK, SORTED_PER_UNIT, Steps
from pyswarm.scheduler.matching.group import TaskGroup
from pyswarm.scheduler.matching.node import NodeInfo, without
from pyswarm.scheduler.matching.shape import Shape
from pyswarm.scheduler.placing.placement import ASSIGNED
from pyswarm.scheduler.placing.preemption import Waiting, first_group
from pyswarm.scheduler.ranking.plugins import GuardedFilter, Scope
from pyswarm.scheduler.tracking.agenda import Refusal, Refusals
from pyswarm.scheduler.tracking.reservations import reservation_for
from pyswarm.scheduler.tracking.state import ClusterState


class HiddenRefusals:
    """Asks the custom filters about the nodes that placement never shows them."""

    def __init__(self, state: ClusterState) -> None:
        self._state, self._reads = state, state.plugins.filter_reads
        self._of_gangs: dict[tuple[GuardedFilter, str], int] = {}

    def forget_gangs(self) -> None:
        """Drop the counts that the groups of a gang share. They hold only until the next change."""
        self._of_gangs.clear()

    def count(
        self, plugin: GuardedFilter, group: TaskGroup, is_full: bool, known: Refusals | None
    ) -> Steps[int]:
        """Return the number of nodes that a filter rejects, if it alone would keep a group waiting.
        ``is_full`` says that no node has room, and ``known`` has the earlier answers for the
        group's shape."""
        reads_tasks = self._state.fit.filters_read_tasks
        if reads_tasks and group.policy.is_gang:
            key = (plugin, group.service_id)
            if key not in self._of_gangs:
                self._of_gangs[key] = yield from self._count_for_gang(plugin, group, known)
            return self._of_gangs[key]
        if known is None or not is_full or (reads_tasks and self._state.without_own_room(group)):
            return (yield from self._try_in_turn(plugin, [(group, group.task)], is_full))
        refusal = yield from self._catch_up(plugin, group, known.get(self._key(plugin, group)))
        known[self._key(plugin, group)] = refusal  # the filter may have read more by now
        return refusal.nodes

    def _count_for_gang(
        self, plugin: GuardedFilter, group: TaskGroup, known: Refusals | None
    ) -> Steps[int]:
        state, known = self._state, {} if known is None else known
        groups = state.waiting.groups_of(group.service_id)
        members = [(one, task) for one in groups for task in one.in_order().values()]
        key = plugin, *((one, task.id, one.service_labels) for one, task in members)
        ends = state.freed.end, state.altered.end
        if (last := known.get(key)) is None or (last.freed, last.altered) != ends:
            count = yield from self._try_in_turn(plugin, members, is_full=False)
            last = known[key] = Refusal(count, "", *ends)
        return last.nodes

    def _key(self, plugin: GuardedFilter, group: TaskGroup) -> Hashable:
        """Return a value that is equal for the groups that get the same answers. A group that has
        grown is asked about again, since that question may have it split."""
        if self._reads.scope is Scope.NODE:
            return plugin, self._reads.key(group)
        return plugin, group, group.task.id, len(group.tasks), group.service_labels

    def _catch_up(
        self, plugin: GuardedFilter, group: TaskGroup, last: Refusal | None
    ) -> Steps[Refusal]:
        """Ask a filter about the full nodes for which its ``last`` answer may no longer hold."""
        state, admits = self._state, group.shape.admits
        ends = state.freed.end, state.altered.end
        if last is not None and (last.freed, last.altered) == ends:
            return last
        nodes: Iterable[NodeInfo | None] = state.by_id.values()
        if last is not None and last.accepted:
            nodes = chain([state.by_id.get(last.accepted)], nodes)
        elif last is not None and self._reads.scope is not Scope.TASK:
            freed, altered = state.freed.since(last.freed), state.altered.since(last.altered)
            if freed is not None and altered is not None:
                nodes = map(state.nodes.__getitem__, dict.fromkeys(freed + altered))
        accepted = yield from self._first_accepted(plugin, group, filter(None, nodes), group.counts)
        if accepted is not None:
            return Refusal(0, accepted.id, *ends)
        if last is not None and not last.accepted and last.altered == state.altered.end:
            return Refusal(last.nodes, "", *ends)
        yield len(state.by_id) // SORTED_PER_UNIT
        return Refusal(sum(map(admits, state.by_id.values())), "", *ends)

    def _try_in_turn(self, plugin: GuardedFilter, waiting: Waiting, is_full: bool) -> Steps[int]:
        """Put each task on the first node that a filter accepts. If no node has room, assume that
        all have. Return how many nodes the first task without a node has tried, or else 0."""
        state, trials = self._state, dict[int, NodeInfo]()
        for group, _ in waiting:
            trials |= state.without_own_room(group)
        counts = dict(state.counts_of(first_group(waiting).service_id))
        without_room = {first_group(waiting).shape: None} if is_full else {}

        def future(info: NodeInfo) -> NodeInfo:
            return trials.get(info.index, info)

        def admitted(shape: Shape) -> Iterator[NodeInfo]:
            return filter(shape.admits, map(future, state.by_id.values()))

        def candidates(shape: Shape) -> Iterator[NodeInfo]:
            return admitted(shape) if shape in without_room else filter(shape.fits, admitted(shape))

        with state.cluster._assuming(future) if len(waiting) > 1 else nullcontext():
            for group, task in waiting:
                shape = group.shape
                if shape not in without_room:
                    if not any(map(shape.fits, admitted(shape))):
                        without_room[shape] = None
                    yield len(state.by_id) // SORTED_PER_UNIT
                nodes = candidates(shape)
                # Unless the view assumes them all, it shows a copy only in the question about it.
                is_one_view = len(waiting) > 1 or not trials
                info = yield from self._first_accepted(plugin, group, nodes, counts, is_one_view)
                if info is None:
                    yield len(state.by_id) // SORTED_PER_UNIT
                    return sum(1 for _ in candidates(shape))
                trial = trials[info.index] = without(info, lambda holder: False)
                units = reservation_for(task, trial).assigned_generic
                trial.add(replace(task, node_id=info.id, state=ASSIGNED, assigned_generic=units))
                counts[info.index] = counts.get(info.index, 0) + 1
                if len(waiting) > 1:
                    state.cluster._forget()
        return 0

    def _first_accepted(
        self,
        plugin: GuardedFilter,
        group: TaskGroup,
        nodes: Iterable[NodeInfo],
        counts: dict[int, int],
        may_skip: bool = True,
    ) -> Steps[NodeInfo | None]:
        """Return the first of these nodes that admits a group and that a filter accepts.

        A limit such as a number of licences reads nothing of the node, so one refusal stands for
        all nodes. If a filter reads only the labels, one stands for the node's class.
        """
        members, rejected = self._state.node_index.members, dict[int, None]()
        for info in nodes:
            if info.class_id in rejected or not group.shape.admits(info):
                continue
            yield FILTER_WORK
            actual, group.counts = group.counts, counts
            is_accepted = plugin.check(info, group)
            is_worth_watching = may_skip and (not rejected or len(members[info.class_id]) > 1)
            reads = None
            if is_worth_watching and not is_accepted:
                reads = plugin.reads_to_reject(info, group)
                may_skip = reads is not None and all(name == "labels" for name in reads)
            group.counts = actual
            if is_accepted:
                return info
            if may_skip and reads is not None:
                if not reads:
                    return None
                rejected[info.class_id] = None
        return None
