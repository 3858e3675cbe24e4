"""Bounds on the number of placed tasks that hold after every order of events.

Bounds start from a swarm whose state is certain, and follow each later change. A task is *fixed* as
long as it is on the same node in every order. A new, displaced or updated task is *floating*: it
may be on any node that admits it, or pending. :mod:`~pyswarm.testing.placement.headroom` proves
how many floating tasks find room. If one of them may have to preempt, its possible victims become
floating too.

Nodes and specs do not depend on timing, so they are read from the swarm after any one order.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from functools import cached_property
from ipaddress import ip_network
from itertools import chain

import attrs

from pyswarm.model import (
    Network,
    NodeState,
    Replicated,
    Service,
    Task,
    TaskState,
    UpdateOrder,
    replace,
)
from pyswarm.model.draining import DRAIN_ORDER
from pyswarm.model.policies import Policy, policy_of
from pyswarm.model.session import OVERLAY_LABEL
from pyswarm.node.preview import is_placed, unfinished_updates
from pyswarm.orchestrator.allocate import Allocator
from pyswarm.orchestrator.place import load_scheduler
from pyswarm.orchestrator.rollout import settings
from pyswarm.orchestrator.task import is_pinned, is_unplaced, should_restart
from pyswarm.scheduler import NodeInfo, Scheduler
from pyswarm.scheduler.neighbours import on_neighbours
from pyswarm.scheduler.node import is_invalid_node
from pyswarm.store import Store
from pyswarm.testing.placement.headroom import Demand, Headroom, Size, size_of


class _NotCovered(Exception):
    """The proofs do not apply to this swarm."""


def _require(condition: object) -> None:
    if not condition:
        raise _NotCovered


@attrs.define(eq=False)
class ServiceBounds:
    """What holds for one service after every order of events."""

    service: Service
    tasks: list[Task]
    """The tasks that are placed or pending after one of the orders."""
    wanted: int
    fixed: list[Task] = attrs.Factory(list)
    least: int = 0  # placed tasks, including the fixed ones
    most: int = 0
    hosts: frozenset[str] = frozenset()
    """The nodes on which floating tasks may be."""
    homes: tuple[str, ...] | None = None
    """The node of each sticky slot, if that is known."""
    has_gaps: bool = False
    """Whether a slot may have no task at all, because of the restart policy."""
    lost_addresses: int = 0
    """The most floating tasks that were lost with a node, which still hold their addresses."""
    is_updated: bool = False  # this and the next one describe the last change
    is_disrupted: bool = False  # whether tasks may have been preempted or stopped with their gang

    @cached_property
    def policy(self) -> Policy:
        return policy_of(self.service.spec)

    @property
    def floating(self) -> int:
        return max(self.wanted - len(self.fixed), 0)

    @property
    def nodes(self) -> frozenset[str]:
        """The nodes on which any task may be."""
        return self.hosts | {task.node_id for task in self.fixed}

    @property
    def is_complete(self) -> bool:
        return self.least >= self.wanted


class Bounds:
    """The bounds for all services. Use :func:`bounds_of` to create them."""

    def __init__(self, store: Store, like: Scheduler, before: Bounds | None) -> None:
        self.before: Bounds | None = before
        self.store: Store = store
        self.balance: object = None
        """The cached result of ``balance_of``, which few assertions need."""
        self.valid: frozenset[str] = frozenset(
            node.id for node in store.nodes() if not is_invalid_node(node)
        )
        """The nodes that keep their tasks."""
        self.lost: frozenset[str] = before.valid - self.valid if before else frozenset()
        self.services: dict[str, ServiceBounds] = {
            service.id: self._carry_over(service) for service in store.services()
        }
        self._unowned = list(filter(is_placed, store.tasks_of_service("")))
        fixed = (task for one in self.services.values() for task in one.fixed)
        scheduler = Scheduler(strategy=like.strategy, filters=like.filters)
        self.scheduler: Scheduler = load_scheduler(scheduler, store, [*fixed, *self._unowned])
        """A scheduler with the fixed tasks."""
        self._may_evict = like.may_evict
        for one in self.services.values():
            if on_neighbours(one.service.spec.task.placement.constraints) and one.tasks:
                _require(not is_pinned(one.service))  # a new neighbour would create a task
                scheduler.shape(one.tasks[-1])  # the constraint also binds the services it names
        self._reset()
        self.peak: dict[Demand, int] = {}
        """The most tasks that need or hold room during the change, besides the fixed ones."""
        if before is not None:
            _require([t.id for t in self._unowned] == [t.id for t in before._unowned])
            self._follow_change(before)

    def _reset(self) -> None:
        """Forget what was derived from the fixed tasks."""
        self.headroom: Headroom = Headroom(self.scheduler)
        self._templates: dict[str, Demand | None] = {}
        self._blockers: dict[Demand, tuple[dict[str, int], int]] = {}
        vars(self).pop("floating", None)

    # One change

    def _carry_over(self, service: Service) -> ServiceBounds:
        """Return the bounds that hold if the change places no task and preempts none."""
        tasks = [
            t for t in self.store.tasks_of_service(service.id) if is_placed(t) or is_unplaced(t)
        ]
        tasks.sort(key=lambda task: task.created_at)
        mode = service.spec.mode
        wanted = mode.replicas if isinstance(mode, Replicated) else len(tasks)
        new = ServiceBounds(service, tasks, wanted)
        if self.before is None:
            new.fixed, new.homes = list(filter(is_placed, tasks)), service.slot_nodes
            new.least = new.most = len(new.fixed)
            new.has_gaps = len(tasks) < wanted
            _require(len(tasks) <= wanted and all(t.node_id in self.valid for t in new.fixed))
            return new
        if (old := self.before.services.get(service.id)) is None:
            return new
        was, spec = old.service.spec, service.spec
        _require(type(was.mode) is type(mode) and old.service.job_status == service.job_status)
        _require(_without_gang(old.policy) == _without_gang(new.policy))
        new.is_updated = old.wanted > 0 and (was.task, was.endpoint) != (spec.task, spec.endpoint)
        new.fixed = [task for task in old.fixed if task.node_id in self.valid]
        new.hosts, new.homes = old.hosts & self.valid, old.homes
        displaced = self.before.count(service.id, self.lost)[1] if self.lost else 0
        new.least = max(min(old.least - displaced, wanted), 0)
        new.has_gaps = old.has_gaps or (displaced > 0 and not _is_restarted(old))
        new.lost_addresses = old.lost_addresses
        is_shrunk = wanted < old.wanted and not is_pinned(service)
        if new.is_updated or is_shrunk:
            reserved = was.task.resources.reservations
            _require(all(task.spec.resources.reservations == reserved for task in old.fixed))
            _require(not old.has_gaps)
        if new.is_updated or (is_shrunk and old.floating):
            _float(new, new.fixed)
        elif is_shrunk:
            remaining = {task.id for task in tasks}
            _float(new, [task for task in new.fixed if task.id not in remaining])
        return new

    def _follow_change(self, before: Bounds) -> None:
        """Find out how many floating tasks get room."""
        services = self.services.values()
        for one in services:
            if one.is_updated and not self._keeps_room(before.services[one.service.id], one):
                one.least = 0
        self._add_hosts()
        while self._disrupt(before):
            self._reset()
            self._add_hosts()
        placed = {demand: self._placed(demand, count) for demand, count in self.floating.items()}
        proved: Counter[str] = Counter()
        for demand, count in placed.items():
            proved[demand.group.service_id] += count
        for id, one in self.services.items():
            if not one.policy.is_gang or proved[id] >= one.floating:
                one.least = max(one.least, len(one.fixed) + proved[id])
            _require(one.is_complete or not (one.is_updated or self.drains_late(one)))
        for one in services:
            one.most = one.wanted if one.is_complete else min(one.wanted, self._most(one))
        self._require_addresses(self.peak, self.lost, before)
        self._fix_global_tasks(placed)

    def _add_hosts(self) -> None:
        """Note the nodes on which the change may place tasks."""
        for demand in self.floating:
            one = self.services[demand.group.service_id]
            if one.is_updated or not one.is_complete:
                one.hosts |= demand.nodes

    def _disrupt(self, before: Bounds) -> bool:
        """Let the tasks float that may be preempted or stopped; return whether there were any."""
        self.peak, needed = self._peak_demands(before)
        stopped: list[Task] = []
        has_changed = False
        for demand, count in needed.items():
            one = self.services[demand.group.service_id]
            if one.is_complete or self._least(demand, self.peak, count) >= count:
                continue
            _require(not one.is_updated)
            _require(not self._unowned or one.policy.priority <= 0)
            for other in self.services.values():
                is_victim = self._may_preempt(one, other) or (other is one and one.policy.is_gang)
                if not is_victim:
                    continue
                if not other.is_disrupted and (other is one or other.nodes & demand.nodes):
                    stopped += other.fixed
                    _float(other, other.fixed)
                    other.least, other.is_disrupted, has_changed = 0, True, True
        for task in stopped:
            self.scheduler.remove_task(task.id)
        return has_changed

    def _peak_demands(self, before: Bounds) -> tuple[dict[Demand, int], dict[Demand, int]]:
        """Return :attr:`peak`, and the number of tasks of each demand that must fit at once."""
        peak: dict[Demand, int] = {}
        needed: dict[Demand, int] = {}
        for demand, count in self.floating.items():
            one, extra, own_room = self.services[demand.group.service_id], 0, 0
            if one.is_updated:
                old, update = before.services[one.service.id], settings(one.service)
                previous = before.template(old)
                _require(previous and not one.service.after)
                assert previous is not None
                _require(previous.group.max_replicas == demand.group.max_replicas)
                _require(previous.group.shape.party == demand.group.shape.party)
                larger = dict(sorted([*previous.size, *demand.size], key=lambda item: item[1]))
                nodes = demand.nodes if is_pinned(one.service) else demand.nodes | one.hosts
                demand = Demand(demand.group, nodes, frozenset(larger.items()))
                extra = min(update.parallelism or count, count)
                own_room = int(update.order is UpdateOrder.STOP_FIRST)
            peak[demand], needed[demand] = count + extra, count + extra - own_room
        for id, old in before.services.items():
            new = self.services.get(id)
            removed = old.wanted if new is None else old.wanted - new.wanted
            if removed > 0 and not self.lost:
                previous = before.template(old)
                _require(previous)
                assert previous is not None
                nodes = previous.nodes | old.nodes
                peak[attrs.evolve(previous, nodes=nodes)] = removed
        return peak, needed

    def _keeps_room(self, old: ServiceBounds, new: ServiceBounds) -> bool:
        """Return whether each task of an update fits into the room that its slot keeps."""
        assert self.before is not None
        previous, demand = self.before.template(old), self.template(new)
        if previous is None or demand is None or not old.is_complete or new.wanted > old.wanted:
            return False
        update, kept = settings(new.service), dict(previous.size)
        return (
            update.order is UpdateOrder.STOP_FIRST
            and all(amount <= kept.get(resource, 0) for resource, amount in demand.size)
            and new.hosts <= demand.nodes
            and demand.group.shape.party is None
            and (not demand.group.max_replicas or update.parallelism == 1)
        )

    def _least(self, demand: Demand, others: Mapping[Demand, int], enough: int) -> int:
        """Return how many tasks of a demand certainly find room, up to ``enough``."""
        one = self.services[demand.group.service_id]
        if one.has_gaps or (one.policy.is_sticky and not _has_known_homes(one)):
            return 0
        if is_pinned(one.service) and self.before and demand.nodes.isdisjoint(self.before.valid):
            # On a new node, its global tasks come before all others of their priority.
            others = {
                other: count
                for other, count in others.items()
                if other.group.policy.priority > one.policy.priority or other.group.task.node_id
            }
        return self.headroom.least(demand, others, enough)

    def _placed(self, demand: Demand, count: int) -> int:
        """Return how many tasks of a demand certainly have a node when the swarm is at rest."""
        one = self.services[demand.group.service_id]
        if one.is_complete or one.is_updated:  # an update is covered only if it completes
            return count
        rivals = {
            other: number
            for other, number in self.floating.items()
            if not self._may_preempt(one, self.services[other.group.service_id])
        }
        return self._least(demand, rivals, count)

    def _may_preempt(self, one: ServiceBounds, other: ServiceBounds) -> bool:
        is_lower = other.policy.priority < one.policy.priority
        return is_lower and self._may_evict and not is_pinned(other.service)

    def _most(self, one: ServiceBounds) -> int:
        """Return how many tasks of a service can be placed at most."""
        id, most = one.service.id, len(one.fixed)
        certain = {
            template: other.least - len(other.fixed)
            for other in self.services.values()
            if other is not one and other.floating and other.hosts <= one.hosts
            if (template := self.template(other))
        }
        for demand, count in self.floating.items():
            if demand.group.service_id == id:
                is_free = demand is self.template(one)
                nodes = one.hosts if is_free else _homes_of(demand, one)
                most += min(count, self.headroom.most(demand, nodes, certain if is_free else {}))
        return most

    def _fix_global_tasks(self, placed: Mapping[Demand, int]) -> None:
        """Fix the tasks of global services that certainly have found room on their nodes."""
        for demand, count in placed.items():
            one, task = self.services[demand.group.service_id], demand.group.task
            has_share = any(need.thousandths for need in demand.group.shape.needs.generic)
            if count and is_pinned(one.service) and not has_share:  # its unit is not known
                task = next(t for t in one.tasks if t.node_id == task.node_id)
                one.fixed.append(task)
                self.scheduler.upsert_task(task)
        self._reset()

    def drains_late(self, one: ServiceBounds) -> frozenset[str]:
        """Return the nodes that were just drained and keep tasks until their successors run."""
        if not self.lost or not isinstance(one.service.spec.mode, Replicated):
            return frozenset()
        update = one.service.spec.update
        own = str(update.order if update else UpdateOrder.STOP_FIRST)
        return frozenset(
            node.id
            for node in (self.store.need("node", id) for id in self.lost)
            if node.state is not NodeState.DOWN
            if node.spec.labels.get(DRAIN_ORDER, own) == str(UpdateOrder.START_FIRST)
        )

    # Demands

    def template(self, one: ServiceBounds) -> Demand | None:
        """Return the demand of a task of a service that is bound to no node. It is None if no task
        shows which networks and ports new ones get; one that a test gave as existing does not."""
        if one.service.id not in self._templates:
            spec, found = one.service.spec, None
            is_plain = not (spec.endpoint or spec.task.networks)
            for task in one.tasks[-1:]:
                if is_plain or task.running_at or task.state is TaskState.PENDING:
                    found = self._demand(replace(task, spec=spec.task, slot=0, node_id=""))
            self._templates[one.service.id] = found
        return self._templates[one.service.id]

    def _demand(self, task: Task) -> Demand:
        scheduler = self.scheduler
        group = scheduler.group_of(task)
        infos = [scheduler.by_id[task.node_id]] if task.node_id else scheduler.by_id.values()
        nodes = frozenset(
            info.id
            for info in infos
            if group.shape.admits(info)
            and (group.shape.has_room(info) or group.shape.has_room(_emptied(info)))
            and all(one.check(info, group) for one in scheduler.guarded_filters)
        )
        _require(not scheduler.filters_read_tasks)
        return Demand(group, nodes, size_of(group))

    @cached_property
    def floating(self) -> dict[Demand, int]:
        """The floating tasks of all services."""
        found: dict[Demand, int] = {}
        for one in self.services.values():
            if not one.floating:
                continue
            template = self.template(one)
            _require(template)
            assert template is not None
            task = template.group.task
            if is_pinned(one.service):
                nodes = {t.node_id for t in one.tasks} - {t.node_id for t in one.fixed}
                found |= {self._demand(replace(task, node_id=id)): 1 for id in sorted(nodes)}
            elif one.policy.is_sticky and _has_known_homes(one):
                slots = {*range(1, one.wanted + 1)} - {t.slot for t in one.fixed}
                found |= {self._demand(replace(task, slot=slot)): 1 for slot in sorted(slots)}
            else:
                found[template] = one.floating
        return found

    # Addresses

    def _require_addresses(
        self, counts: Mapping[Demand, int], lost: Collection[str], before: Bounds
    ) -> None:
        for id, one in self.services.items() if lost else ():
            if one.floating and id in before.services:
                one.lost_addresses += before._passing_through(id, one.floating, lost)
        _require(self._has_addresses(counts, ()))

    def _passing_through(self, service_id: str, count: int, lost: Collection[str]) -> int:
        """Return how many tasks may be placed on lost nodes, if ``count`` tasks are floating."""
        template = self.template(self.services[service_id])
        if template is None or not template.group.task.networks:
            return 0
        return sum(min(count, self.headroom.most(template, [id], {})) for id in lost)

    def _has_addresses(self, counts: Mapping[Demand, int], lost: Collection[str]) -> bool:
        needed: Counter[str] = Counter()
        for demand, count in counts.items() if self.store.count("network") else ():
            id, networks = demand.group.service_id, demand.group.task.networks
            if networks and id in self.services:
                count += min(count, len(demand.nodes))  # each new node needs an address too
                count += self.services[id].lost_addresses
                count += self._passing_through(id, counts[demand], lost) if len(lost) > 1 else 0
                needed.update({one.network_id: count for one in networks})
        return all(count <= self._free_addresses.get(id, count) for id, count in needed.items())

    @cached_property
    def _free_addresses(self) -> dict[str, int]:
        """A lower bound for the addresses that tasks can still get, by network id."""
        store = self.store
        descriptions = (node.description for node in store.nodes())
        reserved = sum(1 for one in descriptions if one and OVERLAY_LABEL in one.engine_labels)
        used = Allocator.rebuild(store, store.stamp).used()
        return {n.id: _size(n) - used[n.id] - reserved for n in store.networks() if n.id in used}

    # Questions

    def count(self, service_id: str, nodes: Collection[str]) -> tuple[int, int]:
        """Return the fewest and the most tasks that a service can have on these nodes."""
        one = self.services[service_id]
        fixed = sum(task.node_id in nodes for task in one.fixed)
        if not one.hosts or (template := self.template(one)) is None:
            return fixed, fixed + (one.most - len(one.fixed))
        there = self.headroom.most(template, one.hosts.intersection(nodes), {})
        elsewhere = self.headroom.most(template, one.hosts.difference(nodes), {})
        fewest = max(one.least - len(one.fixed) - elsewhere, 0)
        return fixed + fewest, fixed + min(one.most - len(one.fixed), there)

    def room(self, service_id: str) -> dict[str, int]:
        """Return how many tasks of a service each node can take besides the fixed ones."""
        if (demand := self.template(self.services[service_id])) is None:
            return {}
        return {id: self.headroom.most(demand, [id], {}) for id in demand.nodes}

    def are_complete(self, service_ids: Iterable[str]) -> bool:
        """Return whether these services have all their tasks in every order."""
        return all(self.services[id].is_complete for id in service_ids)

    def has_one_reason(self, service_id: str) -> bool:
        """Return whether the pending tasks of a service have the same reason in every order."""
        one = self.services[service_id]
        if (template := self.template(one)) is None or one.policy.is_gang:
            return False
        needs = template.group.shape.needs
        has_resources = needs.nano_cpus or needs.memory_bytes or needs.generic
        causes = (has_resources, needs.ports, needs.party, template.group.max_replicas)
        return sum(map(bool, causes)) <= 1

    def survives(self, lost: Collection[str]) -> bool:
        """Return True if all services certainly stay complete after the loss of these nodes. This
        is much quicker than following that change, and proves less."""
        if self._tasks_by_node is None:
            return False
        displaced = Counter(chain(*[self._tasks_by_node.get(node_id, ()) for node_id in lost]))
        displaced.update(self.floating)
        total = displaced.total()
        for demand, count in displaced.items():
            if demand not in self._blockers:
                self._blockers[demand] = self.headroom.blockers(demand, self._sizes)
            by_node, blockers = self._blockers[demand]
            for node_id in lost:
                blockers -= by_node.get(node_id, 0)
            is_open = blockers < total and not demand.group.task.node_id
            if is_open and self.headroom.least(demand, displaced, count, without=lost) < count:
                return False
        return self._irreplaceable.isdisjoint(lost) and self._has_addresses(displaced, lost)

    @cached_property
    def _sizes(self) -> frozenset[Size]:
        return frozenset(one.size for one in map(self.template, self.services.values()) if one)

    @cached_property
    def _irreplaceable(self) -> frozenset[str]:
        """The nodes that may have a task whose successor cannot simply go to any other node."""
        nodes: set[str] = set()
        for one in self.services.values():
            is_simple = self.template(one) and _is_restarted(one) and not one.policy.is_sticky
            if not is_simple and not is_pinned(one.service):
                nodes |= one.nodes
        return frozenset(nodes)

    @cached_property
    def _tasks_by_node(self) -> dict[str, list[Demand]] | None:
        """The demands that the loss of each node causes; None if :meth:`survives` cannot tell."""
        found: dict[str, list[Demand]] = {}
        for one in self.services.values():
            if not one.is_complete:
                return None
            if not is_pinned(one.service) and (template := self.template(one)):
                for task in one.fixed:
                    found.setdefault(task.node_id, []).append(template)
        return found


def bounds_of(store: Store, like: Scheduler, before: Bounds | None = None) -> Bounds | None:
    """Return the bounds of a swarm at rest whose scheduler has the plug-ins of ``like``; None if
    the proofs do not apply to it.

    Without ``before``, the state of the swarm is certain. Otherwise ``store`` is one result of a
    change: either to nodes, or to services.
    """
    try:
        _require(not unfinished_updates(store))
        bounds = Bounds(store, like, before)
        for one in bounds.services.values() if like.filters else ():
            bounds.template(one)  # checks what the filters read
        bounds.floating  # noqa: B018
    except _NotCovered:
        return None
    return bounds


def _float(one: ServiceBounds, tasks: Iterable[Task]) -> None:
    """Make fixed tasks floating."""
    nodes = {task.id: task.node_id for task in tasks}
    one.hosts |= frozenset(nodes.values())
    one.fixed = [task for task in one.fixed if task.id not in nodes]


def _without_gang(policy: Policy) -> Policy:
    return attrs.evolve(policy, is_gang=False, gang_size=0)


def _is_restarted(one: ServiceBounds) -> bool:
    tasks = (replace(task, spec=one.service.spec.task) for task in one.tasks[:1])
    return is_pinned(one.service) or all(should_restart(t, [t]) for t in (*tasks, *one.fixed))


def _has_known_homes(one: ServiceBounds) -> bool:
    homes = (one.homes or ())[: one.wanted]
    return len(homes) == one.wanted and all(homes) and homes == one.service.slot_nodes[: one.wanted]


def _homes_of(demand: Demand, one: ServiceBounds) -> frozenset[str]:
    """Return the node of a global service's task or a sticky slot, if the task may be there."""
    task = demand.group.task
    return one.hosts & {task.node_id or one.service.slot_nodes[task.slot - 1]}


def _emptied(info: NodeInfo) -> NodeInfo:
    return NodeInfo(info.index, info.node, info.class_id)


def _size(network: Network) -> int:
    pools = (ip_network(one.range or one.subnet, strict=False) for one in network.ipam)
    return min(pool.num_addresses for pool in pools) - 2
