"""Places the tasks of one group, each on the node that is best at that moment.

Among the nodes that pass the filters, :mod:`~pyswarm.scheduler.ranking.pools` decides which is
best. For a service with placement preferences, :mod:`~pyswarm.scheduler.ranking.tree` decides.
Usually the least loaded nodes have no tasks of the service yet, and the pool that all groups of the
same shape share is used. If that would skip too many nodes with tasks of the service, the service
gets a pool of its own.

Affinities and the other strategies use a tree of scores. Plug-ins whose answers cannot be cached
need a score for every node instead. A task with a ``volume_node`` goes to that node whatever its
rank, if it passes the filters. That also holds after scaling to zero, and in a job's next run. A
task that is being replaced counts neither for preferences nor for ``spread``, so updates keep the
spread where nodes have room for the new task.

While any node is sick, tasks are first placed on the healthy nodes alone. The rest go to sick
nodes, unless room on a healthy node is about to become free for them, or they can preempt there.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from heapq import heappop, heappush
from typing import Any, NamedTuple, cast

from pyswarm.model.codegen import copier_of, set_class
from pyswarm.model.objects import Task
from pyswarm.model.states import TaskState
from pyswarm.scheduler.base.steps import SCORE_WORK, Steps, batches, resumed
from pyswarm.scheduler.matching.group import TaskGroup, is_job
from pyswarm.scheduler.matching.node import NodeInfo, without
from pyswarm.scheduler.matching.reservation import KEPT, is_queued
from pyswarm.scheduler.matching.shape import Shape
from pyswarm.scheduler.matching.verdicts import PASSES, first_rejection
from pyswarm.scheduler.placing.answers import SharedAnswers
from pyswarm.scheduler.placing.backfill import NEVER, Backfill
from pyswarm.scheduler.placing.pool_cache import Rankings, limit_levels, view_key
from pyswarm.scheduler.placing.preemption import Preemption
from pyswarm.scheduler.ranking.failures import NO_PENALTIES
from pyswarm.scheduler.ranking.plugins import Scope
from pyswarm.scheduler.ranking.pools import INDEX_BITS, INDEX_MASK, Pool
from pyswarm.scheduler.ranking.strategy import LeastFragmentation, Score, ScoredPool, best_nodes
from pyswarm.scheduler.ranking.tree import Scorer, Tree
from pyswarm.scheduler.tracking.state import ClusterState

MESSAGE_ASSIGNED = "scheduler assigned task to node"
SKIPPED_MAX = 32  # nodes skipped in a shared pool before a service gets a pool of its own
NO_LIMIT = 1 << 62
ASSIGNED = TaskState.ASSIGNED
copy: Callable[[Any], Any] = copier_of(Task)
"""Makes a mutable copy of a task, to be turned back into a Task; faster than ``replace``."""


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


class GroupPlacement:
    """The part of the scheduler that chooses nodes."""

    def __init__(self, state: ClusterState, rankings: Rankings, answers: SharedAnswers) -> None:
        self._answers = answers
        self._state, self._plugins, self._rankings = state, state.plugins, rankings
        self._follows_demand = type(state.strategy) is LeastFragmentation
        self.by_shape: bool = self._plugins.strategy.by_shape or self._follows_demand
        self._must_ask_all = False  # whether no answer of a plug-in can be reused for this group

    def place_one(self, group: TaskGroup, decisions: list[Decision]) -> bool:
        """Place a group of one ordinary task, or return False if it needs :meth:`place`.

        This fast path gives the same result in a third of the time, which matters with many
        services of one task.
        """
        state = self._state
        key, shape = group.key, group.shape
        if not state.spreads or group.levels or key in self._rankings.views:
            return False
        penalties = state.failures.penalties
        if penalties and key[:2] in penalties:
            return False
        ranked = self._rankings.unsized(shape) if shape.dynamic else shape
        if state.sick:
            ranked = shape.on_healthy_nodes()
        info = self._rankings.quick_top(ranked)
        if ranked is not shape and info is not None and not shape.fits(info):
            info = self._rankings.quick_top(shape)
        if info is None:
            return False
        counts = state.services.get(key[0])
        if counts is not None and info.index in counts:
            return False
        (task,) = group.tasks.values()
        if task.volume_node or (counts is not None and self._has_active_incumbent(task)):
            return False
        new = self._assigned(task, info, shape, MESSAGE_ASSIGNED)
        state.assign_only_task(group, new, info)
        decisions.append(Decision(task, new))
        return True

    def place(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[None]:
        """Place some tasks of a due group. It becomes pending if one of them finds no node."""
        state = self._state
        group.counts = state.open_counts(group.service_id)
        shape = group.shape
        self._must_ask_all = self._plugins.strategy_reads.scope is Scope.TASK
        if state.filters and not self._must_ask_all:
            filtered = yield from self._rankings.filtered(group)
            group.shape, self._must_ask_all = filtered or shape, filtered is None
        if group.policy.max_replicas_per:
            state.note_full_labels(group)
        wanted = len(decisions) + len(tasks)
        if (container := group.task.spec.container) is not None and container.mounts:
            tasks = [task for task in tasks if not self._stay_with_volumes(group, task, decisions)]
        if group.levels or (group.counts and any(map(self._has_active_incumbent, tasks))):
            group.replaced = state.replaced_by(tasks)
        for index in group.replaced:
            state.node_at(index).replaced += 1
        if tasks and state.sick:
            tasks = yield from self._place_on_healthy_nodes(group, tasks, decisions)
        if tasks:
            yield from self._place_on_best_nodes(group, tasks, decisions)
        for index in group.replaced:
            state.node_at(index).replaced = 0
        if group.shape.excluded and len(decisions) < wanted:
            yield from self._note_refused_room(shape, group.shape.excluded)
        group.shape, group.replaced = shape, ()
        state.close_counts(group.service_id)
        if not group.tasks:
            state.waiting.close(group)
        elif len(decisions) < wanted:
            state.keep_pending(group)

    def _place_on_healthy_nodes(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[Sequence[Task]]:
        """Place tasks on nodes that are not sick. Return the tasks that may go to sick nodes."""
        state, shape = self._state, group.shape
        group.shape = shape.on_healthy_nodes()
        placed = yield from self._place_on_best_nodes(group, tasks, decisions)
        group.shape, rest = shape, tasks[placed:]
        if not rest or all(state.fit.rejected_by(state.node_at(i), group) for i in state.sick):
            return ()
        # A sick node fails tasks at once, so it would use up a whole queue of jobs.
        if is_job(rest[0]) and (yield from self._can_await_healthy_node(group)):
            return ()
        rest = [task for task in rest if not self._awaits_healthy_room(group, task)]
        search = Preemption(state, self._answers, group.policy.priority)
        will_reserve = yield from search.try_healthy_nodes(group, rest)
        return [task for task in rest if task.id not in will_reserve]

    def _can_await_healthy_node(self, group: TaskGroup) -> Steps[bool]:
        """Return whether a task fits on a healthy node once the expected tasks there have ended.
        A gang cannot wait for its own members."""
        state = self._state
        search = Backfill(state, group.policy.priority, NEVER, group.service_id)

        def will_end(task: Task) -> bool:
            return search.is_expected_to_end(task) or (is_job(task) and not group.policy.is_gang)

        for info in state.by_id.values():
            yield 1 + len(info.tasks)
            ending = {task.id: None for task in filter(will_end, info.tasks.values())}
            if info.index not in state.sick and self._fits_without(group, info, ending):
                return True
        return False

    def _awaits_healthy_room(self, group: TaskGroup, task: Task) -> bool:
        """Return whether a task fits on a healthy node as soon as its predecessor has stopped."""
        state = self._state
        old = state.tasks.get(task.replaces)
        info = state.by_id.get(old.node_id) if old is not None else None
        if info is None or info.index in state.sick:
            return False
        return self._fits_without(group, info, [task.replaces])

    def _fits_without(self, group: TaskGroup, info: NodeInfo, leaving: Collection[str]) -> bool:
        """Return whether a node can take a task once some of its tasks have ended."""
        if not leaving:
            return False
        state, service_id = self._state, group.service_id
        own = [id for id in leaving if info.tasks[id].service_id == service_id]
        counts, group.counts = group.counts, state.counts_without(service_id, own)
        vacated = without(info, lambda other: other.id in leaving or is_queued(other))
        will_fit = state.fit.rejected_by(vacated, group) is None
        group.counts = counts
        return will_fit

    def _note_refused_room(self, shape: Shape, excluded: Iterable[int]) -> Steps[None]:
        for batch in batches(filter(None, map(self._state.nodes.__getitem__, excluded))):
            yield len(batch)
            if any(first_rejection(info, shape) == PASSES for info in batch):
                self._plugins.has_refused = True
                return

    def _has_active_incumbent(self, task: Task) -> bool:
        old = self._state.tasks.get(task.incumbent)
        return old is not None and old.desired_state <= TaskState.COMPLETE

    def _stay_with_volumes(self, group: TaskGroup, task: Task, decisions: list[Decision]) -> bool:
        """Place a task on the node of its volumes, or let it wait until its predecessor has made
        room there. Return False if it has no such node, or that node cannot take it."""
        state = self._state
        if (info := state.by_id.get(task.volume_node)) is None:
            return False
        room = state.reservations.kept.get(task.id)
        if room is not None and room.node_id == info.id:  # kept room comes before reservations
            info = without(info, lambda other: is_queued(other) or other.id == KEPT + task.id)
        if state.fit.rejected_by(info, group) is None:
            if not self._plugins.has_read_more():
                self.assign(task, info, group.shape, MESSAGE_ASSIGNED, decisions)
            return True
        leaving = {
            id: None for id in (task.replaces, room.task_id if room else "") if id in info.tasks
        }
        return self._fits_without(group, info, leaving)

    def _place_on_best_nodes(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[int]:
        """Place tasks with the fastest method that applies. Return how many were placed."""
        state = self._state
        is_spread = state.spreads and not group.policy.affinities
        needs_scan = group.full and not limit_levels(group)
        is_cacheable = state.spreads or self.by_shape
        if self._must_ask_all or needs_scan or not is_cacheable or self._plugins.has_read_more():
            return self._place_by_score(group, tasks, decisions)
        if is_spread:
            return self._spread(group, tasks, decisions)
        needs_tree = group.levels or group.full or group.policy.affinities
        if not (needs_tree or group.key[:2] in state.failures.penalties):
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
                yield from pool.catch_up(group, self._state.load_changed)
                while (info := pool.top()) is not None and group.count_on(info) >= limit:
                    full.append(pool.set_aside())
                if info is None or (self._plugins.are_custom and self._plugins.has_read_more()):
                    pool.put_back(full)
                    return placed
                self.assign(tasks[placed], info, shape, MESSAGE_ASSIGNED, decisions)
                placed += 1
            pool.put_back(full)
        return placed

    def _demand(self) -> Hashable:
        """Return what the strategy's scores depend on besides the node and the group."""
        demand = self._state.cluster.demand
        return (demand.key, demand.scarce) if self._follows_demand else ()

    def _scored_pool(self, group: TaskGroup) -> ScoredPool:
        shape = group.shape
        scores_every_node = bool(
            self._plugins.are_custom
            or group.max_replicas
            or shape.node_constraints
            or shape.constrained_service
            or shape.needs.ports
        )
        key = (shape, scores_every_node, self._demand())
        equivalents = None if scores_every_node else self._rankings.equivalents
        pool = self._rankings.scored.pop(key, None) or ScoredPool(
            self._state.nodes, shape, self._plugins.strategy, equivalents
        )
        self._rankings.scored[key] = pool  # move it to the end: the dict is in order of use
        return pool

    def _place_by_score(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[int]:
        """Place tasks by scoring every node that fits. Return how many were placed."""
        state = self._state

        def accepts(info: NodeInfo) -> bool:
            is_avoided = info.index in state.sick and not group.shape.admits(info)
            return not is_avoided and state.fit.rejected_by(info, group) is None

        placed = 0
        while True:  # all nodes are scored again when the demand has changed
            demand = self._demand()
            ranked = yield from best_nodes(state.fit.score, group, state.nodes, accepts)
            for task, info in zip(tasks[placed:], ranked, strict=False):
                if self._plugins.has_read_more() or demand != self._demand():
                    break
                self.assign(task, info, group.shape, MESSAGE_ASSIGNED, decisions)
                placed += 1
                yield SCORE_WORK
            if placed == len(tasks) or demand == self._demand():
                return placed

    def _spread(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[int]:
        """Place tasks with the strategy ``spread``. Return how many were placed."""
        state = self._state
        penalties = state.failures.penalties.get(group.key[:2], NO_PENALTIES)
        placed, shapes = 0, dict.fromkeys((self._rankings.unsized(group.shape), group.shape))
        if not (group.levels or penalties or group.full or view_key(group) in self._rankings.views):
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
                    tree = yield from self._rankings.tree(
                        group, shape, levels, penalties, state.freed, None, ()
                    )
                    placed += yield from self._from_tree(
                        tree, None, group, tasks[placed:], decisions
                    )
            return placed
        view = yield from self._rankings.view(group, penalties)
        for index in group.replaced:
            view.refresh(index)
        while placed < len(tasks) and (info := (yield from resumed(view.top))) is not None:
            self.assign(tasks[placed], info, group.shape, MESSAGE_ASSIGNED, decisions)
            placed += 1
        return placed

    def _from_scored_tree(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> Steps[int]:
        """Place tasks by scores that are cached in a tree. Return how many were placed."""
        state = self._state
        shape, limit = group.shape, group.max_replicas or NO_LIMIT
        penalties = state.failures.penalties.get(group.key[:2], NO_PENALTIES)

        def score(info: NodeInfo) -> Score | None:
            fits = shape.admits(info) and shape.fits(info) and group.count_on(info) < limit
            return state.fit.score(info, group) if fits else None

        state.logs_load, placed, levels = True, 0, limit_levels(group) or group.levels
        while True:  # another demand needs another tree
            demand = self._demand()
            tree = yield from self._rankings.tree(
                group, shape, levels, penalties, state.load_changed, score, demand
            )
            placed += yield from self._from_tree(tree, score, group, tasks[placed:], decisions)
            for index in group.replaced:  # their scores hold for this placement only
                state.note_load_change(state.node_at(index))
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
                full = {value: None for _, value in group.full}
                info = yield from tree.top_outside(full, spreads=bool(group.levels))
            else:
                info = yield from resumed(tree.top)
            if info is None or (self._plugins.are_custom and self._plugins.has_read_more()):
                break
            if tree.shape is not group.shape and not group.shape.fits(info):
                break
            self.assign(task, info, group.shape, MESSAGE_ASSIGNED, decisions)
            placed += 1
            changed = (info.index,) if score else ()
            if score:
                yield SCORE_WORK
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
        pool, counts = (yield from self._rankings.pool(ranked)), group.counts
        heap = pool.heap
        skipped: list[int] = []
        vacated = self._vacated_ranks(group, pool) if group.replaced else []
        placed, wanted = 0, len(tasks)
        while placed < wanted:
            info = yield from resumed(pool.top)
            if vacated and (info is None or vacated[-1] < heap[0]):
                info = self._state.node_at(vacated.pop() & INDEX_MASK)
            elif info is None or len(skipped) > SKIPPED_MAX:
                break
            elif info.index in counts:
                skipped.append(heappop(heap))
                continue
            elif ranked is not shape and not shape.fits(info):
                break
            self.assign(tasks[placed], info, shape, MESSAGE_ASSIGNED, decisions)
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
            for info in map(self._state.node_at, dict.fromkeys(group.replaced))
            if info.replaced == group.count_on(info) < (group.max_replicas or NO_LIMIT)
            if group.shape.admits(info) and pool.fits(info)
        )
        return sorted(ranks, reverse=True)

    def assign(
        self, task: Task, info: NodeInfo, shape: Shape, message: str, decisions: list[Decision]
    ) -> None:
        state = self._state
        new = self._assigned(task, info, shape, message)
        state.waiting.take(task.id)
        state.track(new)
        decisions.append(Decision(task, new))

    def _assigned(self, task: Task, info: NodeInfo, shape: Shape, message: str) -> Task:
        """Return a copy of a task that is assigned to a node."""
        state = self._state
        new = copy(task)
        new.node_id = info.node.id
        new.state = ASSIGNED
        new.message = message
        new.err = ""
        new.status_at = state.now
        new.kept_room = None
        new.reserved_on = ""
        # Set the same values as the store would, so that the store need not copy the task again.
        if state.version is not None:
            new.version = state.version
            new.updated_at = state.now
        generic = shape.needs.generic
        if generic:
            new.assigned_generic = info.claim(generic)
        set_class(new, Task)
        return cast("Task", new)
