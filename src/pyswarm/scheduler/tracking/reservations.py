"""Room that is set aside for waiting tasks. There are two kinds, both stored in the tasks.

*Kept room* (``Task.kept_room``) is what a slot's earlier task held. It stays with the slot until
its successor has a node, and only a higher priority can take it.

A *reservation* (``Task.reserved_on``) is room that a waiting task gets once other tasks have ended.
It keeps out only the tasks that come later in the queue. So before an earlier task is served, the
reservations are *lifted* (taken off their nodes), and each *owner* (the waiting task) renews its
reservation when its turn comes.

On a node, either kind is a *placeholder*: a pending copy of its owner that holds resources and host
ports, but is not active. Filters and rankings therefore need not know about reservations.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

import attrs

from pyswarm.model.objects import Endpoint, KeptRoom, Task
from pyswarm.model.replace import replace
from pyswarm.model.resources import ResourceRequirements
from pyswarm.model.states import PublishMode, TaskState
from pyswarm.scheduler.matching.node import NodeInfo, host_ports
from pyswarm.scheduler.tracking.agenda import Agenda

KEPT, RESERVED = "kept/", "reserved/"  # the prefixes of the ids of placeholders


def holds_room(task: Task) -> bool:
    """Return whether an assigned task holds resources or host ports."""
    reserved = task.spec.resources.reservations
    has_resources = reserved.nano_cpus or reserved.memory_bytes or task.assigned_generic
    return bool(has_resources or host_ports(task))


def room_of(task: Task) -> KeptRoom | None:
    """Return the resources and host ports that an assigned task holds, or None if it holds none."""
    if not holds_room(task):
        return None
    reserved = task.spec.resources.reservations
    published = task.endpoint.ports if task.endpoint is not None else ()
    ports = tuple(p for p in published if p.publish_mode is PublishMode.HOST and p.published_port)
    return KeptRoom(task.id, task.node_id, reserved, task.assigned_generic, ports)


def is_placeholder(task: Task) -> bool:
    """Return whether a task on a node stands for room that is set aside."""
    return task.state is TaskState.PENDING


def is_reservation(task: Task) -> bool:
    """Return whether a task on a node is the placeholder of a reservation."""
    return task.state is TaskState.PENDING and task.id.startswith(RESERVED)


def reservation_for(task: Task, node: NodeInfo) -> Task:
    """Return the placeholder for a task on ``node``. The node must be passed without the tasks that
    are expected to end."""
    needs = task.spec.resources.reservations.generic
    units = node.claim(needs) if node.has(needs) else ()
    return replace(_placeholder(RESERVED, task, node.id), assigned_generic=units)


def _kept_for(task: Task, room: KeptRoom) -> Task:
    resources = ResourceRequirements(reservations=room.reservations)
    return replace(
        _placeholder(KEPT, task, room.node_id),
        spec=attrs.evolve(task.spec, resources=resources),
        endpoint=Endpoint(ports=room.ports),
        assigned_generic=room.assigned_generic,
    )


def _placeholder(prefix: str, task: Task, node_id: str) -> Task:
    return replace(
        task,
        id=prefix + task.id,
        replaces=task.id,
        node_id=node_id,
        state=TaskState.PENDING,
        desired_state=TaskState.SHUTDOWN,
    )


def without(info: NodeInfo, is_gone: Callable[[Task], bool]) -> NodeInfo:
    """Return a copy of a node without some of its tasks."""
    copy = NodeInfo(info.index, info.node, info.class_id)
    for task in info.tasks.values():
        if not is_gone(task):
            copy.add(task)
    return copy


@attrs.define(eq=False, repr=False)
class Reservations:
    """The tasks that have room set aside, and their placeholders on the nodes.

    ``touch(node, is_freed)`` is called for every node on which that room changes.
    """

    _nodes: Mapping[str, NodeInfo]
    _placed: Mapping[str, Task]
    _agenda: Agenda
    _touch: Callable[[NodeInfo, bool], None]
    owners: dict[str, Task] = attrs.Factory(dict)
    """All tasks that keep room or have a reservation, by id."""
    kept: dict[str, KeptRoom] = attrs.Factory(dict)  # by the id of the owner
    reserved: dict[str, str] = attrs.Factory(dict)  # node ids, by the id of the owner
    _successors: dict[str, str] = attrs.Factory(dict)  # owners, by the task whose room they keep
    _placeholders: dict[str, Task] = attrs.Factory(dict)  # the placeholders that are on their nodes
    _lifted: dict[str, Task] = attrs.Factory(dict)

    # Changes of tasks and nodes

    def note(self, task: Task) -> None:
        """Update the kept room and the reservation of a task from its latest version."""
        room, node_id = None, ""
        if task.state <= TaskState.PENDING and task.desired_state <= TaskState.COMPLETE:
            room, node_id = task.kept_room, task.reserved_on
        elif task.state > TaskState.RUNNING and task.desired_state is TaskState.READY:
            room = room_of(task)  # the ended task gets a successor only after its restart delay
        self._set(task.id, room, node_id)
        if room is not None or node_id:
            self.owners[task.id] = task

    def forget(self, task_id: str) -> None:
        """Release all room that is set aside for a task."""
        self._set(task_id, None, "")

    def _set(self, task_id: str, room: KeptRoom | None, node_id: str) -> None:
        self.owners.pop(task_id, None)
        if room != self.kept.get(task_id):
            self.lift_kept(task_id)
            if (old := self.kept.pop(task_id, None)) is not None:
                if self._successors.get(old.task_id) == task_id:
                    del self._successors[old.task_id]
                self._touch_id(old.node_id, True)
            if room is not None:
                self.kept[task_id], self._successors[room.task_id] = room, task_id
                self._touch_id(room.node_id, False)
        if node_id != self.reserved.get(task_id, ""):
            self.cancel(task_id)
            if node_id:
                self.reserved[task_id] = node_id
                self._agenda.renew_reservations()

    def leave_node(self, info: NodeInfo) -> None:
        """Take the placeholders off a node that is being removed."""
        for task in list(filter(is_placeholder, info.tasks.values())):
            if is_reservation(task):
                self._agenda.renew_reservations()
            self._take(task.id)

    def update_nodes(self) -> None:
        """Add all missing placeholders to their nodes."""
        for task_id in self.kept:
            self.restore_kept(task_id)
        lifted, self._lifted = self._lifted, {}
        for task_id in self.reserved if self._agenda.must_renew else lifted:
            info = self._nodes.get(self.reserved[task_id])
            if info is not None and RESERVED + task_id not in self._placeholders:
                empty = NodeInfo(info.index, info.node, info.class_id)
                self._put(lifted.get(task_id) or reservation_for(self.owners[task_id], empty))

    # Kept room

    def keeper_of(self, task: Task) -> Task | None:
        """Return the task for which a placeholder or a stopping task keeps its room, if any."""
        if task.state is TaskState.PENDING:
            owner = task.replaces if task.id.startswith(KEPT) else ""
        else:
            owner = self._successors.get(task.id, "")
        return self.owners.get(owner)

    def holders_of_kept_room(self, service_id: str) -> dict[str, Task]:
        """Return the placeholders and predecessors that keep room for a service, by id."""
        holders = {}
        for task_id, room in self.kept.items():
            if self.owners[task_id].service_id == service_id and room.node_id in self._nodes:
                holder = self._placeholders.get(KEPT + task_id) or self._placed.get(room.task_id)
                if holder is not None:
                    holders[holder.id] = holder
        return holders

    def is_leaving(self, task: Task) -> bool:
        """Return whether a task on a node is about to give its room to any waiting task."""
        if task.desired_state <= TaskState.COMPLETE or is_reservation(task):
            return False
        keeper = self.keeper_of(task)
        if keeper is None:
            return True
        reservation = self._placeholders.get(RESERVED + keeper.id)
        # If the successor has a reservation on the same node, that reservation holds the room, and
        # this task no longer needs to.
        return reservation is not None and reservation.node_id == task.node_id

    def lift_kept(self, task_id: str) -> bool:
        """Free a task's kept room for its own placement; False if it is not free yet."""
        return self._take(KEPT + task_id) is not None

    def restore_kept(self, task_id: str) -> None:
        """Set a task's kept room aside, unless its predecessor still holds it."""
        room = self.kept[task_id]
        is_held = room.task_id in self._placed or KEPT + task_id in self._placeholders
        if not is_held and room.node_id in self._nodes:
            self._put(_kept_for(self.owners[task_id], room))

    # Reservations

    def placeholder_for(self, task: Task, node: NodeInfo) -> Task:
        """Return the result of :func:`reservation_for`, reusing the task's lifted placeholder if it
        is equivalent."""
        lifted = self._lifted.get(task.id)
        is_same = lifted is not None and lifted.node_id == node.id and lifted.spec is task.spec
        needs_units = task.spec.resources.reservations.generic
        if lifted and is_same and lifted.endpoint is task.endpoint and not needs_units:
            return lifted
        return reservation_for(task, node)

    def reserve(self, placeholder: Task) -> None:
        """Make or renew the reservation of a task."""
        self.cancel(placeholder.replaces)
        self.reserved[placeholder.replaces] = placeholder.node_id
        self._put(placeholder)

    def cancel(self, task_id: str) -> None:
        """Cancel the reservation of a task."""
        self.reserved.pop(task_id, None)
        self._lifted.pop(task_id, None)
        self._take(RESERVED + task_id)

    def placeholders_of(self, service_id: str) -> list[Task]:
        """Return the placeholders of a service that are on their nodes."""
        return [task for task in self._placeholders.values() if task.service_id == service_id]

    def is_in_force(self, task_id: str) -> bool:
        """Return whether a task has a reservation that is not lifted."""
        return RESERVED + task_id in self._placeholders

    def lift(self, task_ids: Iterable[str]) -> list[Task]:
        """Lift the reservations of these tasks until they are renewed; return the owners."""
        owners = [self.owners[task_id] for task_id in task_ids if task_id in self.reserved]
        for owner in owners:
            if (placeholder := self._take(RESERVED + owner.id)) is not None:
                self._lifted[owner.id] = placeholder
        return owners

    def _put(self, placeholder: Task) -> None:
        info = self._nodes[placeholder.node_id]
        self._placeholders[placeholder.id] = placeholder
        info.add(placeholder)
        self._touch(info, False)

    def _take(self, placeholder_id: str) -> Task | None:
        placeholder = self._placeholders.pop(placeholder_id, None)
        if placeholder is not None:
            info = self._nodes[placeholder.node_id]
            info.remove(placeholder)
            self._touch(info, True)
        return placeholder

    def _touch_id(self, node_id: str, is_freed: bool) -> None:
        if (info := self._nodes.get(node_id)) is not None:
            self._touch(info, is_freed)
