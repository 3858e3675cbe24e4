"""Sets room aside for tasks that have found no node.

They reserve the room of stopping tasks and of preempted tasks
(:mod:`~pyswarm.scheduler.placing.preemption`), or else room that becomes free later
(:mod:`~pyswarm.scheduler.placing.backfill`). If a task finds neither, equal tasks need not search.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, groupby
from math import inf
from operator import attrgetter
from typing import NamedTuple

from pyswarm.model.objects import Task
from pyswarm.model.rules.stored_texts import PREEMPTED_BY
from pyswarm.scheduler.base.steps import Steps
from pyswarm.scheduler.matching.group import (
    TaskGroup,
    Turn,
    is_job,
    is_planned_successor,
    queue_time,
)
from pyswarm.scheduler.matching.node import without
from pyswarm.scheduler.matching.reservation import KEPT, Holder, Reservation, is_queued
from pyswarm.scheduler.matching.shape import Needs, Shape
from pyswarm.scheduler.placing.answers import SharedAnswers, search_work
from pyswarm.scheduler.placing.backfill import NEVER, Backfill, is_limited_gang
from pyswarm.scheduler.placing.kept_rooms import fits_kept_room
from pyswarm.scheduler.placing.placement import Decision
from pyswarm.scheduler.placing.preemption import Preemption, Waiting, first_group
from pyswarm.scheduler.placing.rewrites import Rewrites
from pyswarm.scheduler.tracking.state import ClusterState

_CIRCUMSTANCES = attrgetter(
    *("created_at", "queued_at", "origin", "replaces", "takes_over", "volume_node", "tally"),
    *("job_iteration", "spec", "service_labels"),
)


class Refusal(NamedTuple):
    """A task that has found neither a node nor a reservation."""

    needs: Needs
    created_at: float
    freed_end: int  # the end of the change log `freed` at that moment


class Reserving:
    """The part of a turn that follows when no node has room.

    ``unpark(group)`` adds parked tasks to a pending group, and returns whether there were any.
    ``foresee()`` returns the ids of the tasks that still wait after a trial run of the queue.
    """

    def __init__(
        self,
        state: ClusterState,
        answers: SharedAnswers,
        rewrites: Rewrites,
        unpark: Callable[[TaskGroup], bool],
        foresee: Callable[[], Steps[Collection[str]]],
    ) -> None:
        self._state, self._agenda, self._plugins = state, state.agenda, state.plugins
        self._answers, self._rewrites, self._unpark = answers, rewrites, unpark
        self._foresee = foresee
        self._unplaced: Collection[str] | None = None  # its result, which serves a whole call
        self.is_trial: bool = False  # whether this serves such a run, which starts no further one
        # An upper bound for the queue position of any task that has a reservation.
        self.last_reserved: Turn | None = None
        self.first_jobs: dict[tuple[Needs, int], str] = {}
        """For each shape and priority, the id of the only waiting job task with a reservation."""
        self._refused: dict[tuple[Shape | Needs, int, bool], Refusal] = {}
        """The latest refusal by shape and priority, for jobs and services separately. If it also
        holds for larger tasks, it has a second entry under the shape's unsized needs."""
        self.lowest_placed: int | None = None  # the lowest priority on any node, computed lazily
        self._has_given_way = False  # whether a task has left its victims to their successors

    def begin_call(self) -> None:
        """Forget what is valid only within one call of ``schedule``."""
        self._refused.clear()
        self._unplaced = None
        self._rewrites.highest_evicted, self._rewrites.preempted = -inf, []

    def end_call(self) -> None:
        """Have a task that gave way served again, since the successors may never be reported."""
        if self._has_given_way:
            self._agenda.retry_all()
        self._rewrites.evicted, self._has_given_way = [], False

    @contextmanager
    def overtaking(self, groups: Sequence[TaskGroup], decisions: list[Decision]) -> Iterator[bool]:
        """Lift the tentative reservations that may hold back a service that has run, for the
        duration of the block. Yield whether there are any."""
        state, reservations, first = self._state, self._state.reservations, groups[0]
        if not reservations.tentative or not any(map(state.has_run, groups)):
            yield False
            return
        search = Backfill(state, first.policy.priority, NEVER, first.service_id)
        tentative = reservations.tentative.items()
        others = {id: one for id, one in tentative if one.service_id != first.service_id}

        def is_obstacle(reservation: Reservation) -> bool:
            if self._plugins.filter_reads.sees_cluster:
                return True  # on any node, it may count for a limit across nodes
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

    @contextmanager
    def behind_handovers(self, group: TaskGroup) -> Iterator[None]:
        """Restore, for the turn of an earlier group, the lifted reservations for which planned work
        has stopped members of other gangs. Under a limit across nodes, the group would otherwise
        take what such a member has freed, and that gang would stay incomplete."""
        state, reservations = self._state, self._state.reservations

        def is_handover(task: Task) -> bool:
            policy = state.settings.policy(task.service_id)
            is_rival = policy.is_gang and policy.priority == group.policy.priority
            is_other = is_rival and task.service_id != group.service_id
            return is_other and is_planned_successor(task) and not state.running_predecessor(task)

        restored = [
            one
            for id, one in reservations.lifted.items()
            if is_handover(reservations.owners[id]) and one.node_id in state.by_id
        ]
        for reservation in restored:
            reservations.reserve(reservation)
        yield
        reservations.lift(one.owner.id for one in restored)

    def set_room_aside(
        self, groups: Sequence[TaskGroup], decisions: list[Decision], limit: int
    ) -> Steps[bool]:
        """Reserve room for the tasks of one service that have found no node. Return whether all of
        them need to wait only for tasks that are stopping."""
        state = self._state
        policy, found = groups[0].policy, dict[str, Reservation]()
        may_preempt, may_backfill = self.may_preempt(groups[0]), self._may_backfill(groups)
        may_reserve = may_preempt or may_backfill or policy.is_gang or state.reservations.owners
        # An update's task may fit only in its predecessor's room. Its reservation there tells the
        # update to stop that task.
        if not may_reserve and not any(map(state.running_predecessor, groups[0].tasks.values())):
            return False
        if len(groups[0].tasks) == 1:  # served again with its next tasks, a job would reserve twice
            self._unpark(groups[0])
        waiting = [(group, task) for group in groups for task in group.in_order().values()]
        if not policy.is_gang:
            waiting = self._needing_room(waiting, max(limit - len(decisions), 1))
            groups[0].keeps_reservations &= not waiting
        own = self._taken_over_by(task for _, task in waiting)
        is_ready = is_unfinished = has_rest_of_job = False
        if waiting and (may_preempt or own):
            search = yield from self._search_victims(waiting, self._rank(groups[0]), own)
            self._agenda.hold_back(search.held_back)
            is_ready = len(search.reservations) == len(waiting)
            # Room for three members of a gang of four would stop its victims for nothing.
            is_useful = is_ready or not policy.is_gang
            would_preempt = search.victims and is_useful
            if would_preempt and (yield from self._awaits_successors(search, waiting)):
                return True
            may_serve_more = is_ready and len(waiting) < limit - len(decisions)
            if may_serve_more and self._unpark(groups[0]):
                # One large victim may free room for several tasks, so they choose together.
                return (yield from self.set_room_aside(groups, decisions, limit))
            # If a plug-in has just read more than before, the groups are formed and served again.
            if is_useful and not self._plugins.has_read_more():
                found = search.reservations
                _, first = waiting[0]
                winner = first.service_name
                victims = [task for victim in search.victims for task in victim.tasks]
                self._rewrites.stop(victims, PREEMPTED_BY + winner, decisions, winner)
        if may_backfill and len(found) < len(waiting):
            _, first = waiting[0]
            if not policy.is_gang and not is_job(first):
                found = yield from self._backfill_each(waiting, own, found)
                is_unfinished = len(found) == len(waiting)
            elif not found:
                found = yield from self._backfill(waiting if policy.is_gang else waiting[:1], own)
            else:
                # Parked jobs must get the same result, and those with limits or filters would not.
                has_rest_of_job = not (groups[0].has_limits or state.filters)
        for group in groups:
            group.counts = state.counts_of(group.service_id)
            if group.tasks:
                state.note_full_labels(group)
        if found or not self._plugins.has_read_more():  # otherwise the search is repeated
            # The second stage below renews the other reservations. Cancelling them here would use
            # up the limit, so that the stage is skipped and the queue stays due for ever.
            self.record(groups, found, decisions, keeps_others=has_rest_of_job)
        if has_rest_of_job and len(decisions) < limit:
            # Three tasks of a job have preempted, and the fourth must wait for one of them to end.
            # It reserves at once, or a later task would preempt for that room, and then lose it.
            yield from self.set_room_aside(groups, decisions, limit)
        # A task with room of its own has more choices than others, so its failure says little.
        if waiting and not found and not own:
            self._note_refusal(*waiting[0])
        is_cut_short = not policy.is_gang and len(decisions) >= limit
        if is_cut_short and (is_ready or is_unfinished or has_rest_of_job):
            self._agenda.renew_reservations()  # more tasks may follow in the next call
        return is_ready

    def _search_victims(
        self, waiting: Waiting, priority: int, own: dict[str, str]
    ) -> Steps[Preemption]:
        """Return a finished search that exceeds no budget for a task that would not start."""
        search = Preemption(self._state, self._answers, priority, own)
        own_nodes = [self._state.by_id[node_id] for node_id in own.values()]
        yield from search.search(waiting, own_nodes)
        if not self.is_trial and search.may_exceed_budget_in_vain(waiting):
            if self._unplaced is None:
                self._unplaced = yield from self._foresee()
            if any(id in self._unplaced for id in search.reservations):
                search.give_way(self._unplaced)
                yield from search.search(waiting, own_nodes)
        return search

    def _awaits_successors(self, search: Preemption, waiting: Waiting) -> Steps[bool]:
        """Put a preemption off until the next call, and return True, if the successors of earlier
        victims may be ahead of these tasks and take the room. They are reported only then."""
        if first_group(waiting).policy.priority > self._rewrites.highest_evicted:
            return False
        if self._state.settings.may_defer:
            self._agenda.retry_all()
            return True
        # The caller expects this call to serve the whole queue, so only a futile preemption waits.
        is_futile = yield from search.loses_room_to_successors(waiting, self._rewrites.evicted)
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

    def _follows_sibling(self, group: TaskGroup) -> bool:
        """Return whether an earlier task of a job has a reservation, and only the plug-ins keep the
        two from being one group. Otherwise a long job would reserve every node."""
        if group.policy.is_gang or group.policy.max_replicas_per or group.task.node_id:
            return False
        siblings = self._state.reservations.queued.get(group.service_id, {}).values()
        return any(one.owner.spec_version == group.task.spec_version for one in siblings)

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
        has_room_been_freed = refusal.freed_end != state.freed.end
        if has_room_been_freed or not self.is_plain(group):
            return False
        # A service that has run may overtake the tentative reservations that held back a new one.
        if state.reservations.tentative and state.has_run(group):
            return False
        for task in group.tasks.values():
            # An older task may reserve the room of later ones, and a successor its predecessor's.
            if task.created_at < refusal.created_at or task.replaces in state.tasks:
                return False
        state.keep_pending(group)
        return True

    def answers_for(self, asked: TaskGroup, group: TaskGroup) -> bool:
        """Return whether ``group`` must get the answers that ``asked`` has just got. That is so for
        new tasks of one spec that only a limit across nodes keeps from being one group."""
        if asked.key[:2] != group.key[:2] or asked._is_told_apart:
            return False
        if len(asked.tasks) != 1 or len(group.tasks) != 1 or asked.shape is not group.shape:
            return False
        return (
            _CIRCUMSTANCES(asked.task) == _CIRCUMSTANCES(group.task)
            and not (group.task.replaces or group.task.queued_at or group.policy.is_sticky)
            and all(map(self._has_no_claim, (asked, group)))
            and not any(map(self._state.holds_label, (asked, group)))
        )

    def is_plain(self, group: TaskGroup) -> bool:
        """Return whether the shape of a group is all that decides which nodes can take it."""
        return not group.has_limits and self._has_no_claim(group)

    def _has_no_claim(self, group: TaskGroup) -> bool:
        """Return whether a group waits for nothing but a node, and has no room set aside."""
        if group.policy.is_gang or self._awaited_budget(group) or self._agenda.is_postponed(group):
            return False
        return self._state.reservations.owners.keys().isdisjoint(group.tasks)

    def _awaited_budget(self, group: TaskGroup) -> str:
        """Return the name of a service whose budget keeps tasks of the group from preempting."""
        if not (held := self._agenda.held_back):
            return ""
        return min((name for id, name in held.items() if id in group.tasks), default="")

    def budget_note(self, group: TaskGroup) -> str:
        """Return the last part of a waiting group's reason; "" unless it waits for a budget."""
        name = self._awaited_budget(group)
        return name and f"; preemption would exceed the budget max_unavailable of {name}"

    def may_preempt(self, group: TaskGroup) -> bool:
        """Return whether any task is stopping, or has a lower priority than ``group``."""
        state = self._state
        if not group.shape.dynamic and not state.filters:
            return False
        priority = self._rank(group)
        if state.stopping or not state.may_evict or priority <= state.settings.lowest_priority:
            return bool(state.stopping)
        if self.lowest_placed is None:
            keepers = (task.service_id for task in state.reservations.owners.values())
            policies = map(state.settings.policy, chain(state.services, keepers))
            self.lowest_placed = min((policy.priority for policy in policies), default=priority)
        return self.lowest_placed < priority

    def _rank(self, group: TaskGroup) -> int:
        """Return the priority with which a group preempts. Tasks that avoid nodes where they could
        not start preempt nothing, since those nodes had room and the fault may be their own."""
        task = next(iter(group.tasks.values()), None)
        is_avoiding = task is not None and bool(task.avoided_nodes)
        return self._state.settings.lowest_priority if is_avoiding else group.policy.priority

    def _may_backfill(self, groups: Sequence[TaskGroup]) -> bool:
        """Return whether any task that :class:`Backfill` expects to end may hold room, or keep it
        during a restart."""
        state = self._state
        group = groups[0]
        if any(other.shape != group.shape for other in groups):
            return True  # the search may find an arrangement of a gang that fits at once
        may_end = state.jobs or state.reservations.kept or state.latest_arrival > group.age
        may_wait = group.shape.dynamic or is_limited_gang(state, group.service_id)
        return may_wait and bool(may_end or self.may_preempt(group))

    def _needing_room(self, waiting: Waiting, new_max: int) -> list[tuple[TaskGroup, Task]]:
        """Return the tasks that need more room than is set aside for them, including at most
        ``new_max`` tasks that had no reservation."""
        state = self._state
        reservations, needing = state.reservations, []
        for group, task in waiting:
            if reservations.is_in_force(task.id):
                continue
            if task.id in reservations.kept and fits_kept_room(task):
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

    def may_take_over(self, group: TaskGroup) -> bool:
        """Return whether a task of ``group`` may fit on a node whose room it takes over."""
        state, own = self._state, self._taken_over_by(group.tasks.values())
        search = Backfill(state, group.policy.priority, group.age, group.service_id, own)

        def is_gone(holder: Holder) -> bool:
            return is_queued(holder) or search.is_expected_to_end(holder)

        before = group.counts, group.full
        group.counts = state.counts_without(group.service_id, own)
        state.note_full_labels(group)
        trials = (without(state.by_id[node_id], is_gone) for node_id in own.values())
        may_fit = any(state.fit.rejected_by(trial, group) is None for trial in trials)
        group.counts, group.full = before
        return may_fit

    def _new_backfill(self, waiting: Waiting, since: float, own: dict[str, str]) -> Backfill:
        group, groups = first_group(waiting), dict.fromkeys(group for group, _ in waiting)
        is_held_back = any(map(self._awaited_budget, groups))  # a gang may have several groups
        priority = group.policy.priority
        return Backfill(self._state, priority, since, group.service_id, own, is_held_back)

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
        if group.service_id in state.waiting.split and self._follows_sibling(group):
            return {}
        if any(state.running_predecessor(task) for _, task in waiting):
            return {}  # a reservation would tell the update to stop that task
        since = min(task.created_at for _, task in waiting)
        search = self._new_backfill(waiting, since, own)
        yield from search.search(self._answers, waiting)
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
            yield from search.search(self._answers, tasks, extended.values())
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

    def record(
        self,
        groups: Sequence[TaskGroup],
        found: dict[str, Reservation],
        decisions: list[Decision],
        *,
        keeps_others: bool = False,
    ) -> None:
        """Give the tasks of ``groups`` the reservations in ``found``. Unless ``keeps_others`` is
        true, cancel the reservations that were not renewed."""
        state = self._state
        reservations = state.reservations
        for group in groups if found or reservations.reserved else ():
            is_gang = group.policy.is_gang
            for task in list(group.tasks.values()):
                reservation = found.get(task.id)
                node_id = "" if reservation is None else reservation.node_id
                if reservation is not None:
                    reservations.reserve(reservation)
                    self.note_owner(task)
                elif keeps_others or (not is_gang and reservations.is_in_force(task.id)):
                    continue
                elif task.id in reservations.reserved:
                    reservations.cancel(task.id)
                if task.reserved_on != node_id:
                    if task.reserved_on and is_planned_successor(task):
                        self._wake_behind_handover(task)
                    self._rewrites.rewrite(task, decisions, reserved_on=node_id)

    def _wake_behind_handover(self, task: Task) -> None:
        """Serve the earlier groups again, which :meth:`behind_handovers` may have kept from the
        room that this task gives up."""
        if is_limited_gang(self._state, task.service_id):
            self._agenda.renew_reservations()
            self._agenda.repeat_pass()

    def note_owner(self, task: Task) -> None:
        """Keep ``last_reserved`` at or behind a task that has a reservation. Its group's turn
        moves back as the older tasks leave, at most to the task's own time."""
        rank, age, name, key = self._state.waiting.turn_of(task)
        turn = rank, age if task.node_id else queue_time(task), name, key
        self.last_reserved = max(self.last_reserved or turn, turn)
