"""Decides which pending tasks a change may have helped, and puts them on the agenda.

A group that finds no node becomes *pending*, and is filed under its shape. It is tried again only
after a change that may give it a node or a reservation.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from functools import cache
from operator import attrgetter

from pyswarm.scheduler.base.steps import Steps, batches
from pyswarm.scheduler.matching.group import TaskGroup, Turn, group_key, is_job
from pyswarm.scheduler.matching.neighbours import mentions
from pyswarm.scheduler.matching.node import NodeInfo, queued_on, without
from pyswarm.scheduler.placing.backfill import Backfill
from pyswarm.scheduler.placing.placement import Decision
from pyswarm.scheduler.placing.reserving import Reserving
from pyswarm.scheduler.ranking.plugins import Scope
from pyswarm.scheduler.tracking.agenda import PendingShape
from pyswarm.scheduler.tracking.state import ClusterState


class Wakeups:
    """The rules by which pending tasks become due."""

    def __init__(self, state: ClusterState, reserving: Reserving) -> None:
        self._state, self._agenda, self._plugins = state, state.agenda, state.plugins
        self._reserving = reserving
        self.seen: int = 0  # the position in `freed` up to which pending groups were woken

    def begin_pass(self) -> Steps[list[tuple[Turn, str]]]:
        """Queue the groups that a change may have helped. Return the turns and ids of the
        preassigned tasks that are due, in reverse order."""
        state, agenda = self._state, self._agenda
        is_repeated = agenda.begin_pass()
        self._reserving.lowest_placed = None  # an earlier pass may have placed a lower priority
        if self._plugins.are_custom:
            state.follow_reads()
            is_repeated |= yield from self._wake_for_filters()
        reservations = state.reservations
        if reservations.owners:
            reservations.update_nodes()
        jobs = state.ended_jobs.copy()
        state.ended_jobs.clear()
        if jobs and not is_repeated and self._are_only_change(jobs):
            yield from self._wake_after_jobs()
            return []
        freed = yield from self._wake_pending(is_repeated)
        if reservations.reserved and self._must_lift(freed):
            agenda.begin_renewal()
            for task in reservations.lift(reservations.reserved):
                self._reserving.note_owner(task)  # the pass may end before its turn
                if task.id in state.waiting.group_by_task:
                    agenda.add(state.waiting.group_by_task[task.id])
                else:
                    agenda.add_preassigned([task.id])
            self._reserving.first_jobs.clear()
            yield from self._wake_pending(is_repeated)
        elif not reservations.reserved:
            agenda.begin_renewal()
            self._reserving.last_reserved = None
        due = (state.waiting.preassigned[task_id] for task_id in agenda.preassigned_due)
        return sorted(((state.waiting.turn_of(task), task.id) for task in due), reverse=True)

    def _wake_for_filters(self) -> Steps[bool]:
        """Return whether custom filters must be asked about the pending groups again, because tasks
        have changed or are about to be placed. Those groups are then served at their turn, as in a
        new scheduler."""
        state, agenda, reserving = self._state, self._agenda, self._reserving
        may_change = self.seen != state.freed.end or agenda.due or agenda.preassigned_due
        if not (may_change and state.fit.filters_read_tasks):
            return False
        agenda.review_reasons()
        if self._plugins.filter_reads.scope is Scope.TASK:  # the answer may change for any node
            agenda.add_preassigned(state.waiting.preassigned)
            agenda.renew_reservations()
            for pending in agenda.pending.values():
                may_reserve = yield from self._may_reserve(pending, list(state.by_id.values()))
                for group in pending.groups.values():
                    if may_reserve or (group._has_successors and reserving.may_take_over(group)):
                        agenda.add(group)
        else:
            for task_id in list(agenda.preassigned_due):
                node_id = state.waiting.preassigned[task_id].node_id
                agenda.add_preassigned(state.waiting.preassigned_by_node[node_id])
        return True

    def begin_call(self) -> Steps[None]:
        """Queue the tasks that are due whatever has changed."""
        state, agenda = self._state, self._agenda
        if agenda.must_retry_all:
            agenda.begin_retry()
            agenda.add_preassigned(state.waiting.preassigned)
            for groups in batches(state.waiting.groups.values()):
                agenda.add_all(groups)
                yield len(groups)
        for task_id in agenda.begin_call(state.now):
            if task_id in state.waiting.preassigned:
                agenda.add_preassigned([task_id])
            elif (
                group := state.waiting.group_by_task.get(task_id)
            ) is not None and group.key not in agenda.due:
                agenda.add(group)

    def _wake_pending(self, is_repeated: bool) -> Steps[Sequence[NodeInfo]]:
        """Queue the pending groups that may get room; return the nodes with newly freed room."""
        state, agenda = self._state, self._agenda
        # A removed node is not among the freed ones, but may have counted for a limit per label.
        may_lift_limit = state.settings.policies and self.seen != state.freed.end
        freed, freed_end = self._freed_nodes(), state.freed.end
        may_fit = freed or is_repeated or state.fewer_tasks or may_lift_limit
        # A rejected node can pass the built-in filters only after room was freed. Otherwise this
        # loop is skipped, and `_write_reasons` updates the verdicts later.
        for pending in agenda.pending.values() if may_fit else ():
            verdicts = pending.verdicts
            yield 1
            if (yield from verdicts.catch_up(state.nodes, state.altered, freed_end)):
                pending.stale = True
            is_due = pending.groups.keys() <= agenda.due.keys()
            if freed and (is_due or (yield from self._may_reserve(pending, freed))):
                agenda.add_all(pending.groups.values())
            elif freed or state.fewer_tasks:
                for group in pending.groups.values():
                    if self._is_successor_helped(group, freed):
                        agenda.add(group)
            if state.settings.policies:
                self._wake_limited(pending, freed)
                self._wake_gangs(pending)
            if not verdicts.passing:
                continue
            newly_fits = verdicts.newly_fits or (state.filters and pending.freed != state.freed.end)
            verdicts.newly_fits, pending.freed = False, state.freed.end
            for key, group in pending.groups.items():
                nodes = state.fewer_tasks.get(key[0], []) if group.max_replicas else []
                # A gang can be pending even though some nodes pass the filters, so any freed room
                # may help it.
                if group.policy.is_gang:
                    nodes = [*nodes, *(info.index for info in freed)]
                if newly_fits or is_repeated or any(map(verdicts.can_take, nodes)):
                    agenda.add(group)
        state.fewer_tasks.clear()
        for task_id in state.reservations.kept if freed else ():
            if (
                keeper := state.waiting.group_by_task.get(task_id)
            ) is not None and keeper.key not in agenda.due:
                agenda.add(keeper)
        for info in freed if state.waiting.preassigned else ():
            agenda.add_preassigned(state.waiting.preassigned_by_node.get(info.id, {}))
        depends_on_neighbours = (
            due_group.shape.needs.constrained_service for due_group in agenda.due.values()
        )
        if state.shapes.on_neighbours and (agenda.preassigned_due or any(depends_on_neighbours)):
            self._wake_neighbours()
        if state.settings.policies and agenda.pending:
            self._wake_whole_gangs()
        agenda.enqueue()
        return freed

    def _wake_limited(self, pending: PendingShape, freed: Sequence[NodeInfo]) -> None:
        """Queue the groups for which ``max_replicas_per`` may now allow other nodes. A gang may
        also have lacked room under a label whose limit was not reached, and a reservation may now
        belong to a slot that is ahead of its owner."""
        state = self._state
        for group in pending.groups.values():
            if group.policy.max_replicas_per and group.policy.is_gang:
                self._agenda.add(group)
            elif group.policy.max_replicas_per:
                was_full = group.full
                state.note_full_labels(group)
                may_change = group.full != was_full or group.service_id in state.reservations.queued
                if may_change or any(not state.fit.rejected_by(info, group) for info in freed):
                    self._agenda.add(group)

    def _wake_gangs(self, pending: PendingShape) -> None:
        """Queue the gangs that have lost a task: their other tasks may have to stop, even if the
        freed room is of no use, as on a drained node."""
        state = self._state
        for (service_id, *_), group in pending.groups.items():
            has_shrunk = service_id in state.fewer_tasks and service_id in state.services
            if has_shrunk and group.policy.is_gang:
                self._agenda.add(group)

    def _is_successor_helped(self, group: TaskGroup, freed: Iterable[NodeInfo]) -> bool:
        """Return whether a task may now reserve the room of its running predecessor, as when that
        full node is available again, or may use backfill because its predecessor has stopped."""
        state = self._state
        if not group._has_successors:
            return False
        if group.service_id in state.fewer_tasks:
            return True
        predecessors = filter(None, map(state.running_predecessor, group.tasks.values()))
        node_ids = {task.node_id: None for task in predecessors}
        return bool(node_ids) and any(
            info.id in node_ids and group.shape.admits(info) for info in freed
        )

    def _freed_nodes(self) -> Sequence[NodeInfo]:
        """Return the nodes that may have more room than at the last call, if any task waits."""
        state = self._state
        seen, self.seen = self.seen, state.freed.end
        if seen == self.seen or not (
            self._agenda.pending or state.waiting.preassigned or state.reservations.owners
        ):
            return ()
        indexes = state.freed.since(seen)
        infos = state.nodes if indexes is None else map(state.nodes.__getitem__, indexes)
        return [info for info in infos if info is not None]

    def _are_only_change(self, jobs: Sequence[str]) -> bool:
        """Return whether only tasks of these jobs have freed room, and every search for a
        reservation has expected them to end."""
        state = self._state
        reservations = state.reservations
        if state.freed.end - self.seen != len(jobs) or state.freed.since(self.seen) is None:
            return False
        if (
            self._plugins.are_custom
            or state.shapes.on_neighbours
            or state.waiting.preassigned
            or not state.jobs
        ):
            return False
        if state.stopping or reservations.kept or self._agenda.must_renew:
            return False
        freed = list(filter(None, map(state.nodes.__getitem__, state.freed.since(self.seen) or ())))
        return not any(
            self._reserving.may_preempt(group)
            or self._is_successor_helped(group, freed)
            or (reservations.tentative and state.has_run(group))
            or (key[0] in jobs and (group.has_limits or group.policy.is_gang))
            or (group.policy.is_gang and len(state.waiting.groups_of(key[0])) > 1)
            for key, group in state.waiting.groups.items()
        )

    def _wake_after_jobs(self) -> Steps[None]:
        """Queue the groups that are affected by ended job tasks, and lift only their reservations.

        An expected end changes no reservation by itself. So only the groups from the first affected
        group onwards are queued. A group is affected if it is due anyway, or can start a task now.
        """
        state, agenda = self._state, self._agenda
        freed = [state.node_at(index) for index in state.freed.since(self.seen) or ()]
        affected = [*agenda.due.values(), *(g for info in freed for g in self._may_start(info))]
        heirs = (one.owner for info in freed for one in queued_on(info) if one.donors)
        affected += filter(None, (state.waiting.group_by_task.get(task.id) for task in heirs))
        if not affected:
            self.seen = state.freed.end
            state.fewer_tasks.clear()
            return
        first = min(affected, key=attrgetter("turn"))
        turn, reservations = first.turn, state.reservations
        for group in [g for g in state.waiting.groups.values() if g.turn >= turn]:
            task_ids: Iterable[str] = group.tasks
            if group is first and group.keeps_reservations and group.key not in agenda.due:
                task_ids = [one.owner.id for info in freed for one in queued_on(info)]
            reservations.lift(id for id in task_ids if id in group.tasks)
            agenda.add(group)
        yield from self._wake_pending(is_repeated=False)
        for group in [group for group in agenda.due.values() if group.turn < turn]:
            agenda.discard(group)

    def _may_start(self, info: NodeInfo) -> Iterator[TaskGroup]:
        """Yield the first group of each pending shape that fits on a node, beside the reservations
        of the tasks that are ahead of it in the queue."""
        state = self._state
        reserved = queued_on(info)
        turns = {
            task.id: state.waiting.turn_of(state.reservations.owners[task.owner.id])
            for task in reserved
        }

        @cache
        def without_reservations(*ids: str) -> NodeInfo:
            return without(info, lambda holder: holder.id in ids)

        for shape, pending in self._agenda.pending.items():
            if shape.admits(info):
                first = min(pending.groups.values(), key=attrgetter("turn"))
                later = [id for id, turn in turns.items() if turn >= first.turn]
                if shape.fits(without_reservations(*later)):
                    yield first

    def _may_reserve(self, pending: PendingShape, freed: Sequence[NodeInfo]) -> Steps[bool]:
        """Return whether a group of a pending shape may get a reservation on one of these nodes."""
        state = self._state
        shape, groups = pending.verdicts.shape, pending.groups.values()
        if not shape.dynamic and not state.filters:
            return False
        priority = max(group.policy.priority for group in groups) if state.settings.policies else 0
        since = min(group.age for group in groups)
        may_end = (
            state.stopping or state.jobs or state.reservations.kept or state.latest_arrival > since
        )
        if not may_end and priority <= state.settings.lowest_priority:
            return False
        backfill = Backfill(state, priority, since)
        for info in freed:
            if backfill.may_gain_room(info, shape):
                return True
            yield 1 + len(info.tasks)
        return False

    def _must_lift(self, freed: Sequence[NodeInfo]) -> bool:
        """Return whether the reservations may change, or a due task is ahead of one of their owners
        in the queue."""
        state, agenda = self._state, self._agenda
        last = self._reserving.last_reserved
        if last is None or agenda.must_renew or (agenda.queue and agenda.queue[-1] <= last):
            return True
        if any(
            state.waiting.turn_of(state.waiting.preassigned[id]) <= last
            for id in agenda.preassigned_due
        ):
            return True
        return any(map(queued_on, freed))

    def _wake_neighbours(self) -> None:
        """Queue the pending groups that may fit once a due group is placed as their neighbour. They
        are then served in the order of their age, as in a new scheduler, and not after all younger
        groups."""
        for shape, pending in self._agenda.pending.items():
            if shape.needs.constrained_service is not None:
                self._agenda.add_all(pending.groups.values())

    def _wake_whole_gangs(self) -> None:
        """Queue the other groups of each due gang. The gang is served at the turn of its first
        group, and its reservations must be lifted before that."""
        agenda = self._agenda
        gangs = {
            group.service_id: None
            for group in agenda.fresh
            if group.policy.is_gang and agenda.due.get(group.key) is group
        }
        for key, group in self._state.waiting.groups.items() if gangs else ():
            if key[0] in gangs and key not in agenda.due:
                agenda.add(group)

    def end_pass(self, decisions: list[Decision]) -> bool:
        """Take the decisions of a pass, and return whether another pass must follow."""
        state, agenda = self._state, self._agenda
        is_watched = (
            state.filters
            and state.fit.filters_read_tasks
            and (agenda.pending or state.waiting.preassigned)
        )
        if is_watched and any(one.placed for one in decisions):
            agenda.repeat_pass()  # a filter may accept a waiting task now that it sees the new ones
        if state.shapes.on_neighbours and self._may_help_neighbour(decisions):
            agenda.repeat_pass()
        if state.reservations.tentative:  # they do not hold back a service that has now run
            started = {d.new.service_id: None for d in decisions if d.placed and not is_job(d.new)}
            keys = (
                (*state.waiting.groups, *map(group_key, state.waiting.preassigned.values()))
                if started
                else ()
            )
            if any(service_id in started for service_id, *_ in keys):
                agenda.renew_reservations()
                agenda.repeat_pass()
        if not agenda.needs_pass:
            state.ended_jobs.clear()
            # Tentative placements and renewals free no room overall.
            self.seen = state.freed.end
        return agenda.needs_pass

    def _may_help_neighbour(self, decisions: list[Decision]) -> bool:
        """Return whether a task was placed that a pending group may need as its neighbour."""
        names = {d.new.service_name or d.new.service_id: None for d in decisions if d.placed}
        constraints = {
            shape.needs.constraints: None
            for shape in (self._agenda.pending if names else ())
            if shape.constrained_service
        }
        return any(any(mentions(texts, name)) for texts in constraints for name in names)
