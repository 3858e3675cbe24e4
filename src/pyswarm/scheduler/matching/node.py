"""The scheduler's view of one node: the node, its tasks, and its free resources.

All of it is derived from the node and its tasks: a :class:`NodeInfo` that was updated incrementally
always equals a new instance that is built from the store (except ``index``, of which only the order
matters). *Active* tasks have a desired state up to COMPLETE, and only they count for spreading.
*All* tasks from ASSIGNED to RUNNING hold their reservations, generic resources and host ports, even
while they shut down; they free them when they have ended or are deleted.

A node's *class* consists of all properties that constraints and preferences can refer to, except
id, host name and address. Constraints treat the nodes of a class alike, so each constraint is
checked once per class.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence

from pyswarm.model.objects import Node, Task
from pyswarm.model.resources import NANO, UNIT, GenericResource, Resources
from pyswarm.model.rules.causes import NodeCause, node_cause
from pyswarm.model.rules.sickness import sickness
from pyswarm.model.session import TUNNEL_LABEL
from pyswarm.model.states import Availability, NodeState, PublishMode, TaskState
from pyswarm.scheduler.matching.constraint import IPAddress, parse_ip
from pyswarm.scheduler.matching.reservation import Holder, Reservation, resources_of
from pyswarm.scheduler.matching.units import Free, Units, units_of

Port = tuple[str, int]  # a host port: protocol and number


ClassKey = tuple[object, ...]

NO_RESOURCES = Resources()
NO_UNITS: Mapping[str, Units] = {}


def host_ports(task: Holder) -> tuple[Port, ...]:
    """Return the host ports with fixed numbers that ``task`` uses."""
    if task.endpoint is None:
        return ()
    return tuple(
        (port.protocol.value, port.published_port)
        for port in task.endpoint.ports
        if port.publish_mode is PublishMode.HOST and port.published_port
    )


def is_invalid_node(node: Node | None) -> bool:
    """Return whether tasks must leave this node: it is gone, down or drained, not just paused."""
    return (
        node is None or node.state is NodeState.DOWN or node.spec.availability is Availability.DRAIN
    )


def is_up(node: Node) -> bool:
    """Return whether a node is ready, or was ready before an election and is about to reconnect.

    Workers need seconds to find a new leader. Tasks created meanwhile would otherwise all go to the
    nodes that were quickest, and stay there.
    """
    return node.state is NodeState.READY or (
        node.state is NodeState.UNKNOWN and node_cause(node.message) is NodeCause.RECONNECTING
    )


def class_key(node: Node) -> ClassKey:
    """Return the properties that a node may share with others; see the module's docstring."""
    description = node.description
    if description is None:
        return (node.role, tuple(sorted(node.spec.labels.items())), bool(sickness(node)))
    labels = dict(description.engine_labels)
    if TUNNEL_LABEL in labels:
        labels[TUNNEL_LABEL] = ""  # each node has its own key
    return (
        node.role,
        tuple(sorted(node.spec.labels.items())),
        tuple(sorted(labels.items())),
        description.platform,
        description.plugins,
        bool(description.engine_version),
        bool(sickness(node)),
    )


class NodeInfo:
    """One node with its tasks. Strategies and filters may read everything, but change nothing.

    A rule usually reads ``name``, ``labels`` and these attributes:

    * ``node`` is the stored node, and ``offer`` has its total resources.
    * ``nano_cpus`` and ``memory_bytes`` are the resources that are neither used nor reserved.
    * ``tasks`` has the node's tasks by id, from their assignment until they have ended. That
      includes tasks that are stopping, and tasks that were lost because the node is down.
    * ``active_tasks`` is the number of its tasks that have not been told to stop.

    The methods ``add``, ``remove``, ``claim`` and ``set_node`` are only for the scheduler.
    """

    __slots__ = (
        "index",
        "node",
        "ready",
        "offer",
        "class_id",
        "address",
        "active_tasks",
        "replaced",
        "nano_cpus",
        "memory_bytes",
        "units",
        "ports",
        "tasks",
        "_reservations",
    )

    class_id: int
    node: Node
    ready: bool

    def __init__(self, index: int, node: Node, class_id: int) -> None:
        # The position in the order in which nodes became known; it decides ties.
        self.index: int = index
        self.tasks: dict[str, Task] = {}
        self._reservations: dict[str, Reservation] = {}
        self.active_tasks: int = 0
        self.replaced: int = 0
        """How many active tasks of the service that is being placed have a successor. They still
        hold their resources and count for limits, but not for spreading."""
        self.ports: dict[Port, int] | None = None
        self.set_node(node, class_id)

    def set_node(self, node: Node, class_id: int) -> None:
        """Replace the node by its new version, and compute again what its tasks leave free."""
        self.node = node
        self.class_id = class_id
        self.ready = is_up(node) and node.spec.availability is Availability.ACTIVE
        self.address: IPAddress | None = parse_ip(node.addr) if node.addr else None
        offer = node.description.resources if node.description else NO_RESOURCES
        self.offer: Resources = offer
        """The node's total resources; they are zero until the node has reported its description."""
        self.nano_cpus: int = offer.nano_cpus
        self.memory_bytes: int = offer.memory_bytes
        self.units: Mapping[str, Units] = units_of(offer) if offer.generic else NO_UNITS
        for task in holders(self):
            reserved = resources_of(task)
            self.nano_cpus -= reserved.nano_cpus
            self.memory_bytes -= reserved.memory_bytes
            self._hold_units(task, 1)

    @property
    def id(self) -> str:
        return self.node.id

    @property
    def name(self) -> str:
        """The host name, or the id if the node has not reported one."""
        return self.node.hostname or self.node.id

    @property
    def labels(self) -> Mapping[str, str]:
        """The node's labels."""
        return self.node.spec.labels

    @property
    def generic(self) -> dict[str, Free] | None:
        """The units that no task uses, by kind; None if the node has no generic resources."""
        return {kind: units.free for kind, units in self.units.items()} or None

    def free(self, kind: str) -> Free:
        """Return the units of a generic resource that no task uses: a number, or their names."""
        return self.units[kind].free if kind in self.units else 0

    def free_shares(self, kind: str) -> tuple[float, ...]:
        """Return the free fraction of each partly used unit of a generic resource, smallest
        first."""
        remainders = self.units[kind].remainders if kind in self.units else ()
        return tuple(thousandths / UNIT for thousandths in remainders)

    def has(self, needs: Sequence[GenericResource]) -> bool:
        """Return whether enough of each generic resource is free."""
        for need in needs:
            units = self.units.get(need.kind)
            if not (units.has(need) if units else need.count <= 0 and not need.thousandths):
                return False
        return True

    def claim(self, needs: Sequence[GenericResource]) -> tuple[GenericResource, ...]:
        """Choose the units for a task with these needs, which the node must have."""
        units = self.units
        return tuple([units[n.kind].claim(n) if n.kind in units else n for n in needs])

    def add(self, task: Task) -> bool:
        """Add a task; returns whether it holds resources or host ports."""
        self.tasks[task.id] = task
        if task.desired_state <= TaskState.COMPLETE:
            self.active_tasks += 1
        return self._hold(task, task.spec.resources.reservations, 1)

    def remove(self, task: Task) -> bool:
        """Remove a task, in the version that was last added. Returns whether it held resources or
        host ports."""
        del self.tasks[task.id]
        if task.desired_state <= TaskState.COMPLETE:
            self.active_tasks -= 1
        return self._hold(task, task.spec.resources.reservations, -1)

    def _put(self, holder: Holder) -> None:
        if isinstance(holder, Reservation):
            self._reservations[holder.id] = holder
            self._hold(holder, holder.resources, 1)
        else:
            self.add(holder)

    def _take(self, holder: Holder) -> None:
        if isinstance(holder, Reservation):
            self._hold(holder, self._reservations.pop(holder.id).resources, -1)
        else:
            self.remove(holder)

    def _hold(self, task: Holder, reserved: Resources, sign: int) -> bool:
        holds = bool(reserved.nano_cpus or reserved.memory_bytes)
        if holds:
            self.nano_cpus -= sign * reserved.nano_cpus
            self.memory_bytes -= sign * reserved.memory_bytes
        if task.assigned_generic:
            self._hold_units(task, sign)
            holds = True
        if task.endpoint is not None:
            for port in host_ports(task):
                ports = self.ports = self.ports or {}
                ports[port] = ports.get(port, 0) + sign
                if not ports[port]:
                    del ports[port]
                holds = True
        return holds

    def _hold_units(self, task: Holder, sign: int) -> None:
        for held in task.assigned_generic:
            if held.kind in self.units:
                self.units[held.kind].hold(held, sign)

    def __repr__(self) -> str:
        cpus = self.nano_cpus / NANO
        return f"<NodeInfo {self.name}: {self.active_tasks} tasks, {cpus:g} CPUs free>"


def holders(info: NodeInfo) -> Collection[Holder]:
    """Return a node's tasks and reservations."""
    tasks = info.tasks.values()
    return [*tasks, *info._reservations.values()] if info._reservations else tasks


def queued_on(info: NodeInfo) -> list[Reservation]:
    """Return a node's reservations, apart from kept room."""
    return [one for one in info._reservations.values() if not one.is_kept]


def without(info: NodeInfo, is_gone: Callable[[Holder], bool]) -> NodeInfo:
    """Return a copy of a node without some of its tasks and reservations."""
    result = NodeInfo(info.index, info.node, info.class_id)
    for task in info.tasks.values():
        if not is_gone(task):
            result.add(task)
    for reservation in info._reservations.values():
        if not is_gone(reservation):
            has_donors = all(id in result.tasks for id in reservation.donors)
            result._put(reservation if has_donors else reservation.in_full())
    return result


def tasks_and_owners(info: NodeInfo) -> list[Task]:
    """Return a node's tasks, and a stand-in for the owner of each reservation."""
    return [*info.tasks.values(), *[one.stand_in for one in info._reservations.values()]]
