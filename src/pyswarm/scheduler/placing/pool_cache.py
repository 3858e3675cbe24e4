"""Caches the ranking of nodes for each shape and group of tasks, within a memory budget.

:mod:`pyswarm.scheduler` defines the terms *shape* and *group*.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterable

from pyswarm.scheduler.base.changelog import ChangeLog
from pyswarm.scheduler.base.steps import (
    CORRECTIONS_MAX,
    FILTER_WORK,
    TREE_WORK,
    Interrupted,
    Steps,
    batches,
)
from pyswarm.scheduler.matching.group import GroupKey, TaskGroup
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import FITS, Level, Needs, Shape, direct_key
from pyswarm.scheduler.ranking.equivalence import EquivalentNodes
from pyswarm.scheduler.ranking.pools import Pool, ServicePool
from pyswarm.scheduler.ranking.strategy import ScoredPool
from pyswarm.scheduler.ranking.tree import NO_SERVICE, Scorer, Tree
from pyswarm.scheduler.tracking.state import ClusterState

POOL_ENTRIES_MIN = 1 << 18  # the smallest budget for the entries of all pools (10 MB)
POOL_ENTRIES_PER_NODE = 8  # the budget is also at least this many entries for each node
# The budget should hold a pool for each shape of a busy cluster, because rebuilding a pool visits
# all nodes.
POOLS_WANTED = 256
POOLS_WANTED_ENTRIES_MAX = 1 << 21  # the largest budget for that many pools (80 MB)
SHAPES_MAX = 4096  # kilobytes of cached shapes; most take 1 KB, and all are cheap to recompute
# With fewer nodes per class on average, filtering by class first saves no time.
NODES_PER_CLASS_MIN = 4
CLASSES_SLACK = 1024  # verdicts on deleted classes that a shape may keep
# After each check of the memory budget, the next `rankings // RANKINGS_PER_SKIP` are skipped.
RANKINGS_PER_SKIP = 8
EXCLUSIONS_MAX = 64  # kinds of services whose custom filters' answers are kept
FILTERED_SHAPES_MAX = 256  # for each of these kinds
FEW_SHAPES = 8  # with more, shapes that differ only in size share rankings where they can
TREE_OVERHEAD = 1024  # the fixed cost of a tree, measured in entries
LEND_WORK = 32  # the fixed work of lending a tree to a service, and of its first descent
QUICK_CHANGES_MAX = 32  # changes that a pool may apply without a pause
SHARED_TREE_NODES_MAX = 64  # a service on more nodes gets a tree of its own


def limit_levels(group: TaskGroup) -> tuple[Level, ...]:
    """Return the levels of a tree whose first branches are the values that ``max_replicas_per``
    limits, so that full values can be skipped. The result is empty if there is no such tree."""
    if len(limits := group.policy.max_replicas_per) != 1:
        return ()
    first = (Level(False, limits[0][0]),)
    return group.levels or first if group.levels[:1] in ((), first) else ()


def view_key(group: TaskGroup) -> GroupKey:
    """Return the key of a group's ranking. With a limit per label each task is a group of its own,
    but all tasks of one spec share a ranking, since building it visits every node."""
    service_id, spec_version, _ = group.key
    is_shared = spec_version and group.policy.max_replicas_per
    return (service_id, spec_version, "") if is_shared else group.key


class Exclusions:
    """The nodes that custom filters reject for one kind of service, and the shapes that exclude
    these nodes. Services are of one kind if they agree in everything that the filters have read."""

    __slots__ = ("nodes", "position", "shapes", "depends_on_tasks")

    def __init__(self) -> None:
        self.nodes: dict[int, None] = {}
        self.position: int = -1
        self.shapes: dict[Needs, Shape] = {}
        self.depends_on_tasks: bool = False  # if so, no answer can be kept


class Rankings:
    """The rankings that are derived from a scheduler's state."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self.pools: dict[Shape, Pool] = {}
        self.last_pool: Pool | None = None
        self.views: dict[GroupKey, ServicePool] = {}
        """The rankings of the groups that cannot use the shared pool of their shape."""
        self._cached_trees: dict[tuple[str, Hashable], Tree] = {}
        """By the service that owns the tree, or "" if it is shared, and by what it ranks for."""
        self.scored: dict[tuple[Shape, bool, Hashable], ScoredPool] = {}
        """The pools of strategies that score nodes. The key is (shape, whether the pool scores
        every node, the demand for generic resources on which the scores depend)."""
        self.equivalents: EquivalentNodes = EquivalentNodes()
        self._exclusions: dict[Hashable, Exclusions] = {}
        self._trims_to_skip = 0

    def forget_plugin_answers(self) -> None:
        self._exclusions.clear()
        self.scored.clear()
        self._cached_trees.clear()
        self._state.unwatch_all_counts()

    def forget_service(self, service_id: str) -> None:
        for tree in list(self._state.trees.get(service_id, ())):
            self._lend(tree, NO_SERVICE, {}, {})

    def filtered(self, group: TaskGroup) -> Steps[Shape | None]:
        """Return the group's shape without the nodes that the custom filters reject, or None if
        their answers for this kind of service depend on more than the node."""
        state, reads = self._state, self._state.plugins.filter_reads
        parts = len(reads.service_parts)
        exclusions = self._exclusions.pop(reads.key(group), None) or Exclusions()
        changed = state.nodes_changed.since(exclusions.position)
        exclusions.position = state.nodes_changed.end
        for index in range(len(state.nodes)) if changed is None else changed:
            if exclusions.depends_on_tasks:
                break
            info = state.nodes[index]
            is_accepted = info is None or state.plugins.lasting_answer(info, group)
            if is_accepted:
                exclusions.nodes.pop(index, None)
            else:
                exclusions.nodes[index] = None
            exclusions.depends_on_tasks = is_accepted is None
            yield FILTER_WORK
        # The filters have read a further attribute of the service.
        if len(reads.service_parts) != parts:
            self._exclusions.clear()
        self._exclusions[reads.key(group)] = exclusions  # at the end: the dict is in order of use
        if len(self._exclusions) > EXCLUSIONS_MAX:
            del self._exclusions[next(iter(self._exclusions))]
        if exclusions.depends_on_tasks:
            return None
        needs = group.shape.needs
        if needs not in exclusions.shapes:
            if len(exclusions.shapes) >= FILTERED_SHAPES_MAX:
                exclusions.shapes.clear()
            exclusions.shapes[needs] = Shape(needs, exclusions.nodes)
        return exclusions.shapes[needs]

    def _candidates(self, shape: Shape) -> Steps[Iterable[NodeInfo | None]]:
        """Return the nodes to check: the nodes that a constraint names, or else all nodes of the
        classes that fit."""
        state = self._state
        for constraint in shape.node_constraints:
            key = direct_key(constraint)
            if key is not None:
                return [state.nodes[index] for index in state.node_index.named.get(key, ())]
        if len(state.node_index.members) * NODES_PER_CLASS_MIN > len(state.by_id):
            return state.nodes
        candidates: list[NodeInfo | None] = []
        for members in state.node_index.members.values():
            sample = state.nodes[next(iter(members))]
            if sample is not None and shape.class_fit(sample) == FITS:
                candidates += [state.nodes[index] for index in members]
            yield 1
        return candidates

    def unsized(self, shape: Shape) -> Shape:
        """Return the shape without its CPUs and memory, if it is worth asking its ranking first.

        Each placement outdates an entry in every ranking, so they should be few. If the best node
        for the result has room for ``shape``, it is also the best node for ``shape``.
        """
        state = self._state
        if len(state.shapes.by_needs) <= FEW_SHAPES or not state.shapes.is_cached(shape):
            return shape
        return state.shapes.unsized(shape)

    def pool(self, shape: Shape) -> Steps[Pool]:
        state = self._state
        pool = self.pools.pop(shape, None) or Pool(state.nodes, shape)
        if not (yield from pool.catch_up(state.freed)):
            yield from pool.fill((yield from self._candidates(shape)), state.freed.end)
        self.pools[shape] = self.last_pool = pool  # at the end: the dict is in order of use
        return pool

    def quick_top(self, shape: Shape) -> NodeInfo | None:
        """Return the best node for a shape, or None unless one is found without a pause."""
        state = self._state
        pool = self.pools.get(shape)
        if pool is None or (behind := state.freed.end - pool.position) > QUICK_CHANGES_MAX:
            return None
        if behind:
            state.work += sum(self.pool(shape))
        elif pool is not self.last_pool:
            self.pools[shape] = self.last_pool = self.pools.pop(shape)
        try:
            return pool.top()
        except Interrupted:
            state.work += CORRECTIONS_MAX
            return None

    def view(self, group: TaskGroup, penalties: dict[str, int]) -> Steps[ServicePool]:
        """Return the pool for this group alone, created or brought up to date."""
        state = self._state
        view = self.views.pop(key := view_key(group), None)
        shape, counts = group.shape, group.counts
        if not (
            view is not None
            and view.shape is shape
            and view.max_replicas == group.max_replicas
            and view.counts is counts
            and view.penalties is penalties
            and (yield from view.catch_up(state.freed))
        ):
            view = ServicePool(state.nodes, shape, counts, penalties, group.max_replicas)
            pool = yield from self.pool(shape)
            yield from view.fill(map(state.nodes.__getitem__, pool.live()), state.freed.end)
        self.views[key] = view
        return view

    def tree(
        self,
        group: TaskGroup,
        shape: Shape,
        levels: tuple[Level, ...],
        penalties: dict[str, int],
        changes: ChangeLog,
        score: Scorer | None,
        demand: Hashable,
    ) -> Steps[Tree]:
        """Return a tree that ranks for this group, and is up to date with ``changes``."""
        state = self._state
        service_id, limit = group.service_id, group.max_replicas
        owner = service_id if len(group.counts) > SHARED_TREE_NODES_MAX else ""
        key = owner, (shape, levels, limit, group.policy.affinities, demand)
        tree = self._cached_trees.get(key)
        changed = changes.since(tree.position) if tree and tree.layout == state.layout else None
        is_new = changed is None
        if tree is None or changed is None:
            if tree is not None:
                self._state.unwatch_counts(tree)
            changed = (yield from self.pool(shape)).live()
            tree = Tree(state.nodes, shape, levels, limit, bool(score), state.layout, len(changed))
            state.watch_counts(tree)
        self._cached_trees.pop(key, None)
        self._cached_trees[key] = tree  # at the end: the dict is in order of use
        if tree.counts is not group.counts or tree.penalties is not penalties:
            self._lend(tree, service_id, group.counts, penalties)
            yield LEND_WORK + len(group.counts)
        if not is_new:
            changed = list(dict.fromkeys(changed + tree.outdated + self._indexes(penalties)))
        tree.outdated = []
        for batch in batches(changed):
            tree.refresh(batch, score, is_new=is_new)
            yield len(batch) * TREE_WORK
        tree.position = changes.end
        return tree

    def _lend(
        self, tree: Tree, service_id: str, counts: dict[int, int], penalties: dict[str, int]
    ) -> None:
        state = self._state
        self._state.unwatch_counts(tree)
        for index, count in (previous := state.counts_of(tree.service_id)).items():
            tree.count(index, -count)
        tree.outdated += [*previous, *self._indexes(tree.penalties)]
        tree.lend(service_id, counts, penalties)
        state.watch_counts(tree)

    def _indexes(self, node_ids: Iterable[str]) -> list[int]:
        state = self._state
        return [state.by_id[id].index for id in node_ids if id in state.by_id]

    def trim(self) -> None:
        """Drop the least recently used rankings if they take too much memory."""
        state = self._state
        if self._trims_to_skip > 0:
            self._trims_to_skip -= 1
            return
        # The cost of this check grows with the number of rankings, so it runs less often when there
        # are many.
        rankings = len(self.pools) + len(self.scored) + len(self.views) + len(self._cached_trees)
        self._trims_to_skip = rankings // RANKINGS_PER_SKIP
        wanted = min(POOLS_WANTED * len(state.by_id), POOLS_WANTED_ENTRIES_MAX)
        budget = max(POOL_ENTRIES_MIN, wanted, POOL_ENTRIES_PER_NODE * len(state.by_id))
        pools = sum(pool.members + 1 for pool in self.pools.values())
        views = sum(view.members for view in self.views.values())
        while pools > budget and len(self.pools) > 1:
            shape = next(iter(self.pools))
            pools -= self.pools.pop(shape).members + 1
        scored = sum(len(pool.scores) for pool in self.scored.values())
        while scored > budget and len(self.scored) > 1:
            scored -= len(self.scored.pop(next(iter(self.scored))).scores)
        latest = {key[0]: key for key in self.views}
        for key, view in list(self.views.items()):
            # A service's ranking is of no use once it has no tasks, or a newer spec was placed.
            is_current = latest[key[0]] == key and view.counts is state.services.get(key[0])
            if (views > budget and len(self.views) > 1) or not (
                is_current or key in state.waiting.groups
            ):
                views -= self.views.pop(key).members
        self._trim_trees(budget)
        for shape in self.pools:
            if len(shape.classes) > 2 * len(state.node_index.members) + CLASSES_SLACK:
                shape.classes.clear()  # most belong to deleted classes
        if state.trim_shapes(SHAPES_MAX):
            self.pools = {
                key: pool for key, pool in self.pools.items() if state.shapes.is_cached(key)
            }
            self.scored = {
                key: pool for key, pool in self.scored.items() if state.shapes.is_cached(key[0])
            }

    def _trim_trees(self, budget: int) -> None:
        state = self._state
        trees = self._cached_trees
        size = sum(tree.members + TREE_OVERHEAD for tree in trees.values())
        for key, tree in list(trees.items()):
            has_lost_owner = key[0] and key[0] not in state.services
            if (
                has_lost_owner
                or tree.layout != state.layout
                or size > max(budget, tree.members + TREE_OVERHEAD)
            ):
                size -= tree.members + TREE_OVERHEAD
                self._state.unwatch_counts(trees.pop(key))
