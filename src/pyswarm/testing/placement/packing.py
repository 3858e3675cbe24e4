"""Proves that the tasks of lost nodes cannot block a set of nodes, because of how they pack.

The terms *fixed*, *floating* and *demand* are defined in :mod:`~pyswarm.testing.placement.bounds`.
This proof is stronger and slower than the counting argument of
:mod:`~pyswarm.testing.placement.headroom`, since it looks at whole tasks on single nodes:

* A *filling* is the number of floating tasks of each demand on one node. To block a set of nodes,
  each of them needs a blocking filling, and these must not add up to more tasks than there are.
* Give each demand a weight. If the lightest blocking fillings together weigh more than all tasks,
  then some node is not blocked. Any weights give a valid proof, and good ones are found by
  repeatedly raising the weights of the demands that the lightest fillings overuse.
* The *level* of a service in a leaf is its highest count on a node that got one of its floating
  tasks. ``spread`` chose that node, so each other node of the leaf has at least ``level - 1`` tasks
  of the service, or is blocked for it. If no weights are found, the range of one level is split
  into two cases, each of which allows fewer fillings.

The last point needs a blocked node to stay blocked. So the proof applies only as long as no task
leaves the nodes and none has had to wait, since a waiting task may reserve room and release it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from operator import add, ge, gt, mul, or_

from pyswarm.testing.placement.headroom import UNLIMITED, Demand, Headroom, Resource, Room

WORK_MAX = 1_500_000
"""The limit for one change, in fillings that are checked or weighed: about a second."""
LISTING_WORK = 10  # the cost of listing one filling, compared with weighing it
WEIGHINGS_MAX = 40  # the attempts to find weights, before a level is split
WEIGHT_MAX = 1 << 20  # weights are integers, so that the proof is exact

Node = tuple[Room, ...]  # the room for each demand, which equal nodes have in common
Counts = tuple[int, ...]  # a number of floating tasks for each demand
Fillings = dict[Counts, tuple[bool, ...]]  # each filling, and which demands it may block
Leaf = tuple[int, tuple[str, ...]]  # the index of a demand, and the values of its preferences
Case = Mapping[Leaf, range]  # the levels that are possible in each leaf


class _TooMuchWork(Exception):
    """The proof has reached :data:`WORK_MAX`."""


class Packing:
    """The ways in which ``spread`` can place the floating tasks of ``demands``."""

    def __init__(self, headroom: Headroom, demands: Iterable[Demand]) -> None:
        self._headroom, self._demands = headroom, tuple(demands)
        self._listed: dict[tuple[Node, Counts], Fillings] = {}
        self._work = 0

    def may_block(
        self,
        own: Demand,
        limit: int,
        node_ids: Iterable[str],
        supply: Mapping[Demand, int],
        caps: Mapping[str, int],
    ) -> bool:
        """Return False if one of the nodes is proved to have room for a task of ``own``, and fewer
        than ``limit`` tasks of that service. A limit of 0 means no limit.

        ``supply`` has the most floating tasks of each demand that can be on these nodes, and
        ``caps`` has the highest level of some services, by service id.
        """
        try:
            nodes = Counter(map(self._node, node_ids))
            counts = tuple(supply[demand] for demand in self._demands)
            cases = [widest := self._widest_case(nodes, counts, caps)]
            fillings = {
                node: self._blocking(node, _most(node, widest), self._demands.index(own), limit)
                for node in nodes
            }
            while cases:
                case = cases.pop()
                choices = {node: self._smallest(node, fillings[node], case) for node in nodes}
                if (lightest := self._weigh(nodes, choices, counts)) is not None:
                    if not (halves := self._split(case, lightest)):
                        return True
                    cases += halves
        except _TooMuchWork:
            return True
        return False

    def _spend(self, work: int) -> None:
        self._work += work
        if self._work > WORK_MAX:
            raise _TooMuchWork

    def _node(self, node_id: str) -> Node:
        self._spend(LISTING_WORK * len(self._demands))
        return tuple(self._headroom.room_on(demand, node_id) for demand in self._demands)

    def _widest_case(self, nodes: Iterable[Node], supply: Counts, caps: Mapping[str, int]) -> Case:
        """Return the case that includes all levels which the room and the caps allow."""
        highest: Counter[Leaf] = Counter()
        for node in nodes:
            for index, room in enumerate(node):
                cap = caps.get(self._demands[index].group.service_id, UNLIMITED)
                level = min(room.fixed + min(room.capacity, supply[index]), cap)
                highest[index, room.leaf] = max(highest[index, room.leaf], level)
        return {leaf: range(level + 1) for leaf, level in highest.items()}

    def _fillings(self, node: Node, most: Counts) -> Fillings:
        """Return the fillings that fit on a node, with up to ``most`` tasks of each demand."""
        resources = list({resource: None for room in node for resource, _ in room.spare})

        def row(amounts: Iterable[tuple[Resource, int]], default: int) -> list[int]:
            by_resource = dict(amounts)
            return [by_resource.get(resource, default) for resource in resources]

        free = row((amount for room in node for amount in room.free), UNLIMITED)
        fillings: list[tuple[Counts, list[int]]] = [((), row((), 0))]
        for demand, highest in zip(self._demands, most, strict=True):
            size, shorter, fillings = row(demand.size, 0), fillings, []
            for counts, used in shorter:
                count = 0
                while count <= highest and not any(map(gt, used, free)):
                    fillings.append(((*counts, count), used))
                    count, used = count + 1, list(map(add, used, size))
                self._spend(LISTING_WORK * count)
        spares = [row(room.spare, UNLIMITED) if room.capacity else None for room in node]
        return {
            counts: tuple([spare is None or any(map(gt, used, spare)) for spare in spares])
            for counts, used in fillings
        }

    def _blocking(self, node: Node, most: Counts, own: int, limit: int) -> Fillings:
        """Return the fillings that block a node for the demand with the index ``own``, or that
        reach its limit."""
        if (node, most) not in self._listed:
            self._listed[node, most] = self._fillings(node, most)
        self._spend(len(self._listed[node, most]) // LISTING_WORK)
        enough = (limit or UNLIMITED) - node[own].fixed
        return {
            counts: blocked
            for counts, blocked in self._listed[node, most].items()
            if blocked[own] or counts[own] >= enough
        }

    def _smallest(self, node: Node, fillings: Fillings, case: Case) -> Fillings:
        """Return the fillings that are consistent with the levels of a case, and are minimal:
        removing any one task does not give another such filling."""
        most = _most(node, case)
        fewest = [case[index, room.leaf][0] - 1 - room.fixed for index, room in enumerate(node)]
        possible = {
            counts: blocked
            for counts, blocked in fillings.items()
            if not any(map(gt, counts, most)) and all(map(or_, blocked, map(ge, counts, fewest)))
        }
        self._spend(len(fillings) + 2 * len(possible))
        return {
            counts: blocked
            for counts, blocked in possible.items()
            if not any(
                count and (*counts[:index], count - 1, *counts[index + 1 :]) in possible
                for index, count in enumerate(counts)
            )
        }

    def _weigh(
        self, nodes: Mapping[Node, int], choices: Mapping[Node, Fillings], supply: Counts
    ) -> dict[Node, Fillings] | None:
        """Return None if there are provably too few tasks to give each node one of its choices.
        Otherwise return the fillings that were the lightest for some weights.

        ``nodes`` has the number of equal nodes. The search is the Frank-Wolfe method: it moves a
        mixture of the lightest fillings towards the supply, and its excess gives the next weights.
        """
        if not all(choices.values()):
            return None
        lightest: dict[Node, Fillings] = {node: {} for node in nodes}
        # How far the mixture exceeds the supply of each demand, relative to that supply.
        excess: Sequence[float] = ()
        priorities = [1.0] * len(supply)
        for _ in range(WEIGHINGS_MAX):
            ratios = [each / (count + 1) for each, count in zip(priorities, supply, strict=True)]
            weights = [round(WEIGHT_MAX * ratio / max(ratios)) for ratio in ratios]
            lacking = [-count for count in supply]
            for node, number in nodes.items():
                self._spend(len(choices[node]) + LISTING_WORK)
                counts = min(choices[node], key=lambda counts: sum(map(mul, counts, weights)))
                lightest[node][counts] = choices[node][counts]
                lacking = [old + number * n for old, n in zip(lacking, counts, strict=True)]
            if sum(map(mul, lacking, weights)) > 0:
                return None
            target = [n / (count + 1) for n, count in zip(lacking, supply, strict=True)]
            excess = _step_towards(excess, target) if excess else target
            priorities = [max(each, 0) for each in excess]
            if max(priorities) < 1 / WEIGHT_MAX:
                break
        return lightest

    def _split(self, case: Case, fillings: Mapping[Node, Fillings]) -> list[Case]:
        """Split the level that these fillings contradict the most. Return no cases if they agree
        on all levels."""
        highest: Counter[Leaf] = Counter()
        lowest: dict[Leaf, int] = {}
        for node, of_node in fillings.items():
            for counts, blocked in of_node.items():
                for index, room in enumerate(node):
                    leaf, tasks = (index, room.leaf), room.fixed + counts[index]
                    if counts[index]:
                        highest[leaf] = max(highest[leaf], tasks)
                    if not blocked[index]:
                        lowest[leaf] = min(lowest.get(leaf, tasks), tasks)
        gaps = {leaf: gap for leaf in lowest if (gap := highest[leaf] - lowest[leaf] - 1) > 0}
        if not gaps:
            return []
        cpus = [demand.group.shape.needs.nano_cpus for demand in self._demands]
        leaf = max(gaps, key=lambda leaf: gaps[leaf] * cpus[leaf[0]])
        levels, middle = case[leaf], (highest[leaf] + lowest[leaf]) // 2 + 1
        halves = range(middle, levels.stop), range(levels.start, middle)
        return [{**case, leaf: half} for half in halves]


def _most(node: Node, case: Case) -> Counts:
    """Return the most floating tasks of each demand that a case allows on a node."""
    return tuple(
        max(min(case[index, room.leaf][-1] - room.fixed, room.capacity), 0)
        for index, room in enumerate(node)
    )


def _step_towards(excess: Sequence[float], target: Sequence[float]) -> list[float]:
    """Return a point between two others whose positive coordinates are small."""
    pairs = list(zip(excess, target, strict=True))
    positive = [(max(old, 0), new) for old, new in pairs if old > 0 or new > 0]
    length = sum((old - new) ** 2 for old, new in positive)
    step = sum(old * (old - new) for old, new in positive) / length if length else 1
    return [old + min(max(step, 0), 1) * (new - old) for old, new in pairs]
