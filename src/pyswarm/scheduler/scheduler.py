"""The scheduler: decides on which node each task runs.

Callers report nodes, networks and tasks as they change (:meth:`Scheduler.upsert_node` …).
:meth:`Scheduler.schedule` then returns decisions: a task with its node, or with the reason why no
node can take it. The scheduler takes plain objects, not a store, and derives all its state from
them: after every single change or after the result alone, it decides the same. It uses no
randomness: ties go to the node that was known first.

Tasks are placed in groups (a service and spec version), the oldest group first, in the order of
slots. Each task goes to the node that is best at its turn, so a group gets the same places as its
tasks would one by one. Among the nodes that pass the filters, :mod:`~pyswarm.scheduler.pools`
decides which is best, or with placement preferences :mod:`~pyswarm.scheduler.tree`.

Usually the least loaded nodes have no tasks of the service yet, and the pool of the group's shape
is used. If that would skip too many nodes with tasks of the service, the service gets a pool of its
own.

A group that finds no node becomes *pending by shape*. It is tried again when a node that fits its
shape appears, and its reason is written again when the filters' verdicts have changed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from heapq import heappop, heappush
from itertools import islice
from typing import Any, NamedTuple, cast

from pyswarm.model.fastcopy import copier_of
from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.model.states import TaskState
from pyswarm.scheduler.changelog import ChangeLog
from pyswarm.scheduler.filters import FILTERS, Filter
from pyswarm.scheduler.group import GroupKey, TaskGroup, group_key
from pyswarm.scheduler.node import NodeInfo
from pyswarm.scheduler.pools import Pool, ServicePool
from pyswarm.scheduler.shape import FITS, Shape, direct_key
from pyswarm.scheduler.state import ClusterState
from pyswarm.scheduler.strategy import STRATEGIES, ScoredPool, Spread, Strategy, place_by_score
from pyswarm.scheduler.tree import Tree
from pyswarm.scheduler.verdicts import PASSES, REPLICAS, Verdicts, first_rejection, sentence

MESSAGE_ASSIGNED = "scheduler assigned task to node"
MESSAGE_CONFIRMED = "scheduler confirmed task can run on preassigned node"
SKIPPED_MAX = 32  # nodes skipped in a shared pool before a service gets a pool of its own
POOL_ENTRIES_MIN = 1 << 18  # entries that all pools may hold (10 MB), or eight a node if more
POOL_ENTRIES_PER_NODE = 8
SHAPES_MAX = 4096  # kilobytes of cached shapes; most take one, and all are cheap to recompute
NODES_PER_CLASS_MIN = 4  # below this average, looking at classes first saves nothing
CLASSES_SLACK = 1024  # verdicts on deleted classes that a shape may keep
NO_LIMIT = 1 << 62
ASSIGNED = TaskState.ASSIGNED
copy: Callable[[Any], Any] = copier_of(Task)
"""Makes a mutable copy of a task, to be turned back into a Task; faster than ``replace``."""

NO_PENALTIES: dict[str, int] = {}


def _insert_due(queue: list[tuple[float, GroupKey]], entry: tuple[float, GroupKey]) -> None:
    """Insert an entry into a queue in descending order."""
    low, high = 0, len(queue)
    while low < high:
        middle = (low + high) // 2
        if queue[middle] > entry:
            low = middle + 1
        else:
            high = middle
    queue.insert(low, entry)


class Decision(NamedTuple):
    """A task before and after a decision: now assigned, or pending with a new reason."""

    old: Task
    new: Task

    @property
    def placed(self) -> bool:
        """Whether the task was assigned to a node."""
        return self.new.state is TaskState.ASSIGNED


class PendingShape:
    """A shape for which no node was found: its verdicts, and the groups that wait with it."""

    __slots__ = ("verdicts", "groups", "stale", "freed")

    def __init__(self, shape: Shape) -> None:
        self.verdicts: Verdicts = Verdicts(shape)
        self.stale: bool = True  # whether a reason may have to be written again
        self.freed: int = 0  # the position in the log `freed`, for custom filters
        self.groups: dict[GroupKey, TaskGroup] = {}


class Scheduler(ClusterState):
    """Places tasks on nodes: report changes to it, then call :meth:`schedule`."""

    def __init__(
        self, *, strategy: Strategy = STRATEGIES["spread"], filters: Iterable[Filter] = ()
    ) -> None:
        super().__init__()
        self.strategy = strategy
        self.filters: tuple[Filter, ...] = tuple(filters)
        self.spreads: bool = isinstance(strategy, Spread) and not self.filters
        self.by_shape: bool = getattr(strategy, "by_shape", False) and not self.filters
        self.pools: dict[Shape, Pool] = {}
        self.last_pool: Pool | None = None
        self.views: dict[GroupKey, ServicePool | Tree] = {}
        self.scored: dict[Shape, ScoredPool] = {}
        self.load_changed: ChangeLog = ChangeLog()
        """Nodes that changed or whose load changed, for strategies with scores."""
        self.pending: dict[Shape, PendingShape] = {}
        self.queue: list[tuple[float, GroupKey]] = []
        """Due groups as (age, key), the next one last; some may no longer be due."""
        self.now: float = 0.0
        self.version: int | None = None

    @property
    def is_due(self) -> bool:
        """Whether :meth:`schedule` has decisions to make without any further change."""
        return bool(self.due or self.preassigned_due or self.to_shut_down)

    def warm(self) -> None:
        """Rank the nodes for tasks without needs in advance, to save the first task the time."""
        self._pool(self.plain)

    def schedule(
        self, now: float, limit: int = NO_LIMIT, *, version: int | None = None
    ) -> list[Decision]:
        """Make at most ``limit`` decisions; the other tasks stay due.

        ``now`` is cluster time in seconds. Assigned tasks get ``version``, or keep their own if it
        is None. Decisions take effect here at once; reporting them again, as changes of the store,
        does nothing.
        """
        self.now = now
        self.version = version
        decisions: list[Decision] = []
        for node_id in self.failures.expire(now):
            self.improve(node_id)
        self._end(decisions, limit)
        self._confirm(decisions, limit)
        self._wake()
        self._place_due(decisions, limit)
        self._give_reasons(decisions, limit)
        self._evict()
        return decisions

    # Tasks that are to be shut down, and tasks created for a node

    def _end(self, decisions: list[Decision], limit: int) -> None:
        for task in list(self.to_shut_down.values())[: max(0, limit - len(decisions))]:
            new = replace(task, state=TaskState.SHUTDOWN, err="", status_at=self.now)
            decisions.append(Decision(task, new))
            del self.to_shut_down[task.id]

    def _confirm(self, decisions: list[Decision], limit: int) -> None:
        if not self.preassigned_due:
            return
        waiting = [self.preassigned[task_id] for task_id in self.preassigned_due]
        waiting.sort(key=lambda task: (task.created_at, task.id))
        for task in waiting:
            if len(decisions) >= limit:
                return
            del self.preassigned_due[task.id]
            info = self.by_id.get(task.node_id)
            if info is None:
                continue  # the node is not known yet
            group = self.group_of(task)
            rejected = self.rejected_by(info, group)
            if rejected is None:
                self._assign(task, info, group.shape, MESSAGE_CONFIRMED, decisions)
            elif task.err != (text := rejected.explain(1)):
                new = self.preassigned[task.id] = replace(task, err=text, status_at=self.now)
                decisions.append(Decision(task, new))

    def group_of(self, task: Task) -> TaskGroup:
        """Return the group that ``task`` belongs to; a new one if it has none."""
        group = self.waiting.get(task.id)
        if group is None:
            group = TaskGroup(group_key(task), task, self.shape(task), {})
        group.counts = self.services.get(task.service_id, {})
        return group

    def rejected_by(self, info: NodeInfo, group: TaskGroup) -> Filter | None:
        """Return the first filter that rejects a node for tasks of ``group``; None if none does."""
        verdict = first_rejection(info, group.shape)
        if verdict != PASSES:
            return FILTERS[verdict]
        if group.max_replicas and not FILTERS[REPLICAS].check(info, group):
            return FILTERS[REPLICAS]
        for extra in self.filters:
            if not extra.check(info, group):
                return extra
        return None

    # Placing groups

    def _wake(self) -> None:
        """Queue the pending groups that a change may have helped."""
        for pending in self.pending.values():
            verdicts = pending.verdicts
            if verdicts.catch_up(self.nodes, self.altered):
                pending.stale = True
            if not verdicts.passing:
                continue
            newly_fits = verdicts.newly_fits or (self.filters and pending.freed != self.freed.end)
            verdicts.newly_fits, pending.freed = False, self.freed.end
            for key, group in pending.groups.items():
                fewer_tasks = self.fewer_tasks.get(key[0], ()) if group.max_replicas else ()
                if newly_fits or any(map(verdicts.can_take, fewer_tasks)):
                    self.make_due(group)
        self.fewer_tasks.clear()
        if self.on_neighbours and any(one.shape.needs.party for one in self.due.values()):
            self._wake_neighbours()

    def _wake_neighbours(self) -> None:
        """Queue the pending groups that a due one may let fit. They then have their turn by their
        age, as in a new scheduler, and not after all younger ones."""
        for shape, pending in self.pending.items():
            if shape.needs.party is not None:
                for group in pending.groups.values():
                    self.make_due(group)

    def _place_due(self, decisions: list[Decision], limit: int) -> None:
        queue, due = self.queue, self.due
        if self.fresh:
            queue += [(group.age, group.key) for group in self.fresh if group.key in due]
            self.fresh.clear()
            queue.sort(reverse=True)  # cheap: it is made of sorted runs
        while queue and len(decisions) < limit:
            age, key = queue.pop()
            group = due.get(key)
            if group is None:
                continue
            if group.age > age:  # its oldest task left after it was queued
                _insert_due(queue, (group.age, key))
                continue
            if len(group.tasks) == 1 and self._place_one(group, decisions):
                continue
            self._place(group, decisions, limit)
            if key in due:
                queue.append((age, key))
        if not due:
            queue.clear()

    def _place_one(self, group: TaskGroup, decisions: list[Decision]) -> bool:
        """Place a group of one ordinary task; False, with nothing done, if it needs :meth:`_place`.

        The result is the same in a third of the time, which matters with many services of one task.
        """
        key, shape = group.key, group.shape
        if not self.spreads or group.levels or key in self.views:
            return False
        penalties = self.failures.penalties
        if penalties and key[:2] in penalties:
            return False
        info = self._pool(shape).top()
        if info is None:
            return False
        counts = self.services.get(key[0])
        if counts is not None and info.index in counts:
            return False
        (task,) = group.tasks.values()
        new = self._assigned(task, info, shape, MESSAGE_ASSIGNED)
        del self.waiting[task.id]
        self.close(group)
        if shape is self.plain and not self.trees and not self.on_neighbours:  # track(), inlined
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

    def _place(self, group: TaskGroup, decisions: list[Decision], limit: int) -> None:
        group.counts = self.services.setdefault(group.key[0], {})
        room = limit - len(decisions)
        tasks = list(islice(group.in_order().values(), room))
        if self.spreads:
            placed = self._spread(group, tasks, decisions)
        elif self.by_shape and not group.levels:
            placed = self._place_by_shape(group, tasks, decisions)
        else:
            placed = self._place_by_score(group, tasks, decisions)
        if not group.counts:
            del self.services[group.key[0]]
        if not group.tasks:
            self.close(group)
        elif placed < len(tasks):
            del self.due[group.key]
            self._keep_pending(group)
        # Otherwise the limit was reached: the group stays due.

    def _place_by_shape(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> int:
        shape, limit = group.shape, group.max_replicas or NO_LIMIT
        pool = self.scored.pop(shape, None) or ScoredPool(self.nodes, shape, self.strategy)
        self.scored[shape] = pool  # move it to the end: the dict is in order of use
        full: list[tuple[tuple[float, ...], int]] = []
        placed = 0
        for task in tasks:
            pool.catch_up(group, self.load_changed)
            while (info := pool.top()) is not None and group.count_on(info) >= limit:
                full.append(pool.set_aside())
            if info is None:
                break
            self._assign(task, info, shape, MESSAGE_ASSIGNED, decisions)
            placed += 1
        pool.put_back(full)
        return placed

    def _place_by_score(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> int:
        def accepts(info: NodeInfo) -> bool:
            return self.rejected_by(info, group) is None

        def assign(task: Task, info: NodeInfo) -> None:
            self._assign(task, info, group.shape, MESSAGE_ASSIGNED, decisions)

        return place_by_score(self.strategy, group, tasks, self.nodes, accepts, assign)

    def _spread(self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]) -> int:
        penalties = self.failures.penalties.get(group.key[:2])
        placed = 0
        if not group.levels and not penalties and group.key not in self.views:
            placed, exhausted = self._from_pool(group, tasks, decisions)
            if exhausted:
                return placed
        view = self._view(group, penalties or NO_PENALTIES)
        shape = group.shape
        for task in tasks[placed:]:
            info = view.top()
            if info is None:
                break
            self._assign(task, info, shape, MESSAGE_ASSIGNED, decisions)
            placed += 1
        return placed

    def _from_pool(
        self, group: TaskGroup, tasks: Sequence[Task], decisions: list[Decision]
    ) -> tuple[int, bool]:
        """Place tasks on nodes without tasks of the service; returns how many, and False if the
        service needs its own pool for the rest."""
        shape = group.shape
        pool, counts = self._pool(shape), group.counts
        heap = pool.heap
        skipped: list[int] = []
        placed, wanted = 0, len(tasks)
        while placed < wanted:
            info = pool.top()
            if info is None or len(skipped) > SKIPPED_MAX:
                break
            if info.index in counts:
                skipped.append(heappop(heap))
                continue
            self._assign(tasks[placed], info, shape, MESSAGE_ASSIGNED, decisions)
            placed += 1
        nothing_left = not heap and not skipped
        for entry in skipped:
            heappush(heap, entry)
        return placed, placed == wanted or nothing_left

    def _assign(
        self, task: Task, info: NodeInfo, shape: Shape, message: str, decisions: list[Decision]
    ) -> None:
        new = self._assigned(task, info, shape, message)
        self._leave_for_node(task.id)
        self.track(new)
        decisions.append(Decision(task, new))

    def _assigned(self, task: Task, info: NodeInfo, shape: Shape, message: str) -> Task:
        new = copy(task)
        new.node_id = info.node.id
        new.state = ASSIGNED
        new.message = message
        new.err = ""
        new.status_at = self.now
        if self.version is not None:  # as the store would set it, which saves it a copy
            new.version = self.version
            new.updated_at = self.now
        generic = shape.needs.generic
        if generic:
            new.assigned_generic = info.claim(generic)
        new.__class__ = Task
        return cast("Task", new)

    def _leave_for_node(self, task_id: str) -> None:
        group = self.waiting.pop(task_id, None)
        if group is not None:
            group.drop(task_id)  # the caller closes the group
        else:
            self._leave(task_id)

    # Pending groups

    def _keep_pending(self, group: TaskGroup) -> None:
        pending = self.pending.get(group.shape)
        if pending is None:
            pending = self.pending[group.shape] = PendingShape(group.shape)
        pending.groups[group.key] = group
        pending.stale = True
        pending.freed = self.freed.end
        group.text = None

    def _forget_pending(self, group: TaskGroup) -> None:
        if not self.pending:
            return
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
        if self.filters:  # a custom filter may depend on a node's other tasks
            self.touch_freed(info)

    def _note_load_change(self, info: NodeInfo) -> None:
        if not self.spreads:
            self.load_changed.append(info.index)
            self.load_changed.trim(len(self.by_id))

    def close(self, group: TaskGroup) -> None:
        self._forget_pending(group)
        super().close(group)

    def reshape(self, group: TaskGroup) -> None:
        self._forget_pending(group)
        super().reshape(group)

    def _give_reasons(self, decisions: list[Decision], limit: int) -> None:
        """Write the reasons of pending tasks, where they have changed."""
        for pending in self.pending.values():
            verdicts = pending.verdicts
            changed = verdicts.catch_up(self.nodes, self.altered)
            newly_fits, verdicts.newly_fits = verdicts.newly_fits, False
            if newly_fits and verdicts.passing and self.on_neighbours:
                for group in pending.groups.values():  # a task placed just now may let it fit
                    self.make_due(group)
                continue
            # Otherwise the nodes that pass have just been tried.
            if not changed and not pending.stale:
                continue
            pending.stale = False
            for group in pending.groups.values():
                text = self.reason(group, verdicts)
                if text == group.text:
                    continue
                group.text = text
                for task in list(group.tasks.values()):
                    if task.err == text:
                        continue
                    if len(decisions) >= limit:
                        group.text = None
                        pending.stale = True
                        self.make_due(group)
                        break
                    new = group.tasks[task.id] = replace(task, err=text, status_at=self.now)
                    decisions.append(Decision(task, new))

    def reason(self, group: TaskGroup, verdicts: Verdicts) -> str:
        """Return Swarm's sentence for a group that no node can take."""
        if self.filters:
            counts: dict[Filter, int] = dict.fromkeys((*FILTERS, *self.filters), 0)
            for info in self.by_id.values():
                rejected = self.rejected_by(info, group)
                if rejected is not None:
                    counts[rejected] += 1
            explanation = sentence(list(counts.items()))
        else:
            numbers = list(zip(FILTERS, verdicts.counts, strict=False))
            if group.max_replicas and verdicts.passing:
                numbers[REPLICAS] = (FILTERS[REPLICAS], verdicts.passing)
            explanation = sentence(numbers)
        return f"no suitable node ({explanation})" if explanation else "no suitable node"

    # Rankings of nodes

    def _candidates(self, shape: Shape) -> Iterable[NodeInfo | None]:
        """Return the nodes to check: those a constraint names, or those of classes that fit."""
        for constraint in shape.node_constraints:
            key = direct_key(constraint)
            if key is not None:
                return [self.nodes[index] for index in self.named.get(key, ())]
        if len(self.members) * NODES_PER_CLASS_MIN > len(self.by_id):
            return self.nodes
        found: list[NodeInfo | None] = []
        for members in self.members.values():
            sample = self.nodes[next(iter(members))]
            if sample is not None and shape.class_fit(sample) == FITS:
                found += [self.nodes[index] for index in members]
        return found

    def _pool(self, shape: Shape) -> Pool:
        pool = self.pools.get(shape)
        if pool is not None and pool is self.last_pool and pool.position == self.freed.end:
            return pool
        self.pools.pop(shape, None)  # move it to the end: the dict is in order of use
        if pool is None:
            pool = Pool(self.nodes, shape)
            pool.fill(self._candidates(shape), self.freed.end)
        elif not pool.catch_up(self.freed):
            pool.fill(self._candidates(shape), self.freed.end)
        self.pools[shape] = self.last_pool = pool
        return pool

    def _view(self, group: TaskGroup, penalties: dict[str, int]) -> ServicePool | Tree:
        """Return the ranking for this group alone, created or brought up to date."""
        view = self.views.pop(group.key, None)
        current = (
            view is not None
            and view.shape is group.shape
            and view.counts is group.counts
            and view.penalties is penalties
            and (
                view.catch_up(self.freed)
                if isinstance(view, ServicePool)
                else view.catch_up(self.freed, self.layout)
            )
        )
        if view is None or not current:
            if isinstance(view, Tree):
                self._drop_tree(group.service_id, view)
            view = self._new_view(group, penalties)
        self.views[group.key] = view
        return view

    def _new_view(self, group: TaskGroup, penalties: dict[str, int]) -> ServicePool | Tree:
        admitted = self._pool(group.shape).live()
        if not group.levels:
            own = ServicePool(self.nodes, group.shape, group.counts, penalties, group.max_replicas)
            own.fill_with(admitted)
            own.position = self.freed.end
            return own
        tree = Tree(
            self.nodes, group.shape, group.levels, group.counts, penalties, group.max_replicas
        )
        tree.fill(admitted, self.freed.end, self.layout)
        self.trees.setdefault(group.service_id, []).append(tree)
        return tree

    def _drop_tree(self, service_id: str, tree: Tree) -> None:
        trees = self.trees[service_id]
        trees.remove(tree)
        if not trees:
            del self.trees[service_id]

    def _evict(self) -> None:
        """Drop the least recently used rankings if they take too much memory."""
        budget = max(POOL_ENTRIES_MIN, POOL_ENTRIES_PER_NODE * len(self.by_id))
        pools = sum(pool.members for pool in self.pools.values())
        views = sum(view.members for view in self.views.values())
        while pools > budget and len(self.pools) > 1:
            shape = next(iter(self.pools))
            pools -= self.pools.pop(shape).members
        scored = sum(len(pool.scores) for pool in self.scored.values())
        while scored > budget and len(self.scored) > 1:
            scored -= len(self.scored.pop(next(iter(self.scored))).scores)
        latest = {key[0]: key for key in self.views}
        for key, view in list(self.views.items()):
            # A service's ranking is of no use once it has no tasks, or a newer spec was placed.
            is_current = latest[key[0]] == key and view.counts is self.services.get(key[0])
            if (views > budget and len(self.views) > 1) or not (is_current or key in self.groups):
                views -= self.views.pop(key).members
                if isinstance(view, Tree):
                    self._drop_tree(key[0], view)
        for shape in self.pools:
            if len(shape.classes) > 2 * len(self.members) + CLASSES_SLACK:
                shape.classes.clear()  # most belong to deleted classes
        if self.trim_shapes(SHAPES_MAX):
            self.pools = {one: pool for one, pool in self.pools.items() if self.is_cached(one)}
            self.scored = {one: pool for one, pool in self.scored.items() if self.is_cached(one)}
