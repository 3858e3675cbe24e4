"""Strategies: they rank the nodes that can take a task.

``spread``, the default, is Swarm's: fewest tasks of the service first, then fewest tasks. It uses
dedicated data structures (:mod:`~pyswarm.scheduler.ranking.pools`) and never looks at all nodes.
Any other strategy is an object with a name and a score, such as ``binpack`` or::

    class Newest:
        name = "newest"
        by_shape = True

        def score(self, node, group):
            return (-node.index,)

    plan(nodes, services, strategy=Newest())

``by_shape`` promises that a score depends only on the node and on what the task needs
(``group.shape``), not on its service. The nodes are then kept in order for each shape, and only the
nodes whose load changed are scored again. Without the promise, every node that fits is scored once
for each group, and again after it gets a task. The same happens with filters that read a node's
load. Placement preferences come first: the strategy ranks the nodes within a branch.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from heapq import heapify, heappop, heappush, heapreplace
from math import isfinite
from typing import TYPE_CHECKING, Protocol

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model.resources import UNIT
from pyswarm.scheduler.base.changelog import ChangeLog
from pyswarm.scheduler.base.steps import RESCORE_WORK, SCORE_WORK, Steps, batches
from pyswarm.scheduler.matching.constraint import parse_all
from pyswarm.scheduler.matching.filters import check_interface
from pyswarm.scheduler.matching.group import TaskGroup
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import FITS, Shape
from pyswarm.scheduler.ranking.equivalence import EquivalentNodes
from pyswarm.scheduler.ranking.pools import SLACK

Score = tuple[float, ...]
Path = tuple[str, ...]  # a branch of placement preferences, as the label values that lead to it


class Strategy(Protocol):
    """Ranks nodes.

    A strategy may also set ``by_shape = True``, if its scores depend on the node and
    ``group.shape`` alone.
    """

    if not TYPE_CHECKING:  # a protocol cannot declare an optional attribute
        by_shape = False

    @property
    def name(self) -> str:
        """A short name that identifies the strategy in explanations."""
        ...

    def score(self, node: NodeInfo, group: TaskGroup) -> Score | float:
        """Return the score of ``node`` for the next task of ``group``: the lowest wins.

        It may depend only on the node, the tasks on it, and the group. Ties go to the node that was
        known first.
        """
        ...


class CheckedStrategy(Strategy, Protocol):
    """A strategy as the scheduler calls it: a built-in one, or a custom one behind its guard."""

    by_shape: bool

    def score(self, node: NodeInfo, group: TaskGroup) -> Score:
        """Return the score as a tuple, which can be compared with all of its other scores."""
        ...


class Spread:
    """Balances the tasks of each service, then all tasks."""

    name = "spread"
    by_shape = False

    def score(self, node: NodeInfo, group: TaskGroup) -> Score:
        return (group.count_on(node) - node.replaced, node.active_tasks - node.replaced)


class BinPack:
    """Fills one node after another: the smallest free share of CPU and memory is best.

    Nodes that report neither count as full, so among them the node with the most tasks is chosen.
    """

    name = "binpack"
    by_shape = True

    def score(self, node: NodeInfo, group: TaskGroup) -> Score:
        needs, offer = group.shape.needs, node.offer
        left = 0.0
        if offer.nano_cpus:
            left += (node.nano_cpus - needs.nano_cpus) / offer.nano_cpus
        if offer.memory_bytes:
            left += (node.memory_bytes - needs.memory_bytes) / offer.memory_bytes
        return (left, -node.active_tasks)


class LeastFragmentation:
    """Packs tasks so that what remains free on each node can still be used.

    A free GPU is *stranded* if its node lacks the CPUs or memory that a task would need with it.
    The CPUs and memory needed per unit of a generic resource are averaged over the tasks that hold
    that resource. Until there are such tasks, the proportion that the node offers is used. The
    criteria follow in order of precedence. The best node is where the task:

    1. strands the least of the generic resources, or makes the most of them usable again;
    2. leaves *scarce* units free: units for which the constraints of placed tasks create
       above-average demand, such as the GPUs of a popular model;
    3. fits into a unit that is partly used already;
    4. leaves the least of the generic resources free;
    5. leaves the free CPUs and the free memory closest to the same proportion of the node;
    6. leaves the least CPUs and memory free, as with ``binpack``.
    """

    name = "least-fragmentation"
    by_shape = False  # it also depends on the tasks of other nodes

    def score(self, node: NodeInfo, group: TaskGroup) -> Score:
        needs, offer, demand = group.shape.needs, node.offer, group.cluster.demand
        typical, is_scarce = demand.typical, node.class_id in demand.scarce
        cpus, memory = node.nano_cpus, node.memory_bytes
        cpus_left, memory_left = cpus - needs.nano_cpus, memory - needs.memory_bytes
        all_cpus, all_memory = offer.nano_cpus, offer.memory_bytes
        stranded = generic_left = 0.0
        newly_split = 0
        for kind, units in node.units.items():
            free = left = units.whole * UNIT + units.partly_free
            if free <= 0:
                continue
            for need in needs.generic:
                if need.kind == kind:
                    left -= need.thousandths or need.count * UNIT
                    newly_split += need.thousandths > units.largest_remainder
            if kind in typical:
                size, per_cpus, per_memory = typical[kind]
            else:
                size, per_cpus, per_memory = (
                    UNIT,
                    all_cpus // units.total,
                    all_memory // units.total,
                )
            usable, usable_left = free, left
            if per_cpus > 0:
                usable = min(usable, cpus * size // per_cpus)
                usable_left = min(usable_left, cpus_left * size // per_cpus)
            if per_memory > 0:
                usable = min(usable, memory * size // per_memory)
                usable_left = min(usable_left, memory_left * size // per_memory)
            stranded += (left - usable_left - free + usable) / size
            generic_left += left / size
        imbalance = 0.0
        if all_cpus and all_memory:  # in integers, so that equal changes are exactly equal
            before = abs(cpus * all_memory - memory * all_cpus)
            after = abs(cpus_left * all_memory - memory_left * all_cpus)
            imbalance = (after - before) / (all_cpus * all_memory)
        share_left = cpus_left / all_cpus if all_cpus else 0.0
        share_left += memory_left / all_memory if all_memory else 0.0
        return (
            stranded,
            is_scarce,
            newly_split,
            generic_left,
            imbalance,
            share_left,
            -node.active_tasks,
        )


class Weighted:
    """Combines strategies: ``Weighted((Cheapest(), 2), ("spread", 1))``.

    A node's score is the weighted sum of the first number of each strategy's score, so the weights
    also convert between their units. The remaining numbers break ties, in the given order.
    """

    def __init__(self, *parts: tuple[Strategy | str, float]) -> None:
        self._parts = [(strategy_of(strategy), weight) for strategy, weight in parts]
        if not parts or not all(isinstance(w, int | float) and isfinite(w) for _, w in parts):
            raise InvalidArgument("Weighted needs pairs of a strategy and a finite number")
        self.name: str = " + ".join(f"{weight:g} × {part.name}" for part, weight in self._parts)
        self.by_shape: bool = all(getattr(part, "by_shape", False) for part, _ in self._parts)

    def score(self, node: NodeInfo, group: TaskGroup) -> Score:
        scores = [(as_score(part.score(node, group)), weight) for part, weight in self._parts]
        total = sum(score[0] * weight for score, weight in scores)
        return (total, *(number for score, _ in scores for number in score[1:]))


STRATEGIES: dict[str, Strategy] = {
    "spread": Spread(),
    "binpack": BinPack(),
    "least-fragmentation": LeastFragmentation(),
}
"""The built-in strategies, by name."""


def as_score(result: Score | float) -> Score:
    """Return a strategy's result as a tuple; a single number is accepted in place of a tuple."""
    return tuple(result) if isinstance(result, tuple | list) else (result,)


def strategy_of(strategy: Strategy | str | None) -> Strategy:
    """Return a strategy for an object or a name; None is ``spread``. Raises ``InvalidArgument``."""
    if strategy is None:
        return STRATEGIES["spread"]
    if not isinstance(strategy, str):
        check_interface(strategy, "strategy", ("score",))
        return strategy
    if strategy not in STRATEGIES:
        raise InvalidArgument(f"strategy: {strategy!r} is not one of {', '.join(STRATEGIES)}")
    return STRATEGIES[strategy]


@attrs.define(eq=False)
class ScoredPool:
    """The nodes that a shape admits, in the order of a strategy with ``by_shape``.

    It is a heap: an entry is valid while it equals the node's score in ``scores``. A full node is
    removed; the change log brings it back when its load or the node itself changes. With
    ``equivalents``, the pool has only the first node of each set of equivalent nodes.
    """

    nodes: Sequence[NodeInfo | None]
    shape: Shape
    strategy: CheckedStrategy
    equivalents: EquivalentNodes | None
    heap: list[tuple[Score, int]] = attrs.Factory(list)
    scores: dict[int, Score] = attrs.Factory(dict)
    position: int = -1

    def catch_up(self, group: TaskGroup, changes: ChangeLog) -> Steps[None]:
        """Score the nodes that changed, or all if the log was trimmed."""
        if self.equivalents is not None:
            yield from self.equivalents.catch_up(self.nodes, changes)
            changes = self.equivalents.changes
        if self.position == changes.end:
            return
        changed: Collection[int] | None = changes.since(self.position)
        self.position = changes.end
        shape, needs = self.shape, self.shape.needs
        candidates = None if self.equivalents is None else self.equivalents.candidates(needs)
        if changed is None:
            self.heap, self.scores = [], {}
            changed = range(len(self.nodes)) if candidates is None else candidates
        node_at = self.nodes.__getitem__ if candidates is None else candidates.get
        scores, heap, score_of = self.scores, self.heap, self.strategy.score
        classes, cpus = shape.classes, needs.nano_cpus
        for batch in batches(changed):
            for index in batch:
                info = node_at(index)
                if (
                    info is not None
                    # The next two tests are inlined parts of `admits` and `fits`. They reject most
                    # nodes without the cost of those calls.
                    and classes.get(info.class_id, FITS) == FITS
                    and (cpus <= info.nano_cpus or not cpus)
                    and shape.fits(info)
                    and shape.admits(info)
                ):
                    score = scores[index] = score_of(info, group)
                    heappush(heap, (score, index))
                elif index in scores:
                    del scores[index]
            yield RESCORE_WORK * len(batch)
        if len(heap) > 2 * len(scores) + SLACK:
            self.heap = [(score, index) for index, score in scores.items()]
            heapify(self.heap)

    def top(self) -> NodeInfo | None:
        """Return the best node that can take one more task; None if there is none."""
        while self.heap:
            score, index = self.heap[0]
            if self.scores.get(index) == score:
                return self.nodes[index]
            heappop(self.heap)
        return None

    def set_aside(self) -> tuple[Score, int]:
        """Remove and return the best node's entry, to be put back later."""
        return heappop(self.heap)

    def put_back(self, entries: Iterable[tuple[Score, int]]) -> None:
        """Put entries that were set aside back on the heap."""
        for entry in entries:
            heappush(self.heap, entry)


def affinity(info: NodeInfo, group: TaskGroup) -> int:
    """Return the sum of the weights of the group's affinities that a node meets."""
    return sum(
        weight
        for text, weight in group.policy.affinities
        if all(constraint.matches(info.node) for constraint in parse_all((text,)) or ())
    )


def paths_of(group: TaskGroup, info: NodeInfo) -> tuple[Path, ...]:
    """Return a node's branches, outermost first."""
    values = tuple(level.value(info.node) for level in group.levels)
    return tuple(values[: depth + 1] for depth in range(len(values)))


def count_branches(
    group: TaskGroup,
    nodes: Sequence[NodeInfo | None],
    counts: Mapping[int, int],
    omitted: Iterable[int],
) -> dict[Path, int]:
    """Return the number of tasks in each branch, from their ``counts`` by node index. ``omitted``
    has the node index of each task that does not count."""
    totals: dict[Path, int] = {}
    if not group.levels:
        return totals
    for index, count in (*counts.items(), *((index, -1) for index in omitted)):
        info = nodes[index]
        for path in paths_of(group, info) if info is not None else ():
            totals[path] = totals.get(path, 0) + count
    return totals


def best_nodes(
    score: Callable[[NodeInfo, TaskGroup], Score],
    group: TaskGroup,
    nodes: Sequence[NodeInfo | None],
    accepts: Callable[[NodeInfo], bool],
) -> Steps[Iterator[NodeInfo]]:
    """Score all nodes, and return an iterator of the best node for each next task. The caller must
    place a task on that node before it asks for another."""
    levels = count_branches(group, nodes, group.counts, group.replaced)
    leaves: dict[tuple[Path, ...], list[tuple[Score, int]]] = {}  # a heap for each innermost branch
    for batch in batches(filter(None, nodes)):
        for info in filter(accepts, batch):
            leaves.setdefault(paths_of(group, info), []).append((score(info, group), info.index))
        yield SCORE_WORK * len(batch)
    for heap in leaves.values():
        heapify(heap)

    def rank(leaf: tuple[tuple[Path, ...], list[tuple[Score, int]]]) -> tuple[object, ...]:
        paths, heap = leaf
        return [levels.get(path, 0) for path in paths], heap[0]

    def in_order() -> Iterator[NodeInfo]:
        while leaves:
            paths, heap = min(leaves.items(), key=rank)
            info = nodes[heap[0][1]]
            assert info is not None
            if accepts(info):
                yield info
                heapreplace(heap, (score(info, group), info.index))
                for path in paths:
                    levels[path] = levels.get(path, 0) + 1
            else:
                heappop(heap)
                if not heap:
                    del leaves[paths]

    return in_order()
