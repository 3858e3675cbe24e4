"""Searches for the losses of nodes that a settled swarm does not survive.

The reconcilers decide each case in a preview, which takes milliseconds, and in every other order of
its events (:mod:`~pyswarm.testing.placement.timing`). Two things keep the number of previews
small. Of cases that differ only by interchangeable nodes, one is tried. And a case
needs no preview if there is provably room to spare (:class:`Headroom`). The proof can only say that
a case is survived, so every reported failure comes from the reconcilers.
"""

from __future__ import annotations

import warnings
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Collection, Hashable, Iterator, Sequence
from ipaddress import ip_network
from itertools import islice

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.model import Network, NodeState, Role, Service, Task, replace
from pyswarm.model.session import OVERLAY_LABEL
from pyswarm.node.preview import (
    Preview,
    is_placed,
    missing_tasks,
    quorum_warning,
    unfinished_updates,
)
from pyswarm.orchestrator.allocate import Allocator
from pyswarm.orchestrator.task import is_global, is_replicated, should_restart
from pyswarm.scheduler import STRATEGIES, NodeInfo, Scheduler, TaskGroup
from pyswarm.scheduler.lookup import label_values
from pyswarm.scheduler.plan import node_names
from pyswarm.store import Store
from pyswarm.testing.placement.requests import set_nodes
from pyswarm.testing.placement.timing import NodeChanges, OrderSearch, Outcome, may_depend_on_timing

CASES_MAX = 100_000
PREVIEWS_MAX = 500
"""The cases and previews, some seconds of work each, that the search for a weakest point spends on
showing that no smaller set exists."""


@attrs.frozen
class Failure:
    """A loss that is not survived. ``quorum`` is a warning if the managers lose theirs.
    ``outcome`` is set if only another order of events than the preview's leaves tasks missing."""

    node_ids: tuple[str, ...]
    description: str
    quorum: str
    outcome: Outcome | None = None


class Losses:
    """Decides losses of nodes for the swarm in ``settled``, whose ``services`` must stay whole."""

    def __init__(
        self, settled: Preview, start: Callable[[Store], Preview], services: Sequence[str]
    ) -> None:
        self.services: Sequence[str] = services
        self._store, self._scheduler = settled.store, settled.scheduler
        self._start = start
        self._previews = 0
        self._headroom = Headroom(self._store, self._scheduler)
        self._up = {n.id: n for n in self._store.nodes() if n.state is not NodeState.DOWN}
        self._managers = [node for node in self._store.nodes() if node.role is Role.MANAGER]
        self._names = node_names(self._store.nodes())

    def smallest_failure(self, any_of: str, count: int) -> Failure | None:
        """Return a failing loss of as few nodes, or values of the label ``any_of``, as possible."""
        if any_of == "node":
            domains = {self._names[id]: [id] for id in self._up}
            classes = [[self._names[id] for id in ids] for ids in self._interchangeable()]
        else:
            domains = {}
            for id, value in label_values(list(self._store.nodes()), any_of).items():
                if value and id in self._up:
                    domains.setdefault(f"{any_of}={value}", []).append(id)
            classes = [[name] for name in domains]
        if not isinstance(count, int) or not 1 <= count <= len(domains):
            raise InvalidArgument(
                f"count must be from 1 to {len(domains)}, as that many of {any_of!r} are up, "
                f"but it is {count!r}"
            )
        for size in range(count + 1):
            for case in _selections(classes, size):
                ids = tuple(id for name in case for id in domains[name])
                quorum = self._quorum_warning(ids)
                outcome = None if quorum else self._short_outcome(ids, in_any_order=True)
                if quorum or outcome is not None:
                    when = f"after the loss of {' and '.join(case)}" if case else "without any loss"
                    return Failure(
                        ids, when, quorum, outcome if outcome and outcome.events else None
                    )
        return None

    def weakest_point(self) -> tuple[str, ...]:
        """Return the names of a smallest set of nodes whose loss leaves the service short."""
        hosts = Counter(task.node_id for task in self._tasks())
        room = self._headroom.places(self.services[0])
        by_use = sorted(self._up, key=lambda id: -hosts[id] - room.get(id, 0))
        managers = [id for id in by_use if self._up[id].role is Role.MANAGER]
        managers.sort(key=lambda id: not hosts[id])
        by_quorum = list(dict.fromkeys([*managers, *hosts, *by_use]))
        best = min((self._reduced(order) for order in (by_use, by_quorum)), key=len)
        classes, self._previews = self._interchangeable(), 0
        # Losing more nodes never helps, so if no set with one node less fails, no smaller one does.
        while len(best) > 1:
            cases = _selections(classes, len(best) - 1)
            tried = (c for c in islice(cases, CASES_MAX) if self._is_spent() or self._is_short(c))
            smaller = next(tried, None)
            if smaller is None and next(cases, None) is None:
                break
            if smaller is None or self._is_spent():
                text = f"there are too many sets of {len(best) - 1} nodes to try them all"
                warnings.warn(f"a smaller weakest point may exist: {text}", stacklevel=3)
                break
            best = self._reduced(smaller)
        return tuple(name for id, name in self._names.items() if id in best)

    def _is_spent(self) -> bool:
        return self._previews > PREVIEWS_MAX

    def _reduced(self, order: Sequence[str]) -> list[str]:
        """Return a failing set without needless nodes, from the shortest failing prefix."""
        size = bisect_left(range(len(order)), True, key=lambda n: self._is_short(order[:n]))
        kept = list(order[:size])
        for id in order[:size]:
            if self._is_short(others := [one for one in kept if one != id]):
                kept = others
        return kept

    def _tasks(self) -> list[Task]:
        tasks = (task for name in self.services for task in self._store.tasks_of_service(name))
        return list(filter(is_placed, tasks))

    def _is_short(self, ids: Collection[str]) -> bool:
        if self._quorum_warning(ids):  # nothing is replaced
            return any(task.node_id in ids for task in self._tasks()) or self._lacks_room(())
        return self._lacks_room(ids)

    def _quorum_warning(self, ids: Collection[str]) -> str:
        down = NodeState.DOWN
        return quorum_warning(replace(n, state=down) if n.id in ids else n for n in self._managers)

    def _lacks_room(self, ids: Collection[str]) -> bool:
        """Return whether a service lacks tasks if these nodes are lost at the same moment."""
        return self._short_outcome(ids, in_any_order=False) is not None

    def _short_outcome(self, ids: Collection[str], *, in_any_order: bool) -> Outcome | None:
        """Return a result of the loss of these nodes in which a service lacks tasks, if any."""

        def is_short(outcome: Outcome) -> bool:
            return not missing_tasks(outcome.store).keys().isdisjoint(self.services)

        if self._headroom.suffices(ids):
            return None
        before = Outcome(self._store)
        if not ids:
            return before if is_short(before) else None
        self._previews += 1
        down = tuple(replace(self._up[id], state=NodeState.DOWN) for id in ids)
        preview, loss = self._start(self._store), NodeChanges(set_nodes, down)
        preview.settle(loss)
        if is_short(at_once := Outcome(preview.store)):
            return at_once
        if not in_any_order or not may_depend_on_timing(loss, preview.commits):
            return None
        search = OrderSearch([loss], self._start)
        return next(filter(is_short, search.outcomes([before])), None)

    def _interchangeable(self) -> list[list[str]]:
        """Return the ids of the nodes that are up, in classes with equal properties and tasks."""
        scheduler = self._scheduler
        shapes = {scheduler.shape(task): None for task in self._store.tasks()}
        naming = [shape for shape in shapes if shape.node_constraints]
        may_read_names = (
            scheduler.filters
            or scheduler.strategy not in STRATEGIES.values()
            or any(one.is_sticky or one.affinities for one in scheduler.policies.values())
        )
        classes: dict[Hashable, list[str]] = {}
        for id, node in self._up.items():
            info = scheduler.by_id[id]
            tasks = frozenset(Counter(task.service_name for task in info.tasks.values()).items())
            free = (info.nano_cpus, info.memory_bytes, info.offer, frozenset(info.ports or ()))
            named = tuple(shape.named(info) for shape in naming)
            key = (info.class_id, info.ready, node.spec.availability, tasks, free, named)
            classes.setdefault(id if may_read_names else key, []).append(id)
        return list(classes.values())


def _selections(classes: Sequence[Sequence[str]], size: int, start: int = 0) -> Iterator[list[str]]:
    """Yield each way to take ``size`` members, where only the number from each class matters."""
    if not size:
        yield []
        return
    left = sum(map(len, classes[start:]))
    for index in range(start, len(classes)):
        members = classes[index]
        left -= len(members)
        for number in range(min(size, len(members)), max(size - left, 1) - 1, -1):
            for rest in _selections(classes, size - number, index + 1):
                yield [*members[:number], *rest]


class Headroom:
    """Proves that all tasks of some nodes find room elsewhere, whatever the order and strategy.

    A task stays pending only if the other displaced tasks block every node that could take it now.
    Blocking a node takes a certain number of them, even if each is as large as the largest. If all
    these numbers add up to more than there are other tasks, it finds room.

    The argument needs a complete swarm, in which nothing but the displaced tasks is placed. It does
    not cover custom filters, sticky slots, or constraints on other services.
    """

    def __init__(self, store: Store, scheduler: Scheduler) -> None:
        self._scheduler = scheduler
        self._applies = not (scheduler.filters or missing_tasks(store) or unfinished_updates(store))
        self._displaced: dict[str, list[str]] = {}  # the services of each node's tasks
        self._groups: dict[str, TaskGroup] = {}  # of the services that the argument covers
        self._uncovered: set[str] = set()
        for task in filter(is_placed, store.tasks()):
            if (service := store.service(task.service_id)) is None:
                continue
            group = scheduler.group_of(replace(task, spec=service.spec.task))
            if is_global(service):
                self._applies &= group.shape.party is None  # a new neighbour may create a task
                continue
            self._displaced.setdefault(task.node_id, []).append(service.id)
            self._groups[service.id] = group
            if not _is_covered(service, task, group):
                self._uncovered.add(service.id)
        self._fitting = {
            id: [i for i in scheduler.by_id.values() if scheduler.rejected_by(i, group) is None]
            for id, group in self._groups.items()
        }
        self._masks = {
            id: sum(1 << info.index for info in infos) for id, infos in self._fitting.items()
        }
        self._blockers: dict[tuple[str, int, int], tuple[int, dict[str, int]]] = {}
        self._networks = {
            id: [one.network_id for one in group.task.networks]
            for id, group in self._groups.items()
        }
        self._addresses = _free_addresses(store)

    def places(self, service_id: str) -> dict[str, int]:
        """Return about how many more tasks of a service each node could take, by node id."""
        if (group := self._groups.get(service_id)) is None:
            return {}
        needs = group.shape.needs
        return self._blockers_of(service_id, needs.nano_cpus, needs.memory_bytes)[1]

    def suffices(self, lost: Collection[str]) -> bool:
        """Return True if the loss of these nodes is certainly survived; False if that is open."""
        displaced = Counter(id for node_id in lost for id in self._displaced.get(node_id, ()))
        if not self._applies or not self._uncovered.isdisjoint(displaced):
            return False
        addresses: Counter[str] = Counter()
        for id, number in displaced.items():
            for network_id in self._networks[id]:
                addresses[network_id] += 2 * number  # for the task, and for its new node
        if any(need > self._addresses.get(id, need) for id, need in addresses.items()):
            return False
        needs = [self._groups[id].shape.needs for id in displaced]
        cpus = max((one.nano_cpus for one in needs), default=0)
        memory = max((one.memory_bytes for one in needs), default=0)
        masks = self._masks
        for id in displaced:
            total, by_node = self._blockers_of(id, cpus, memory)
            total -= sum(by_node.get(node_id, 0) for node_id in lost)
            rivals = sum(n for other, n in displaced.items() if masks[other] & masks[id])
            if total < max(rivals, 1):
                return False
        return True

    def _blockers_of(self, service_id: str, cpus: int, memory: int) -> tuple[int, dict[str, int]]:
        """Return how many tasks of this size keep a service off all nodes, and off each one."""
        key = (service_id, cpus, memory)
        if key not in self._blockers:
            group, most = self._groups[service_id], len(self._scheduler.tasks)
            by_node = {
                info.id: min([most, *_blockers(info, group, cpus, memory)])
                for info in self._fitting[service_id]
            }
            self._blockers[key] = (sum(by_node.values()), by_node)
        return self._blockers[key]


def _blockers(info: NodeInfo, group: TaskGroup, cpus: int, memory: int) -> Iterator[int]:
    """Yield, for each need of a task, the fewest other tasks after which the node may lack it."""
    needs = group.shape.needs
    if needs.generic or needs.ports:
        yield 1
    if needs.nano_cpus:
        yield (info.nano_cpus - needs.nano_cpus) // cpus + 1
    if needs.memory_bytes:
        yield (info.memory_bytes - needs.memory_bytes) // memory + 1
    if group.max_replicas:
        yield group.max_replicas - group.count_on(info)


def _is_covered(service: Service, task: Task, group: TaskGroup) -> bool:
    """Return whether a lost task gets a successor that needs only what ``group`` says."""
    spec = service.spec
    # A task that a test gave as existing has no addresses, and may have other ports.
    is_typical = bool(task.running_at) or not (spec.endpoint or spec.task.networks)
    return (
        is_typical
        and is_replicated(service)
        and should_restart(task, [task])
        and group.shape.party is None
        and not group.policy.is_sticky
    )


def _free_addresses(store: Store) -> dict[str, int]:
    """Return a lower bound for the addresses that tasks can still get, by network id."""
    descriptions = (node.description for node in store.nodes())
    reserved = sum(1 for one in descriptions if one and OVERLAY_LABEL in one.engine_labels)
    used = Allocator.rebuild(store, store.stamp).used()
    return {n.id: _size(n) - used[n.id] - reserved for n in store.networks() if n.id in used}


def _size(network: Network) -> int:
    pools = (ip_network(one.range or one.subnet, strict=False) for one in network.ipam)
    return min(pool.num_addresses for pool in pools) - 2
