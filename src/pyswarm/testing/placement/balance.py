"""Bounds on how evenly a service is spread that hold after every order of events.

A *branch* is a value of the service's first placement preference. Without preferences, the strategy
``spread`` treats each node as a branch. Each task goes to a branch with the fewest tasks of the
service, as long as no branch is full. The branches then fill up level by level in any order.

Even if some nodes become full, ``spread`` gives a node one more task than its *cap* only if all
nodes below the cap are full.

Whether a branch or node can become full depends on how the other services spread. So at first all
services are assumed to fill their branches evenly and to have the lowest cap. Each assumption that
does not follow from the others is weakened. What remains holds by induction over the placements.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Collection, Iterable, Sequence

import attrs

from pyswarm.model import UpdateOrder
from pyswarm.orchestrator.rollout import settings
from pyswarm.orchestrator.task import is_pinned
from pyswarm.scheduler.shape import Level
from pyswarm.testing.placement.bounds import Bounds, ServiceBounds
from pyswarm.testing.placement.headroom import Demand

CAPS_TRIED = 3  # a cap far above the average proves nothing of interest


@attrs.frozen
class Branch:
    """Some nodes, and the fewest and most tasks that a service can have on them."""

    nodes: frozenset[str]
    least: int
    most: int


class Balance:
    """The branches and caps that are proved after the change of ``bounds``."""

    def __init__(self, bounds: Bounds, before: Balance | None) -> None:
        self.bounds: Bounds = bounds
        self._branches: dict[str, list[Branch]] = {}
        self._caps: dict[str, int] = {}
        """No floating task of a service is on a node with more of its tasks than this."""
        self._demands = {one.group.service_id: one for one in bounds.peak}
        if before is not None:
            self._weaken(self._assume(before))

    def _assume(self, before: Balance) -> dict[str, int]:
        """Make the strongest assumptions. Return the services for which the change may place
        tasks, each with the highest cap that is worth trying."""
        bounds, changed = self.bounds, {}
        for id, one in bounds.services.items():
            if not one.floating or one.is_disrupted or not one.is_complete:
                continue
            old = before.bounds.services.get(id)
            if _is_unchanged(one, bounds, before):
                self._branches[id] = [
                    attrs.evolve(branch, nodes=branch.nodes & bounds.valid)
                    for branch in before._branches.get(id, ())
                ]
                self._caps |= {id: before._caps[id]} if id in before._caps else {}
            elif _follows_its_preferences(one, old) and (template := bounds.template(one)):
                self._branches[id] = self._filled(one, before)
                has_cap = old is None or not old.floating or id in before._caps
                if has_cap and bounds.scheduler.spreads and not one.policy.affinities:
                    average = -(-one.wanted // max(len(template.nodes), 1))
                    were_fixed = before.bounds.scheduler.counts_of(id) if one.is_updated else {}
                    self._caps[id] = max(average, before._caps.get(id, 0), *were_fixed.values())
                changed[id] = self._caps.get(id, 0) + CAPS_TRIED - 1
        return changed

    def _weaken(self, highest_caps: dict[str, int]) -> None:
        """Weaken the assumptions about these services until they all follow from each other."""
        is_stable = False
        while not is_stable:
            is_stable = True
            for id, highest in highest_caps.items():
                demand, branches = self._demands[id], [one.nodes for one in self._branches[id]]
                if not self._has_room(demand, branches):
                    self._branches[id], is_stable = [], False
                if (cap := self._caps.get(id)) and not self._has_room(
                    demand, self._leaves(id), cap
                ):
                    self._caps[id], is_stable = cap + 1, False
                    if cap == highest:
                        del self._caps[id]

    def count(self, service_id: str, nodes: Collection[str]) -> tuple[int, int]:
        """Return the fewest and the most tasks that a service can have on these nodes."""
        least, most = self.bounds.count(service_id, nodes)
        if branches := self._branches.get(service_id):
            others = self.bounds.services[service_id].nodes.difference(nodes)
            least = max(least, sum(b.least for b in branches if b.nodes.isdisjoint(others)))
            most = min(most, sum(b.most for b in branches if not b.nodes.isdisjoint(nodes)))
        if service_id in self._caps:
            one = self.bounds.services[service_id]
            fixed = sum(task.node_id in nodes for task in one.fixed)
            most = min(most, fixed + self._below_cap(service_id, one.hosts.intersection(nodes)))
        return least, most

    def _below_cap(self, service_id: str, nodes: Iterable[str]) -> int:
        """Return how many floating tasks of a service its cap allows on these nodes."""
        scheduler, cap = self.bounds.scheduler, self._caps[service_id]
        fixed = scheduler.counts_of(service_id)
        return sum(max(cap - fixed.get(scheduler.by_id[id].index, 0), 0) for id in nodes)

    def _filled(self, one: ServiceBounds, before: Balance) -> list[Branch]:
        """Return the branches of a service if none of them becomes full; none if even that would
        not make its tasks fill them evenly."""
        bounds, id = self.bounds, one.service.id
        old = before.bounds.services.get(id)
        if one.is_updated and settings(one.service).order is UpdateOrder.START_FIRST:
            return []
        parts = self._nodes_by_branch(one)
        nodes = frozenset[str]().union(*parts)
        if not parts or not one.nodes <= nodes or not nodes.isdisjoint(bounds.drains_late(one)):
            return []
        earlier = [
            before.count(id, part & before.bounds.valid) if old else (0, 0) for part in parts
        ]
        # The fewest tasks that each branch has at any moment of the change:
        lows = [
            least
            if part.isdisjoint(bounds.lost) and not one.is_updated
            else sum(task.node_id in part for task in one.fixed)
            for part, (least, _) in zip(parts, earlier, strict=True)
        ]
        highs = [most for _, most in earlier]
        levels = range(one.wanted + 1)
        ceiling = bisect_left(levels, one.wanted, key=lambda level: _volume(lows, level))
        floor = bisect_right(levels, one.wanted, key=lambda level: _volume(highs, level)) - 1
        floor = max(floor, min(least for least, _ in earlier))
        return [
            Branch(part & bounds.valid, max(low, floor), max(high, ceiling))
            for part, low, high in zip(parts, lows, highs, strict=True)
        ]

    def _nodes_by_branch(self, one: ServiceBounds) -> list[frozenset[str]]:
        """Return all nodes of each branch in which a service may be placed."""
        scheduler, template = self.bounds.scheduler, self.bounds.template(one)
        assert template is not None
        if levels := template.group.levels:
            return self._grouped(template, levels[:1])
        if not scheduler.spreads or one.policy.affinities:
            return []
        return [frozenset([id]) for id in sorted(template.nodes)]

    def _leaves(self, service_id: str) -> list[frozenset[str]]:
        """Return the sets of nodes among which the strategy chooses, after all preferences."""
        demand = self._demands[service_id]
        return self._grouped(demand, demand.group.levels)

    def _grouped(self, demand: Demand, levels: Sequence[Level]) -> list[frozenset[str]]:
        found: dict[tuple[str, ...], list[str]] = {}
        for id, info in self.bounds.scheduler.by_id.items():
            found.setdefault(tuple(level.value(info.node) for level in levels), []).append(id)
        return [frozenset(ids) for ids in found.values() if not demand.nodes.isdisjoint(ids)]

    def _has_room(self, own: Demand, parts: Iterable[frozenset[str]], cap: int = 0) -> bool:
        """Return whether each set of nodes has room for all tasks of ``own`` that may go there,
        with at most ``cap`` on each node unless that is 0."""
        bounds, demand = self.bounds, own.limited_to(cap) if cap else own
        for nodes in parts:
            needed = self._peak_in(own, nodes)
            others = {
                other: min(self._peak_in(other, nodes), self._peak_below_cap(other, nodes))
                for other in bounds.peak
                if other is not own
            }
            if bounds.headroom.least(demand, others, needed, within=nodes) < needed:
                return False
        return True

    def _peak_below_cap(self, demand: Demand, nodes: frozenset[str]) -> int:
        """Return the most tasks of a demand that its cap allows on these nodes at once."""
        id, count = demand.group.service_id, self.bounds.peak[demand]
        if id not in self._caps:
            return count
        stopping = count - self.bounds.services[id].floating
        return self._below_cap(id, nodes & demand.nodes) + stopping

    def _peak_in(self, demand: Demand, nodes: frozenset[str]) -> int:
        """Return the most tasks of a demand that its branches allow on these nodes at once."""
        bounds, id = self.bounds, demand.group.service_id
        if demand.nodes.isdisjoint(nodes):
            return 0
        count, branches = bounds.peak[demand], self._branches.get(id)
        if not branches:
            return count
        one = bounds.services[id]
        touched = [branch for branch in branches if not branch.nodes.isdisjoint(nodes)]
        fixed = sum(task.node_id in branch.nodes for branch in touched for task in one.fixed)
        stopping = count - one.floating
        return min(count, sum(branch.most for branch in touched) - fixed + stopping)


def balance_of(bounds: Bounds) -> Balance:
    """Return the balance after all changes that led to ``bounds``."""
    changes = [bounds]
    while changes[-1].balance is None and (before := changes[-1].before) is not None:
        changes.append(before)
    balance = None
    for change in reversed(changes):
        cached = change.balance
        balance = change.balance = (
            cached if isinstance(cached, Balance) else Balance(change, balance)
        )
    assert balance is not None
    return balance


def _follows_its_preferences(one: ServiceBounds, old: ServiceBounds | None) -> bool:
    """Return whether a change only adds or replaces tasks, which are free to take the best node."""
    if is_pinned(one.service) or one.policy.is_sticky or one.policy.is_gang:
        return False
    return old is None or (old.is_complete and old.wanted <= one.wanted)


def _is_unchanged(one: ServiceBounds, bounds: Bounds, before: Balance) -> bool:
    """Return whether the change has neither placed nor stopped a task of a service."""
    old = before.bounds.services.get(one.service.id)
    if old is None or one.is_updated or not old.is_complete or old.wanted != one.wanted:
        return False
    return not bounds.lost or not before.count(one.service.id, bounds.lost)[1]


def _volume(counts: Iterable[int], level: int) -> int:
    """Return the number of tasks if each branch that has fewer is filled up to ``level``."""
    return sum(max(count, level) for count in counts)
