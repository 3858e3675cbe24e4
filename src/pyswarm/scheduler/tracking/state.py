"""The scheduler's view of the cluster: nodes, the tasks on them, and the tasks that wait.

This state is kept up to date from changes and contains no placement decisions. It has the free
resources of each node, the number of each service's active tasks on each node, the waiting tasks,
and recent failures. Two change logs list nodes by index. ``freed`` has nodes that may now rank
better, or fit where they did not. ``altered`` has nodes that changed, or on which the reserved
resources changed; a filter's answer can have changed only for these nodes.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from math import inf
from operator import attrgetter

import attrs

from pyswarm._base.arguments import check_type
from pyswarm.errors import InvalidArgument
from pyswarm.model.objects import Network, Node, Service, Task
from pyswarm.model.policies import NO_POLICY, Policy, has_policy_labels, parse_policy, policy_of
from pyswarm.model.sickness import sickness
from pyswarm.model.specs import GlobalJob, Replicated, ReplicatedJob, ServiceSpec
from pyswarm.model.states import NodeState, TaskState
from pyswarm.scheduler.base.changelog import ChangeLog
from pyswarm.scheduler.matching.constraint import fold
from pyswarm.scheduler.matching.filters import FILTERS, Filter, FilterFunction, as_filter
from pyswarm.scheduler.matching.group import (
    GroupKey,
    TaskGroup,
    Turn,
    group_key,
    queue_time,
    queued_at,
    single_key,
)
from pyswarm.scheduler.matching.neighbours import ConstrainedService, mentions, on_neighbours
from pyswarm.scheduler.matching.node import ClassKey, NodeInfo, class_key, without
from pyswarm.scheduler.matching.reservation import Holder, is_set_aside, task_of
from pyswarm.scheduler.matching.shape import (
    NO_NEEDS,
    Needs,
    PluginNeed,
    Shape,
    needs_of,
    network_needs,
)
from pyswarm.scheduler.matching.units import same_units
from pyswarm.scheduler.matching.verdicts import LABEL_LIMITS, PASSES, REPLICAS, first_rejection
from pyswarm.scheduler.matching.view import ClusterView
from pyswarm.scheduler.ranking.failures import NO_PENALTIES, Failures, is_failure
from pyswarm.scheduler.ranking.plugins import Plugins, Scope
from pyswarm.scheduler.ranking.strategy import Score, Spread, Strategy, affinity, strategy_of
from pyswarm.scheduler.ranking.tree import Tree
from pyswarm.scheduler.tracking.agenda import Agenda
from pyswarm.scheduler.tracking.backoff import Backoff
from pyswarm.scheduler.tracking.reservations import Reservations
from pyswarm.scheduler.tracking.slots import SlotIndex

PENDING, ASSIGNED, READY = TaskState.PENDING, TaskState.ASSIGNED, TaskState.READY
RUNNING, COMPLETE = TaskState.RUNNING, TaskState.COMPLETE

NEIGHBOURS_SLACK = 32  # unused constraints on neighbours that are tolerated


def _kilobytes(needs: Needs) -> int:
    """Estimate the memory of a shape, which stores its constraints as text and in parsed form."""
    items = (needs.constraints, needs.platforms, needs.plugins, needs.generic, needs.ports)
    return 1 + (3 * sum(map(len, needs.constraints)) + 128 * sum(map(len, items))) // 1024


def is_job(task: Task) -> bool:
    """Return whether a task is meant to end by itself."""
    return task.job_iteration is not None or task.desired_state is COMPLETE


class ClusterState:
    """The nodes, tasks and networks that placement decisions are based on."""

    def __init__(
        self, strategy: Strategy | str, filters: Iterable[Filter | FilterFunction]
    ) -> None:
        self.strategy: Strategy = strategy_of(strategy)
        self.filters: tuple[Filter, ...] = tuple(map(as_filter, filters))
        self.spreads: bool = type(self.strategy) is Spread
        self._plugins = Plugins(self.strategy, self.filters)
        self._agenda = Agenda()
        self.may_evict: bool = True
        self._may_defer = False  # whether the caller returns at `due_at`
        self.now: float = 0.0
        self.version: int | None = None
        self.nodes: list[NodeInfo | None] = []
        self.by_id: dict[str, NodeInfo] = {}
        self.named: dict[tuple[str, str], dict[int, None]] = {}
        """Node indexes by id, host name and address, each as a constraint's key and value."""
        self.classes: dict[ClassKey, int] = {}
        self.members: dict[int, dict[int, None]] = {}
        """The indexes of the nodes in each class; empty classes are deleted."""
        self.classes_made: int = 0  # also the id of the next new class
        self.layout: int = 0  # grows when a node is added, removed or changes its class
        self.tasks: dict[str, Task] = {}  # every task from ASSIGNED to RUNNING, as last seen
        self.orphans: dict[str, dict[str, Task]] = {}
        """The ``tasks`` whose node is unknown, by node id."""
        self.services: dict[str, dict[int, int]] = {}
        """The number of active tasks, by service id and node index."""
        self._slots: dict[str, SlotIndex] = {}
        """By service id. An index is created when it is first needed."""
        self.trees: dict[str, list[Tree]] = {}
        self.plain: Shape = Shape(NO_NEEDS)
        """The shape of tasks without any needs, which most tasks have."""
        self.shapes: dict[Needs, Shape] = {}
        self._shapes_size = 0  # in kilobytes, of the shapes added since the last trim
        self._neighbours_kept = 0  # entries of `on_neighbours` after the last trim
        self.on_neighbours: dict[tuple[str, ...], None] = {}
        """The constraints of tasks that refer to neighbours; few services have any."""
        self.drivers: dict[str, tuple[PluginNeed, ...]] = {}
        self.waiting: dict[str, TaskGroup] = {}  # the group of each waiting task, by task id
        self.groups: dict[GroupKey, TaskGroup] = {}
        self.preassigned: dict[str, Task] = {}
        """Tasks that were created for a node and wait to be confirmed there."""
        self.preassigned_by_node: dict[str, dict[str, None]] = {}
        self._work = 0
        """Counts the work so far, in units of about one node's check (a few microseconds)."""
        self._sick: dict[int, str] = {}  # the cause for each sick node, by index
        self.failures: Failures = Failures()
        self._backoff = Backoff()
        self.freed: ChangeLog = ChangeLog()
        self.altered: ChangeLog = ChangeLog()
        self._logs_load = not self.spreads
        self.load_changed: ChangeLog = ChangeLog()
        """Nodes that changed or whose load changed, for strategies with scores."""
        self._nodes_changed = ChangeLog()
        self.fewer_tasks: dict[str, list[int]] = {}
        """For each service, the nodes that lost tasks of that service since the last decision.
        Tasks that a limit of replicas per node kept off these nodes may now fit."""
        self.policies: dict[str, Policy] = {}  # only of the services that have any
        self.lowest_priority: int = 0
        self.slot_nodes: dict[str, tuple[str, ...]] = {}  # of sticky services
        self.service_labels: dict[str, Mapping[str, str]] = {}
        self.cluster: ClusterView = ClusterView(self.by_id, self.service_labels)
        self.infers_policies: bool = True
        """Whether the ``service_labels`` of tasks apply if their service was never reported."""
        self._unreported: dict[str, Task] = {}  # the latest task of each such service
        self.global_jobs: dict[str, None] = {}
        self.by_task: bool = False  # whether every task is a group of its own
        self.reservations: Reservations = Reservations(
            self.by_id, self.tasks, self._agenda, self._touch_reserved, self._may_end
        )
        self.cluster._reserved = self.reservations.in_force
        self._have_run: dict[str, None] = {}  # reported services of which a task has stopped
        self.stopping: dict[str, None] = {}  # the placed tasks that are being shut down
        self._stopping_by_service: dict[str, dict[str, None]] = {}
        self.jobs: dict[str, None] = {}  # the tasks of jobs that hold resources or host ports
        self.ended_jobs: list[str] = []
        """The service of each task in ``jobs`` that has left its node since the last decision."""
        self.latest_arrival: float = -inf
        """The latest time at which any slot that has held room was first queued, not counting
        jobs."""
        # The number of services with each non-zero priority.
        self._priorities: Counter[int] = Counter()
        self._changed_policies: dict[str, None] = {}  # services whose groups may be out of date

    # Services

    def upsert_service(self, service: Service) -> None:
        """Add or update a service, whose labels hold its scheduling policies."""
        self.service_labels[service.id] = service.spec.labels
        self._unreported.pop(service.id, None)
        if isinstance(service.spec.mode, GlobalJob):
            self.global_jobs[service.id] = None
        policy = policy_of(service.spec)
        if policy is not NO_POLICY or service.id in self.policies:
            self.set_policy(service.id, policy, service.slot_nodes if policy.is_sticky else ())

    def remove_service(self, service_id: str) -> None:
        """Forget a service's labels and policies. Its tasks are removed separately."""
        check_type("service_id", service_id, str, "the id of a service")
        self.service_labels.pop(service_id, None)
        self._unreported.pop(service_id, None)
        self.global_jobs.pop(service_id, None)
        self._slots.pop(service_id, None)
        self._have_run.pop(service_id, None)
        if service_id in self.policies:
            self.set_policy(service_id, NO_POLICY, ())

    def set_policy(self, service_id: str, policy: Policy, slot_nodes: tuple[str, ...]) -> None:
        """Replace the policies of a service, and the nodes of its sticky slots."""
        old = self.policies.pop(service_id, NO_POLICY), self.slot_nodes.pop(service_id, ())
        if policy != NO_POLICY:
            self.policies[service_id] = policy
        if slot_nodes:
            self.slot_nodes[service_id] = slot_nodes
        if old[0].priority != policy.priority:
            self._priorities[policy.priority] += 1
            self._priorities[old[0].priority] -= 1
            if (
                policy.priority < self.lowest_priority
                or old[0].priority == self.lowest_priority < 0
            ):
                self.lowest_priority = min([0, *+self._priorities])
        if old == (policy, slot_nodes):
            return
        if self.waiting or self.preassigned:
            self._changed_policies[service_id] = None
        if old[0] != policy:  # this may change which tasks other services can preempt
            for task in self.room_holders_of(service_id):
                self.touch_freed(self.by_id[task.node_id])

    def _note_unreported(self, task: Task) -> None:
        if has_policy_labels(task.service_labels) or task.service_id in self._unreported:
            known = self._unreported.get(task.service_id, task)
            self._unreported[task.service_id] = max(task, known, key=attrgetter("created_at"))

    def infer_policies(self) -> None:
        """Give each service that was never reported the policies in the labels of its latest task.
        Its replicas are the slots that are known. Raises ``InvalidArgument``."""
        slots: dict[str, dict[int, None]] = {id: {} for id in self._unreported}
        waiting = (task for group in self.groups.values() for task in group.tasks.values())
        for task in (*self.tasks.values(), *waiting, *self.preassigned.values()) if slots else ():
            if task.service_id in slots and task.desired_state <= COMPLETE:
                slots[task.service_id][task.slot] = None
        for id, task in list(self._unreported.items()):
            if not slots[id]:
                self.remove_service(id)
                continue
            mode = ReplicatedJob() if is_job(task) else Replicated(len(slots[id]))
            policy = parse_policy(ServiceSpec(id, task.spec, labels=task.service_labels, mode=mode))
            if policy.is_sticky:
                raise InvalidArgument(
                    f"service {task.service_name or id} is sticky, but the scheduler does not know "
                    "the nodes of its slots",
                    hint="pass the service, with its slot_nodes, to upsert_service()",
                )
            self.set_policy(id, policy, ())

    def regroup_changed(self) -> None:
        """Form the groups again of the services whose policies have changed."""
        changed, self._changed_policies = self._changed_policies, {}
        for group in [g for g in self.groups.values() if g.key[0] in changed] if changed else ():
            policy = self.policy(group.service_id)
            if group.policy != policy or policy.is_sticky:
                self._regroup(group)
        for task in self.preassigned.values() if changed else ():
            if task.service_id in changed:
                self._agenda.add_preassigned([task.id])
        owners = self.reservations.owners.values() if changed else ()
        if any(task.service_id in changed for task in owners):
            self._agenda.renew_reservations()

    def policy(self, service_id: str) -> Policy:
        """Return the scheduling policies of a service."""
        return self.policies.get(service_id, NO_POLICY)

    def can_evict(self, task: Task) -> bool:
        """Return whether a task can move to another node. Tasks of global services and global jobs
        cannot."""
        if task.job_iteration is None:
            return task.slot > 0
        return task.service_id not in self.global_jobs  # the slots of a job count from 0

    def _may_end(self, owner: Task, task: Task) -> bool:
        """Return whether a waiting task may ever count on the room of a placed one."""
        if is_job(task) or task.desired_state > COMPLETE or queued_at(task) > owner.created_at:
            return True
        return self.policy(task.service_id).priority < self.policy(owner.service_id).priority

    def _has_run(self, group: TaskGroup) -> bool:
        """Return whether a group belongs to a service, and not a job, that has had a node."""
        if is_job(group.task):
            return False
        if self.counts_of(group.service_id) or group.service_id in self._have_run:
            return True
        return any(task.queued_at for task in group.tasks.values())

    def _note_run(self, task: Task) -> None:
        if task.node_id and task.service_id in self.service_labels and not is_job(task):
            self._have_run[task.service_id] = None

    def active_tasks_of(self, service_id: str) -> list[Task]:
        """Return the tasks of a service that are on a node and should run, by slot."""
        infos = (self.nodes[index] for index in self.services.get(service_id, ()))
        tasks = (task for info in infos if info is not None for task in info.tasks.values())
        of_service = (task for task in tasks if task.service_id == service_id)
        return sorted(
            (t for t in of_service if t.desired_state <= COMPLETE), key=lambda t: (t.slot, t.id)
        )

    def room_holders_of(self, service_id: str) -> list[Holder]:
        """Return the active tasks of a service, and the reservations and stopping tasks that keep
        room for its slots."""
        active = {task.id: task for task in self.active_tasks_of(service_id)}
        return list((active | self.reservations.holders_of_kept_room(service_id)).values())

    def tasks_of(self, service_id: str) -> list[Task]:
        """Return the tasks of a service that are on a known node, including stopping tasks."""
        return [self.tasks[id] for ids in self._slots_of(service_id).ids.values() for id in ids]

    def _slots_of(self, service_id: str) -> SlotIndex:
        if service_id not in self._slots:
            stopping = [self.tasks[id] for id in self._stopping_by_service.get(service_id, ())]
            self._slots[service_id] = SlotIndex((*self.active_tasks_of(service_id), *stopping))
        return self._slots[service_id]

    def note_full_labels(self, group: TaskGroup, planned: Iterable[Holder] = ()) -> None:
        """Bring ``group.full`` up to date. ``planned`` has further reservations of the service.

        The limits count slots, not tasks. The slot that is being placed is excluded, so that a
        successor may start beside its predecessor. A slot counts wherever it has a task, even one
        that is stopping, and wherever room is set aside for it.
        """
        if not (limits := group.policy.max_replicas_per):
            return
        reservations = self.reservations.of_service(group.service_id)
        slots: dict[tuple[str, str], dict[tuple[int, int | None], None]] = {}
        own = group.task.slot, group.task.job_iteration
        for holder in (*self.tasks_of(group.service_id), *reservations, *planned):
            task = task_of(holder)
            node, slot = self.by_id[holder.node_id].node, (task.slot, task.job_iteration)
            is_lost = node.state is NodeState.DOWN and (
                is_set_aside(holder) or task.desired_state > COMPLETE
            )
            if not is_lost and slot != own:
                for label, _ in limits:
                    slots.setdefault((label, node.spec.labels.get(label, "")), {})[slot] = None
        most = dict(limits)
        group.full = tuple(sorted(key for key in slots if len(slots[key]) >= most[key[0]]))

    def replaced_by(self, tasks: Collection[Task]) -> tuple[int, ...]:
        """Return the node index of each active task of a service that has a successor, either on a
        node or among the waiting ``tasks``."""
        first = next(iter(tasks), None)
        if (
            first is None
            or is_job(first)
            or not first.slot
            or not any(task.queued_at for task in tasks)
        ):
            return ()
        index = self._slots_of(first.service_id)
        slots = index.shared | {task.slot: None for task in tasks}
        placed = (self.tasks[id] for slot in slots for id in index.ids.get(slot, ()))
        active = [task for task in placed if task.desired_state <= COMPLETE]
        newest: dict[int, float] = {}
        for task in (*active, *tasks):
            newest[task.slot] = max(task.created_at, newest.get(task.slot, -inf))
        replaced = (task for task in active if task.created_at < newest[task.slot])
        return tuple([self.by_id[task.node_id].index for task in replaced])

    def counts_of(self, service_id: str) -> dict[int, int]:
        """Return the number of a service's active tasks by node index."""
        return self.services.get(service_id, {})

    def counts_without(self, service_id: str, task_ids: Collection[str]) -> dict[int, int]:
        """Return a copy of :meth:`counts_of` that leaves out some tasks."""
        counts = dict(self.counts_of(service_id))
        for task in filter(None, map(self.tasks.get, task_ids)):
            if task.desired_state <= COMPLETE:
                counts[self.by_id[task.node_id].index] -= 1
        return counts

    def node_set_aside_for(self, task: Task) -> NodeInfo | None:
        """Return the node on which a waiting task has a reservation, or else kept room."""
        room = self.reservations.kept.get(task.id)
        node_id = self.reservations.reserved.get(task.id) or (room.node_id if room else "")
        return self.by_id.get(node_id)

    def node_at(self, index: int) -> NodeInfo:
        """Return a node that is known to exist."""
        info = self.nodes[index]
        assert info is not None
        return info

    # Nodes

    def upsert_node(self, node: Node) -> None:
        """Add a node, or replace it by its new version."""
        check_type("node", node, Node, "a Node")
        self.cluster.demand.forget_nodes()
        info = self.by_id.get(node.id)
        class_id = self._enter_class(node, len(self.nodes) if info is None else info.index)
        if info is None:
            info = NodeInfo(len(self.nodes), node, class_id)
            self.nodes.append(info)
            self.by_id[node.id] = info
            self.layout += 1
            self._index_names(info)
            for task in self.orphans.pop(node.id, {}).values():
                self.count(info, task)
            self._regroup_sticky()
        else:
            if info.class_id != class_id:
                self.layout += 1
                self._leave_class(info)
            self._unindex_names(info)
            info.set_node(node, class_id)
            self._index_names(info)
        self.touch_freed(info)
        self.touch_altered(info)
        self._nodes_changed.record(info.index, len(self.by_id))
        self._note_sickness(info, sickness(node))

    def _note_sickness(self, info: NodeInfo, cause: str) -> None:
        """Note a node's change. No filter's verdict wakes the tasks that have passed over a sick
        node, so all are tried again."""
        for group in self.groups.values() if self._sick else ():
            self._agenda.add(group)
        self._sick.pop(info.index, None)
        if cause:
            self._sick[info.index] = cause

    def remove_node(self, node_id: str) -> None:
        """Remove a node. Its tasks stay until they are removed themselves."""
        check_type("node_id", node_id, str, "the id of a node")
        info = self.by_id.get(node_id)
        if info is None:
            return
        self.cluster.demand.forget_nodes()
        self.reservations.leave_node(info)
        del self.by_id[node_id]
        for task in list(info.tasks.values()):
            self._note_run(task)
            self._uncount(info, task)
            self.orphans.setdefault(node_id, {})[task.id] = task
        self._unindex_names(info)
        self._leave_class(info)
        self.touch_freed(info)
        self.touch_altered(info)
        self.nodes[info.index] = None
        self._note_sickness(info, "")
        self.layout += 1
        self._regroup_sticky()
        kept = self.reservations.kept
        if keepers := [id for id, room in kept.items() if room.node_id == node_id]:
            for group in self.groups.values():  # these tasks must give up their room
                if any(id in group.tasks for id in keepers):
                    self._agenda.add(group)

    def _regroup_sticky(self) -> None:
        """Regroup the sticky services after a node was added or removed, because a sticky slot
        waits for its node only while that node is in the swarm."""
        for service_id in self.slot_nodes if self.waiting else ():
            self.regroup(service_id)

    def _enter_class(self, node: Node, index: int) -> int:
        """Add a node to its class and return the class id."""
        key = class_key(node)
        class_id = self.classes.get(key)
        if class_id is None:
            class_id = self.classes[key] = self.classes_made
            self.classes_made += 1
            self.members[class_id] = {}
        self.members[class_id][index] = None
        return class_id

    def _leave_class(self, info: NodeInfo) -> None:
        """Remove a node, as it was before its change, from its class."""
        members = self.members[info.class_id]
        del members[info.index]
        if not members:
            del self.members[info.class_id]
            del self.classes[class_key(info.node)]

    def _names(self, info: NodeInfo) -> tuple[tuple[str, str], ...]:
        address = "" if info.address is None else str(info.address)
        return (
            ("node.id", fold(info.node.id)),
            ("node.hostname", fold(info.node.hostname)),
            ("node.ip", address),
        )

    def _index_names(self, info: NodeInfo) -> None:
        for key in self._names(info):
            self.named.setdefault(key, {})[info.index] = None

    def _unindex_names(self, info: NodeInfo) -> None:
        for key in self._names(info):
            holders = self.named[key]
            del holders[info.index]
            if not holders:
                del self.named[key]

    def touch_freed(self, info: NodeInfo) -> None:
        """Note that a node may rank better, or fit where it did not."""
        self.freed.record(info.index, len(self.by_id))
        self._note_load_change(info)
        if self.filters:
            self._agenda.add_preassigned(self.preassigned_by_node.get(info.id, {}))

    def touch_altered(self, info: NodeInfo) -> None:
        """Note that a node changed, or that the resources reserved on it changed."""
        self.altered.record(info.index, len(self.by_id))
        if self.preassigned_by_node:
            self._agenda.add_preassigned(self.preassigned_by_node.get(info.id, {}))

    def _touch_reserved(self, info: NodeInfo, is_freed: bool) -> None:
        """Note that the room that is set aside on a node has changed."""
        self.altered.record(info.index, len(self.by_id))
        self._note_load_change(info)
        if is_freed:
            self.freed.record(info.index, len(self.by_id))

    def _note_load_change(self, info: NodeInfo) -> None:
        if self._logs_load:
            self.load_changed.record(info.index, len(self.by_id))

    def upsert_network(self, network: Network) -> None:
        """Add or update a network, which decides what its tasks need of a node."""
        check_type("network", network, Network, "a Network")
        needs = network_needs(network)
        if self.drivers.get(network.id) == needs:
            return
        self.drivers[network.id] = needs
        for group in self.groups.values():
            if group.task.networks and self.shape(group.task) is not group.shape:
                self.reshape(group)
        self._agenda.add_preassigned(task.id for task in self.preassigned.values() if task.networks)

    def remove_network(self, network_id: str) -> None:
        self.drivers.pop(network_id, None)

    # Tasks

    def upsert_task(self, task: Task) -> None:
        """Add a task, or replace it by its new version."""
        if not isinstance(task, Task):  # saves a call for each task
            check_type("task", task, Task, "a Task")
        old = self.tasks.get(task.id)
        if old is task:
            return
        state = task.state
        if self.infers_policies and task.service_id not in self.service_labels:
            self._note_unreported(task)
        if task.failures and task.id not in self.failures.by_task:
            self.failures.record(task)
        if old is not None:
            if self._holds_same_room(old, task):
                self.tasks[task.id] = task
                info = self.by_id.get(task.node_id)
                held = self.orphans[task.node_id] if info is None else info.tasks
                held[task.id] = task
                if info is not None and (old.desired_state <= COMPLETE) != (
                    task.desired_state <= COMPLETE
                ):
                    self._note_run(task)
                    self._recount(info, task)
                if self._plugins.watches_tasks and info is not None and old != task:
                    self.touch_freed(info)
                return
            self._note_run(old)
            self.untrack(old)
        if (
            task.kept_room is not None
            or task.reserved_on
            or (task.desired_state is READY and state > RUNNING)
            or task.id in self.reservations.owners
        ):
            self.reservations.note(task)
        if state is PENDING:
            if task.node_id or task.desired_state > COMPLETE:
                self._wait_outside_groups(task)
            else:
                self._wait_in_group(task)
            return
        self._leave(task.id)
        if state > RUNNING or (state >= ASSIGNED and task.desired_state > COMPLETE):
            self._note_run(task)
        if ASSIGNED <= state <= RUNNING and task.node_id:
            self._note_neighbours(task)
            self.track(task)
        elif is_failure(task):
            self.failures.record(task)

    def remove_task(self, task_id: str) -> None:
        check_type("task_id", task_id, str, "the id of a task")
        old = self.tasks.get(task_id)
        if old is not None:
            self._note_run(old)
            self.untrack(old)
        if task_id in self.reservations.owners:
            self.reservations.forget(task_id)
        self._leave(task_id)
        for node_id in self.failures.forget(task_id):
            self.improve(node_id)

    def improve(self, node_id: str) -> None:
        """Note that a node ranks better because failures on it have expired."""
        info = self.by_id.get(node_id)
        if info is not None:
            self.touch_freed(info)

    @staticmethod
    def _holds_same_room(old: Task, new: Task) -> bool:
        """Return whether both versions of a task hold the same resources on the same node."""
        return (
            ASSIGNED <= new.state <= RUNNING
            and old.node_id == new.node_id
            and (
                old.assigned_generic is new.assigned_generic
                or same_units(old.assigned_generic, new.assigned_generic)
            )
            and (old.endpoint is new.endpoint or old.endpoint == new.endpoint)
            and (old.spec is new.spec or old.spec == new.spec)
        )

    def track(self, task: Task) -> None:
        """Record an assigned task, and count it on its node if that node is known."""
        info = self.by_id.get(task.node_id)
        self.tasks[task.id] = task
        if info is None:
            self._note_run(task)
            self.orphans.setdefault(task.node_id, {})[task.id] = task
        else:
            self.count(info, task)

    def untrack(self, task: Task) -> None:
        """Remove a task from its node; ``task`` is the version that was added."""
        del self.tasks[task.id]
        info = self.by_id.get(task.node_id)
        if info is None:
            orphans = self.orphans[task.node_id]
            del orphans[task.id]
            if not orphans:
                del self.orphans[task.node_id]
        else:
            self._uncount(info, task)

    def count(self, info: NodeInfo, task: Task) -> None:
        """Add a task to a node, and update the counters and change logs."""
        if self._slots and task.service_id in self._slots:
            self._slots[task.service_id].add(task)
        if info.add(task):
            self.touch_altered(info)
            if is_job(task):
                self.jobs[task.id] = None
            elif (arrival := task.queued_at or task.created_at) > self.latest_arrival:
                self.latest_arrival = arrival
            if task.assigned_generic:
                self.cluster.demand.count(task, 1)
        if self.on_neighbours:
            self._touch_neighbours(info)
        if task.desired_state <= COMPLETE:
            self._count_active(info, task.service_id)
        else:
            self._add_stopping(task)
        if self._logs_load:  # saves a call for each task
            self._note_load_change(info)
        if self._plugins.watches_load:  # a custom filter may depend on a node's other tasks
            self.touch_freed(info)

    def _uncount(self, info: NodeInfo, task: Task) -> None:
        if self._slots and task.service_id in self._slots:
            self._slots[task.service_id].remove(task)
        if task.id in self.jobs:
            del self.jobs[task.id]
            if self.reservations.reserved:
                self.ended_jobs.append(task.service_id)
        if task.assigned_generic:
            self.cluster.demand.count(task, -1)
        if info.remove(task) or self.on_neighbours:
            self.touch_altered(info)
        self.touch_freed(info)
        if task.desired_state <= COMPLETE:
            self._uncount_active(info, task.service_id)
        else:
            self._remove_stopping(task)

    def _add_stopping(self, task: Task) -> None:
        self.stopping[task.id] = None
        self._stopping_by_service.setdefault(task.service_id, {})[task.id] = None

    def _remove_stopping(self, task: Task) -> None:
        of_service = self._stopping_by_service[task.service_id]
        del self.stopping[task.id], of_service[task.id]
        if not of_service:
            del self._stopping_by_service[task.service_id]

    def _touch_neighbours(self, info: NodeInfo) -> None:
        """Note that a node's tasks changed, so a neighbour may now fit there, or no longer."""
        self.touch_altered(info)
        self.touch_freed(info)

    def _note_neighbours(self, task: Task) -> None:
        """Remember a task's constraints on neighbours: they also restrict the services that they
        name."""
        constraints = task.spec.placement.constraints
        if not constraints or constraints in self.on_neighbours or not on_neighbours(constraints):
            return
        self.on_neighbours[constraints] = None
        for group in self.groups.values():
            if self.shape(group.task) is not group.shape:
                self.reshape(group)

    def _recount(self, info: NodeInfo, task: Task) -> None:
        """Adjust the active tasks after a change of the desired state alone."""
        self._note_load_change(info)
        if self.on_neighbours:
            self._touch_neighbours(info)
        if task.desired_state <= COMPLETE:
            self._remove_stopping(task)
            info.active_tasks += 1
            self._count_active(info, task.service_id)
        else:
            self._add_stopping(task)
            info.active_tasks -= 1
            self.touch_freed(info)
            self._uncount_active(info, task.service_id)

    def _count_active(self, info: NodeInfo, service_id: str) -> None:
        counts = self.services.setdefault(service_id, {})
        counts[info.index] = counts.get(info.index, 0) + 1
        if self.trees:
            for tree in self.trees.get(service_id, ()):
                tree.count(info.index, 1)

    def _uncount_active(self, info: NodeInfo, service_id: str) -> None:
        counts = self.services[service_id]
        counts[info.index] -= 1
        if not counts[info.index]:
            del counts[info.index]
        if not counts:
            del self.services[service_id]
        for tree in self.trees.get(service_id, ()):
            tree.count(info.index, -1)
        self.fewer_tasks.setdefault(service_id, []).append(info.index)
        for task_id in self.preassigned_by_node.get(info.id, ()):
            if self.preassigned[task_id].service_id == service_id:
                self._agenda.add_preassigned([task_id])

    # Waiting tasks

    def _wait_outside_groups(self, task: Task) -> None:
        """Record a pending task that belongs to no group: it is preassigned, or is no longer
        wanted."""
        if task.desired_state > COMPLETE:
            self._leave(task.id)
            if task.desired_state is TaskState.SHUTDOWN:
                self._agenda.add_shutdown(task)
        else:
            known = self.preassigned.get(task.id)
            self.preassigned[task.id] = task
            if known is None or not self._same_needs(known, task):
                self._leave_group(task.id)
                self.preassigned_by_node.setdefault(task.node_id, {})[task.id] = None
                self._agenda.add_preassigned([task.id])

    def _wait_in_group(self, task: Task) -> None:
        group = self.waiting.get(task.id)
        if group is not None:
            if self._same_needs(group.tasks[task.id], task):
                group.tasks[task.id] = task
                return
            self._leave_group(task.id)
        key = self.key_of(task) if self.policies or self.by_task else group_key(task)
        may_back_off = (task.preemptions or self._backoff.recent) and self._may_defer
        if may_back_off and self._backoff.latest(task).delay:
            key = key if self.policy(task.service_id).is_gang else single_key(task)
            if (until := self._backoff.resumes_at(task)) > self.now:
                self._agenda.postpone(task.id, until)
        group = self.groups.get(key)
        if group is not None and self.infers_policies and not self._is_alike(group.task, task):
            group = self.groups.get(key := single_key(task))
        if group is None:
            group = self.groups[key] = self.new_group(key, task)
        else:
            group.put(task)
        self.waiting[task.id] = group
        self._agenda.add(group)

    def _is_alike(self, one: Task, other: Task) -> bool:
        """Return whether two tasks of one spec version can be placed as a group. Outside a swarm,
        equal version numbers do not prove equal specs."""
        if one.spec is other.spec or one.spec == other.spec:
            if one.endpoint == other.endpoint and one.networks == other.networks:
                return True
        elif self._plugins.are_custom or one.spec.placement != other.spec.placement:
            return False
        return needs_of(one, self.drivers) == needs_of(other, self.drivers)

    def key_of(self, task: Task) -> GroupKey:
        """Return the key of the group that a task belongs to."""
        policy = self.policy(task.service_id)
        is_single = self.by_task or policy.is_sticky or policy.max_replicas_per
        return single_key(task) if is_single else group_key(task)

    def group_of(self, task: Task) -> TaskGroup:
        """Return the group that ``task`` belongs to; a task that is not waiting gets a new
        group."""
        group = self.waiting.get(task.id)
        if group is None:
            group = self.new_group(self.key_of(task), task)
        group.counts = self.services.get(task.service_id, {})
        self.note_full_labels(group)
        return group

    def _groups_of(self, service_id: str) -> list[TaskGroup]:
        keys = sorted(key for key in self.groups if key[0] == service_id)
        return [self.groups[key] for key in keys]

    def turn_of(self, task: Task) -> Turn:
        """Return the position of a waiting task in the queue; the smallest is served first."""
        if (group := self.waiting.get(task.id)) is not None:
            return group.turn
        rank = -self.policy(task.service_id).priority
        if not task.node_id:
            return (rank, queue_time(task), task.service_name, self.key_of(task))
        info = self.by_id.get(task.node_id)
        order = f"{queue_time(task):020.6f} {task.service_name}"
        return (rank, -inf, order, ("", -1 if info is None else info.index, f"{task.slot:09}"))

    def new_group(self, key: GroupKey, task: Task) -> TaskGroup:
        """Return a group of one task."""
        counts = self.services.get(task.service_id, {})
        group = TaskGroup(key, task, self.shape(task), counts, self.cluster)
        if self.policies:
            group.policy = self.policy(task.service_id)
        return group

    def regroup(self, service_id: str = "") -> None:
        """Form the groups of one service or of all services again, and make their tasks due."""
        for group in [g for g in self.groups.values() if service_id in ("", g.key[0])]:
            self._regroup(group)
        for task in self.preassigned.values():
            if service_id in ("", task.service_id):
                self._agenda.add_preassigned([task.id])

    def _regroup(self, group: TaskGroup) -> None:
        tasks = list(group.tasks.values())
        for task in tasks:
            self._leave_group(task.id)
        for task in tasks:
            self._wait_in_group(task)

    def replace_in_group(self, group: TaskGroup, task: Task) -> None:
        """Replace a waiting task by a version with the same needs."""
        if queue_time(task) == queue_time(group.tasks[task.id]):
            group.tasks[task.id] = task
        else:
            group.drop(task.id)
            group.put(task)
            self._agenda.add(group)

    @staticmethod
    def _same_needs(old: Task, new: Task) -> bool:
        """Return whether both versions of a waiting task have the same needs."""
        return (
            old.spec_version == new.spec_version
            and (old.origin, old.replaces) == (new.origin, new.replaces)  # these decide its turn
            and queue_time(old) == queue_time(new)
            and old.kept_room == new.kept_room
            and (old.spec is new.spec or old.spec == new.spec)
            and (old.endpoint is new.endpoint or old.endpoint == new.endpoint)
            and (old.networks is new.networks or old.networks == new.networks)
        )

    def _leave(self, task_id: str) -> None:
        """Remove a task from all collections of waiting tasks."""
        if self.preassigned or self._agenda.to_shut_down:
            self._agenda.discard_task(task_id)
        if (group := self.waiting.get(task_id)) is not None:
            self._leave_group(task_id)
            if group.policy.is_gang:  # its other waiting tasks may fit without this one
                # Its turn may now be too late for `_must_lift` to lift its own reservations.
                if self.reservations.reserved:
                    self._agenda.renew_reservations()
                for other in [group] if group.tasks else self.groups.values():
                    if other.service_id == group.service_id:
                        self._agenda.add(other)
                        break  # a gang is served as a whole
        task = self.preassigned.pop(task_id, None)
        if task is not None:
            ids = self.preassigned_by_node[task.node_id]
            del ids[task_id]
            if not ids:
                del self.preassigned_by_node[task.node_id]

    def make_due(self, group: TaskGroup) -> None:
        """Queue a group for a decision."""
        self._agenda.add(group)

    def _keep_pending(self, group: TaskGroup) -> None:
        self._agenda.keep_pending(group, self.freed.end)
        if group._has_successors:
            group._has_successors = any(map(self._has_active_predecessor, group.tasks.values()))

    def _has_active_predecessor(self, task: Task) -> bool:
        if (old := self.tasks.get(task.replaces)) is None:
            return task.replaces in self.waiting
        return old.desired_state <= TaskState.COMPLETE

    def _running_predecessor(self, task: Task) -> Task | None:
        """Return the task that ``task`` replaces, unless it has lost its node or has been told to
        stop. It is then stopped only once ``task`` has a node or a reservation."""
        old = self.tasks.get(task.replaces)
        if old is None or old.node_id not in self.by_id:
            return None
        return old if old.desired_state <= TaskState.COMPLETE else None

    def _leave_group(self, task_id: str) -> None:
        group = self.waiting.pop(task_id, None)
        if group is not None:
            self._agenda.resume(task_id)
            age, reserved = group.age, self.reservations.reserved
            group.drop(task_id)
            if not group.tasks:
                self.close(group)
            if task_id in reserved or (
                group.age != age and not reserved.keys().isdisjoint(group.tasks)
            ):
                self._agenda.renew_reservations()  # an owner's place in the queue may have changed

    def close(self, group: TaskGroup) -> None:
        """Delete a group that has no waiting tasks left."""
        del self.groups[group.key]
        self._agenda.forget(group)

    def reshape(self, group: TaskGroup) -> None:
        """Update a group's shape, after a change that may affect the needs of its tasks."""
        self._agenda.forget(group)
        group.shape = self.shape(group.task)
        group.text = None
        self._agenda.add(group)

    def shape(self, task: Task) -> Shape:
        """Return the shape of a task; tasks with equal needs share one object."""
        needs = needs_of(task, self.drivers)
        if self.policies and task.service_id in self.policies:
            needs = self._with_policy(task, needs)
        if needs is NO_NEEDS and not self.on_neighbours:
            return self.plain
        if needs.constraints:
            self._note_neighbours(task)
        if self.on_neighbours:
            needs = self._with_neighbour_rules(task, needs)
        return self._shape_for(needs)

    def _shape_for(self, needs: Needs) -> Shape:
        if needs is NO_NEEDS:
            return self.plain
        shape = self.shapes.get(needs)
        if shape is None:
            shape = self.shapes[needs] = Shape(needs)
            self._shapes_size += _kilobytes(needs)
        return shape

    def is_cached(self, shape: Shape) -> bool:
        """Return whether :meth:`shape` still returns this object for its needs."""
        return shape is self.plain or self.shapes.get(shape.needs) is shape

    def _trim_neighbours(self) -> None:
        """Forget the constraints on neighbours that no task has, once enough have accumulated."""
        if len(self.on_neighbours) > 2 * self._neighbours_kept + NEIGHBOURS_SLACK:
            tasks = [*self.tasks.values(), *self.preassigned.values()]
            tasks += [group.task for group in self.groups.values()]
            used = dict.fromkeys(task.spec.placement.constraints for task in tasks)
            self.on_neighbours = {
                constraints: None for constraints in self.on_neighbours if constraints in used
            }
            self._neighbours_kept = len(self.on_neighbours)

    def trim_shapes(self, kilobytes_max: int) -> bool:
        """Forget the shapes that no waiting task has, once enough have accumulated. Return whether
        shapes were forgotten."""
        if self._shapes_size <= kilobytes_max:
            return False
        self.shapes = {group.shape.needs: group.shape for group in self.groups.values()}
        self._shapes_size = 0
        return True

    def _with_policy(self, task: Task, needs: Needs) -> Needs:
        """Add the service's tolerations, and the node to which a sticky slot must return."""
        slot_nodes = self.slot_nodes.get(task.service_id, ())
        node_id = slot_nodes[task.slot - 1] if 0 < task.slot <= len(slot_nodes) else ""
        pinned = (f"node.id=={node_id}",) if node_id in self.by_id else ()
        tolerations = self.policies[task.service_id].tolerations
        if not pinned and not tolerations:
            return needs
        return attrs.evolve(needs, constraints=needs.constraints + pinned, tolerations=tolerations)

    def _with_neighbour_rules(self, task: Task, needs: Needs) -> Needs:
        """Add the service to the needs if it constrains neighbours or is named by them."""
        name = task.service_name or task.service_id
        if on_neighbours(needs.constraints) or any(
            any(mentions(constraints, name)) for constraints in self.on_neighbours
        ):
            return attrs.evolve(needs, party=ConstrainedService.of(task))
        return needs

    # Filters and scores

    def rejected_by(self, info: NodeInfo, group: TaskGroup) -> Filter | None:
        """Return the first filter that rejects a node for tasks of ``group``; None if none does."""
        verdict = first_rejection(info, group.shape)
        if verdict != PASSES:
            return FILTERS[verdict]
        if group.max_replicas and not FILTERS[REPLICAS].check(info, group):
            return FILTERS[REPLICAS]
        if group.full and not FILTERS[LABEL_LIMITS].check(info, group):
            return FILTERS[LABEL_LIMITS]
        return self._plugins.refusing_filter(info, group) if self.filters else None

    def has_room(self, info: NodeInfo, group: TaskGroup) -> bool:
        """Return whether a node passes all filters but the limits of replicas."""
        passes = first_rejection(info, group.shape) == PASSES
        return passes and self._plugins.refusing_filter(info, group) is None

    def _spared_nodes(self, group: TaskGroup) -> Collection[int]:
        """Return the nodes on which a group preempts nothing, since its tasks would probably not
        start there: the sick nodes, unless even an empty healthy node could not take them."""
        if not self._sick or group.task.node_id:
            return ()
        healthy = filter(group.shape.on_healthy_nodes().admits, self.by_id.values())
        emptied = (without(info, lambda _: True) for info in healthy)
        return self._sick if any(self.has_room(info, group) for info in emptied) else ()

    def _would_leave(self, task: Task, info: NodeInfo) -> bool:
        """Return whether a waiting task prefers any healthy node to its room on this node."""
        return info.index in self._sick and task.volume_node != info.id

    def preference(self, info: NodeInfo, group: TaskGroup) -> tuple[int, int]:
        """Return the part of a node's score that comes before any strategy: first the service's
        recent failures there, then its affinities."""
        penalty = self.failures.penalties.get(group.key[:2], NO_PENALTIES).get(info.id, 0)
        return penalty, -affinity(info, group) if group.policy.affinities else 0

    def score(self, info: NodeInfo, group: TaskGroup) -> Score:
        """Return a node's score within its branch."""
        return (*self.preference(info, group), *self._plugins.strategy.score(info, group))

    @property
    def reads_tasks(self) -> bool:
        """Whether a plug-in has read anything that differs between the tasks of one service."""
        return Scope.TASK in (self._plugins.filter_reads.scope, self._plugins.strategy_reads.scope)

    @property
    def filters_read_tasks(self) -> bool:
        """Whether the answer of a custom filter has depended on any task."""
        return self._plugins.filter_reads.scope is not Scope.NODE

    def _follow_reads(self) -> bool:
        """Adapt to what the plug-ins have read; return whether the groups were formed again."""
        if has_widened := self._plugins.widen_scope():
            self.by_task = self.reads_tasks
            self.regroup()
        return has_widened
