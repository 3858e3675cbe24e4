"""Serves one service's turn in the queue: its tasks get nodes, or room is set aside for them.

Tasks first return to the room that their slots have kept
(:mod:`~pyswarm.scheduler.placing.kept_rooms`). The others get the best nodes, and those that find
none reserve room (:mod:`~pyswarm.scheduler.placing.reserving`). A gang takes these steps as a whole
(:mod:`~pyswarm.scheduler.placing.gangs`).
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice, takewhile

from pyswarm.model.objects import Task
from pyswarm.model.settings.draining import is_graceful
from pyswarm.model.states import TaskOrigin
from pyswarm.scheduler.base.steps import Steps
from pyswarm.scheduler.matching.group import (
    TaskGroup,
    Turn,
    is_job,
    queue_time,
    succeeds_stopped_task,
)
from pyswarm.scheduler.matching.node import NodeInfo, is_up, queued_on, without
from pyswarm.scheduler.matching.reservation import is_queued
from pyswarm.scheduler.placing.answers import SharedAnswers
from pyswarm.scheduler.placing.gangs import Gangs
from pyswarm.scheduler.placing.kept_rooms import KeptRooms, fits_kept_room
from pyswarm.scheduler.placing.placement import Decision, GroupPlacement
from pyswarm.scheduler.placing.reserving import Reserving
from pyswarm.scheduler.placing.rewrites import Rewrites
from pyswarm.scheduler.tracking.state import ClusterState

MESSAGE_CONFIRMED = "scheduler confirmed task can run on preassigned node"


class Contention:
    """The part of the scheduler that serves one group, gang or preassigned task."""

    def __init__(
        self,
        state: ClusterState,
        placement: GroupPlacement,
        answers: SharedAnswers,
        rewrites: Rewrites,
        reserving: Reserving,
    ) -> None:
        self._state, self._agenda, self._plugins = state, state.agenda, state.plugins
        self._placement, self._rewrites, self._reserving = placement, rewrites, reserving
        self._kept_rooms = KeptRooms(state, placement, answers, rewrites)
        self._gangs = Gangs(state, placement, rewrites, self._kept_rooms, reserving)

    def serve_group(
        self, group: TaskGroup, rival: Turn | None, decisions: list[Decision], limit: int
    ) -> Steps[None]:
        """Serve the tasks of a group that are ahead of ``rival``, the next group's turn in the
        queue."""
        if not self._plugins.filter_reads.sees_cluster:
            return self._serve_group(group, rival, decisions, limit)
        return self._behind_handovers(group, self._serve_group(group, rival, decisions, limit))

    def _behind_handovers(self, group: TaskGroup, turn: Steps[None]) -> Steps[None]:
        with self._reserving.behind_handovers(group):
            yield from turn

    def _serve_group(
        self, group: TaskGroup, rival: Turn | None, decisions: list[Decision], limit: int
    ) -> Steps[None]:
        if group.policy.is_gang:
            yield from self._gangs.serve(group.service_id, decisions)
            return
        if self._agenda.is_postponed(group):
            self._reserving.record([group], {}, decisions)
            self._state.keep_pending(group)
            return
        yield from self._place_group(group, rival, decisions, limit)
        if not self._has_no_node(group):
            return
        if not self._state.reservations.tentative:  # a shortcut, which long queues of jobs take
            yield from self._reserving.set_room_aside([group], decisions, limit)
            return
        with self._reserving.overtaking([group], decisions) as has_more_room:
            if has_more_room:
                self._agenda.add(group)
                yield from self._place_group(group, rival, decisions, limit)
            if self._has_no_node(group):
                yield from self._reserving.set_room_aside([group], decisions, limit)

    def _has_no_node(self, group: TaskGroup) -> bool:
        is_pending = group.key in self._state.waiting.groups and group.key not in self._agenda.due
        return is_pending and not self._plugins.has_read_more()

    def _place_group(
        self, group: TaskGroup, rival: Turn | None, decisions: list[Decision], limit: int
    ) -> Steps[None]:
        state, agenda = self._state, self._agenda
        start = len(decisions)
        if state.reservations.kept:
            yield from self._kept_rooms.place_returning(group, decisions, limit)
        if group.key in agenda.due and len(decisions) == start:
            yield from self._place_first(group, rival, decisions, limit)
        if state.reservations.owners:
            self._kept_rooms.release(decisions[start:])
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
            group, list(islice(tasks, max(0, limit - len(decisions)))), decisions
        )

    def serve_preassigned(self, task: Task, decisions: list[Decision], limit: int) -> Steps[None]:
        state = self._state
        if task.node_id in state.by_id:  # otherwise the node is not known yet
            group = state.group_of(task)
            with self._reserving.overtaking([group], decisions):
                turn = self._confirm(group, decisions, limit)
                has_limit = self._plugins.filter_reads.sees_cluster
                yield from self._behind_handovers(group, turn) if has_limit else turn

    def _confirm(self, group: TaskGroup, decisions: list[Decision], limit: int) -> Steps[None]:
        state, task, start = self._state, group.task, len(decisions)
        info = state.by_id[task.node_id]
        is_returning = state.reservations.lift_kept(task.id)
        if is_returning and fits_kept_room(task):
            info = without(info, is_queued)
        if _restarts_during_drain(task, info):
            info = without(info, is_queued)
            info.ready = is_up(info.node)
        rejected = state.fit.rejected_by(info, group)
        if rejected is None:
            self._placement.assign(task, info, group.shape, MESSAGE_CONFIRMED, decisions)
            self._kept_rooms.release(decisions[start:])
            return
        if is_returning:
            is_unwanted = (
                rejected in self._plugins.filters and task.origin is not TaskOrigin.UPDATED
            )
            if is_unwanted and not (yield from self._kept_rooms.may_keep(group, task)):
                self._kept_rooms.give_up(task, decisions)
            else:
                self._kept_rooms.restore([task], decisions)
        yield from self._reserving.set_room_aside([group], decisions, limit)
        others = [
            f for f in self._plugins.filters if f is not rejected and not f.check(info, group)
        ]
        text = "; ".join(one.explain(1) for one in (rejected, *others))
        text = text if task.data_nodes is None else state.data_note(task)
        if task.err != (text := text + self._reserving.budget_note(group)):
            self._rewrites.rewrite(task, decisions, err=text, status_at=state.now)
        self._agenda.discard_task(task.id)


def _restarts_during_drain(task: Task, info: NodeInfo) -> bool:
    """Return whether a task replaces a global service's failed task on a gracefully drained node,
    where the remaining tasks may still depend on it."""
    is_global = not task.slot and not is_job(task)
    return is_global and task.origin is TaskOrigin.RESTARTED and is_graceful(info.node)
