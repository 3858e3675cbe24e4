"""Returns tasks to the room that their slots have kept, unless a better node is free.

A slot keeps its room while one task ends and the next one waits, so that a restart or an update
cannot lose it to the queue. :mod:`~pyswarm.scheduler.tracking.reservations` records that room.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from itertools import islice

from pyswarm.model.encoding.format_gates import KEPT_ROOM_FORMAT
from pyswarm.model.objects import KeptRoom, Task
from pyswarm.model.replace import replace
from pyswarm.model.states import TaskOrigin, TaskState
from pyswarm.scheduler.base.steps import COPY_WORK, Steps
from pyswarm.scheduler.matching.group import TaskGroup
from pyswarm.scheduler.matching.node import NodeInfo, is_invalid_node, queued_on, without
from pyswarm.scheduler.matching.reservation import (
    KEPT,
    Holder,
    is_queued,
    is_set_aside,
    is_stopping,
    task_of,
)
from pyswarm.scheduler.matching.shape import FITS, Needs, Shape, generic_needs, needs_of
from pyswarm.scheduler.placing.answers import SharedAnswers
from pyswarm.scheduler.placing.placement import MESSAGE_ASSIGNED, NO_LIMIT, Decision, GroupPlacement
from pyswarm.scheduler.placing.preemption import Preemption
from pyswarm.scheduler.placing.rewrites import Rewrites
from pyswarm.scheduler.tracking.reservations import room_of
from pyswarm.scheduler.tracking.state import ClusterState


class KeptRooms:
    """The part of a turn that uses kept room, or gives it up."""

    def __init__(
        self,
        state: ClusterState,
        placement: GroupPlacement,
        answers: SharedAnswers,
        rewrites: Rewrites,
    ) -> None:
        self._state, self._agenda, self._plugins = state, state.agenda, state.plugins
        self._placement, self._answers, self._rewrites = placement, answers, rewrites

    def place_returning(
        self, group: TaskGroup, decisions: list[Decision], limit: int
    ) -> Steps[None]:
        """Place the tasks of a group whose predecessors have ended."""
        keepers = yield from self.keepers(group, decisions, limit)
        lifted = (task for task in keepers if self._state.reservations.lift_kept(task.id))
        if returning := list(islice(lifted, max(0, limit - len(decisions)))):
            yield from self._placement.place(group, returning, decisions)
            self.place_on_kept_nodes(group, returning, decisions)
            self.restore(returning, decisions)

    def keepers(
        self, group: TaskGroup, decisions: list[Decision], limit: int = NO_LIMIT
    ) -> Steps[list[Task]]:
        """Return the tasks of a group that keep room. Room that a task cannot use is released, up
        to ``limit`` decisions."""
        kept = self._state.reservations.kept
        tasks = [task for task in group.in_order().values() if task.id in kept]
        leaving = (yield from self._leaving_sick_nodes(group, tasks)) if self._state.sick else ()
        keepers = []
        for task in tasks:
            if task.id not in leaving and (yield from self.may_keep(group, task)):
                keepers.append(task)
            elif len(decisions) < limit:
                self.give_up(task, decisions)
        return keepers

    def _leaving_sick_nodes(self, group: TaskGroup, keepers: list[Task]) -> Steps[Collection[str]]:
        """Return the ids of the tasks that preempt instead of returning to a sick node."""
        state = self._state
        on_sick_nodes = [
            task
            for task in keepers
            if (info := state.by_id.get(state.reservations.kept[task.id].node_id))
            and state.fit.would_leave(task, info)
            and info.id not in task.avoided_nodes  # it is not about to return there
        ]
        search = Preemption(state, self._answers, group.policy.priority)
        found = yield from search.try_healthy_nodes(group, on_sick_nodes)
        return found if search.victims else ()

    def may_keep(self, group: TaskGroup, task: Task) -> Steps[bool]:
        """Return whether a slot keeps its room. The slot loses the room if it must move to another
        node, or a custom filter rejects its node. If no node admits it during an update, it keeps
        the room for the rollback."""
        state, shape = self._state, group.shape
        full = state.full_labels(group, is_lasting=True) if group.policy.max_replicas_per else ()
        if task.avoided_nodes:  # it returns if no other node has room
            shape = state.shapes.of(replace(task, tally=None))

        def is_admitted(info: NodeInfo) -> bool:
            is_full = any(info.labels.get(label, "") == value for label, value in full)
            return not is_full and shape.class_fit(info) == FITS and shape.named(info)

        info = state.by_id.get(state.reservations.kept[task.id].node_id)
        if info is None or is_invalid_node(info.node):
            return False
        if is_admitted(info):
            if self._filters_accept(info, group, task):
                return True
            if task.origin is not TaskOrigin.UPDATED:
                return False
        settings = state.settings
        is_updating = task.origin is TaskOrigin.UPDATED or task.service_id in settings.updating
        if not is_updating and settings.format >= KEPT_ROOM_FORMAT:
            return False
        for other in filter(is_admitted, state.by_id.values()):
            if self._filters_accept(other, group, task):
                return False
            yield COPY_WORK + len(other.tasks)
        return True

    def _filters_accept(self, info: NodeInfo, group: TaskGroup, task: Task) -> bool:
        """Return whether the custom filters accept a node once the slot's earlier task is gone. A
        rejection does not count if it is only due to tasks that are starting or stopping there."""
        state, plugins = self._state, self._plugins
        if not plugins.filters:
            return True
        own = (state.reservations.kept[task.id].task_id, KEPT + task.id)

        def is_gone(holder: Holder) -> bool:
            return holder.id in own or is_set_aside(holder) or is_stopping(holder)

        def is_unsettled(holder: Holder) -> bool:
            return is_gone(holder) or task_of(holder).state < TaskState.RUNNING

        group.counts = state.counts_without(group.service_id, own)
        versions = (without(info, is_left_out) for is_left_out in (is_gone, is_unsettled))
        is_accepted = any(plugins.refusing_filter(one, group) is None for one in versions)
        group.counts = state.counts_of(group.service_id)
        return is_accepted or plugins.has_read_more()

    def place_on_kept_nodes(
        self, group: TaskGroup, returning: Sequence[Task], decisions: list[Decision]
    ) -> None:
        """Place tasks in their kept room even if the reservations of other tasks overlap it."""
        state = self._state
        unplaced = [task for task in returning if task.id in group.tasks and fits_kept_room(task)]
        if not unplaced or not state.reservations.reserved or self._plugins.has_read_more():
            return
        for task in returning:
            info = state.by_id[state.reservations.kept[task.id].node_id]
            group.counts = state.counts_of(group.service_id)
            if state.fit.would_leave(task, info) and state.fit.rejected_by(info, group) is None:
                continue  # the task has passed over this node, and waits for a healthy one
            info = without(info, is_queued)
            if unplaced and state.fit.rejected_by(info, group) is None:
                self._placement.assign(
                    unplaced.pop(0), info, group.shape, MESSAGE_ASSIGNED, decisions
                )
        if not group.tasks:
            state.waiting.close(group)

    def restore(self, tasks: Iterable[Task], decisions: list[Decision]) -> None:
        """Set the kept room aside again for each task that still waits, if it is still free."""
        state = self._state
        for task in tasks:
            if task.id in state.tasks:
                continue
            room = state.reservations.kept[task.id]
            if _shape_of(room).fits(without(state.by_id[room.node_id], is_queued)):
                state.reservations.restore_kept(task.id)
            else:
                self.give_up(task, decisions)

    def give_up(self, task: Task, decisions: list[Decision]) -> None:
        self._rewrites.rewrite(task, decisions, kept_room=None)
        self._agenda.restart_pass()
        # The pass ends here, possibly before it has renewed every reservation.
        if self._state.reservations.reserved:
            self._agenda.renew_reservations()

    def release(self, decisions: Sequence[Decision]) -> None:
        """Release the room that was set aside for the tasks that these decisions place."""
        state = self._state
        reservations = state.reservations
        placed = [
            decision.new
            for decision in decisions
            if decision.placed and decision.new.id in reservations.owners
        ]
        for task in placed:
            room = reservations.kept.get(task.id)
            if (
                room is not None
                and (self._agenda.pending or state.waiting.preassigned)
                and not _is_used_up(room, task)
            ):
                self._agenda.restart_pass()
            reservations.forget(task.id)
        for task in (one.new for one in decisions if one.placed and one.new.assigned_generic):
            if any(one.assigned_generic for one in queued_on(state.by_id[task.node_id])):
                self._agenda.renew_reservations()  # their owners may inherit from this task


def _shape_of(room: KeptRoom) -> Shape:
    """Return the shape of a task that needs exactly this room."""
    reserved = room.reservations
    ports = tuple((port.protocol.value, port.published_port) for port in room.ports)
    return Shape(
        Needs(
            nano_cpus=reserved.nano_cpus,
            memory_bytes=reserved.memory_bytes,
            generic=generic_needs(reserved.generic),
            ports=ports,
        )
    )


def _is_used_up(kept: KeptRoom, placed: Task) -> bool:
    """Return whether a task holds all the room that its slot had kept."""
    held = room_of(placed) if kept.node_id == placed.node_id else None
    return held is not None and (kept.reservations, kept.ports) == (held.reservations, held.ports)


def fits_kept_room(task: Task) -> bool:
    """Return whether a task needs no more than the room that its slot has kept."""
    room = task.kept_room
    return room is not None and needs_of(task, {}).fits_room_of(_shape_of(room).needs)
