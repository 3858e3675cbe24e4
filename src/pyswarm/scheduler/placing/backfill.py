"""Reserves room for a gang or large task, so that later work cannot overtake it for ever.

The scheduler does not know when tasks end. It expects jobs to end, and services to stay. A waiting
task reserves a node if it would fit there without the jobs, the tasks of lower priority, and the
*later work*: slots that first asked for room after the task began to wait. Later work then gets
only what the reservation leaves free, as with backfill in Slurm.

So a task reserves nothing, and delays no other task, if it fits on no node or if older services
occupy the room that it needs. Once those services are gone, it waits only for the tasks that
overtook it in the meantime.

A reservation that waits for a later *service* is *tentative*, since that service may stay. It holds
back no service that has run before, and it lapses when the awaited slot is ``SHORT_LIVED_S`` old.

A node on which only jobs must end is preferred, since jobs are certain to end. Among such nodes, a
task keeps the node that it has reserved already, or else takes the node with the smallest shortage
of resources.

Custom filters see the nodes that the search has reserved as they will be, and the other nodes only
without their stopping tasks. A task therefore reserves no idle node in the hope that a job on
another one frees a licence. Nor does it reserve room that is free already, if a filter that reads
the cluster accepts it as soon as one more task ends: its place in the queue is enough for that.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from functools import partial
from itertools import chain
from math import nextafter
from operator import is_

import attrs

from pyswarm.model.objects import Task
from pyswarm.scheduler.base.steps import COPY_WORK, GLANCES_PER_UNIT, Steps
from pyswarm.scheduler.matching.group import TaskGroup, is_job, queued_at
from pyswarm.scheduler.matching.node import NodeInfo, holders, without
from pyswarm.scheduler.matching.reservation import (
    Holder,
    Reservation,
    is_queued,
    resources_of,
    task_of,
)
from pyswarm.scheduler.matching.shape import Shape
from pyswarm.scheduler.placing.answers import NodeAnswers, SharedAnswers
from pyswarm.scheduler.placing.preemption import Waiting, first_group
from pyswarm.scheduler.tracking.reservations import holds_room, reservation_for
from pyswarm.scheduler.tracking.state import ClusterState

NEVER = float("inf")
SHORT_LIVED_S = 600.0  # a service's slot that is older than this is expected to stay

Rank = tuple[bool, float, int]  # whether services must end, the node's shortage, and its index


@attrs.define(eq=False, repr=False)
class Backfill:
    """One search for reservations for tasks of ``service_id``, which have been waiting since the
    cluster time ``since``.

    ``own`` has the ids of the tasks and reservations whose room the waiting tasks take over.
    If they wait for a budget (``is_held_back``), no task of lower priority that has a budget is
    expected to end. A reservation could otherwise take the room that the budget needs to recover.
    """

    _state: ClusterState
    _priority: int
    _since: float
    _service_id: str = ""
    _own: Collection[str] = ()
    _is_held_back: bool = False
    reservations: dict[str, Reservation] = attrs.Factory(dict)
    """The reservations of the tasks that have found room, by task id."""
    awaits_services: bool = False
    """Whether a task has found room only because later work is expected to end."""
    _taken: dict[int, list[Reservation]] = attrs.Factory(dict)  # reservations by node index
    _trials: dict[int, NodeInfo] = attrs.Factory(dict)  # nodes as they will be, with reservations
    _counts: dict[int, int] = attrs.Factory(dict)
    _spared: Collection[int] = ()  # the nodes on which the tasks preempt nothing
    _may_have_reservations: bool = False  # whether the service may have reservations in force
    _is_refused: dict[str, bool] = attrs.Factory(dict)  # by custom filters, for each kept room

    def __attrs_post_init__(self) -> None:
        self._since = max(self._since, self._state.now - SHORT_LIVED_S)

    def search(
        self, shared: SharedAnswers, waiting: Waiting, earlier: Iterable[Reservation] = ()
    ) -> Steps[None]:
        """Find a node for as many tasks as possible. ``earlier`` has the service's reservations
        from previous searches, which take room although they are not on their nodes yet."""
        state = self._state
        with state.cluster._assuming(self._after_decision):
            yield from self._search(shared, waiting, earlier)
            accepts = state.fit.filters_accept_all(waiting, self.reservations, self._after_decision)
            if not (yield from accepts):
                self.reservations = {}

    def _search(
        self, shared: SharedAnswers, waiting: Waiting, earlier: Iterable[Reservation]
    ) -> Steps[None]:
        state = self._state
        self._counts = state.counts_without(self._service_id, self._own)
        self._may_have_reservations = len(waiting) < len(first_group(waiting).tasks)
        self._spared = state.fit.spared_nodes(first_group(waiting))
        for reservation in earlier:
            self._add(state.by_id[reservation.node_id], reservation)
        # At first, no service is expected to end, and sick nodes are avoided: a job does not use
        # one while it can wait for the jobs on a healthy node.
        rounds: list[tuple[float, Collection[int]]] = [(NEVER, state.sick)] if state.sick else []
        for since, avoided in (*rounds, (NEVER, ()), (self._since, ())):
            remaining: dict[TaskGroup, list[Task]] = {}
            self._trials = {}
            for group, task in waiting:
                group.counts = self._counts
                if task.id in self.reservations:
                    continue
                yield 1
                self._note_full_labels(group)
                info = state.by_id.get(task.node_id) or state.node_set_aside_for(task)
                if (
                    info is None
                    or info.index in avoided
                    or not self._try_reserve(info, group, task, since)
                ) and not task.node_id:
                    remaining.setdefault(group, []).append(task)
            for group, tasks in remaining.items():
                tasks.reverse()
                self._note_full_labels(group)
                for needs_services, _, index in (yield from self._ranked(shared, group)):
                    if not tasks or (needs_services and since == NEVER):
                        break
                    while (
                        tasks
                        and index not in avoided
                        and self._try_reserve(state.node_at(index), group, tasks[-1], since)
                    ):
                        tasks.pop()
                    yield 1

    def _note_full_labels(self, group: TaskGroup) -> None:
        self._state.note_full_labels(group, chain.from_iterable(self._taken.values()))

    def may_gain_room(self, info: NodeInfo, shape: Shape) -> bool:
        """Return whether a task of this shape may fit on a node once the expected tasks there
        end."""
        ending = filter(self.is_expected_to_end, holders(info))
        if not any(self._state.filters or _competes(task, shape) for task in ending):
            return False
        return self.may_fit(info, shape)

    def may_fit(self, info: NodeInfo, shape: Shape) -> bool:
        if not shape.admits(info) or _is_booked(info, shape):
            return False
        trial = self._future_node(info, self._since)
        return shape.has_room(trial) and shape.ports_free(trial)

    def is_expected_to_end(self, task: Holder) -> bool:
        """Return whether the waiting tasks can expect to get the room of a task on a node."""
        return self._will_end(task, self._since)

    def _ranked(self, shared: SharedAnswers, group: TaskGroup) -> Steps[list[Rank]]:
        """Return the nodes that are worth trying, best first."""
        answers: NodeAnswers[Rank] = shared.get("backfill", group, self._since)
        shared_search, shape = Backfill(self._state, self._priority, answers.since), group.shape

        def evaluate(info: NodeInfo) -> tuple[Rank | None, bool]:
            if not shared_search.may_fit(info, shape):
                return None, True
            needs_services = not shape.fits(shared_search._future_node(info, NEVER))
            return (needs_services, _shortage(info, shape), info.index), True

        def is_own(task: Holder) -> bool:
            return is_queued(task) and task_of(task).id in group.tasks

        # Rank each node without the group's own reservations, so that they do not affect the order.
        ranks = dict((yield from answers.catch_up(self._state, evaluate)))
        for info in map(self._state.node_at, list(ranks) if self._may_have_reservations else ()):
            yield 1 + len(info.tasks) // GLANCES_PER_UNIT
            if any(map(is_own, holders(info))):
                ranks[info.index] = evaluate(without(info, is_own))[0] or ranks[info.index]
        return sorted(ranks.values())

    def _try_reserve(self, info: NodeInfo, group: TaskGroup, task: Task, since: float) -> bool:
        """Reserve a node for a task if it will fit there, and return whether it will."""
        state = self._state
        state.work += COPY_WORK + len(info.tasks)
        if (trial := self._trials.get(info.index)) is None:
            trial = self._trials[info.index] = without(
                info, lambda other: self._will_end(other, since)
            )
            for reservation in self._taken.get(info.index, ()):
                trial._put(reservation)
        if state.fit.rejected_by(trial, group) is not None or self._is_next(info, group, task):
            return False
        reservation = self.reservations[task.id] = reservation_for(task, trial)
        reservation.is_tentative = since != NEVER
        self.awaits_services |= reservation.is_tentative
        trial._put(reservation)
        self._add(info, reservation)
        return True

    def _is_next(self, info: NodeInfo, group: TaskGroup, task: Task) -> bool:
        """Return whether a task has room on a node now, and a limit across nodes admits it there
        after the end of a single task."""
        state = self._state
        if not state.filters or group.policy.is_gang or task.reserved_on:
            return False
        read_before = state.cluster._work
        is_refused = group.shape.fits(info) and not state.fit.has_room(info, group)
        has_read_other_nodes = state.cluster._work > read_before
        return (is_refused and has_read_other_nodes) and any(
            state.fit.has_room(without(info, partial(is_, ending)), group)
            for ending in filter(self.is_expected_to_end, info.tasks.values())
        )

    def _after_decision(self, info: NodeInfo) -> NodeInfo:
        """Return a node as custom filters see it while they are asked about another one."""
        if (taken := self._taken.get(info.index)) is None:
            is_leaving = self._state.reservations.is_leaving
            if not self._own and info.active_tasks == len(info.tasks):
                return info
            return without(info, lambda holder: holder.id in self._own or is_leaving(holder))
        since = self._since if any(one.is_tentative for one in taken) else NEVER
        trial = without(info, lambda holder: self._will_end(holder, since))
        for reservation in taken:
            trial._put(reservation)
        return trial

    def _add(self, info: NodeInfo, reservation: Reservation) -> None:
        if self._state.filters and info.index not in self._taken:
            # `_after_decision` runs inside a filter, so it must find `_is_refused` filled in.
            self._future_node(info, NEVER)
        self._taken.setdefault(info.index, []).append(reservation)
        self._counts[info.index] = self._counts.get(info.index, 0) + 1
        self._state.cluster._forget()

    def _future_node(self, info: NodeInfo, since: float) -> NodeInfo:
        """Return a copy of a node without the tasks that are expected to end, or the node itself if
        it has no such tasks."""
        if not any(self._will_end(task, since) for task in holders(info)):
            return info
        return without(info, lambda task: self._will_end(task, since))

    def _will_end(self, holder: Holder, since: float) -> bool:
        """Return whether a task is expected to free its room. Tasks whose slots were queued after
        ``since`` count as later work."""
        state, task = self._state, task_of(holder)
        if isinstance(holder, Reservation) and not holder.is_kept:
            # Such a job is about to start, and will then end like any other.
            return holder.is_imminent and is_job(task) and task.service_id != self._service_id
        if holder.id in self._own or state.reservations.is_leaving(holder):
            return True
        policy, is_own = state.settings.policy(task.service_id), task.service_id == self._service_id
        is_rival = (
            not is_own and policy.priority <= self._priority and state.settings.can_evict(task)
        )
        is_spared = self._spared and state.by_id[holder.node_id].index in self._spared
        if is_rival and policy.priority < self._priority and state.may_evict and not is_spared:
            return not (self._is_held_back and policy.budget)
        if is_job(task):
            if isinstance(holder, Reservation) and not self._can_return(holder):
                return False
            may_hold_back = holds_room(holder) or is_limited_gang(state, self._service_id)
            return not (is_own and policy.is_gang) and may_hold_back
        return is_rival and queued_at(task) > since and holds_room(holder)

    def _can_return(self, kept: Reservation) -> bool:
        """Return whether a task may start in its kept room. A job that cannot start never ends."""
        if (group := self._state.waiting.group_by_task.get(kept.owner.id)) is None:
            return True
        info = self._state.by_id[kept.node_id]
        others = without(info, lambda other: other.id == kept.id or is_queued(other))
        if self._state.filters and kept.id not in self._is_refused:
            refusing = self._state.plugins.refusing_filter(others, group)
            self._is_refused[kept.id] = refusing is not None
        if self._is_refused.get(kept.id):
            return False
        return group.shape.admits(info) and group.shape.neighbours_fit(others)


def is_limited_gang(state: ClusterState, service_id: str) -> bool:
    """Return whether a service is a gang that a limit across nodes may keep waiting. Even tasks
    that reserve no resources can then be in its way."""
    return state.plugins.filter_reads.sees_cluster and state.settings.policy(service_id).is_gang


def next_lapse(state: ClusterState) -> float:
    """Return when a tentative reservation may next lapse, or ``NEVER``."""
    earliest, since = NEVER, state.now - SHORT_LIVED_S
    for reservation in state.reservations.tentative.values():
        tasks = (task_of(h) for h in holders(state.by_id[reservation.node_id]) if not is_queued(h))
        arrivals = (queued_at(task) for task in tasks if not is_job(task))
        earliest = min([earliest, *(at for at in arrivals if at > since)])
    return nextafter(earliest + SHORT_LIVED_S, NEVER)  # the sum may have been rounded down


def _is_booked(info: NodeInfo, shape: Shape) -> bool:
    """Return whether reservations alone leave too little of a node. In a long queue that is true
    for most searches, and much quicker to find out than which tasks will end."""
    cpus, memory = info.offer.nano_cpus, info.offer.memory_bytes
    for one in info._reservations.values():
        if not (one.is_kept or one.is_imminent):
            cpus, memory = cpus - one.resources.nano_cpus, memory - one.resources.memory_bytes
    return shape.needs.nano_cpus > max(cpus, 0) or shape.needs.memory_bytes > max(memory, 0)


def _competes(task: Holder, shape: Shape) -> bool:
    """Return whether a task may hold something that tasks of a shape need."""
    held, needs = resources_of(task), shape.needs
    return bool(
        (needs.nano_cpus and held.nano_cpus)
        or (needs.memory_bytes and held.memory_bytes)
        or (needs.generic and task.assigned_generic)
        or (needs.ports and task.endpoint)
        or needs.constrained_service
    )


def _shortage(info: NodeInfo, shape: Shape) -> float:
    """Return the sum of the fractions of a node's resources that must become free for a task."""
    needs, offer = shape.needs, info.offer
    lacking = 0.0
    if needs.nano_cpus:
        lacking += max(needs.nano_cpus - info.nano_cpus, 0) / offer.nano_cpus
    if needs.memory_bytes:
        lacking += max(needs.memory_bytes - info.memory_bytes, 0) / offer.memory_bytes
    for need in needs.generic:
        units = info.units[need.kind]
        if not units.has(need):
            lacking += (max(need.count, 1) - units.whole) / units.total
    return lacking
