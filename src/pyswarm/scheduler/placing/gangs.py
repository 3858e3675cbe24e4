"""Serves the turn of a gang: all its waiting tasks get nodes, or none does.

A gang is placed tentatively, and the placement is undone unless all its tasks fit. A gang that has
lost a member and cannot replace it stops, because its other members would hold their room in vain.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from pyswarm.model.objects import Task
from pyswarm.model.settings.policies import Policy
from pyswarm.model.states import TaskOrigin
from pyswarm.scheduler.base.steps import Steps
from pyswarm.scheduler.matching.group import TaskGroup, is_planned_successor
from pyswarm.scheduler.matching.node import without
from pyswarm.scheduler.matching.reservation import Holder, is_set_aside
from pyswarm.scheduler.matching.shape import is_stricter
from pyswarm.scheduler.placing.kept_rooms import KeptRooms
from pyswarm.scheduler.placing.placement import MESSAGE_ASSIGNED, NO_LIMIT, Decision, GroupPlacement
from pyswarm.scheduler.placing.reserving import Reserving
from pyswarm.scheduler.placing.rewrites import Rewrites
from pyswarm.scheduler.tracking.state import ClusterState

MESSAGE_GANG_STOPPED = "the rest of its gang has no room"


class Gangs:
    """The part of the scheduler that places, completes and stops gangs."""

    def __init__(
        self,
        state: ClusterState,
        placement: GroupPlacement,
        rewrites: Rewrites,
        kept_rooms: KeptRooms,
        reserving: Reserving,
    ) -> None:
        self._state, self._agenda, self._plugins = state, state.agenda, state.plugins
        self._placement, self._rewrites = placement, rewrites
        self._kept_rooms, self._reserving = kept_rooms, reserving

    def serve(self, service_id: str, decisions: list[Decision]) -> Steps[None]:
        """Place all waiting tasks of a service, or none. A gang that cannot be completed stops."""
        state = self._state
        size = state.settings.policy(service_id).gang_size
        members = state.active_tasks_of(service_id)
        groups = state.waiting.groups_of(service_id)
        waiting = [task for group in groups for task in group.tasks.values()]
        # A large gang's tasks are created over several commits, and the first must not start alone.
        lacks_tasks = len(members) + len(waiting) < size
        if lacks_tasks or any(map(self._agenda.is_postponed, groups)):
            self._reserving.record(groups, {}, decisions)
        elif (yield from self._try_gang(groups, decisions)):
            return
        elif not self._plugins.has_read_more():
            groups = state.waiting.groups_of(service_id)  # the trial has formed them again
            with self._reserving.overtaking(groups, decisions) as has_more_room:
                if has_more_room and (yield from self._try_gang(groups, decisions)):
                    return
                yield from self._reserve_for_gang(service_id, members, decisions)
        for group in state.waiting.groups_of(service_id):
            state.keep_pending(group)

    def _reserve_for_gang(
        self, service_id: str, members: Sequence[Task], decisions: list[Decision]
    ) -> Steps[None]:
        state, size = self._state, self._state.settings.policy(service_id).gang_size
        groups = state.waiting.groups_of(service_id)  # the trial may have given up kept room
        if state.settings.policy(service_id).is_sticky:  # slots that are bound to a node go first
            groups.sort(key=lambda group: -len(group.shape.node_constraints))
        waiting = [task for group in groups for task in group.tasks.values()]
        will_fit = yield from self._reserving.set_room_aside(groups, decisions, NO_LIMIT)
        if len(groups) > 1 and self._try_reserved_nodes(groups, decisions):
            return
        is_incomplete = len(members) < (size or NO_LIMIT)
        may_stay = self._is_stuck_update(members, waiting) or _is_within_budget(
            state.settings.policy(service_id), members, waiting
        )
        # For example, a gang of four has lost a node, and no other node has room for that member.
        if is_incomplete and not will_fit and not may_stay:
            self._rewrites.stop(members, MESSAGE_GANG_STOPPED, decisions)
            for task in waiting if members and state.may_evict else ():
                if task.id in state.reservations.kept:
                    self._kept_rooms.give_up(task, decisions)

    def _is_stuck_update(self, members: Sequence[Task], waiting: Sequence[Task]) -> bool:
        """Return whether a gang may be incomplete only because its new spec finds no room, so that
        a rollback could complete it. A start-first update stops no member for a waiting task, so
        such a task in an empty slot stands for a member that was lost."""
        state = self._state
        slots = {member.slot: None for member in members}
        one_per_spec = {member.spec_version: member for member in members}.values()

        def is_of_update(task: Task) -> bool:
            return task.origin is TaskOrigin.UPDATED and bool(task.replaces or task.slot in slots)

        def may_need_more(task: Task, member: Task) -> bool:
            if state.filters:  # a custom filter can read any part of the spec
                return task.spec != member.spec
            return is_stricter(task, member, state.shapes.drivers)

        return all(
            (is_of_update(task) or task.kept_room is not None)
            and any(may_need_more(task, member) for member in one_per_spec)
            for task in waiting
        )

    def _try_gang(self, groups: Sequence[TaskGroup], decisions: list[Decision]) -> Steps[bool]:
        """Place all tasks of these groups and return True, or leave them all waiting."""
        reservations, preassigned_due = self._state.reservations, dict(self._agenda.preassigned_due)
        returning: dict[TaskGroup, list[Task]] = {}
        for group in groups:
            keepers = yield from self._kept_rooms.keepers(group, decisions)
            returning[group] = [task for task in keepers if reservations.lift_kept(task.id)]
        trial: list[Decision] = []
        for group in groups:
            yield from self._placement.place(group, list(group.in_order().values()), trial)
            self._kept_rooms.place_on_kept_nodes(group, returning[group], trial)
        if self._keep_or_undo(groups, trial, decisions):
            return True
        self._agenda.reset_preassigned(preassigned_due)
        self._kept_rooms.restore(chain.from_iterable(returning.values()), decisions)
        return False

    def _try_reserved_nodes(self, groups: Sequence[TaskGroup], decisions: list[Decision]) -> bool:
        """Place all tasks of a gang on the nodes that they have reserved, or none of them.

        If the tasks differ, giving each its best node can fail although another arrangement fits.
        The gang would then hold its reservations for ever, with nothing left to wait for.
        """
        state = self._state
        reservations, preassigned_due = state.reservations, dict(self._agenda.preassigned_due)
        waiting = [(group, task) for group in groups for task in group.in_order().values()]
        if not all(reservations.is_in_force(task.id) for _, task in waiting):
            return False
        service_id, trial = groups[0].service_id, list[Decision]()

        def is_own(task: Holder) -> bool:
            return is_set_aside(task) and task.service_id == service_id

        for group, task in waiting:
            info = without(state.by_id[reservations.reserved[task.id]], is_own)
            group.counts = state.counts_of(service_id)
            state.note_full_labels(group)
            if state.fit.rejected_by(info, group) is not None:
                break
            self._placement.assign(task, info, group.shape, MESSAGE_ASSIGNED, trial)
            if not group.tasks:
                state.waiting.close(group)
        if self._keep_or_undo(groups, trial, decisions):
            return True
        self._agenda.reset_preassigned(preassigned_due)
        return False

    def _keep_or_undo(
        self, groups: Sequence[TaskGroup], trial: list[Decision], decisions: list[Decision]
    ) -> bool:
        """Accept the tentative placements of a gang if they are complete, and else undo them."""
        state = self._state
        if not any(group.tasks for group in groups):
            decisions += trial
            self._kept_rooms.release(trial)
            return True
        for old, _ in trial:
            state.untrack(state.tasks[old.id])
            state.waiting.add_to_group(old)
        return False


def _is_within_budget(policy: Policy, members: Sequence[Task], waiting: Sequence[Task]) -> bool:
    """Return whether a gang lacks only members that an update or a move has stopped within its
    budget. Their successors had room then, and have lost it, as when that node is drained too."""
    slots = {member.slot: None for member in members}
    if (
        policy.budget is None
        or not policy.gang_size - len(slots) <= policy.budget[0] < policy.gang_size
    ):
        return False
    return all(is_planned_successor(task) for task in waiting if task.slot not in slots)
