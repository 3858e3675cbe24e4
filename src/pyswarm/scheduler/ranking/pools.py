"""Pools: nodes in the order in which a shape or a service prefers them, updated lazily.

A pool is a binary heap of integers, each of which combines a node's rank with its index::

    failures << 72 | tasks of the service << 48 | active tasks << 24 | index

Comparing two integers thus compares all criteria: first fewer recent failures (counted from five
on), then fewer tasks of the service, then fewer tasks, then the node that was known first.

A smaller rank is better. The heap is maintained lazily, by three rules.

*A rank that grows is not updated.* When a task is placed, the node's entries in all pools become
too small. Each entry is replaced by the true rank when it reaches the top of its heap.

*A rank that shrinks is added.* When a task leaves a node, or the node changes, the change log
records it, and each pool pushes the new rank on its next use; the old entry is a harmless
duplicate.

*A node that does not fit is dropped* when it reaches the top. Every change that may let it fit
again is in the log, so the node returns to the pool then. An empty pool thus costs nothing until
such a change.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from heapq import heapify, heappop, heappush, heapreplace

import attrs

from pyswarm.scheduler.base.changelog import ChangeLog
from pyswarm.scheduler.base.steps import Corrections, Steps, batches
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import FITS, Shape

INDEX_BITS = 24  # 16 million nodes in one leader's term
INDEX_MASK = (1 << INDEX_BITS) - 1
SERVICE_SHIFT = 48
FAILURES_SHIFT = 72
SLACK = 64  # duplicates tolerated in a small pool before it is cleaned

Nodes = list[NodeInfo | None]


@attrs.define(eq=False)
class Pool:
    """The nodes that a shape admits, least loaded first."""

    nodes: Nodes
    shape: Shape
    corrections: Corrections = attrs.field(kw_only=True, factory=Corrections)
    heap: list[int] = attrs.field(init=False, factory=list)
    dead: dict[int, None] = attrs.field(init=False, factory=dict)  # nodes with invalid heap entries
    position: int = attrs.field(init=False, default=-1)  # in the change log; -1 until it is filled
    members: int = attrs.field(init=False, default=0)  # the number of nodes at the last rebuild
    dynamic: bool = attrs.field(init=False)  # whether placing a task on a node can make it unfit

    def __attrs_post_init__(self) -> None:
        self.dynamic = self.shape.dynamic

    def fill(self, candidates: Iterable[NodeInfo | None], position: int) -> Steps[None]:
        """Rebuild the pool from the ``candidates`` that the shape admits."""
        shape, classes, heap = self.shape, self.shape.classes, []
        plain = not shape.node_constraints and not shape.excluded
        for batch in batches(candidates):
            heap += [
                self.rank(info)
                for info in batch
                if info is not None
                and info.ready
                and classes.get(info.class_id, FITS) == FITS
                and ((plain and info.class_id in classes) or shape.admits(info))
            ]
            yield len(batch)
        heapify(heap)
        self.heap, self.dead, self.members, self.position = heap, {}, len(heap), position

    def add(self, admitted: list[NodeInfo]) -> None:
        """Add nodes that the pool does not have yet."""
        for info in admitted:
            heappush(self.heap, self.rank(info))
        self.members += len(admitted)

    def rank(self, info: NodeInfo) -> int:
        """Return the node's rank, with its index: the smallest is best."""
        return info.active_tasks << INDEX_BITS | info.index

    def fits(self, info: NodeInfo) -> bool:
        """Return whether an admitted node can take one more task."""
        return not self.shape.dynamic or self.shape.fits(info)

    def catch_up(self, changes: ChangeLog) -> Steps[bool]:
        """Apply the logged changes. Return False if the log was trimmed and a rebuild is needed."""
        if self.position == changes.end:
            return True
        changed = changes.since(self.position)
        if changed is None:
            return False
        for index in changed:
            self.refresh(index)
            yield 1
        self.position = changes.end
        self.sweep()
        return True

    def refresh(self, index: int) -> None:
        """Add a node again that may rank better or fit now, or drop it if it no longer fits."""
        info = self.nodes[index]
        if info is None or not self.shape.admits(info):
            self.dead[index] = None
        else:
            self.dead.pop(index, None)
            heappush(self.heap, self.rank(info))

    def live(self) -> list[int]:
        """Return the indexes of the nodes still in the heap, each once."""
        indexes = dict.fromkeys([entry & INDEX_MASK for entry in self.heap])
        return [index for index in indexes if index not in self.dead]

    def sweep(self) -> None:
        """Remove duplicates and dropped nodes, if many have accumulated."""
        if len(self.heap) > 2 * self.members + SLACK:
            smallest = {entry & INDEX_MASK: entry for entry in sorted(self.heap, reverse=True)}
            self.heap = sorted([smallest[index] for index in smallest if index not in self.dead])
            self.dead, self.members = {}, len(self.heap)

    def top(self) -> NodeInfo | None:
        """Return the best node that can take one more task; None if there is none. Raises
        ``Interrupted``."""
        heap, nodes, dead, dynamic = self.heap, self.nodes, self.dead, self.dynamic
        while heap:
            entry = heap[0]
            index = entry & INDEX_MASK
            info = nodes[index]
            if info is None or index in dead:
                heappop(heap)
            elif (rank := self.rank(info)) > entry:
                heapreplace(heap, rank)
                while heap[0] == entry:  # duplicates would be corrected again and again
                    heappop(heap)
            elif not dynamic or self.fits(info):
                return info
            else:
                heappop(heap)
            self.corrections.count()
        return None


@attrs.define(eq=False)
class ServicePool(Pool):
    """The nodes that a shape admits, in the order for one service and spec version."""

    counts: dict[int, int]
    penalties: Mapping[str, int]
    max_replicas: int

    def __attrs_post_init__(self) -> None:
        self.dynamic: bool = self.shape.dynamic or self.max_replicas > 0

    def rank(self, info: NodeInfo) -> int:
        index = info.index
        rank = self.counts.get(index, 0) << SERVICE_SHIFT | info.active_tasks << INDEX_BITS | index
        if info.replaced:
            rank -= info.replaced << SERVICE_SHIFT | info.replaced << INDEX_BITS
        if self.penalties:
            rank |= self.penalties.get(info.id, 0) << FAILURES_SHIFT
        return rank

    def fits(self, info: NodeInfo) -> bool:
        if self.max_replicas and self.counts.get(info.index, 0) >= self.max_replicas:
            return False
        return not self.shape.dynamic or self.shape.fits(info)

    def best(self) -> tuple[int] | None:
        """Return the key of the best node, as a leaf of a tree."""
        return None if self.top() is None else (self.heap[0],)

    def bound(self) -> tuple[int] | None:
        """Return a key that is at most that of the best node."""
        return (self.heap[0],) if self.heap else None
