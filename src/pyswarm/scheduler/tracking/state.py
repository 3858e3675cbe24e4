"""The scheduler's view of the cluster: nodes, the tasks on them, and the tasks that wait.

This state is kept up to date from changes and contains no placement decisions. It has the free
resources of each node and the number of each service's active tasks there, and passes each change
on to its parts, which hold the services' settings, the shapes and the waiting tasks.

Two change logs list nodes by index. ``freed`` has nodes that may now rank
better, or fit where they did not. ``altered`` has nodes that changed, or on which the reserved
resources changed; a filter's answer can have changed only for these nodes.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from math import inf
from operator import attrgetter

from pyswarm._base.arguments import check_type
from pyswarm.errors import InvalidArgument
from pyswarm.model.encoding.format_gates import KEPT_ROOM_FORMAT
from pyswarm.model.objects import Network, Node, Service, Task
from pyswarm.model.rules.sickness import sickness
from pyswarm.model.rules.stored_texts import DATA_WAIT
from pyswarm.model.settings.policies import (
    NO_POLICY,
    STICKY,
    STICKY_HINT,
    Policy,
    parse_policy,
    policy_of,
)
from pyswarm.model.specs import GlobalJob, Replicated, ReplicatedJob, ServiceSpec
from pyswarm.model.states import TaskOrigin, TaskState
from pyswarm.model.strings import abridged
from pyswarm.scheduler.base.changelog import ChangeLog
from pyswarm.scheduler.matching.filters import Filter, FilterFunction, as_filter
from pyswarm.scheduler.matching.group import TaskGroup, is_job, queued_at
from pyswarm.scheduler.matching.node import NodeInfo, holders, without
from pyswarm.scheduler.matching.reservation import Holder, is_set_aside, task_of
from pyswarm.scheduler.matching.shape import network_needs
from pyswarm.scheduler.matching.units import same_units
from pyswarm.scheduler.matching.view import ClusterView
from pyswarm.scheduler.ranking.failures import Failures, is_failure
from pyswarm.scheduler.ranking.plugins import Plugins
from pyswarm.scheduler.ranking.strategy import Spread, Strategy, strategy_of
from pyswarm.scheduler.ranking.tree import Tree
from pyswarm.scheduler.tracking.agenda import Agenda
from pyswarm.scheduler.tracking.backoff import Backoff
from pyswarm.scheduler.tracking.fit import Fit
from pyswarm.scheduler.tracking.node_index import NodeIndex
from pyswarm.scheduler.tracking.reservations import Reservations
from pyswarm.scheduler.tracking.settings import ServiceSettings
from pyswarm.scheduler.tracking.shapes import Shapes
from pyswarm.scheduler.tracking.slots import LabelCounts, SlotIndex, slot_of
from pyswarm.scheduler.tracking.waiting import WaitingTasks

PENDING, ASSIGNED, READY = TaskState.PENDING, TaskState.ASSIGNED, TaskState.READY
RUNNING, COMPLETE = TaskState.RUNNING, TaskState.COMPLETE


class ClusterState:
    """The nodes, tasks and networks that placement decisions are based on."""

    def __init__(
        self,
        strategy: Strategy | str,
        filters: Iterable[Filter | FilterFunction],
        on_service_removed: Callable[[str], None] = lambda service_id: None,
    ) -> None:
        self._on_service_removed = on_service_removed
        self.strategy: Strategy = strategy_of(strategy)
        self.filters: tuple[Filter, ...] = tuple(map(as_filter, filters))
        self.spreads: bool = type(self.strategy) is Spread
        self.may_evict: bool = True
        self.now: float = 0.0
        self.version: int | None = None
        self.work: int = 0
        """Counts the work so far, in units of about one node's check (a few microseconds)."""

        self.nodes: list[NodeInfo | None] = []
        self.by_id: dict[str, NodeInfo] = {}
        self.layout: int = 0  # grows when a node is added, removed or changes its class
        self.sick: dict[int, str] = {}  # the cause for each sick node, by index

        self.tasks: dict[str, Task] = {}  # every task from ASSIGNED to RUNNING, as last seen
        self.orphans: dict[str, dict[str, Task]] = {}
        """The ``tasks`` whose node is unknown, by node id."""
        self.services: dict[str, dict[int, int]] = {}
        """The number of active tasks, by service id and node index."""
        self.trees: dict[str, list[Tree]] = {}
        self.stopping: dict[str, None] = {}  # the placed tasks that are being shut down
        self.jobs: dict[str, None] = {}
        """The tasks of jobs that hold resources or host ports, or that a filter may count."""
        self.latest_arrival: float = -inf
        """The latest time at which any slot that has held room was first queued, not counting
        jobs."""
        self._stopping_by_service: dict[str, dict[str, None]] = {}
        self._slots: dict[str, SlotIndex] = {}
        """By service id. An index is created when it is first needed."""
        self._label_counts: dict[str, LabelCounts] = {}  # likewise
        self._have_run: dict[str, None] = {}  # reported services of which a task has stopped

        self.freed: ChangeLog = ChangeLog()
        self.altered: ChangeLog = ChangeLog()
        self.logs_load: bool = not self.spreads
        self.load_changed: ChangeLog = ChangeLog()
        """Nodes that changed or whose load changed, for strategies with scores."""
        self.nodes_changed: ChangeLog = ChangeLog()
        self.fewer_tasks: dict[str, list[int]] = {}
        """For each service, the nodes that lost tasks of that service since the last decision.
        Tasks that a limit of replicas per node kept off these nodes may now fit."""
        self.ended_jobs: list[str] = []
        """The service of each task in ``jobs`` that has left its node since the last decision."""
        self._changed_policies: dict[str, None] = {}  # services whose groups may be out of date

        self.plugins: Plugins = Plugins(self.strategy, self.filters)
        self.agenda: Agenda = Agenda()
        self.failures: Failures = Failures()
        self.backoff: Backoff = Backoff()
        self.settings: ServiceSettings = ServiceSettings()
        self.node_index: NodeIndex = NodeIndex()
        self.shapes: Shapes = Shapes(self.settings, self.by_id, self._reshape_changed)
        self.fit: Fit = Fit(self.plugins, self.failures, self.by_id, self.sick)
        self.reservations: Reservations = Reservations(
            self.by_id,
            self.tasks,
            self.agenda,
            self._touch_reserved,
            self._may_end,
            self._relabel,
            lambda task: self.waiting.turn_of(task),
        )
        self.cluster: ClusterView = ClusterView(self.by_id, self.settings.labels)
        self.cluster._owners = self.reservations.owners
        self.cluster._will_return = self.reservations.will_return
        self.waiting: WaitingTasks = WaitingTasks(
            self.settings,
            self.shapes,
            self.agenda,
            self.reservations,
            self.backoff,
            self.plugins,
            self.cluster,
            self.by_id,
            self.services,
            self._time,
        )

    def _time(self) -> float:
        return self.now

    # Services

    def upsert_service(self, service: Service) -> None:
        """Add or update a service, whose labels hold its scheduling policies."""
        is_global_job = isinstance(service.spec.mode, GlobalJob)
        self.settings.add(service.id, service.spec.labels, is_global_job=is_global_job)
        if service.update_status is not None and not service.update_status.state.has_ended:
            self.settings.updating[service.id] = None
        elif service.id in self.settings.updating:
            del self.settings.updating[service.id]
            self.review_kept_rooms()
        policy = policy_of(service.spec)
        if policy is not NO_POLICY or service.id in self.settings.policies:
            self.set_policy(service.id, policy, service.slot_nodes if policy.is_sticky else ())

    def remove_service(self, service_id: str) -> None:
        """Forget a service's labels and policies. Its tasks are removed separately."""
        check_type("service_id", service_id, str, "the id of a service")
        self.settings.remove(service_id)
        self._slots.pop(service_id, None)
        self._label_counts.pop(service_id, None)
        self._have_run.pop(service_id, None)
        self.waiting.split.pop(service_id, None)
        if service_id in self.settings.policies:
            self.set_policy(service_id, NO_POLICY, ())
        self._on_service_removed(service_id)

    def set_policy(self, service_id: str, policy: Policy, slot_nodes: tuple[str, ...]) -> None:
        """Replace the policies of a service, and the nodes of its sticky slots."""
        old = self.settings.replace_policy(service_id, policy, slot_nodes)
        if old == (policy, slot_nodes):
            return
        if self.waiting.group_by_task or self.waiting.preassigned:
            self._changed_policies[service_id] = None
        if old[0] != policy:  # this may change which tasks other services can preempt
            self._label_counts.pop(service_id, None)
            for task in self.room_holders_of(service_id):
                self.touch_freed(self.by_id[task.node_id])

    def infer_policies(self) -> None:
        """Give each service that was never reported the policies in the labels of its latest task.
        Its replicas are the slots that are known. Raises ``InvalidArgument``."""
        slots: dict[str, dict[int, None]] = {id: {} for id in self.settings.unreported}
        waiting = (task for group in self.waiting.groups.values() for task in group.tasks.values())
        for task in (
            (*self.tasks.values(), *waiting, *self.waiting.preassigned.values()) if slots else ()
        ):
            if task.service_id in slots and task.desired_state <= COMPLETE:
                slots[task.service_id][task.slot] = None
        for id, task in list(self.settings.unreported.items()):
            if not slots[id]:
                self.remove_service(id)
                continue
            mode = ReplicatedJob() if is_job(task) else Replicated(len(slots[id]))
            policy = parse_policy(ServiceSpec(id, task.spec, labels=task.service_labels, mode=mode))
            if policy.is_sticky and STICKY in task.service_labels:
                raise InvalidArgument(
                    f"service {task.service_name or id} is sticky, but the scheduler does not know "
                    "the nodes of its slots",
                    hint="pass the service, with its slot_nodes, to upsert_service()",
                )
            self.set_policy(id, policy, ())

    def regroup_changed(self) -> None:
        """Form the groups again of the services whose policies have changed."""
        changed, self._changed_policies = self._changed_policies, {}
        for group in (
            [g for g in self.waiting.groups.values() if g.key[0] in changed] if changed else ()
        ):
            policy = self.settings.policy(group.service_id)
            if group.policy != policy or policy.is_sticky:
                self.waiting.regroup_one(group)
        for task in self.waiting.preassigned.values() if changed else ():
            if task.service_id in changed:
                self.agenda.add_preassigned([task.id])
        owners = self.reservations.owners.values() if changed else ()
        if any(task.service_id in changed for task in owners):
            self.agenda.renew_reservations()

    def _may_end(self, owner: Task, task: Task) -> bool:
        """Return whether a waiting task may ever count on the room of a placed one."""
        if is_job(task) or task.desired_state > COMPLETE or queued_at(task) > owner.created_at:
            return True
        return (
            self.settings.policy(task.service_id).priority
            < self.settings.policy(owner.service_id).priority
        )

    def has_run(self, group: TaskGroup) -> bool:
        """Return whether a group belongs to a service, and not a job, that has had a node."""
        if is_job(group.task):
            return False
        if self.counts_of(group.service_id) or group.service_id in self._have_run:
            return True
        return any(task.queued_at for task in group.tasks.values())

    def _note_run(self, task: Task) -> None:
        if task.node_id and task.service_id in self.settings.labels and not is_job(task):
            self._have_run[task.service_id] = None

    def active_tasks_of(self, service_id: str) -> list[Task]:
        """Return the tasks of a service that are on a node and should run, by slot."""
        infos = [self.nodes[index] for index in self.services.get(service_id, ())]
        tasks = [task for info in infos if info is not None for task in info.tasks.values()]
        active = [t for t in tasks if t.service_id == service_id and t.desired_state <= COMPLETE]
        return sorted(active, key=attrgetter("slot", "id"))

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
        """Bring ``group.full`` up to date. ``planned`` has further reservations of the service."""
        if group.policy.max_replicas_per:
            group.full = self.full_labels(group, planned)

    def full_labels(
        self, group: TaskGroup, planned: Iterable[Holder] = (), *, is_lasting: bool = False
    ) -> tuple[tuple[str, str], ...]:
        """Return the labels and values at which ``max_replicas_per`` leaves the group's slot no
        place. With ``is_lasting``, stopping tasks and reservations do not count."""
        counts, task = self._label_counts_of(group.service_id), group.task
        room = None if task.origin is TaskOrigin.UPDATED else task.kept_room
        home = self.by_id.get(room.node_id) if room is not None else None
        others = [(one, self.by_id[one.node_id].node) for one in planned]
        return counts.full_for(
            task, None if home is None else home.node, others, is_lasting=is_lasting
        )

    def holds_label(self, group: TaskGroup) -> bool:
        """Return whether the slot of a waiting task counts for ``max_replicas_per`` already."""
        is_limited = bool(group.policy.max_replicas_per)
        return is_limited and slot_of(group.task) in self._label_counts_of(group.service_id).held

    def _label_counts_of(self, service_id: str) -> LabelCounts:
        if service_id not in self._label_counts:
            limits = self.settings.policy(service_id).max_replicas_per
            self._label_counts[service_id] = LabelCounts(limits)
            counted: list[Holder] = [*self.tasks_of(service_id)]
            counted += self.reservations.in_force.values()
            for holder in (one for one in counted if one.service_id == service_id):
                self._relabel(holder, self.by_id[holder.node_id])
        return self._label_counts[service_id]

    def _relabel(self, holder: Holder, info: NodeInfo | None) -> None:
        """Note for ``max_replicas_per`` that a holder is on a node, or on none any more."""
        if (counts := self._label_counts.get(holder.service_id)) is not None:
            counts.put(holder, None if info is None else info.node)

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

    def open_counts(self, service_id: str) -> dict[int, int]:
        """Return :meth:`counts_of` as the dict that will count the service's next tasks, even if it
        has none yet. Call :meth:`close_counts` afterwards."""
        return self.services.setdefault(service_id, {})

    def close_counts(self, service_id: str) -> None:
        if not self.services[service_id]:
            del self.services[service_id]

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

    def without_own_room(self, group: TaskGroup) -> dict[int, NodeInfo]:
        """Return copies of the nodes on which room is set aside for a group, as if that room were
        free, by index. A group's own room must not appear as a reason why it waits."""
        reservations, node_ids = self.reservations, dict[str, None]()
        for task_id in group.tasks if reservations.owners else ():
            if (room := reservations.kept.get(task_id)) is not None:
                node_ids[room.node_id] = None
            node_ids[reservations.reserved.get(task_id, "")] = None
        return {
            info.index: without(info, lambda t: is_set_aside(t) and task_of(t).id in group.tasks)
            for info in filter(None, map(self.by_id.get, node_ids))
        }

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
        class_id = self.node_index.enter_class(
            node, len(self.nodes) if info is None else info.index
        )
        if info is None:
            info = NodeInfo(len(self.nodes), node, class_id)
            self.nodes.append(info)
            self.by_id[node.id] = info
            self.layout += 1
            self.node_index.add_names(info)
            for task in self.orphans.pop(node.id, {}).values():
                self.count(info, task)
            self.regroup_sticky()
        else:
            if info.class_id != class_id:
                self.layout += 1
                self.node_index.leave_class(info)
            self.node_index.remove_names(info)
            info.set_node(node, class_id)
            for holder in holders(info) if self._label_counts else ():
                self._relabel(holder, info)
            self.node_index.add_names(info)
        self.touch_freed(info)
        self.touch_altered(info)
        self.nodes_changed.record(info.index, len(self.by_id))
        self._note_sickness(info, sickness(node))
        if self.filters or self._sticky_groups():  # their reasons state the node's condition
            self.agenda.review_reasons()

    def _note_sickness(self, info: NodeInfo, cause: str) -> None:
        """Note a node's change. No filter's verdict wakes the tasks that have passed over a sick
        node, so all are tried again."""
        for group in self.waiting.groups.values() if self.sick else ():
            self.agenda.add(group)
        self.sick.pop(info.index, None)
        if cause:
            self.sick[info.index] = cause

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
        self.node_index.remove_names(info)
        self.node_index.leave_class(info)
        self.touch_freed(info)
        self.touch_altered(info)
        self.nodes[info.index] = None
        self._note_sickness(info, "")
        self.layout += 1
        self.regroup_sticky()
        self.review_kept_rooms(node_id)

    def review_kept_rooms(self, node_id: str = "") -> None:
        """Make the tasks due that keep room, on one node or on any. They may have to give it up."""
        for id, room in self.reservations.kept.items():
            if node_id in ("", room.node_id) and id in self.waiting.group_by_task:
                self.agenda.add(self.waiting.group_by_task[id])

    def skip_node_index(self) -> None:
        """Leave the next index unused, as that of a removed node. The indexes break ties."""
        self.nodes.append(None)

    def regroup_sticky(self) -> None:
        """Regroup the sticky services after a node was added or removed, because a sticky slot
        waits for its node only while that node is in the swarm."""
        for group in self._sticky_groups():
            self.waiting.regroup_one(group)

    def _sticky_groups(self) -> list[TaskGroup]:
        groups = self.waiting.groups.values() if self.settings.policies else ()
        return [group for group in groups if self.settings.slot_node(group.task)]

    def slot_node(self, task: Task) -> NodeInfo | None:
        """Return the only node that a task of a sticky slot may get; None if it may get others."""
        return self.by_id.get(self.settings.slot_node(task))

    def data_note(self, task: Task, why: str = "") -> str:
        """Say where the data is that a task waits for, and ``why`` it cannot go there."""
        names = sorted(self.by_id[id].name for id in task.data_nodes or () if id in self.by_id)
        where = abridged(names) or "no single node yet"
        return f"{DATA_WAIT} {where}{f': {why}' * bool(why)}; {STICKY_HINT}"

    def only_node(self, task: Task) -> str:
        """Return the id of the only node that matters for a pending task; "" if all do."""
        with_data = task.data_nodes[0] if task.data_nodes and len(task.data_nodes) == 1 else ""
        info = self.slot_node(task) or self.by_id.get(with_data)
        return task.node_id or (info.id if info else "")

    def touch_freed(self, info: NodeInfo) -> None:
        """Note that a node may rank better, or fit where it did not."""
        self.freed.record(info.index, len(self.by_id))
        self.cluster._forget()
        self.note_load_change(info)
        if self.filters:
            self.agenda.add_preassigned(self.waiting.preassigned_by_node.get(info.id, {}))

    def touch_altered(self, info: NodeInfo) -> None:
        """Note that a node changed, or that the resources reserved on it changed."""
        self.altered.record(info.index, len(self.by_id))
        if self.waiting.preassigned_by_node:
            self.agenda.add_preassigned(self.waiting.preassigned_by_node.get(info.id, {}))

    def _touch_reserved(self, info: NodeInfo, is_freed: bool) -> None:
        """Note that the room that is set aside on a node has changed."""
        self.altered.record(info.index, len(self.by_id))
        self.cluster._forget()
        self.note_load_change(info)
        if is_freed:
            self.freed.record(info.index, len(self.by_id))

    def note_load_change(self, info: NodeInfo) -> None:
        if self.logs_load:
            self.load_changed.record(info.index, len(self.by_id))

    def upsert_network(self, network: Network) -> None:
        """Add or update a network, which decides what its tasks need of a node."""
        check_type("network", network, Network, "a Network")
        needs = network_needs(network)
        if self.shapes.drivers.get(network.id) == needs:
            return
        self.shapes.drivers[network.id] = needs
        for group in self.waiting.groups.values():
            if group.task.networks and self.shapes.of(group.task) is not group.shape:
                self.waiting.reshape(group)
        self.agenda.add_preassigned(
            task.id for task in self.waiting.preassigned.values() if task.networks
        )

    def remove_network(self, network_id: str) -> None:
        self.shapes.drivers.pop(network_id, None)

    # Tasks

    def upsert_task(self, task: Task) -> None:
        """Add a task, or replace it by its new version."""
        if not isinstance(task, Task):  # saves a call for each task
            check_type("task", task, Task, "a Task")
        old = self.tasks.get(task.id)
        if old is task:
            return
        state = task.state
        if self.settings.infers_policies and task.service_id not in self.settings.labels:
            self.settings.note_unreported(task)
        if task.failures and task.id not in self.failures.by_task:
            self.failures.record(task)
        if old is not None:
            if self._holds_same_room(old, task):
                self.tasks[task.id] = task
                info = self.by_id.get(task.node_id)
                held = self.orphans[task.node_id] if info is None else info.tasks
                held[task.id] = task
                self.cluster._forget()
                if info is not None and (old.desired_state <= COMPLETE) != (
                    task.desired_state <= COMPLETE
                ):
                    self._note_run(task)
                    self._recount(info, task)
                if self.plugins.watches_tasks and info is not None and old != task:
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
            may_be_empty = bool(self.filters) and self.settings.format >= KEPT_ROOM_FORMAT
            self.reservations.note(task, may_be_empty=may_be_empty)
        if state is PENDING:
            if task.node_id or task.desired_state > COMPLETE:
                self.waiting.add_outside_groups(task)
            else:
                self.waiting.add_to_group(task)
            return
        self.waiting.remove(task.id)
        if state > RUNNING or (state >= ASSIGNED and task.desired_state > COMPLETE):
            self._note_run(task)
        if ASSIGNED <= state <= RUNNING and task.node_id:
            self.shapes.note_neighbours(task)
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
        self.waiting.remove(task_id)
        for node_id in self.failures.forget(task_id):
            self._improve(node_id)

    def expire_failures(self) -> None:
        """Forget the failures that are too old to count against their nodes."""
        for node_id in self.failures.expire(self.now):
            self._improve(node_id)

    def _improve(self, node_id: str) -> None:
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

    def assign_only_task(self, group: TaskGroup, task: Task, info: NodeInfo) -> None:
        """Close a group of one task, and record ``task``, its assigned version. The node must have
        no other task of the service. This is the fast path for many small services."""
        service_id = group.key[0]
        del self.waiting.group_by_task[task.id], self.waiting.groups[group.key]
        self.agenda.forget(group)
        is_indexed = self.trees or self.shapes.on_neighbours or service_id in self._slots
        if is_indexed or group.shape is not self.shapes.plain:
            self.track(task)
            return
        self.tasks[task.id] = info.tasks[task.id] = task
        info.active_tasks += 1
        if self.cluster._found:
            self.cluster._forget()
        if (counts := self.services.get(service_id)) is None:
            self.services[service_id] = {info.index: 1}
        else:
            counts[info.index] = 1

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
            self._relabel(task, info)
        if self.cluster._found or self.cluster._versions:  # saves a call for each task
            self.cluster._forget()
        if info.add(task):
            self.touch_altered(info)
            if is_job(task):
                self.jobs[task.id] = None
            elif (arrival := task.queued_at or task.created_at) > self.latest_arrival:
                self.latest_arrival = arrival
            if task.assigned_generic:
                self.cluster.demand.count(task, 1)
        elif self.filters and is_job(task):
            self.jobs[task.id] = None
        if self.shapes.on_neighbours:
            self._touch_neighbours(info)
        if task.desired_state <= COMPLETE:
            self._count_active(info, task.service_id)
        else:
            self._add_stopping(task)
        if self.logs_load:  # saves a call for each task
            self.note_load_change(info)
        if self.plugins.watches_load:  # a custom filter may depend on a node's other tasks
            self.touch_freed(info)

    def _uncount(self, info: NodeInfo, task: Task) -> None:
        if self._slots and task.service_id in self._slots:
            self._slots[task.service_id].remove(task)
            self._relabel(task, None)
        if task.id in self.jobs:
            del self.jobs[task.id]
            if self.reservations.reserved:
                self.ended_jobs.append(task.service_id)
        if task.assigned_generic:
            self.cluster.demand.count(task, -1)
        if info.remove(task) or self.shapes.on_neighbours:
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

    def _recount(self, info: NodeInfo, task: Task) -> None:
        """Adjust the active tasks after a change of the desired state alone."""
        self._relabel(task, info)
        self.note_load_change(info)
        if self.shapes.on_neighbours:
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
        for task_id in self.waiting.preassigned_by_node.get(info.id, ()):
            if self.waiting.preassigned[task_id].service_id == service_id:
                self.agenda.add_preassigned([task_id])

    def watch_counts(self, tree: Tree) -> None:
        """Keep a tree up to date with the active tasks of its service."""
        self.trees.setdefault(tree.service_id, []).append(tree)

    def unwatch_all_counts(self) -> None:
        self.trees.clear()

    def unwatch_counts(self, tree: Tree) -> None:
        """Undo :meth:`watch_counts`."""
        trees = self.trees[tree.service_id]
        trees.remove(tree)
        if not trees:
            del self.trees[tree.service_id]

    # Waiting tasks

    def group_of(self, task: Task) -> TaskGroup:
        """Return the group that ``task`` belongs to; a task that is not waiting gets a new
        group."""
        group = self.waiting.group_by_task.get(task.id)
        if group is None:
            group = self.waiting.new_group(self.waiting.key_of(task), task)
        group.counts = self.services.get(task.service_id, {})
        self.note_full_labels(group)
        return group

    def keep_pending(self, group: TaskGroup) -> None:
        self.agenda.keep_pending(group, self.freed.end)
        if group._has_successors:
            group._has_successors = any(map(self._has_active_predecessor, group.tasks.values()))

    def _has_active_predecessor(self, task: Task) -> bool:
        if (old := self.tasks.get(task.replaces)) is None:
            return task.replaces in self.waiting.group_by_task
        return old.desired_state <= TaskState.COMPLETE

    def running_predecessor(self, task: Task) -> Task | None:
        """Return the task that ``task`` replaces, unless it has lost its node or has been told to
        stop. It is then stopped only once ``task`` has a node or a reservation."""
        old = self.tasks.get(task.replaces)
        if old is None or old.node_id not in self.by_id:
            return None
        return old if old.desired_state <= TaskState.COMPLETE else None

    def trim_neighbours(self) -> None:
        """Forget the constraints on neighbours that no task has, once enough have accumulated."""
        if self.shapes.may_trim_neighbours:
            first_tasks = (group.task for group in self.waiting.groups.values())
            self.shapes.trim_neighbours(
                (*self.tasks.values(), *self.waiting.preassigned.values(), *first_tasks)
            )

    def follow_reads(self) -> bool:
        """Adapt to what the plug-ins have read; return whether the groups were formed again."""
        split = self.plugins.take_splits()
        self.waiting.split |= dict.fromkeys(split)
        if has_widened := self.plugins.widen_scope():
            self.waiting.regroup()
        else:
            for service_id in split:
                self.waiting.regroup(service_id)
        return has_widened or bool(split)

    def trim_shapes(self, kilobytes_max: int) -> bool:
        """Forget the shapes that no waiting task has, once enough have accumulated. Return whether
        shapes were forgotten."""
        return self.shapes.trim(kilobytes_max, self.waiting.groups.values())

    def _reshape_changed(self) -> None:
        for group in self.waiting.groups.values():
            if self.shapes.of(group.task) is not group.shape:
                self.waiting.reshape(group)
