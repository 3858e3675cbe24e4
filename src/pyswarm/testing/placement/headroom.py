"""Proves that tasks find room, whatever the order of events and the strategy.

A task stays pending only if other tasks block every node that could take it. To block a node, they
must use up one of the resources that the task needs there. Measure these other tasks by their
number, or by one resource that they reserve. Blocking a node then has a minimum cost in that
measure. If the costs of all nodes add up to more than the other tasks have, the task finds room.

Host ports, a limit of replicas per node and constraints on neighbours count as resources too.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from copy import copy
from fractions import Fraction
from functools import cache, lru_cache
from math import gcd

import attrs

from pyswarm.model.resources import UNIT
from pyswarm.scheduler import NodeInfo, Scheduler, TaskGroup

UNLIMITED = 1 << 128  # more than any amount of a resource
SIZES_MAX = 4096  # cached sizes of tasks

Resource = tuple[str, object]
TASKS: Resource = ("tasks", "")
CPUS: Resource = ("cpus", "")
MEMORY: Resource = ("memory", "")
NEIGHBOURS: Resource = ("neighbours", "")

Size = frozenset[tuple[Resource, int]]
Price = tuple[int, int, int]
"""The step in which tasks take a resource, and their lowest measure per amount of it, as a
numerator and a denominator. The step is 0 if they take none."""


@attrs.frozen(eq=False)
class Demand:
    """Equal tasks of one service whose nodes are not known."""

    group: TaskGroup
    nodes: frozenset[str]
    """The nodes on which the tasks may be placed or reserve room."""
    size: Size
    """What each task takes from its node."""

    def limited_to(self, replicas: int) -> Demand:
        """Return the demand with at most so many tasks of the service on each node."""
        group = copy(self.group)
        group.max_replicas = min(group.max_replicas or replicas, replicas)
        return Demand(group, self.nodes, self.size | {(("replicas", group.service_id), 1)})


def size_of(group: TaskGroup) -> Size:
    """Return what one task of a group takes from its node."""
    needs = group.shape.needs
    size = {TASKS: 1, CPUS: needs.nano_cpus, MEMORY: needs.memory_bytes}
    for need in needs.generic:
        size["generic", need.kind] = size.get(("generic", need.kind), 0) + need.amount
        size["units", need.kind] = size.get(("units", need.kind), 0) + -(-need.amount // UNIT)
    size |= {("port", port): 1 for port in needs.ports}
    size["replicas", group.service_id] = int(group.max_replicas > 0)
    size[NEIGHBOURS] = int(needs.party is not None)
    return frozenset((resource, amount) for resource, amount in size.items() if amount > 0)


class Headroom:
    """The room that the tasks in ``scheduler`` leave. They must stay on their nodes."""

    def __init__(self, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._spare = cache(self._spare_amounts)
        self._costs = cache(self._blocking_costs)
        self._prices = cache(_prices)

    def least(
        self,
        demand: Demand,
        others: Mapping[Demand, int],
        enough: int = UNLIMITED,
        *,
        without: Collection[str] = (),
        within: Collection[str] | None = None,
    ) -> int:
        """Return how many tasks of ``demand``, up to ``enough``, certainly find room beside so many
        tasks of the ``others``. ``without`` and ``within`` restrict the nodes."""
        rivals = [
            (other.size, count)
            for other, count in others.items()
            if count and other is not demand and not other.nodes.isdisjoint(demand.nodes)
        ]
        sizes, found = frozenset([size for size, _ in rivals]), 0
        resources, spare = self._spare(demand)
        nodes = [id for id in (spare if within is None else within) if id in spare]
        nodes = [id for id in nodes if id not in without]
        limit = ("replicas", demand.group.service_id)
        for measure, own in _measures(demand.size):
            costs, _ = self._costs(demand, self._prices(resources, demand.size, sizes, measure))
            cost = sum([costs[id] for id in nodes])
            cost -= sum([count * _amounts(size).get(measure, 0) for size, count in rivals])
            limits = []
            if limit in resources:
                limits = [(costs[id], spare[id][resources.index(limit)] + 1) for id in nodes]
            if (found := max(found, _fewest_to_pay(cost, own, limits))) >= enough:
                return enough
        return found

    def blockers(self, demand: Demand, sizes: frozenset[Size]) -> tuple[dict[str, int], int]:
        """Return the fewest tasks of these sizes that block each node, and their sum."""
        return self._costs(demand, self._prices(self._spare(demand)[0], demand.size, sizes, TASKS))

    def most(self, demand: Demand, nodes: Collection[str], others: Mapping[Demand, int]) -> int:
        """Return how many tasks of ``demand`` can be on ``nodes`` at most, if so many tasks of the
        ``others`` are on these nodes too."""
        infos = [self._scheduler.by_id[id] for id in nodes]
        found = sum(_capacity(info, demand.group) for info in infos)
        for resource, own in demand.size:
            if resource in (CPUS, MEMORY) or resource[0] == "generic":
                free = sum(max(_free(info, resource), 0) for info in infos)
                free -= sum(n * _amounts(one.size).get(resource, 0) for one, n in others.items())
                found = min(found, max(free, 0) // own)
        return found

    def _spare_amounts(self, demand: Demand) -> tuple[tuple[Resource, ...], dict[str, list[int]]]:
        """Return the resources that a task needs, and for each node that can take it, how much of
        each the other tasks may take before it no longer can."""
        scheduler, group = self._scheduler, demand.group
        resources: tuple[Resource, ...] = ()
        spare = {}
        group.counts = scheduler.counts_of(group.service_id)
        for info in map(scheduler.by_id.__getitem__, demand.nodes):
            if scheduler.rejected_by(info, group) is None:
                amounts = {resource: left for resource, left, _ in _needs(info, group)}
                resources, spare[info.id] = tuple(amounts), list(amounts.values())
        return resources, spare

    def _blocking_costs(
        self, demand: Demand, prices: tuple[Price, ...]
    ) -> tuple[dict[str, int], int]:
        """Return the cost of blocking each node, and their sum."""
        costs = {}
        for node_id, amounts in self._spare(demand)[1].items():
            costs[node_id] = min(
                (
                    -(-(spare // step + 1) * step * numerator // denominator)
                    for spare, (step, numerator, denominator) in zip(amounts, prices, strict=True)
                    if step
                ),
                default=UNLIMITED,
            )
        return costs, sum(costs.values())


@lru_cache(SIZES_MAX)
def _amounts(size: Size) -> dict[Resource, int]:
    return dict(size)


@lru_cache(SIZES_MAX)
def _measures(size: Size) -> list[tuple[Resource, int]]:
    measures = (one for one in size if one[0] in (CPUS, MEMORY) or one[0][0] == "generic")
    return [(TASKS, 1), *sorted(measures)]


def _fewest_to_pay(cost: int, each: int, limits: Iterable[tuple[int, int]]) -> int:
    """Return the fewest tasks of a service that make up a cost, if ``each`` is their measure.

    ``limits`` has the cost of each node, and the number of tasks that reach the service's limit
    there. These tasks block that node however much room it has.
    """
    tasks = 0
    for node_cost, number in sorted(limits, key=lambda limit: -Fraction(*limit)):
        if cost <= 0 or node_cost <= number * each:
            break
        tasks += min(number, -(-cost * number // node_cost))
        cost -= node_cost
    return tasks + max(-(-cost // each), 0)


def _prices(
    resources: tuple[Resource, ...], own: Size, others: frozenset[Size], measure: Resource
) -> tuple[Price, ...]:
    """Return the price of each resource that tasks of these sizes compete for."""
    prices = []
    for resource in resources:
        step, numerator, denominator = 0, 1, 0
        takers = [amounts for amounts in map(_amounts, others) if resource in amounts]
        # A constraint on neighbours never refers to the service's own tasks, and
        # `_fewest_to_pay` accounts for a limit of replicas that only they can reach.
        if resource != NEIGHBOURS and (takers or resource[0] != "replicas"):
            takers.append(_amounts(own))
        for amounts in takers:
            if amount := amounts.get(resource):
                step = gcd(step, amount)
                if amounts.get(measure, 0) * denominator < numerator * amount:
                    numerator, denominator = amounts.get(measure, 0), amount
        prices.append((step, numerator, denominator))
    return tuple(prices)


def _needs(info: NodeInfo, group: TaskGroup) -> Iterator[tuple[Resource, int, int]]:
    """Yield each resource that a task needs, with the amount of it that other tasks may take from
    the node before the task no longer fits, and the number of such tasks that it is enough for."""
    needs = group.shape.needs
    for resource, amount in ((CPUS, needs.nano_cpus), (MEMORY, needs.memory_bytes)):
        if amount:
            yield resource, _free(info, resource) - amount, _free(info, resource) // amount
    for need in needs.generic:
        units = info.units.get(need.kind)
        whole, remainders = (units.whole, units.remainders) if units else (0, ())
        if share := need.thousandths:
            free = [(whole, UNIT), *((1, left) for left in remainders)]
            spare = sum(n * max(left - share + 1, 0) for n, left in free) - 1
            yield ("generic", need.kind), spare, sum(n * (left // share) for n, left in free)
        else:
            yield ("units", need.kind), whole - need.count, whole // max(need.count, 1)
    for port in needs.ports:
        yield ("port", port), 0, int(port not in (info.ports or ()))
    if group.max_replicas:
        left = group.max_replicas - group.count_on(info)
        yield ("replicas", group.service_id), left - 1, left
    if needs.party is not None:
        yield NEIGHBOURS, 0, UNLIMITED


def _capacity(info: NodeInfo, group: TaskGroup) -> int:
    return max(min((tasks for _, _, tasks in _needs(info, group)), default=UNLIMITED), 0)


def _free(info: NodeInfo, resource: Resource) -> int:
    if resource in (CPUS, MEMORY):
        return info.nano_cpus if resource == CPUS else info.memory_bytes
    units = info.units.get(str(resource[1]))
    return UNIT * units.whole + sum(units.remainders) if units else 0
