"""Serves one service's turn in the queue: its tasks get nodes, or room is set aside for them.

Tasks first return to the room that their slots have kept (see
:mod:`~pyswarm.scheduler.tracking.reservations`), unless a better node is free. Tasks that find no
node reserve the room of stopping tasks and of preempted tasks
(:mod:`~pyswarm.scheduler.placing.preemption`), or else room that becomes free later
(:mod:`~pyswarm.scheduler.placing.backfill`). A gang is placed tentatively, and the placement is
undone unless all its tasks fit.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, groupby, islice, takewhile
from math import inf
from typing import NamedTuple

from pyswarm.model.draining import is_graceful
from pyswarm.model.objects import KeptRoom, Task
from pyswarm.model.policies import Policy
from pyswarm.model.replace import replace
from pyswarm.model.states import TaskOrigin, TaskState
from pyswarm.scheduler.base.steps import Steps
from pyswarm.scheduler.matching.group import (
    TaskGroup,
    Turn,
    is_job,
    queue_time,
    succeeds_stopped_task,
)
from pyswarm.scheduler.matching.node import NodeInfo, is_invalid_node, is_up, queued_on, without
from pyswarm.scheduler.matching.reservation import (
    KEPT,
    Holder,
    Reservation,
    is_queued,
    is_set_aside,
)
from pyswarm.scheduler.matching.shape import (
    FITS,
    Needs,
    Shape,
    generic_needs,
    is_stricter,
    needs_of,
)
from pyswarm.scheduler.placing.answers import SharedAnswers, search_work
from pyswarm.scheduler.placing.backfill import NEVER, Backfill
from pyswarm.scheduler.placing.placement import MESSAGE_ASSIGNED, NO_LIMIT, Decision, GroupPlacement
from pyswarm.scheduler.placing.preemption import Preemption, Waiting, first_group
from pyswarm.scheduler.tracking.reservations import room_of
from pyswarm.scheduler.tracking.state import ClusterState

MESSAGE_CONFIRMED = "scheduler confirmed task can run on preassigned node"
MESSAGE_GANG_STOPPED = "the rest of its gang has no room"
SUCCESSORS_MAX = 16  # each one that a preemption considers is tried on every node


class Refusal(NamedTuple):
    """A task that has found neither a node nor a reservation."""

    needs: Needs
    created_at: float
    freed_end: int  # the end of the change log `freed` at that moment


class Contention:
    """The part of the scheduler that serves one group, gang or preassigned task.

    ``unpark(group)`` adds parked tasks to a pending group, and returns whether there were any.
    """

    def __init__(
        self,
        state: ClusterState,
        placement: GroupPlacement,
        answers: SharedAnswers,
        unpark: Callable[[TaskGroup], bool],
    ) -> None:
        self._state, self._agenda, self._plugins = state, state.agenda, state.plugins
        self._placement, self._unpark = placement, unpark
        self.answers: SharedAnswers = answers
        self.has_rewritten: bool = False  # whether a task may be in more than one decision
        # An upper bound for the queue position of any task that has a reservation.
        self.last_reserved: Turn | None = None
        self.first_jobs: dict[tuple[Needs, int], str] = {}
        """For each shape and priority, the id of the only waiting job task with a reservation."""
        self._refused: dict[tuple[Shape | Needs, int, bool], Refusal] = {}
        """The latest refusal by shape and priority, for jobs and services separately. If it also
        holds for larger tasks, it has a second entry under the shape's unsized needs."""
        self.lowest_placed: int | None = None  # the lowest priority on any node, computed lazily
        self._highest_evicted = -inf  # the highest priority among the victims of this call
        self._evicted: list[Task] = []  # the first of those victims
        self._has_given_way = False  # whether a task has left its victims to their successors

    def begin_call(self) -> None:
        """Forget what is valid only within one call of ``schedule``."""
        self._refused.clear()
        self._highest_evicted = -inf

    def end_call(self) -> None:
        """Have a task that gave way served again, since the successors may never be reported."""
        if self._has_given_way:
            self._agenda.retry_all()
        self._evicted, self._has_given_way = [], False

    # Groups

    def serve_group(
        self, group: TaskGroup, rival: Turn | None, decisions: list[Decision], limit: int
    ) -> Steps[None]:
        """Serve the tasks of a group that are ahead of ``rival``, the next group's turn in the
        queue."""
        if group.policy.is_gang:
            yield from self._serve_gang(group.service_id, decisions)
            return
        if self._agenda.is_postponed(group):
            self._record_reservations([group], {}, decisions)
            self._state.keep_pending(group)
            return
        yield from self._place_group(group, rival, decisions, limit)
        if not self._has_no_node(group):
            return
        if not self._state.reservations.tentative:  # a shortcut, which long queues of jobs take
            yield from self._set_room_aside([group], decisions, limit)
            return
        with self._overtaking([group], decisions) as has_more_room:
            if has_more_room:
                self._agenda.add(group)
                yield from self._place_group(group, rival, decisions, limit)
            if self._has_no_node(group):
                yield from self._set_room_aside([group], decisions, limit)

    def _has_no_node(self, group: TaskGroup) -> bool:
        is_pending = group.key in self._state.waiting.groups and group.key not in self._agenda.due
        return is_pending and not self._plugins.has_read_more()

    @contextmanager
    def _overtaking(self, groups: Sequence[TaskGroup], decisions: list[Decision]) -> Iterator[bool]:
        """Lift the tentative reservations that may hold back a service that has run, for the
        duration of the block. Yield whether there are any."""
        state, reservations, first = self._state, self._state.reservations, groups[0]
        if not reservations.tentative or not any(map(state.has_run, groups)):
            yield False
            return
        search = Backfill(state, first.policy.priority, NEVER, first.service_id)
        others = {
            id: one
            for id, one in reservations.tentative.items()
            if one.service_id != first.service_id
        }

        def is_obstacle(reservation: Reservation) -> bool:
            if first.task.node_id not in ("", reservation.node_id):
                return False
            info = state.by_id[reservation.node_id]
            state.work += search_work(info)
            trial = without(info, lambda one: one.id in others or one.id in own)
            return any(search.may_fit(trial, group.shape) for group in groups)

        own = self._taken_over_by(task for group in groups for task in group.tasks.values())
        lifted, start = list(filter(is_obstacle, others.values())), len(decisions)
        reservations.lift(one.owner.id for one in lifted)
        yield bool(lifted)
        for reservation in lifted:
            reservations.reserve(reservation)
        if lifted and any(decision.placed for decision in decisions[start:]):
            self._agenda.renew_reservations()
            self._agenda.restart_pass()

    def _place_group(
        self, group: TaskGroup, rival: Turn | None, decisions: list[Decision], limit: int
    ) -> Steps[None]:
        state, agenda = self._state, self._agenda
        start = len(decisions)
        if state.reservations.kept:
            yield from self._return_to_kept_room(group, decisions, limit)
        if group.key in agenda.due and len(decisions) == start:
            yield from self._place_first(group, rival, decisions, limit)
        if state.reservations.owners:
            self._release(decisions[start:])
            if group.max_replicas:
                by_node = {one.new.node_id: one.new for one in decisions[start:] if one.placed}
                if any(map(self._displaces_sibling, by_node.values())):
                    agenda.renew_reservations()

    def _displaces_sibling(self, task: Task) -> bool:
        """Return whether a task was placed on a node that an older or newer spec of its service has
        reserved. The limit of replicas per node may then make that reservation useless."""
        return any(
            other.service_id == task.service_id and other.owner.spec_version != task.spec_version
            for other in queued_on(self._state.by_id[task.node_id])
        )

    def _place_first(
        self, group: TaskGroup, rival: Turn | None, decisions: list[Decision], limit: int
    ) -> Steps[None]:
        """Place the tasks of a group that are ahead of ``rival``, up to ``limit`` decisions."""
        has_rules = (
            self._plugins.are_custom or group.policy.affinities or group.policy.max_replicas_per
        )
        is_simple = len(group.tasks) == 1 and not has_rules
        if is_simple and self._placement.place_one(group, decisions):
            return
        tasks: Iterable[Task] = group.in_order().values()
        if rival is not None and group.oldest < len(group.tasks):
            rank, age, name, key = group.turn
            tasks = takewhile(
                lambda task: (
                    succeeds_stopped_task(task)
                    or (time := queue_time(task)) == age
                    or (rank, time, name, key) < rival
                ),
                tasks,
            )
        yield from self._placement.place(
            group, list(islice(tasks, limit - len(decisions))), decisions
        )

    # Kept room

    def _return_to_kept_room(
        self, group: TaskGroup, decisions: list[Decision], limit: int
    ) -> Steps[None]:
        """Place the tasks of a group whose predecessors have ended."""
        keepers = yield from self._keepers(group, decisions)
        lifted = (task for task in keepers if self._state.reservations.lift_kept(task.id))
        if returning := list(islice(lifted, limit - len(decisions))):
            yield from self._placement.place(group, returning, decisions)
            self._place_on_kept_nodes(group, returning, decisions)
            self._restore_kept(returning, decisions)

    def _keepers(self, group: TaskGroup, decisions: list[Decision]) -> Steps[list[Task]]:
        """Return the tasks of a group that keep room. Room that a task cannot use is released."""
        kept = self._state.reservations.kept
        tasks = [task for task in group.in_order().values() if task.id in kept]
        leaving = (yield from self._leaving_sick_nodes(group, tasks)) if self._state.sick else ()
        keepers = []
        for task in tasks:
            if self._may_keep(group.shape, kept[task.id]) and task.id not in leaving:
                keepers.append(task)
            else:
                self._give_up_kept_room(task, decisions)
        return keepers

    def _leaving_sick_nodes(self, group: TaskGroup, keepers: list[Task]) -> Steps[Collection[str]]:
        """Return the ids of the tasks that preempt instead of returning to a sick node."""
        state = self._state
        on_sick_nodes = [
            task
            for task in keepers
            if (info := state.by_id.get(state.reservations.kept[task.id].node_id))
            and state.fit.would_leave(task, info)
        ]
        search = Preemption(state, self.answers, group.policy.priority)
        found = yield from search.try_healthy_nodes(group, on_sick_nodes)
        return found if search.victims else ()

    def _may_keep(self, shape: Shape, room: KeptRoom) -> bool:
        """Return whether a slot keeps its room. The slot loses the room if it must move to another
        node. If no node admits its new spec, it keeps the room for the rollback."""
        state = self._state

        def is_allowed(info: NodeInfo) -> bool:
            return shape.class_fit(info) == FITS and shape.named(info)

        info = state.by_id.get(room.node_id)
        if info is None or is_invalid_node(info.node):
            return False
        return is_allowed(info) or not any(map(is_allowed, state.by_id.values()))

    def _place_on_kept_nodes(
        self, group: TaskGroup, returning: Sequence[Task], decisions: list[Decision]
    ) -> None:
        """Place tasks in their kept room even if the reservations of other tasks overlap it."""
        state = self._state
        unplaced = [task for task in returning if task.id in group.tasks and _fits_kept_room(task)]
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

    def _restore_kept(self, tasks: Iterable[Task], decisions: list[Decision]) -> None:
        """Set the kept room aside again for each task that still waits, if it is still free."""
        state = self._state
        for task in tasks:
            if task.id in state.tasks:
                continue
            room = state.reservations.kept[task.id]
            if _shape_of(room).fits(without(state.by_id[room.node_id], is_queued)):
                state.reservations.restore_kept(task.id)
            else:
                self._give_up_kept_room(task, decisions)

    def _give_up_kept_room(self, task: Task, decisions: list[Decision]) -> None:
        self._rewrite(task, decisions, kept_room=None)
        self._agenda.restart_pass()
        # The pass ends here, possibly before it has renewed every reservation.
        if self._state.reservations.reserved:
            self._agenda.renew_reservations()

    def _release(self, decisions: Sequence[Decision]) -> None:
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

    # Tasks that were created for a node

    def serve_preassigned(self, task: Task, decisions: list[Decision], limit: int) -> Steps[None]:
        state = self._state
        if task.node_id in state.by_id:  # otherwise the node is not known yet
            group = state.group_of(task)
            with self._overtaking([group], decisions):
                yield from self._confirm(group, decisions, limit)

    def _confirm(self, group: TaskGroup, decisions: list[Decision], limit: int) -> Steps[None]:
        state, task, start = self._state, group.task, len(decisions)
        info = state.by_id[task.node_id]
        is_returning = state.reservations.lift_kept(task.id)
        if is_returning and _fits_kept_room(task):
            info = without(info, is_queued)
        if _restarts_during_drain(task, info):
            info = without(info, is_queued)
            info.ready = is_up(info.node)
        rejected = state.fit.rejected_by(info, group)
        if rejected is None:
            self._placement.assign(task, info, group.shape, MESSAGE_CONFIRMED, decisions)
            self._release(decisions[start:])
            return
        if is_returning:
            self._restore_kept([task], decisions)
        yield from self._set_room_aside([group], decisions, limit)
        if task.err != (text := rejected.explain(1) + self.budget_note(group)):
            self._rewrite(task, decisions, err=text, status_at=state.now)
        self._agenda.discard_task(task.id)

    # Gangs

    def _serve_gang(self, service_id: str, decisions: list[Decision]) -> Steps[None]:
        """Place all waiting tasks of a service, or none. A gang that cannot be completed stops."""
        state = self._state
        size, members = (
            state.settings.policy(service_id).gang_size,
            state.active_tasks_of(service_id),
        )
        groups = state.waiting.groups_of(service_id)
        waiting = [task for group in groups for task in group.tasks.values()]
        if len(members) + len(waiting) < size or any(map(self._agenda.is_postponed, groups)):
            self._record_reservations(groups, {}, decisions)
        elif (yield from self._try_gang(groups, decisions)):
            return
        elif not self._plugins.has_read_more():
            groups = state.waiting.groups_of(service_id)  # the trial has formed them again
            with self._overtaking(groups, decisions) as has_more_room:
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
        waiting = [task for group in groups for task in group.tasks.values()]
        will_fit = yield from self._set_room_aside(groups, decisions, NO_LIMIT)
        if len(groups) > 1 and self._try_reserved_nodes(groups, decisions):
            return
        is_incomplete = len(members) < (size or NO_LIMIT)
        may_stay = self._is_stuck_update(members, waiting) or _is_within_budget(
            state.settings.policy(service_id), members, waiting
        )
        if not will_fit and is_incomplete and not may_stay:
            self._stop(members, MESSAGE_GANG_STOPPED, decisions)
            for task in waiting if members and state.may_evict else ():
                if task.id in state.reservations.kept:
                    self._give_up_kept_room(task, decisions)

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
            keepers = yield from self._keepers(group, decisions)
            returning[group] = [task for task in keepers if reservations.lift_kept(task.id)]
        trial: list[Decision] = []
        for group in groups:
            yield from self._placement.place(group, list(group.in_order().values()), trial)
            self._place_on_kept_nodes(group, returning[group], trial)
        if self._keep_or_undo(groups, trial, decisions):
            return True
        self._agenda.reset_preassigned(preassigned_due)
        self._restore_kept(chain.from_iterable(returning.values()), decisions)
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
            self._release(trial)
            return True
        for old, _ in trial:
            state.untrack(state.tasks[old.id])
            state.waiting.add_to_group(old)
        return False

    # Reservations

    def _set_room_aside(
        self, groups: Sequence[TaskGroup], decisions: list[Decision], limit: int
    ) -> Steps[bool]:
        """Reserve room for the tasks of one service that have found no node. Return whether all of
        them need to wait only for tasks that are stopping."""
        state = self._state
        policy, found = groups[0].policy, dict[str, Reservation]()
        may_preempt, may_backfill = self.may_preempt(groups[0]), self._may_backfill(groups)
        may_reserve = may_preempt or may_backfill or policy.is_gang or state.reservations.owners
        if not may_reserve and not any(map(state.running_predecessor, groups[0].tasks.values())):
            return False
        if len(groups[0].tasks) == 1:  # served again with its next tasks, a job would reserve twice
            self._unpark(groups[0])
        waiting = [(group, task) for group in groups for task in group.in_order().values()]
        if not policy.is_gang:
            waiting = self._needing_room(waiting, max(limit - len(decisions), 1))
            groups[0].keeps_reservations &= not waiting
        own = self._taken_over_by(task for _, task in waiting)
        is_ready = is_unfinished = False
        if waiting and (may_preempt or own):
            search = Preemption(state, self.answers, policy.priority, own)
            yield from search.search(waiting, [state.by_id[node_id] for node_id in own.values()])
            self._agenda.hold_back(search.held_back)
            is_ready = len(search.reservations) == len(waiting)
            would_preempt = search.victims and (is_ready or not policy.is_gang)
            if would_preempt and (yield from self._awaits_successors(search, waiting)):
                return True
            if is_ready and len(waiting) < limit - len(decisions) and self._unpark(groups[0]):
                # The tasks choose their victims together.
                return (yield from self._set_room_aside(groups, decisions, limit))
            if (is_ready or not policy.is_gang) and not self._plugins.has_read_more():
                found = search.reservations
                _, first = waiting[0]
                winner = first.service_name
                victims = [task for victim in search.victims for task in victim.tasks]
                self._stop(victims, f"preempted by {winner}", decisions, winner)
        if may_backfill and len(found) < len(waiting):
            _, first = waiting[0]
            if not policy.is_gang and not is_job(first):
                found = yield from self._backfill_each(waiting, own, found)
                is_unfinished = len(found) == len(waiting)
            elif not found:
                found = yield from self._backfill(waiting if policy.is_gang else waiting[:1], own)
        for group in groups:
            group.counts = state.counts_of(group.service_id)
            if group.tasks:
                state.note_full_labels(group)
        self._record_reservations(groups, found, decisions)
        if waiting and not found and not own:
            self._note_refusal(*waiting[0])
        if (is_ready or is_unfinished) and not policy.is_gang and len(decisions) >= limit:
            self._agenda.renew_reservations()  # more tasks may follow in the next call
        return is_ready

    def _awaits_successors(self, search: Preemption, waiting: Waiting) -> Steps[bool]:
        """Put a preemption off until the next call, and return True, if the successors of earlier
        victims may be ahead of these tasks and take the room. They are reported only then."""
        if first_group(waiting).policy.priority > self._highest_evicted:
            return False
        if self._state.settings.may_defer:
            self._agenda.retry_all()
            return True
        # The caller expects this call to serve the whole queue, so only a futile preemption waits.
        is_futile = yield from search.loses_room_to_successors(waiting, self._evicted)
        self._has_given_way |= is_futile
        return is_futile

    def _note_refusal(self, group: TaskGroup, task: Task) -> None:
        """Remember that a task found no room, if the same must be true for equal tasks of other
        services."""
        is_typical = not (task.node_id or group.counts or group.shape.constrained_service)
        if is_typical and self.is_plain(group) and not self._plugins.are_custom:
            state, shape, priority = self._state, group.shape, group.policy.priority
            refusal = Refusal(shape.needs, task.created_at, state.freed.end)
            self._refused[shape, priority, is_job(task)] = refusal
            # A task that passes over a sick node, or follows an equal job, may have had room.
            if shape.dynamic and not state.sick and not self._follows_equal_job(group):
                self._refused[shape.unsized_needs(), priority, is_job(task)] = refusal

    def _follows_equal_job(self, group: TaskGroup) -> bool:
        first = self.first_jobs.get((group.shape.needs, group.policy.priority), "")
        return self._state.reservations.is_in_force(first)

    def is_refused(self, group: TaskGroup) -> bool:
        """If an equal or smaller task has just found no room, leave a due group pending and return
        True."""
        state = self._state
        if not self._refused:
            return False
        shape, priority, of_job = group.shape, group.policy.priority, is_job(group.task)
        refusal = self._refused.get((shape, priority, of_job))
        if refusal is None:
            refusal = self._refused.get((shape.unsized_needs(), priority, of_job))
            if refusal is None or not refusal.needs.fits_room_of(shape.needs):
                return False
        if refusal.freed_end != state.freed.end or not self.is_plain(group):
            return False
        if state.reservations.tentative and state.has_run(group):
            return False
        for task in group.tasks.values():
            if task.created_at < refusal.created_at or task.replaces in state.tasks:
                return False
        state.keep_pending(group)
        return True

    def is_plain(self, group: TaskGroup) -> bool:
        """Return whether the shape of a group is all that decides which nodes can take it."""
        if (
            group.policy.is_gang
            or group.has_limits
            or self._awaited_budget(group)
            or self._agenda.is_postponed(group)
        ):
            return False
        return self._state.reservations.owners.keys().isdisjoint(group.tasks)

    def _awaited_budget(self, group: TaskGroup) -> str:
        """Return the name of a service whose budget keeps tasks of the group from preempting."""
        if not self._agenda.held_back:
            return ""
        return min(
            (name for id, name in self._agenda.held_back.items() if id in group.tasks), default=""
        )

    def budget_note(self, group: TaskGroup) -> str:
        """Return the last part of a waiting group's reason; "" unless it waits for a budget."""
        name = self._awaited_budget(group)
        return name and f"; preemption would exceed the budget max_unavailable of {name}"

    def may_preempt(self, group: TaskGroup) -> bool:
        """Return whether any task is stopping, or has a lower priority than ``group``."""
        state = self._state
        if not group.shape.dynamic and not state.filters:
            return False
        priority = group.policy.priority
        if state.stopping or not state.may_evict or priority <= state.settings.lowest_priority:
            return bool(state.stopping)
        if self.lowest_placed is None:
            keepers = (task.service_id for task in state.reservations.owners.values())
            policies = map(state.settings.policy, chain(state.services, keepers))
            self.lowest_placed = min((policy.priority for policy in policies), default=priority)
        return self.lowest_placed < priority

    def _may_backfill(self, groups: Sequence[TaskGroup]) -> bool:
        """Return whether any task that :class:`Backfill` expects to end may hold room, or keep it
        during a restart."""
        state = self._state
        group = groups[0]
        if any(other.shape != group.shape for other in groups):
            return True  # the search may find an arrangement of a gang that fits at once
        may_end = state.jobs or state.reservations.kept or state.latest_arrival > group.age
        return group.shape.dynamic and bool(may_end or self.may_preempt(group))

    def _needing_room(self, waiting: Waiting, new_max: int) -> list[tuple[TaskGroup, Task]]:
        """Return the tasks that need more room than is set aside for them, including at most
        ``new_max`` tasks that had no reservation."""
        state = self._state
        reservations, needing = state.reservations, []
        for group, task in waiting:
            if reservations.is_in_force(task.id):
                continue
            if task.id in reservations.kept and _fits_kept_room(task):
                info = state.by_id.get(reservations.kept[task.id].node_id)
                if info is not None and group.shape.admits(info):
                    continue
            new_max -= task.id not in reservations.reserved
            if new_max < 0:
                break
            needing.append((group, task))
        return needing

    def _taken_over_by(self, tasks: Iterable[Task]) -> dict[str, str]:
        """Return the ids of the predecessors and the kept room that these tasks take over, each
        with the id of its node."""
        state = self._state
        node_ids = {}
        for task in tasks:
            if (room := state.reservations.kept.get(task.id)) is not None:
                node_ids[room.task_id] = node_ids[KEPT + task.id] = room.node_id
            if (old := state.running_predecessor(task)) is not None:
                node_ids[old.id] = old.node_id
        return {id: node_id for id, node_id in node_ids.items() if node_id in state.by_id}

    def _new_backfill(self, waiting: Waiting, since: float, own: dict[str, str]) -> Backfill:
        group, groups = first_group(waiting), dict.fromkeys(group for group, _ in waiting)
        is_held_back = any(map(self._awaited_budget, groups))  # a gang may have several groups
        return Backfill(
            self._state, group.policy.priority, since, group.service_id, own, is_held_back
        )

    def _backfill(self, waiting: Waiting, own: dict[str, str]) -> Steps[dict[str, Reservation]]:
        """Return reservations for all these tasks, or no reservations at all.

        Among job tasks with equal needs, only the first gets a reservation, since the other tasks
        can use its room when it ends.
        """
        state = self._state
        group, task = waiting[0]
        is_unique = group.policy.is_gang or group.has_limits or state.filters or task.node_id
        if not is_unique and self._follows_equal_job(group):
            return {}
        if any(state.running_predecessor(task) for _, task in waiting):
            return {}  # a reservation would tell the update to stop that task
        since = min(task.created_at for _, task in waiting)
        search = self._new_backfill(waiting, since, own)
        yield from search.search(self.answers, waiting)
        if len(search.reservations) < len(waiting) or self._plugins.has_read_more():
            return {}
        for reservation in search.reservations.values():  # a gang uses all of them or none
            reservation.is_tentative = search.awaits_services
        if not is_unique:
            self.first_jobs[group.shape.needs, group.policy.priority] = task.id
        return search.reservations

    def _backfill_each(
        self, waiting: Waiting, own: dict[str, str], found: dict[str, Reservation]
    ) -> Steps[dict[str, Reservation]]:
        """Return ``found`` extended by reservations for as many more tasks of a service as
        possible.

        Each task needs a separate reservation, because a service's task does not end and so never
        frees its room for the next task.
        """
        remaining = (
            (group, task)
            for group, task in waiting
            if task.id not in found and self._state.running_predecessor(task) is None
        )
        extended = found
        for since, equally_old in groupby(remaining, lambda pair: pair[1].created_at):
            tasks = list(equally_old)
            group = first_group(tasks)
            search = self._new_backfill(tasks, since, own)
            yield from search.search(self.answers, tasks, extended.values())
            extended = extended | search.reservations
            # If the tasks are equally old and wait only for jobs to end, they keep their
            # reservations instead of searching for better nodes.
            group.keeps_reservations = (
                not (found or own or search.awaits_services or group.has_limits)
                and group.oldest == len(group.tasks)
                and all(task.created_at == since for task in group.tasks.values())
            )
            if len(search.reservations) < len(tasks):
                break
        return found if self._plugins.has_read_more() else extended

    def _record_reservations(
        self, groups: Sequence[TaskGroup], found: dict[str, Reservation], decisions: list[Decision]
    ) -> None:
        """Give the tasks of ``groups`` the reservations in ``found``, and cancel the
        reservations that were not renewed."""
        state = self._state
        reservations = state.reservations
        for group in groups if found or reservations.reserved else ():
            for task in list(group.tasks.values()):
                reservation = found.get(task.id)
                node_id = "" if reservation is None else reservation.node_id
                if reservation is not None:
                    reservations.reserve(reservation)
                    self.note_owner(task)
                elif not group.policy.is_gang and reservations.is_in_force(task.id):
                    continue
                elif task.id in reservations.reserved:
                    reservations.cancel(task.id)
                if task.reserved_on != node_id:
                    self._rewrite(task, decisions, reserved_on=node_id)

    def note_owner(self, task: Task) -> None:
        """Keep ``last_reserved`` at or behind a task that has a reservation."""
        turn = self._state.waiting.turn_of(task)
        self.last_reserved = max(self.last_reserved or turn, turn)

    # Decisions

    def _rewrite(self, task: Task, decisions: list[Decision], **changes: object) -> None:
        """Change fields of a task that keeps waiting, and record that as a decision."""
        state = self._state
        group = state.waiting.group_by_task.get(task.id)
        old = (
            state.waiting.preassigned.get(task.id, task) if group is None else group.tasks[task.id]
        )
        new = replace(old, **changes)
        state.waiting.replace(new)
        state.reservations.note(new)
        self.has_rewritten = True
        decisions.append(Decision(old, new))

    def _stop(
        self,
        tasks: Iterable[Holder],
        reason: str,
        decisions: list[Decision],
        winner: str | None = None,
    ) -> None:
        """Evict running tasks, and take away kept room. ``winner`` is the preempting service."""
        state = self._state
        for chosen in tasks if state.may_evict else ():
            task = state.tasks.get(chosen.id, chosen)  # a cached victim may have an earlier state
            keeper = state.reservations.keeper_of(task)
            if keeper is not None and keeper.state > TaskState.RUNNING:
                self._evict_task(keeper, keeper.err or reason, decisions)
            elif keeper is not None:
                self._rewrite(keeper, decisions, kept_room=None)
            if isinstance(task, Reservation):
                self._agenda.restart_pass()
            elif task.desired_state <= TaskState.COMPLETE and state.settings.can_evict(task):
                self._evict_task(task, reason, decisions, winner)
            self._agenda.repeat_pass()

    def _evict_task(
        self, task: Task, reason: str, decisions: list[Decision], winner: str | None = None
    ) -> None:
        state = self._state
        new = replace(task, desired_state=TaskState.SHUTDOWN, err=reason)
        if winner is not None:
            new = state.backoff.count(
                new, winner, state.now, remembers=state.settings.infers_policies
            )
        self._highest_evicted = max(
            self._highest_evicted, state.settings.policy(task.service_id).priority
        )
        if len(self._evicted) < SUCCESSORS_MAX:
            self._evicted.append(task)
        state.upsert_task(new)
        decisions.append(Decision(task, new))


def _restarts_during_drain(task: Task, info: NodeInfo) -> bool:
    """Return whether a task replaces a global service's failed task on a gracefully drained node,
    where the remaining tasks may still depend on it."""
    is_global = not task.slot and not is_job(task)
    return is_global and task.origin is TaskOrigin.RESTARTED and is_graceful(info.node)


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


def _fits_kept_room(task: Task) -> bool:
    """Return whether a task needs no more than the room that its slot has kept."""
    room = task.kept_room
    return room is not None and needs_of(task, {}).fits_room_of(_shape_of(room).needs)


def _is_within_budget(policy: Policy, members: Sequence[Task], waiting: Sequence[Task]) -> bool:
    """Return whether a gang lacks only members that an update or a move has stopped within its
    budget. Their successors had room then, and have lost it, as when that node is drained too."""
    slots = {member.slot: None for member in members}
    if (
        policy.budget is None
        or not policy.gang_size - len(slots) <= policy.budget[0] < policy.gang_size
    ):
        return False
    return all(
        task.replaces and (task.takes_over or task.origin is TaskOrigin.UPDATED)
        for task in waiting
        if task.slot not in slots
    )
