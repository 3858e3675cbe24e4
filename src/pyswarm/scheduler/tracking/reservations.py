"""Room that is set aside for waiting tasks. There are two kinds, both stored in the tasks.

*Kept room* (``Task.kept_room``) is what a slot's earlier task held. It stays with the slot until
its successor has a node, and only a higher priority can take it.

A *reservation* (``Task.reserved_on``) is room that a waiting task gets once other tasks have ended.
It keeps out only the tasks that come later in the queue. So before an earlier task is served, the
reservations are *lifted* (taken off their nodes), and each *owner* (the waiting task) renews its
reservation when its turn comes.

On a node, either kind is a ``Reservation``, which takes resources and host ports. Filters and
rankings see only what is left.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial

import attrs

from pyswarm.model.objects import Endpoint, KeptRoom, Task
from pyswarm.model.states import PublishMode, TaskState
from pyswarm.scheduler.matching.group import Turn
from pyswarm.scheduler.matching.node import NodeInfo, host_ports, queued_on, without
from pyswarm.scheduler.matching.reservation import (
    KEPT,
    RESERVED,
    Holder,
    Reservation,
    is_stopping,
    resources_of,
)
from pyswarm.scheduler.tracking.agenda import Agenda
from pyswarm.scheduler.tracking.inheritance import less_inherited


def holds_room(task: Holder) -> bool:
    """Return whether an assigned task holds resources or host ports."""
    reserved = resources_of(task)
    has_resources = reserved.nano_cpus or reserved.memory_bytes or task.assigned_generic
    return bool(has_resources or host_ports(task))


def room_of(task: Task, *, may_be_empty: bool = False) -> KeptRoom | None:
    """Return the resources and host ports that an assigned task holds, or None if it holds none.
    Under custom filters even an empty room matters, since it holds the slot's place in a limit."""
    if not (holds_room(task) or (may_be_empty and task.node_id)):
        return None
    reserved = task.spec.resources.reservations
    published = task.endpoint.ports if task.endpoint is not None else ()
    ports = tuple(p for p in published if p.publish_mode is PublishMode.HOST and p.published_port)
    return KeptRoom(task.id, task.node_id, reserved, task.assigned_generic, ports)


def reservation_for(task: Task, node: NodeInfo) -> Reservation:
    """Return the reservation for a task on ``node``. The node must be passed without the tasks that
    are expected to end."""
    needs = task.spec.resources.reservations.generic
    units = node.claim(needs) if node.has(needs) else ()
    return Reservation(task, node.id, task.spec.resources.reservations, units, task.endpoint)


def _rebuilt(task: Task, info: NodeInfo) -> Reservation:
    """Return a stored reservation. Its devices are not stored, so it takes unreserved ones,
    and if possible those that are free or whose tasks will end."""
    node = NodeInfo(info.index, info.node, info.class_id)
    if needs := task.spec.resources.reservations.generic:
        later = without(info, lambda t: isinstance(t, Task) and t.desired_state > TaskState.RUNNING)
        if later.has(needs):
            return reservation_for(task, later)
        for other in queued_on(info):
            node._put(other)
    return reservation_for(task, node)


@attrs.define(eq=False, repr=False)
class Reservations:
    """The tasks that have room set aside, and their reservations on the nodes.

    ``touch(node, is_freed)`` is called for every node on which that room changes.
    ``may_end(owner, task)`` says whether a reservation's owner may be waiting for a task.
    ``moved(reservation, node)`` is called when one is put on a node, and with None when it leaves.
    """

    _nodes: Mapping[str, NodeInfo]
    _placed: Mapping[str, Task]
    _agenda: Agenda
    _touch: Callable[[NodeInfo, bool], None]
    _may_end: Callable[[Task, Task], bool]
    _moved: Callable[[Reservation, NodeInfo | None], None]
    _turn_of: Callable[[Task], Turn]
    owners: dict[str, Task] = attrs.Factory(dict)
    """All tasks that keep room or have a reservation, by id."""
    kept: dict[str, KeptRoom] = attrs.Factory(dict)  # by the id of the owner
    reserved: dict[str, str] = attrs.Factory(dict)  # node ids, by the id of the owner
    _successors: dict[str, str] = attrs.Factory(dict)  # owners, by the task whose room they keep
    in_force: dict[str, Reservation] = attrs.Factory(dict)  # on their nodes, by their own ids
    lifted: dict[str, Reservation] = attrs.Factory(dict)  # by the id of the owner
    queued: dict[str, dict[str, Reservation]] = attrs.Factory(dict)
    """The part of `in_force` that is not kept room, by service id."""
    tentative: dict[str, Reservation] = attrs.Factory(dict)  # a part of `in_force`
    dependent: dict[str, Reservation] = attrs.Factory(dict)  # the part that needs neighbours

    # Changes of tasks and nodes

    def note(self, task: Task, *, may_be_empty: bool = False) -> None:
        """Update the kept room and the reservation of a task from its latest version."""
        room, node_id = None, ""
        if task.state <= TaskState.PENDING and task.desired_state <= TaskState.COMPLETE:
            room, node_id = task.kept_room, task.reserved_on
        elif task.state > TaskState.RUNNING and task.desired_state is TaskState.READY:
            # The ended task gets a successor only after its restart delay.
            room = room_of(task, may_be_empty=may_be_empty)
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
                info, holder = self._nodes.get(room.node_id), self._placed.get(room.task_id)
                if info and holder and is_stopping(holder) and queued_on(info):
                    self._agenda.renew_reservations()  # they may have counted on this room
        if node_id != self.reserved.get(task_id, ""):
            self.cancel(task_id)
            if node_id:
                self.reserved[task_id] = node_id
                self._agenda.renew_reservations()

    def leave_node(self, info: NodeInfo) -> None:
        """Take the reservations off a node that is being removed."""
        if queued_on(info):
            self._agenda.renew_reservations()
        for id in list(info._reservations):
            self._take(id)

    def update_nodes(self) -> None:
        """Add all missing reservations to their nodes."""
        for task_id in self.kept:
            self.restore_kept(task_id)
        lifted, self.lifted = self.lifted, {}
        ids = self.reserved if self._agenda.must_renew else lifted
        missing = (self.owners[id] for id in ids if not self.is_in_force(id))
        for task in sorted(missing, key=self._turn_of):  # the order decides who gets which device
            if (info := self._nodes.get(self.reserved[task.id])) is not None:
                self._put(lifted.get(task.id) or _rebuilt(task, info))

    # Kept room

    def keeper_of(self, holder: Holder) -> Task | None:
        """Return the task for which a reservation or a stopping task keeps its room, if any."""
        if isinstance(holder, Reservation):
            return self.owners.get(holder.owner.id) if holder.is_kept else None
        return self.owners.get(self._successors.get(holder.id, ""))

    def holders_of_kept_room(self, service_id: str) -> dict[str, Holder]:
        """Return the reservations and predecessors that keep room for a service, by id."""
        found = {}
        for task_id, room in self.kept.items():
            if self.owners[task_id].service_id == service_id and room.node_id in self._nodes:
                holder = self.in_force.get(KEPT + task_id) or self._placed.get(room.task_id)
                if holder is not None:
                    found[holder.id] = holder
        return found

    def is_leaving(self, task: Holder) -> bool:
        """Return whether a task on a node is about to give its room to any waiting task."""
        if (
            not task.is_kept
            if isinstance(task, Reservation)
            else task.desired_state <= TaskState.COMPLETE
        ):
            return False
        keeper = self.keeper_of(task)
        if keeper is None:
            return True
        reservation = self.in_force.get(RESERVED + keeper.id)
        # If the successor has a reservation on the same node, that reservation holds the room, and
        # this task no longer needs to.
        return reservation is not None and reservation.node_id == task.node_id

    def will_return(self, holder: Holder) -> bool:
        """Return whether kept room or a stopping task is all that its slot has on any node."""
        keeper = self.keeper_of(holder)
        return not (keeper is None or keeper.id in self._placed or self.is_in_force(keeper.id))

    def lift_kept(self, task_id: str) -> bool:
        """Free a task's kept room for its own placement; False if it is not free yet."""
        return self._take(KEPT + task_id) is not None

    def restore_kept(self, task_id: str) -> None:
        """Set a task's kept room aside, unless its predecessor still holds it."""
        room = self.kept[task_id]
        is_held = room.task_id in self._placed or KEPT + task_id in self.in_force
        if not is_held and room.node_id in self._nodes:
            held = room.reservations, room.assigned_generic, Endpoint(ports=room.ports)
            self._put(Reservation(self.owners[task_id], room.node_id, *held, is_kept=True))

    # Reservations

    def reserve(self, reservation: Reservation) -> None:
        """Make or renew the reservation of a task."""
        self.cancel(reservation.owner.id)
        self.reserved[reservation.owner.id] = reservation.node_id
        self._put(reservation)

    def cancel(self, task_id: str) -> None:
        """Cancel the reservation of a task."""
        self.reserved.pop(task_id, None)
        self.lifted.pop(task_id, None)
        self._take(RESERVED + task_id)

    def is_in_force(self, task_id: str) -> bool:
        """Return whether a task has a reservation that is not lifted."""
        return RESERVED + task_id in self.in_force

    def is_imminent(self, task_id: str) -> bool:
        """Return whether a task has a reservation that waits only for stopping tasks."""
        reservation = self.in_force.get(RESERVED + task_id)
        return reservation is not None and reservation.is_imminent

    def lift(self, task_ids: Iterable[str]) -> list[Task]:
        """Lift the reservations of these tasks until they are renewed; return the owners."""
        owners = [self.owners[task_id] for task_id in task_ids if task_id in self.reserved]
        for owner in owners:
            if (reservation := self._take(RESERVED + owner.id)) is not None:
                self.lifted[owner.id] = reservation
        return owners

    def _put(self, reservation: Reservation) -> None:
        info = self._nodes[reservation.node_id]
        if not reservation.is_kept and (reservation.assigned_generic or reservation.endpoint):
            may_end = partial(self._may_end, reservation.owner)
            reservation = less_inherited(reservation, info, may_end)
        self.install(reservation)

    def install(self, reservation: Reservation) -> None:
        """Put a reservation on its node as it is."""
        info = self._nodes[reservation.node_id]
        self.in_force[reservation.id] = reservation
        self._moved(reservation, info)
        if not reservation.is_kept:
            self.queued.setdefault(reservation.service_id, {})[reservation.id] = reservation
        if reservation.is_tentative:
            self.tentative[reservation.id] = reservation
        for node_id in reservation.neighbours.values():
            self.dependent[reservation.id] = reservation
            self._touch_id(node_id, False)
        info._put(reservation)
        self._touch(info, False)

    def _take(self, reservation_id: str) -> Reservation | None:
        reservation = self.in_force.pop(reservation_id, None)
        if reservation is not None:
            info = self._nodes[reservation.node_id]
            info._take(reservation)
            self._moved(reservation, None)
            queued = self.queued.get(reservation.service_id, {})
            if queued.pop(reservation_id, None) and not queued:
                del self.queued[reservation.service_id]
            self.tentative.pop(reservation_id, None)
            for node_id in reservation.neighbours.values():
                self.dependent.pop(reservation_id, None)
                self._touch_id(node_id, True)
            self._touch(info, True)
        return reservation

    def _touch_id(self, node_id: str, is_freed: bool) -> None:
        if (info := self._nodes.get(node_id)) is not None:
            self._touch(info, is_freed)
