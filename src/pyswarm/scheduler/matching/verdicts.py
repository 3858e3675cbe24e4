"""Tracks, for tasks with the same needs, which built-in filter rejects each node.

Such tasks have the same *shape* (:mod:`~pyswarm.scheduler.matching.shape`). The *verdict* on a node
is the index in ``FILTERS`` of the first filter that rejects it, or ``PASSES``. Verdicts are kept
only for the shapes of pending tasks, together with the number of nodes that each filter rejects,
from which the tasks' reason is written. When a node changes, only its verdict is computed again.

The limits of replicas per node and per label belong to the service, not to the shape, so a node
that only they reject passes here.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

from pyswarm.scheduler.base.changelog import ChangeLog
from pyswarm.scheduler.base.steps import Steps, batches
from pyswarm.scheduler.matching.filters import FILTERS, Filter, ShapeFilter
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import Shape

READY, RESOURCES = 0, 1  # indexes in FILTERS
PASSES = len(FILTERS)  # the verdict if no filter rejects a node: one past the last index
REPLICAS, LABEL_LIMITS = PASSES - 2, PASSES - 1  # the built-in filters that depend on the service


def first_rejection(info: NodeInfo, shape: Shape) -> int:
    """Return the index in :data:`FILTERS` of the first filter that rejects the node, or ``PASSES``
    if no filter does."""
    if shape.tests is None:
        shape.tests = tuple(
            (index, test)
            for index, rule in enumerate(FILTERS)
            if isinstance(rule, ShapeFilter) and (test := rule.test_for(shape)) is not None
        )
    for index, test in shape.tests:
        if not test(info):
            return index
    return PASSES


class Verdicts:
    """The verdicts on all nodes for one shape."""

    __slots__ = ("shape", "by_node", "counts", "position", "newly_fits", "_freed")

    def __init__(self, shape: Shape) -> None:
        self.shape: Shape = shape
        self.by_node: dict[int, int] = {}  # verdicts by node index
        self.counts: list[int] = [0] * (PASSES + 1)  # the number of nodes with each verdict
        self.position: int = -1  # in the change log `altered`
        self._freed = -1  # the end of the change log `freed` at the last update
        self.newly_fits: bool = False  # whether a node has begun to pass; reset by the reader

    def catch_up(
        self, nodes: Sequence[NodeInfo | None], altered: ChangeLog, freed: int
    ) -> Steps[bool]:
        """Update the verdicts on the nodes in the change log ``altered``, and return whether the
        reason of the pending tasks may have changed.

        The reason may change if a verdict differs. It may also change if a passing node has
        changed, because custom filters then decide. ``freed`` is the current end position of the
        change log of nodes that may have gained room. If it has not moved since the last update, no
        node has gained room.
        """
        if self.position == altered.end:
            return False
        counts = self.counts
        if self._freed == freed and counts[READY] + counts[RESOURCES] == len(self.by_node):
            self.position = altered.end  # all nodes were too full, and have only become fuller
            return False
        changed = altered.since(self.position)
        self.position, self._freed = altered.end, freed
        if not self.by_node:
            yield from self._judge_all(nodes)
            return True
        affects_reason = changed is None
        for index in range(len(nodes)) if changed is None else changed:
            before = self.by_node.get(index)
            self._judge(index, nodes[index])
            affects_reason = affects_reason or before == PASSES or before != self.by_node.get(index)
            yield 1
        return affects_reason

    def _judge_all(self, nodes: Sequence[NodeInfo | None]) -> Steps[None]:
        shape = self.shape
        for batch in batches(filter(None, nodes)):
            self.by_node |= {info.index: first_rejection(info, shape) for info in batch}
            yield len(batch)
        for verdict, count in Counter(self.by_node.values()).items():
            self.counts[verdict] = count
        self.newly_fits = self.newly_fits or self.passing > 0

    def can_take(self, index: int) -> bool:
        """Return whether a node passes all filters but the limit of replicas."""
        return self.by_node.get(index) == PASSES

    def _judge(self, index: int, info: NodeInfo | None) -> None:
        before = self.by_node.pop(index, None)
        if before is not None:
            self.counts[before] -= 1
        if info is not None:
            verdict = self.by_node[index] = first_rejection(info, self.shape)
            self.counts[verdict] += 1
            if verdict == PASSES and before != PASSES:
                self.newly_fits = True

    @property
    def passing(self) -> int:
        """The number of nodes that pass all filters but the limit of replicas."""
        return self.counts[PASSES]


def sentence(counts: Sequence[tuple[Filter, int]]) -> str:
    """Return the explanation in Docker Swarm's "no suitable node" message, from the number of nodes
    that each filter rejects. The filter with the most rejections comes first, and ties keep the
    order of the filters."""
    ordered = sorted((c for c in counts if c[1]), key=lambda count: -count[1])
    return "; ".join(rejecter.explain(number) for rejecter, number in ordered)
