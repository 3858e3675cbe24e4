"""Places the tasks of one group, each on the node that is best at that moment.

Among the nodes that pass the filters, :mod:`~pyswarm.scheduler.ranking.pools` decides which is
best. For a service with placement preferences, :mod:`~pyswarm.scheduler.ranking.tree` decides.
Usually the least loaded nodes have no tasks of the service yet, and the pool that all groups of the
same shape share is used. If that would skip too many nodes with tasks of the service, the service
gets a pool of its own.

Affinities and the other strategies use a tree of scores. Plug-ins whose answers cannot be cached
need a score for every node instead. A task with a ``volume_node`` goes to that node whatever its
rank, if it passes the filters.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from heapq import heappop, heappush
from typing import Any, NamedTuple, cast

from pyswarm.model.codegen import copier_of, set_class
from pyswarm.model.objects import Task
from pyswarm.model.states import TaskState
from pyswarm.scheduler.base.changelog import ChangeLog
from pyswarm.scheduler.base.steps import Steps, batches, resumed
from pyswarm.scheduler.matching.constraint import parse_all
from pyswarm.scheduler.matching.filters import FILTERS, Filter, FilterFunction, as_filter
from pyswarm.scheduler.matching.group import GroupKey, TaskGroup
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import Shape
from pyswarm.scheduler.matching.verdicts import (
    LABEL_LIMITS,
    PASSES,
    REPLICAS,
    Verdicts,
    first_rejection,
)
from pyswarm.scheduler.placing.answers import NodeAnswers
from pyswarm.scheduler.placing.rankings import Rankings, limit_levels, view_key
from pyswarm.scheduler.ranking.plugins import (
    GuardedFilter,
    GuardedStrategy,
    PluginErrors,
    Reads,
    Scope,
)
from pyswarm.scheduler.ranking.pools import INDEX_BITS, INDEX_MASK, Pool
from pyswarm.scheduler.ranking.strategy import (
    BinPack,
    CheckedStrategy,
    LeastFragmentation,
    Score,
    ScoredPool,
    Spread,
    Strategy,
    best_nodes,
    strategy_of,
)
from pyswarm.scheduler.ranking.tree import Scorer, Tree
from pyswarm.scheduler.tracking.reservations import KEPT, is_reservation, without
from pyswarm.scheduler.tracking.state import ClusterState

MESSAGE_ASSIGNED = "scheduler assigned task to node"
SKIPPED_MAX = 32  # nodes skipped in a shared pool before a service gets a pool of its own
ANSWERS_MAX = 1 << 15  # cached answers about room on nodes; each has a copy of its node
ANSWERS_OVERHEAD = 32  # the fixed cost of each cache, measured in answers
NO_LIMIT = 1 << 62
ASSIGNED = TaskState.ASSIGNED
copy: Callable[[Any], Any] = copier_of(Task)
"""Makes a mutable copy of a task, to be turned back into a Task; faster than ``replace``."""

NO_PENALTIES: dict[str, int] = {}


def affinity(info: NodeInfo, group: TaskGroup) -> int:
    """Return the sum of the weights of the group's affinities that a node meets."""
    return sum(
        weight
        for text, weight in group.policy.affinities
        if all(constraint.matches(info.node) for constraint in parse_all((text,)) or ())
    )


class Decision(NamedTuple):
    """A task before and after a decision: assigned, evicted, or still pending with a new
    reason or reservation."""

    old: Task
    new: Task

    @property
    def placed(self) -> bool:
        """Whether the task was assigned to a node."""
        return self.new.state is TaskState.ASSIGNED and not self.evicted

    @property
    def evicted(self) -> bool:
        """Whether a task with a node must stop and be replaced. ``new.err`` says why."""
        return self.new.desired_state is not self.old.desired_state


class PendingShape:
    """A shape for which no node was found: its verdicts, and the waiting groups that have this
    shape."""

    __slots__ = ("verdicts", "groups", "stale", "freed")

    def __init__(self, shape: Shape) -> None:
        self.verdicts: Verdicts = Verdicts(shape)
        self.stale: bool = True  # whether a reason may have to be written again
        self.freed: int = 0  # the position in the change log `freed`, for custom filters
        self.groups: dict[GroupKey, TaskGroup] = {}


class GroupPlacement(Rankings):
    """The part of the scheduler that chooses nodes."""

    def __init__(
        self, strategy: Strategy | str, filters: Iterable[Filter | FilterFunction]
    ) -> None:
        super().__init__()
        self.strategy: Strategy = strategy_of(strategy)
        self.filters: tuple[Filter, ...] = tuple(map(as_filter, filters))
        self._filter_reads, self._strategy_reads = Reads(), Reads()
        self._plugin_errors: PluginErrors = {}
        self.guarded_filters: tuple[Filter, ...] = tuple(
            GuardedFilter(plugin, self._filter_reads, self._plugin_errors)
            for plugin in self.filters
        )
        self.guarded_strategy: CheckedStrategy = (
            cast("CheckedStrategy", self.strategy)
            if type(self.strategy) in (Spread, BinPack, LeastFragmentation)
            else GuardedStrategy(self.strategy, self._strategy_reads, self._plugin_errors)
        )
        self.spreads: bool = type(self.strategy) is Spread
        self._follows_demand = type(self.strategy) is LeastFragmentation
        self.by_shape: bool = self.guarded_strategy.by_shape or self._follows_demand
        self._has_plugins = bool(self.filters) or self.guarded_strategy is not self.strategy
        self._watches_load = False  # whether a plug-in's answer can change when a task is placed
        self._has_filter_refused = False  # in this turn; see `TaskGroup._is_refused_by_filter`
        self._logs_load = not self.spreads
        self.load_changed: ChangeLog = ChangeLog()
        """Nodes that changed or whose load changed, for strategies with scores."""
        self.pending: dict[Shape, PendingShape] = {}
        self._answers: dict[Hashable, NodeAnswers[Any]] = {}
        self._answers_positions = (0, 0)
        self.may_evict: bool = True
        self.now: float = 0.0
        self.version: int | None = None

    def group_of(self, task: Task) -> TaskGroup:
        """Return the group that ``task`` belongs to; a task that is not waiting gets a new
        group."""
        group = self.waiting.get(task.id)
        if group is None:
            group = self.new_group(self.key_of(task), task)
        group.counts = self.services.get(task.service_id, {})
        self.note_full_labels(group)
        return group

    def rejected_by(self, info: NodeInfo, group: TaskGroup) -> Filter | None:
        """Return the first filter that rejects a node for tasks of ``group``; None if none does."""
        verdict = first_rejection(info, group.shape)
        if verdict != PASSES:
            return FILTERS[verdict]
        if group.max_replicas and not FILTERS[REPLICAS].check(info, group):
            return FILTERS[REPLICAS]
        if group.full and not FILTERS[LABEL_LIMITS].check(info, group):
            return FILTERS[LABEL_LIMITS]
        return self._refusing_filter(info, group) if self.filters else None

    def _refusing_filter(self, info: NodeInfo, group: TaskGroup) -> Filter | None:
        for plugin in self.guarded_filters:
            if not plugin.check(info, group):
                self._has_filter_refused = True
                return plugin
        return None

    def has_room(self, info: NodeInfo, group: TaskGroup) -> bool:
        """Return whether a node passes all filters but the limits of replicas."""
        passes = first_rejection(info, group.shape) == PASSES
        return passes and self._refusing_filter(info, group) is None

    def preference(self, info: NodeInfo, group: TaskGroup) -> tuple[int, int]:
        """Return the part of a node's score that comes before any strategy: first the service's
        recent failures there, then its affinities."""
        penalty = self.failures.penalties.get(group.key[:2], NO_PENALTIES).get(info.id, 0)
        return penalty, -affinity(info, group) if group.policy.affinities else 0

    def score(self, info: NodeInfo, group: TaskGroup) -> Score:
        """Return a node's score within its branch."""
        return (*self.preference(info, group), *self.guarded_strategy.score(info, group))

    def _answers_for(self, question: str, group: TaskGroup, since: float = 0.0) -> NodeAnswers[Any]:
        """Return the cached answers that all groups with this shape and priority share."""
        key = (question, group.shape, group.policy.priority, self.may_evict)
        answers = self._answers.pop(key, None)
        if answers is None or since < answers.since:
            answers = NodeAnswers(since)
            size = sum(len(cached.by_node) + ANSWERS_OVERHEAD for cached in self._answers.values())
            if size > ANSWERS_MAX:
                self._answers.clear()
        self._answers[key] = answers
        return answers

    def _drop_outdated_answers(self) -> None:
        """Forget the answers about changed nodes. They would be computed again anyway, and until
        then their copies of the nodes would keep removed tasks in memory."""
        positions = self._answers_positions
        self._answers_positions = (self.freed.end, self.altered.end)
        if not self._answers:
            return
        freed, altered = self.freed.since(positions[0]), self.altered.since(positions[1])
        if freed is None or altered is None:
            self._answers.clear()
            return
        for answers in self._answers.values():
            answers.forget((*freed, *altered))

    @property
    def reads_tasks(self) -> bool:
        """Whether a plug-in has read anything that differs between the tasks of one service."""
        return Scope.TASK in (self._filter_reads.scope, self._strategy_reads.scope)

    @property
    def filters_read_tasks(self) -> bool:
        """Whether the answer of a custom filter has depended on any task."""
        return self._filter_reads.scope is not Scope.NODE

    def _follow_reads(self) -> bool:
        """Adapt to what the plug-ins have read; return whether the groups were formed again."""
        by_task = self.reads_tasks
        self._watches_tasks = self._filter_reads.sees_tasks or self._filter_reads.sees_cluster
        watches_load = by_task or self._filter_reads.scope is Scope.LOAD
        if (by_task, watches_load) == (self.by_task, self._watches_load):
            return False
        self.by_task: bool = by_task
        self._watches_load = watches_load
        self.regroup()
        return True

    def _has_read_more(self) -> bool:
        """Return whether a plug-in has read more than the current grouping and caching assume. If
        so, placing must stop until :meth:`_follow_reads` has adapted them."""
        scope = Scope.TASK if self.by_task else Scope(self._watches_load)
        return self._filter_reads.scope > scope or self._strategy_reads.scope > max(scope, 1)

    def _place_one(self, group: TaskGroup, decisions: list[Decision]) -> bool:
        """Place a group of one ordinary task, or return False if it needs :meth:`_place`.

        This fast path gives the same result in a third of the time, which matters with many
        services of one task.
        """
        key, shape = group.key, group.shape
        if not self.spreads or group.levels or key in self.views:
            return False
        penalties = self.failures.penalties
        if penalties and key[:2] in penalties:
            return False
        ranked = self._unsized(shape) if shape.dynamic else shape
        info = self._quick_top(ranked)
        if ranked is not shape and info is not None and not shape.fits(info):
            info = self._quick_top(shape)
        if info is None:
            return False
        counts = self.services.get(key[0])
        if counts is not None and info.index in counts:
            return False
        (task,) = group.tasks.values()
        if task.volume_node or (counts is not None and self._has_active_incumbent(task)):
            return False
        new = self._assigned(task, info, shape, MESSAGE_ASSIGNED)
        del self.waiting[task.id]
        self.close(group)
        is_indexed = self.trees or self.on_neighbours or key[0] in self._slots
        if shape is self.plain and not is_indexed:  # track(), inlined
            self.tasks[new.id] = info.tasks[new.id] = new
            info.active_tasks += 1
            if counts is None:
                self.services[key[0]] = {info.index: 1}
            else:
                counts[info.index] = 1
        else:
            self.track(new)
        decisions.append(Decision(task, new))
        return True

    def _place(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[None]:
        """Place some tasks of a due group. It becomes pending if one of them finds no node."""
        group.counts = self.services.setdefault(group.key[0], {})
        shape = group.shape
        if self.filters and not self._watches_load:
            group.shape = yield from self._filtered(group, self.guarded_filters, self._filter_reads)
        if group.policy.max_replicas_per:
            self.note_full_labels(group)
        wanted = len(decisions) + len(tasks)
        if (container := group.task.spec.container) is not None and container.mounts:
            tasks = [task for task in tasks if not self._stay_with_volumes(group, task, decisions)]
        if group.levels or (group.counts and any(map(self._has_active_incumbent, tasks))):
            group.replaced = self.replaced_by(tasks)
        for index in group.replaced:
            self.node_at(index).replaced += 1
        if tasks:
            yield from self._place_on_best_nodes(group, tasks, decisions)
        for index in group.replaced:
            self.node_at(index).replaced = 0
        if group.shape.excluded and len(decisions) < wanted:
            yield from self._note_refused_room(shape, group.shape.excluded)
        group.shape, group.replaced = shape, ()
        if not group.counts:
            del self.services[group.key[0]]
        if not group.tasks:
            self.close(group)
        elif len(decisions) < wanted:
            del self.due[group.key]
            self._keep_pending(group)

    def _note_refused_room(self, shape: Shape, excluded: Iterable[int]) -> Steps[None]:
        for batch in batches(filter(None, map(self.nodes.__getitem__, excluded))):
            yield len(batch)
            if any(first_rejection(info, shape) == PASSES for info in batch):
                self._has_filter_refused = True
                return

    def _has_active_incumbent(self, task: Task) -> bool:
        old = self.tasks.get(task.incumbent)
        return old is not None and old.desired_state <= TaskState.COMPLETE

    def _stay_with_volumes(self, group: TaskGroup, task: Task, decisions: list[Decision]) -> bool:
        """Place a task on the node of its volumes, or let it wait until its predecessor has made
        room there. Return False if it has no such node, or that node cannot take it."""
        if (info := self.by_id.get(task.volume_node)) is None:
            return False
        room = self.reservations.kept.get(task.id)
        if room is not None and room.node_id == info.id:  # kept room comes before reservations
            info = without(info, lambda other: is_reservation(other) or other.id == KEPT + task.id)
        if self.rejected_by(info, group) is None:
            if not self._has_read_more():
                self._assign(task, info, group.shape, MESSAGE_ASSIGNED, decisions)
            return True
        leaving = {
            id: None for id in (task.replaces, room.task_id if room else "") if id in info.tasks
        }
        if not leaving:
            return False
        counts, group.counts = group.counts, self.counts_without(task.service_id, leaving)
        vacated = without(info, lambda other: other.id in leaving or is_reservation(other))
        will_fit = self.rejected_by(vacated, group) is None
        group.counts = counts
        return will_fit

    def _place_on_best_nodes(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[int]:
        """Place tasks with the fastest method that applies. Return how many were placed."""
        is_spread = self.spreads and not group.policy.affinities
        needs_scan = group.full and not (is_spread and limit_levels(group))
        is_cacheable = self.spreads or self.by_shape
        if self._watches_load or needs_scan or not is_cacheable or self._has_read_more():
            return self._place_by_score(group, tasks, decisions)
        if is_spread:
            return self._spread(group, tasks, decisions)
        if not (
            group.levels or group.policy.affinities or group.key[:2] in self.failures.penalties
        ):
            return self._place_by_shape(group, tasks, decisions)
        return self._from_scored_tree(group, tasks, decisions)

    def _place_by_shape(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[int]:
        """Place tasks with a strategy whose scores are cached by shape. Return how many were
        placed."""
        shape, limit = group.shape, group.max_replicas or NO_LIMIT
        placed = 0
        while placed < len(tasks):
            demand, pool = self._demand(), self._scored_pool(group)
            full: list[tuple[tuple[float, ...], int]] = []
            while placed < len(tasks) and demand == self._demand():
                yield from pool.catch_up(group, self.load_changed)
                while (info := pool.top()) is not None and group.count_on(info) >= limit:
                    full.append(pool.set_aside())
                if info is None or (self._has_plugins and self._has_read_more()):
                    pool.put_back(full)
                    return placed
                self._assign(tasks[placed], info, shape, MESSAGE_ASSIGNED, decisions)
                placed += 1
            pool.put_back(full)
        return placed

    def _demand(self) -> Hashable:
        """Return what the strategy's scores depend on besides the node and the group."""
        demand = self.cluster.demand
        return (demand.key, demand.scarce) if self._follows_demand else ()

    def _scored_pool(self, group: TaskGroup) -> ScoredPool:
        shape = group.shape
        scores_every_node = bool(
            self._has_plugins
            or group.max_replicas
            or shape.node_constraints
            or shape.party
            or shape.needs.ports
        )
        key = (shape, scores_every_node, self._demand())
        equivalents = None if scores_every_node else self.equivalents
        pool = self.scored.pop(key, None) or ScoredPool(
            self.nodes, shape, self.guarded_strategy, equivalents
        )
        self.scored[key] = pool  # move it to the end: the dict is in order of use
        return pool

    def _place_by_score(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[int]:
        """Place tasks by scoring every node that fits. Return how many were placed."""

        def accepts(info: NodeInfo) -> bool:
            return self.rejected_by(info, group) is None

        placed = 0
        while True:  # all nodes are scored again when the demand has changed
            demand = self._demand()
            ranked = yield from best_nodes(self.score, group, self.nodes, accepts)
            for task, info in zip(tasks[placed:], ranked, strict=False):
                if self._has_read_more() or demand != self._demand():
                    break
                self._assign(task, info, group.shape, MESSAGE_ASSIGNED, decisions)
                placed += 1
                yield 4
            if placed == len(tasks) or demand == self._demand():
                return placed

    def _spread(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[int]:
        """Place tasks with the strategy ``spread``. Return how many were placed."""
        penalties = self.failures.penalties.get(group.key[:2], NO_PENALTIES)
        placed, shapes = 0, dict.fromkeys((self._unsized(group.shape), group.shape))
        if not (group.levels or penalties or group.full or view_key(group) in self.views):
            for shape in [group.shape] if group.replaced else shapes:
                count, is_final = yield from self._from_pool(
                    group, shape, tasks[placed:], decisions
                )
                placed += count
                if is_final:
                    return placed
        if levels := limit_levels(group) or group.levels:
            for shape in shapes:
                if placed < len(tasks):
                    tree = yield from self._tree(
                        group, shape, levels, penalties, self.freed, None, ()
                    )
                    placed += yield from self._from_tree(
                        tree, None, group, tasks[placed:], decisions
                    )
            return placed
        view = yield from self._view(group, penalties)
        for index in group.replaced:
            view.refresh(index)
        while placed < len(tasks) and (info := (yield from resumed(view.top))) is not None:
            self._assign(tasks[placed], info, group.shape, MESSAGE_ASSIGNED, decisions)
            placed += 1
        return placed

    def _from_scored_tree(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[int]:
        """Place tasks by scores that are cached in a tree. Return how many were placed."""
        shape, limit = group.shape, group.max_replicas or NO_LIMIT
        penalties = self.failures.penalties.get(group.key[:2], NO_PENALTIES)

        def score(info: NodeInfo) -> Score | None:
            fits = shape.admits(info) and shape.fits(info) and group.count_on(info) < limit
            return self.score(info, group) if fits else None

        self._logs_load, placed = True, 0
        while True:  # another demand needs another tree
            demand = self._demand()
            tree = yield from self._tree(
                group, shape, group.levels, penalties, self.load_changed, score, demand
            )
            placed += yield from self._from_tree(tree, score, group, tasks[placed:], decisions)
            for index in group.replaced:  # their scores hold for this placement only
                self._note_load_change(self.node_at(index))
            if placed == len(tasks) or demand == self._demand():
                return placed

    def _from_tree(
        self,
        tree: Tree,
        score: Scorer | None,
        group: TaskGroup,
        tasks: Sequence[Task],
        decisions: list[Decision],
    ) -> Steps[int]:
        for index in group.replaced:
            tree.count(index, -1)
        placed, demand, changed = 0, self._demand(), group.replaced
        for task in tasks:
            if changed:
                tree.refresh(changed, score)
            if group.full or not group.levels:
                full = [value for _, value in group.full]
                info = yield from tree.top_outside(full, spreads=bool(group.levels))
            else:
                info = yield from resumed(tree.top)
            if info is None or (self._has_plugins and self._has_read_more()):
                break
            if tree.shape is not group.shape and not group.shape.fits(info):
                break
            self._assign(task, info, group.shape, MESSAGE_ASSIGNED, decisions)
            placed += 1
            changed = (info.index,) if score else ()
            if score:
                yield 4
                if demand != self._demand():
                    break
        for index in group.replaced:
            tree.count(index, 1)
        return placed

    def _from_pool(
        self, group: TaskGroup, ranked: Shape, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[tuple[int, bool]]:
        """Place tasks on nodes that have no tasks of the service. Return how many were placed, and
        whether that result is final. If it is not, the service needs another pool for the rest."""
        shape = group.shape
        pool, counts = (yield from self._pool(ranked)), group.counts
        heap = pool.heap
        skipped: list[int] = []
        vacated = self._vacated_ranks(group, pool) if group.replaced else []
        placed, wanted = 0, len(tasks)
        while placed < wanted:
            info = yield from resumed(pool.top)
            if vacated and (info is None or vacated[-1] < heap[0]):
                info = self.node_at(vacated.pop() & INDEX_MASK)
            elif info is None or len(skipped) > SKIPPED_MAX:
                break
            elif info.index in counts:
                skipped.append(heappop(heap))
                continue
            elif ranked is not shape and not shape.fits(info):
                break
            self._assign(tasks[placed], info, shape, MESSAGE_ASSIGNED, decisions)
            placed += 1
        nothing_left = not heap and not skipped
        for entry in skipped:
            heappush(heap, entry)
        return placed, placed == wanted or nothing_left

    def _vacated_ranks(self, group: TaskGroup, pool: Pool) -> list[int]:
        """Return the ranks of the nodes that can take a task, and on which all tasks of the service
        are being replaced. The best comes last."""
        ranks = (
            pool.rank(info) - (info.replaced << INDEX_BITS)
            for info in map(self.node_at, dict.fromkeys(group.replaced))
            if info.replaced == group.count_on(info) < (group.max_replicas or NO_LIMIT)
            if group.shape.admits(info) and pool.fits(info)
        )
        return sorted(ranks, reverse=True)

    def _assign(
        self, task: Task, info: NodeInfo, shape: Shape, message: str, decisions: list[Decision]
    ) -> None:
        new = self._assigned(task, info, shape, message)
        if (group := self.waiting.pop(task.id, None)) is not None:
            group.drop(task.id)  # the caller closes the group
        else:
            self._leave(task.id)
        self.track(new)
        decisions.append(Decision(task, new))

    def _assigned(self, task: Task, info: NodeInfo, shape: Shape, message: str) -> Task:
        """Return a copy of a task that is assigned to a node."""
        new = copy(task)
        new.node_id = info.node.id
        new.state = ASSIGNED
        new.message = message
        new.err = ""
        new.status_at = self.now
        new.kept_room = None
        new.reserved_on = ""
        # Set the same values as the store would, so that the store need not copy the task again.
        if self.version is not None:
            new.version = self.version
            new.updated_at = self.now
        generic = shape.needs.generic
        if generic:
            new.assigned_generic = info.claim(generic)
        set_class(new, Task)
        return cast("Task", new)

    # Pending groups

    def _keep_pending(self, group: TaskGroup) -> None:
        pending = self.pending.get(group.shape)
        if pending is None:
            pending = self.pending[group.shape] = PendingShape(group.shape)
        pending.groups[group.key] = group
        pending.stale = True
        pending.freed = self.freed.end
        group.text = None
        if group._has_successors:
            group._has_successors = any(map(self._has_active_predecessor, group.tasks.values()))

    def _has_active_predecessor(self, task: Task) -> bool:
        if (old := self.tasks.get(task.replaces)) is None:
            return task.replaces in self.waiting
        return old.desired_state <= TaskState.COMPLETE

    def _forget_pending(self, group: TaskGroup) -> None:
        pending = self.pending.get(group.shape)
        if pending is not None:
            pending.groups.pop(group.key, None)
            if not pending.groups:
                del self.pending[group.shape]

    def touch_freed(self, info: NodeInfo) -> None:
        super().touch_freed(info)
        self._note_load_change(info)
        if self.filters:
            self.preassigned_due.update(self.preassigned_by_node.get(info.id, {}))

    def count(self, info: NodeInfo, task: Task) -> None:
        super().count(info, task)
        self._note_load_change(info)
        if self._watches_load:  # a custom filter may depend on a node's other tasks
            self.touch_freed(info)

    def _recount(self, info: NodeInfo, task: Task) -> None:
        super()._recount(info, task)
        self._note_load_change(info)

    def _touch_reserved(self, info: NodeInfo, is_freed: bool) -> None:
        super()._touch_reserved(info, is_freed)
        self._note_load_change(info)

    def _note_load_change(self, info: NodeInfo) -> None:
        if self._logs_load:
            self.load_changed.record(info.index, len(self.by_id))

    def close(self, group: TaskGroup) -> None:
        if self.pending:
            self._forget_pending(group)
        ClusterState.close(self, group)  # quicker than super(), and called for every group

    def reshape(self, group: TaskGroup) -> None:
        self._forget_pending(group)
        super().reshape(group)
