"""Placement preferences: spreading over label values by a tree whose leaves are pools.

The first preference divides the nodes into branches, the next divides each of these, and so on.
Within a leaf, nodes are ranked as usual. Each branch counts the service's tasks on *all* its nodes,
even on nodes that can take no more tasks. A task goes down the tree, at each level to the branch
with the fewest tasks, and to the best node of the leaf. A branch in which no node can take a task
is skipped, so its share goes to the others. Nodes without the label form the branch of the empty
value.

Placing tasks one by one evens out the branches: no branch gets a task while another branch that
could take it has fewer. A group that is large enough to even out all branches gets the same result
as in SwarmKit, which divides the whole group at once. With a smaller group, SwarmKit fills branches
in the arbitrary order of a map.

Ties between branches are decided by the next level, then by the rank of their best nodes: the order
is that of the tuples (tasks of branch, tasks of branch below, …, rank of node). As in pools, keys
that grew are corrected at the top of a heap, and keys that shrank are added as new entries.

Building a tree visits every node, so small services share one. It is *lent* to each in turn, which
only visits the nodes that have tasks or failures of that service or of the previous one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from heapq import heappop, heappush, heapreplace
from typing import Any

import attrs

from pyswarm.scheduler.base.steps import CORRECTIONS_MAX, Corrections, Interrupted, Steps
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import Level, Shape
from pyswarm.scheduler.ranking.pools import INDEX_MASK, SLACK, Nodes, ServicePool

NO_SERVICE = "(none)"  # has the trees that are not lent

Key = tuple[Any, ...]
Scorer = Callable[[NodeInfo], Key | None]  # None for a node that cannot take a task


@attrs.define(eq=False)
class ScoredLeaf:
    """A leaf for affinities, and for strategies other than ``spread``. Scores can change in both
    directions, so the tree puts every changed node again."""

    heap: list[Key] = attrs.Factory(list)
    keys: dict[int, Key] = attrs.Factory(dict)  # the valid entries of the heap, by node index

    def put(self, index: int, score: Key | None) -> None:
        if score is None:
            self.keys.pop(index, None)
        elif self.keys.get(index) != (key := (score, index)):
            self.keys[index] = key
            heappush(self.heap, key)

    def sweep(self) -> None:
        if len(self.heap) > 2 * len(self.keys) + SLACK:
            self.heap = sorted(self.keys.values())

    def best(self) -> Key | None:
        heap = self.heap
        while heap and self.keys.get(heap[0][1]) is not heap[0]:
            heappop(heap)
        return heap[0] if heap else None

    bound = best


@attrs.define(eq=False)
class Branch:
    """One label value, with its branches or its pool of nodes."""

    order: int = 0  # its position among its siblings
    pool: ServicePool | ScoredLeaf | None = None
    tasks: int = 0
    entry: tuple[Key, int] | None = None  # its valid entry in the heap of its parent
    children: dict[str, Branch] = attrs.Factory(dict)
    by_order: list[Branch] = attrs.Factory(list)  # the children again
    heap: list[tuple[Key, int]] = attrs.Factory(list)

    def bound(self) -> Key | None:
        """Return a key that is at most that of :meth:`best`, without ranking any node."""
        if self.pool is not None:
            return self.pool.bound()
        return self.heap[0][0] if self.heap else None

    def best(self, corrections: Corrections) -> Key | None:
        """Return the key of the best node that can take a task, without this branch's own count."""
        if self.pool is not None:
            return self.pool.best()
        heap = self.heap
        while heap:
            key, order = heap[0]
            child = self.by_order[order]
            if child.entry is not heap[0]:
                heappop(heap)
            elif (below := child.best(corrections)) is None:
                child.entry = None  # it is offered again when a node fits
            elif (current := (child.tasks, *below)) == key:
                return key
            else:
                child.entry = current, order
                heapreplace(heap, child.entry)
            corrections.count()
        return None

    def offer(self, child: Branch) -> None:
        """Add a child whose key may have shrunk."""
        if (below := child.bound()) is None:
            return
        entry = (child.tasks, *below), child.order
        if child.entry is None or entry < child.entry:
            child.entry = entry
            heappush(self.heap, entry)
            if len(self.heap) > 2 * len(self.children) + SLACK:
                self.heap = sorted([one.entry for one in self.by_order if one.entry])


@attrs.define(eq=False)
class Tree:
    """The nodes that a shape admits, in the order for one service at a time."""

    nodes: Nodes
    shape: Shape
    levels: tuple[Level, ...]
    max_replicas: int
    is_scored: bool
    layout: int  # the version of the nodes and their labels
    members: int
    position: int = -1  # in the change log
    service_id: str = NO_SERVICE
    counts: dict[int, int] = attrs.Factory(dict)
    penalties: Mapping[str, int] = attrs.Factory(dict)
    outdated: list[int] = attrs.Factory(list)  # nodes that were ranked for an earlier service
    root: Branch = attrs.Factory(Branch)
    _paths_by_class: dict[int, list[Branch]] = attrs.Factory(dict)
    _pools: list[ServicePool] = attrs.Factory(list)
    _corrections: Corrections = attrs.Factory(Corrections)

    def lend(self, service_id: str, counts: dict[int, int], penalties: Mapping[str, int]) -> None:
        """Rank for another service, once the tasks of the previous one are no longer counted."""
        self.service_id, self.counts, self.penalties = service_id, counts, penalties
        for index, count in counts.items():
            self.count(index, count)
        if self.is_scored:  # a pool corrects the ranks that have grown by itself
            self.outdated += counts
        for pool in self._pools:
            pool.counts, pool.penalties = counts, penalties

    def path(self, info: NodeInfo) -> list[Branch]:
        """Return the branches from the first level to the leaf that ``info`` is in."""
        branches = self._paths_by_class.get(info.class_id)
        if branches is None:
            branches, branch = [], self.root
            values = [level.value(info.node) for level in self.levels] or [""]
            for depth, value in enumerate(values, 1):
                branch = branch.children.get(value) or self._grow(
                    branch, value, depth == len(values)
                )
                branches.append(branch)
            self._paths_by_class[info.class_id] = branches
        return branches

    def _grow(self, branch: Branch, value: str, is_leaf: bool) -> Branch:
        child = branch.children[value] = Branch(len(branch.children))
        branch.by_order.append(child)
        if is_leaf and self.is_scored:
            child.pool = ScoredLeaf()
        elif is_leaf:
            child.pool = ServicePool(
                self.nodes,
                self.shape,
                self.counts,
                self.penalties,
                self.max_replicas,
                corrections=self._corrections,
            )
            self._pools.append(child.pool)
        return child

    def count(self, index: int, delta: int) -> None:
        """Add ``delta`` to the service's tasks on a node."""
        info = self.nodes[index]
        if info is not None:
            for branch in self.path(info):
                branch.tasks += delta

    def refresh(
        self, indexes: Iterable[int], score: Scorer | None, *, is_new: bool = False
    ) -> None:
        """Add nodes that may rank better or fit again, with all branches above them. A new tree
        gets only nodes that its shape admits."""
        by_leaf: dict[Branch, list[NodeInfo]] = {}
        for info in filter(None, map(self.nodes.__getitem__, indexes)):
            by_leaf.setdefault(self.path(info)[-1], []).append(info)
        parents: list[dict[Branch, Branch]] = [{} for _ in range(len(self.levels) or 1)]
        for leaf, infos in by_leaf.items():
            pool, parent = leaf.pool, self.root
            assert pool is not None
            if isinstance(pool, ScoredLeaf):
                assert score is not None
                for info in infos:
                    pool.put(info.index, score(info))
            elif is_new:
                pool.add(infos)
            else:
                for info in infos:
                    pool.refresh(info.index)
            pool.sweep()
            for depth, branch in enumerate(self.path(infos[0])):
                parents[depth][branch], parent = parent, branch
        for level in reversed(parents):
            for branch, parent in level.items():
                parent.offer(branch)

    def top(self) -> NodeInfo | None:
        """Return the best node that can take one more task; None if there is none. Raises
        ``Interrupted``."""
        key = self.root.best(self._corrections)
        if key is None:
            return None
        return self.nodes[int(key[-1]) & INDEX_MASK]

    def top_outside(self, values: Collection[str], *, spreads: bool) -> Steps[NodeInfo | None]:
        """Return the best node outside the first level's branches with these values. Unless
        ``spreads``, the numbers of tasks in those branches do not matter."""
        keys: list[Key] = []
        for value, child in self.root.children.items():
            while value not in values:  # `resumed`, without a generator for each branch
                try:
                    if (below := child.best(self._corrections)) is not None:
                        keys.append((child.tasks * spreads, *below))
                    break
                except Interrupted:
                    pass
                yield CORRECTIONS_MAX
        key = min(keys, default=None)
        return None if key is None else self.nodes[int(key[-1]) & INDEX_MASK]
