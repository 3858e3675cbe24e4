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
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from heapq import heapify, heappop, heappush, heapreplace

import attrs

from pyswarm.scheduler.changelog import ChangeLog
from pyswarm.scheduler.node import NodeInfo
from pyswarm.scheduler.pools import INDEX_MASK, SLACK, Nodes, ServicePool
from pyswarm.scheduler.shape import Level, Shape

Key = tuple[int, ...]


@attrs.define(eq=False)
class Branch:
    """One label value, with its branches or its pool of nodes."""

    order: int = 0  # a unique number, so that heaps never have to compare Branch objects
    pool: ServicePool | None = None
    tasks: int = 0
    children: dict[str, Branch] = attrs.Factory(dict)
    heap: list[tuple[Key, int, Branch]] = attrs.Factory(list)

    def best(self) -> Key | None:
        """Return the key of the best node that can take a task, without this branch's own count."""
        if self.pool is not None:
            return None if self.pool.top() is None else (self.pool.heap[0],)
        heap = self.heap
        while heap:
            key, order, child = heap[0]
            below = child.best()
            if below is None:
                heappop(heap)  # refresh() adds it when a node fits again
                continue
            current = (child.tasks, *below)
            if current == key:
                return current
            heapreplace(heap, (current, order, child))
        return None

    def offer(self, child: Branch) -> None:
        """Add a child, or add it again, with its current key."""
        below = child.best()
        if below is None:
            return
        heappush(self.heap, ((child.tasks, *below), child.order, child))
        if len(self.heap) > 2 * len(self.children) + SLACK:
            self.sort()

    def sort(self) -> None:
        """Rebuild the order of the children, without duplicates."""
        self.heap = []
        for child in self.children.values():
            below = child.best()
            if below is not None:
                self.heap.append(((child.tasks, *below), child.order, child))
        heapify(self.heap)


@attrs.define(eq=False)
class Tree:
    """The nodes that a shape admits, in the order for one service with placement preferences."""

    nodes: Nodes
    shape: Shape
    levels: tuple[Level, ...]
    counts: dict[int, int]
    penalties: Mapping[str, int]
    max_replicas: int
    position: int  # in the change log
    layout: int  # the version of the nodes and their labels
    members: int = 0
    root: Branch = attrs.Factory(Branch)
    paths: dict[int, list[Branch]] = attrs.Factory(dict)

    def fill(self, admitted: list[NodeInfo]) -> None:
        """Add the nodes to a new tree."""
        self.members = len(admitted)
        by_leaf: dict[int, list[NodeInfo]] = {}
        for info in admitted:
            leaf = self.path(info)[-1]
            by_leaf.setdefault(leaf.order, []).append(info)
        for index, count in self.counts.items():
            if count:
                self.count(index, count)
        self._fill_branch(self.root, by_leaf)

    def _fill_branch(self, branch: Branch, by_leaf: dict[int, list[NodeInfo]]) -> None:
        if branch.pool is not None:
            branch.pool.fill_with(by_leaf.get(branch.order, []))
            return
        for child in branch.children.values():
            self._fill_branch(child, by_leaf)
        branch.sort()

    def path(self, info: NodeInfo) -> list[Branch]:
        """Return the branches from the first level to the leaf that ``info`` is in."""
        branches = self.paths.get(info.index)
        if branches is None:
            branches, branch = [], self.root
            for depth, level in enumerate(self.levels, 1):
                value = level.value(info.node)
                if value not in branch.children:
                    self._grow(branch, value, depth == len(self.levels))
                branch = branch.children[value]
                branches.append(branch)
            self.paths[info.index] = branches
        return branches

    def _grow(self, branch: Branch, value: str, leaf: bool) -> None:
        pool = None
        if leaf:
            pool = ServicePool(
                self.nodes, self.shape, self.counts, self.penalties, self.max_replicas
            )
        order = (branch.order << 20) + len(branch.children) + 1
        branch.children[value] = Branch(order, pool)

    def count(self, index: int, delta: int) -> None:
        """Add ``delta`` to the service's tasks on a node."""
        info = self.nodes[index]
        if info is not None:
            for branch in self.path(info):
                branch.tasks += delta

    def catch_up(self, changes: ChangeLog, layout: int) -> bool:
        """Apply the logged changes. Return False if the tree must be rebuilt."""
        if self.layout != layout:
            return False
        changed = changes.since(self.position)
        if changed is None:
            return False
        self.position = changes.end
        for index in changed:
            self.refresh(index)
        return True

    def refresh(self, index: int) -> None:
        """Add a node that may rank better or fit again, with all branches above it."""
        info = self.nodes[index]
        if info is None:
            return  # the node was removed, so the tree will be rebuilt
        path = self.path(info)
        pool = path[-1].pool
        assert pool is not None
        pool.refresh(index)
        pool.sweep()
        for parent, child in zip(reversed([self.root, *path[:-1]]), reversed(path), strict=True):
            parent.offer(child)

    def top(self) -> NodeInfo | None:
        """Return the best node that can take one more task; None if there is none."""
        key = self.root.best()
        if key is None:
            return None
        return self.nodes[key[-1] & INDEX_MASK]

    def top_outside(self, values: Collection[str], *, spreads: bool) -> NodeInfo | None:
        """Return the best node outside the first level's branches with these values. Unless
        ``spreads``, the numbers of tasks in those branches do not matter."""
        keys = (
            (child.tasks * spreads, *below)
            for value, child in self.root.children.items()
            if value not in values and (below := child.best()) is not None
        )
        key = min(keys, default=None)
        return None if key is None else self.nodes[key[-1] & INDEX_MASK]
