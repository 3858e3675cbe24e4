"""Finds room for waiting tasks by waiting for stopping tasks and by preempting *victims*.

For each node, the search first assumes that all tasks of lower priority are gone. If the waiting
task then fits, those tasks are put back one by one, starting with the highest priority, as long as
it still fits. The rest are the victims, and each victim is exchanged for a smaller task if that
frees enough room. A gang is one victim, which frees room on all its nodes.

A victim is *protected* if stopping it would exceed its service's budget. Protected tasks are put
back before all others, and a node that needs such a victim is used only if no other node has room.
A task that results from planned work never uses such a node, and waits instead. So does a task
whose room would go to an earlier task that waits in this way. Where that is not evident, a trial
run of the queue decides.

Apart from that, the best node is the node whose most important victim has the lowest priority, so a
node that needs no victims comes first. Ties are broken by the service's placement preferences,
recent failures and affinities, the number of victims, their size, and the strategy.

Sick nodes come last, and have victims only for a task that could run on no healthy node.

A neighbour that the preempting task requires is spared until that task has its node.

When all tasks have room, every victim whose room turned out not to be needed is spared.

Throughout the search, custom filters see the swarm as it will be after the decision so far. If they
do not accept the whole decision in the end, nothing is preempted or reserved.

Rarely, a victim is still stopped needlessly:

* Two tasks choose victims on two nodes, and then both start on one of them. The tasks of a service
  choose one by one if a plug-in tells them apart, or reads the cluster for them.
* A task of a higher priority has reserved one node, but starts on the victim's node because that
  has room first.
* Another slot frees its kept room just after the victim was chosen, and
  :mod:`~pyswarm.scheduler.placing.sparing` cannot take the preemption back.
* With custom filters or a limit of replicas, a job's later task reserves the room for which another
  task has just preempted. So can an earlier task that waits on that node for a job to end, if
  there are custom filters, or if it waits for a budget that the victim does not exceed.
* The victims end one by one, and an earlier task therefore takes other room than in the trial run.
* Under a limit across nodes, an earlier task that could not preempt the victim itself takes the
  licence that the victim has freed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from heapq import heappop, heappush, nsmallest
from operator import attrgetter
from typing import NamedTuple

import attrs

from pyswarm.model.objects import Task
from pyswarm.model.settings.budgets import Budget, available_slots
from pyswarm.scheduler.base.steps import SCORE_WORK, Steps
from pyswarm.scheduler.matching.filters import FILTERS
from pyswarm.scheduler.matching.group import TaskGroup, is_job, is_planned, queued_at
from pyswarm.scheduler.matching.node import NodeInfo, holders, without
from pyswarm.scheduler.matching.reservation import (
    Holder,
    Reservation,
    is_queued,
    resources_of,
    task_of,
)
from pyswarm.scheduler.matching.verdicts import REPLICAS
from pyswarm.scheduler.placing.answers import NodeAnswers, SharedAnswers, search_work
from pyswarm.scheduler.ranking.strategy import BinPack, Path, count_branches, paths_of
from pyswarm.scheduler.tracking.reservations import reservation_for
from pyswarm.scheduler.tracking.state import ClusterState

NO_VICTIM = -(1 << 62)  # below every priority
OVER_BUDGET = 1 << 40  # added to the priority of a protected victim; above every priority
_RANK = attrgetter("rank")
_LIMITS = FILTERS[REPLICAS:]

Waiting = Sequence[tuple[TaskGroup, Task]]
Size = tuple[int, int, int]  # thousandths of generic resources, nano-CPUs and bytes
Branch = tuple[Path, ...]


def first_group(waiting: Waiting) -> TaskGroup:
    """Return the group of the first task. All the groups have the same service and policy."""
    group, _ = waiting[0]
    return group


class Victim(NamedTuple):
    """Tasks that stop together: a single task, or all tasks of a gang."""

    priority: int  # includes OVER_BUDGET if the victim is protected
    tasks: tuple[Holder, ...]
    size: Size

    @property
    def service_id(self) -> str:
        return self.tasks[0].service_id

    @property
    def placed(self) -> list[Task]:
        """Its tasks, without the room that is kept for its slots."""
        return [task for task in self.tasks if isinstance(task, Task)]


class Vacancy(NamedTuple):
    """A place for one task: a node as it will be once ``victims`` and its stopping tasks end."""

    node: NodeInfo
    victims: tuple[Victim, ...]
    priority: int  # of the most important victim
    loss: tuple[int, ...]  # the number of tasks that stop, and their size
    rank: tuple[float, ...]
    """Its sort key for a service that has no tasks on the node and no preferences."""
    neighbours: dict[str, str]  # see `Reservation`


class Offer(NamedTuple):
    """An entry in a heap of vacancies. It is valid while ``vacancy`` is the node's latest."""

    is_sick: bool
    priority: int
    rank: tuple[float, ...]
    node_index: int
    serial: int  # keeps vacancies from being compared
    vacancy: Vacancy


class Candidate(NamedTuple):
    """A possible victim, and its part on the node that is being searched."""

    victim: Victim
    here: list[Holder]


def size_of(tasks: Iterable[Holder]) -> Size:
    """Return what tasks reserve in total."""
    generic = nano_cpus = memory_bytes = 0
    for task in tasks:
        reserved = resources_of(task)
        nano_cpus += reserved.nano_cpus
        memory_bytes += reserved.memory_bytes
        for need in reserved.generic:
            generic += need.amount
    return generic, nano_cpus, memory_bytes


def _sparing_order(victim: Victim) -> tuple[object, ...]:
    """Return the sort key for sparing victims. Within a priority, sparing gangs and small tasks
    first leaves few victims."""
    first = task_of(victim.tasks[0])
    seniority = (queued_at(first), first.service_name, first.slot, victim.tasks[0].id)
    return (-victim.priority, -len(victim.tasks), victim.size, *seniority)


class Preemption:
    """One search for room for waiting tasks of one service. It changes nothing on the nodes.

    ``own`` has the ids of the tasks and reservations whose room the waiting tasks take over.
    """

    def __init__(
        self, state: ClusterState, answers: SharedAnswers, priority: int, own: Collection[str] = ()
    ) -> None:
        self.reservations: dict[str, Reservation] = {}
        """The reservations of the tasks that have found room, by task id."""
        self.victims: list[Victim] = []
        self.held_back: dict[str, str] = {}
        """For each task that waits only because of a budget, the name of that budget's service."""
        self._state, self._answers, self._priority, self._own = state, answers, priority, own
        self._stopped: dict[str, None] = {}  # the ids of the victims' tasks
        self._taken: dict[int, list[tuple[TaskGroup, Task]]] = {}  # by node index
        self._counts: dict[int, int] = {}  # the service's tasks and reservations by node index
        self._changed: dict[int, None] = {}  # nodes to which cached vacancies do not apply
        dependent = state.reservations.dependent.values()
        self._required = {id: None for one in dependent for id in one.neighbours}
        """The neighbours that earlier tasks need. Preempting one would undo that task's own
        preemption, and all would begin again."""
        self._gangs: dict[str, Victim] = {}
        self._budgets: dict[str, Budget] = {}
        self._is_volatile = False  # whether a victim's cost depends on tasks on other nodes
        self._packs = type(state.strategy) is BinPack
        self._respects_budgets = True  # whether tasks of planned work avoid protected victims
        self._giving_way: Collection[str] = ()  # the ids of other tasks that avoid them too

    def search(self, waiting: Waiting, own_nodes: Sequence[NodeInfo]) -> Steps[None]:
        """Find room for as many tasks as possible, in their order."""
        self._changed = dict.fromkeys(info.index for info in own_nodes)
        with self._state.cluster._assuming(self._future_node):
            yield from self._choose_victims(waiting)
        if self.held_back and first_group(waiting).policy.is_gang:
            # A gang that lacks room even beyond the budgets does not wait for a budget.
            unbounded = Preemption(self._state, self._answers, self._priority, self._own)
            unbounded._respects_budgets = False
            yield from unbounded.search(waiting, own_nodes)
            if len(unbounded.reservations) < len(waiting):
                self.held_back = {}

    def may_exceed_budget_in_vain(self, waiting: Waiting) -> bool:
        """Return whether the victims exceed a budget while earlier tasks wait for one. Those tasks
        get their turn first once the victims have stopped."""
        exceeds_budget = any(victim.priority > self._priority for victim in self.victims)
        return exceeds_budget and bool(self._earlier_held_back(first_group(waiting)))

    def give_way(self, task_ids: Collection[str]) -> None:
        """Drop the victims, and have these tasks exceed no budget in the next :meth:`search`."""
        self._giving_way = task_ids
        self._abandon()

    def _choose_victims(self, waiting: Waiting) -> Steps[None]:
        yield from self._fill(waiting)
        gangs = [victim for victim in self.victims if len(victim.tasks) > 1]
        has_mixed_victims = 0 < len(gangs) < len(self.victims)
        if has_mixed_victims and len(self.reservations) > 1:
            # The room that a gang frees may be enough for tasks that chose their victims earlier.
            self.victims, self._stopped = [], {}
            for gang in gangs:
                self._stop(gang)
            yield from self._fill(waiting)
        has_cleared_nodes = self._clear_nodes_for_gang(waiting)
        if has_cleared_nodes:
            yield from self._fill(waiting)
            if len(self.reservations) < len(waiting):
                self._abandon()
        if len(self.reservations) > 1:
            for victim in sorted(self.victims, key=_sparing_order):
                yield from self._spare_if_possible(victim, waiting)
                yield sum(map(search_work, map(self._state.node_at, self._nodes_of(victim))))
        if not (yield from self._is_accepted(waiting)):
            self._abandon()
        elif has_cleared_nodes:
            self._await_budgets(waiting)

    def _abandon(self) -> None:
        self.reservations, self._taken, self.victims, self._stopped = {}, {}, [], {}

    def _clear_nodes_for_gang(self, waiting: Waiting) -> bool:
        """If only some members of a gang have found room, make victims of all lower priorities on
        their nodes, and return whether that adds any. Under a limit across nodes, those tasks may
        hold what the other members need elsewhere. Backfill also expects them to end."""
        state, group = self._state, first_group(waiting)
        is_incomplete = group.policy.is_gang and len(self.reservations) < len(waiting)
        if not (is_incomplete and state.plugins.filter_reads.sees_cluster):
            return False
        spared = state.fit.spared_nodes(group)
        nodes = (state.node_at(index) for index in self._taken if index not in spared)
        tasks = (task for info in nodes for task in holders(info) if not self._is_gone(task))
        victims = map(self._victim, filter(self._may_preempt, tasks))
        unique = {victim.tasks[0].id: victim for victim in victims}.values()
        for victim in self._with_protection(sorted(unique, key=_sparing_order, reverse=True)):
            self._stop(victim)
        return bool(unique)

    def _await_budgets(self, waiting: Waiting) -> None:
        """Give up a gang's search if the victims that were not spared exceed a budget that the
        gang must respect."""
        victims, self.victims = self.victims, []
        self.victims = list(self._with_protection(victims))
        protected = [victim for victim in self.victims if victim.priority > self._priority]
        must_wait = self._giving_way or any(is_planned(task) for _, task in waiting)
        if protected and must_wait and self._respects_budgets:
            name = task_of(protected[0].tasks[0]).service_name
            self.held_back = {task.id: name for _, task in waiting}
            self._abandon()

    def _is_accepted(self, waiting: Waiting) -> Steps[bool]:
        return self._state.fit.filters_accept_all(waiting, self.reservations, self._future_node)

    def try_healthy_nodes(self, group: TaskGroup, tasks: Sequence[Task]) -> Steps[Collection[str]]:
        """Return the ids of the tasks for which a search finds room on a healthy node."""
        state, counts = self._state, group.counts
        if tasks and (state.stopping or self._priority > state.settings.lowest_priority):
            with state.cluster._assuming(self._future_node):
                yield from self._fill([(group, task) for task in tasks])
            group.counts = counts
            state.note_full_labels(group)
        found = self.reservations.items()
        return {id: None for id, one in found if state.by_id[one.node_id].index not in state.sick}

    def _fill(self, waiting: Waiting) -> Steps[None]:
        """Find room for each task, first on the node where it has room set aside already."""
        state = self._state
        self.reservations, self._taken, self.held_back = {}, {}, {}
        state.cluster._forget()
        self._counts = state.counts_without(first_group(waiting).service_id, self._own)
        remaining: dict[TaskGroup, list[Task]] = {}
        for group, task in waiting:
            group.counts = self._counts
            state.note_full_labels(group, self.reservations.values())
            info = state.node_set_aside_for(task)
            if info is not None and state.fit.would_leave(task, info):
                info = None
            yield 1 if info is None else search_work(info)
            vacancy = self._vacancy_without_victims(info, group) if info is not None else None
            if vacancy is not None and self._is_below_replica_limit(vacancy.node, group):
                self._take(group, task, vacancy)
            else:
                remaining.setdefault(group, []).append(task)
        for group, tasks in remaining.items():
            yield from self._fill_group(group, tasks)

    def _fill_group(self, group: TaskGroup, tasks: Sequence[Task]) -> Steps[None]:
        """Give each task the best remaining vacancy, until no node has any."""
        state = self._state
        heaps: dict[Branch, list[Offer]] = {}
        vacancies: dict[int, Vacancy | None] = {}
        offers, spared = 0, state.fit.spared_nodes(group)
        may_await_jobs = is_job(tasks[0]) and not group.policy.is_gang  # backfill decides that
        state.note_full_labels(group, self.reservations.values())

        def offer(index: int, vacancy: Vacancy | None) -> None:
            nonlocal offers
            if vacancy is not None and index in spared and (vacancy.victims or may_await_jobs):
                vacancy = None
            vacancies[index] = vacancy
            if vacancy is not None and self._is_below_replica_limit(vacancy.node, group):
                info, offers = vacancy.node, offers + 1
                score = state.plugins.strategy.score(info, group)
                rank = (*state.fit.preference(info, group), *vacancy.loss, *score)
                entry = Offer(index in state.sick, vacancy.priority, rank, index, offers, vacancy)
                heappush(heaps.setdefault(paths_of(group, info) if group.levels else (), []), entry)

        def is_outdated(top: Offer) -> bool:
            return vacancies[top.node_index] is not top.vacancy

        def rank_of(branch: Branch) -> tuple[object, ...]:
            top = heaps[branch][0]
            counts = [levels.get(path, 0) for path in branch]
            return top.is_sick, top.priority, counts, top.rank, top.node_index

        candidates = yield from self._vacancies(group, tasks[0].node_id, len(tasks))
        for index, vacancy in candidates.items():
            offer(index, vacancy)
            yield SCORE_WORK
        replaced = state.replaced_by(tasks) if group.levels and not self._own else ()
        levels = count_branches(group, state.nodes, self._counts, replaced)
        for task in tasks:
            yield len(heaps)
            for branch, heap in list(heaps.items()):
                while heap and is_outdated(heap[0]):
                    heappop(heap)
                if not heap:
                    del heaps[branch]
            if not heaps:
                return
            branch = min(heaps, key=rank_of)
            best = heaps[branch][0].vacancy
            exceeds_budget = best.priority > self._priority  # it includes OVER_BUDGET
            if exceeds_budget and self._must_await_budget(task, group, vacancies.values()):
                protected = max(best.victims, key=attrgetter("priority"))
                self.held_back[task.id] = task_of(protected.tasks[0]).service_name
                continue
            changed = self._take(group, task, best)
            for path in branch:
                levels[path] = levels.get(path, 0) + 1
            for index in changed if task is not tasks[-1] else ():
                offer(index, self._vacancy(state.node_at(index), group))
                yield search_work(state.node_at(index))

    def _must_await_budget(
        self, task: Task, group: TaskGroup, vacancies: Iterable[Vacancy | None]
    ) -> bool:
        """Return whether a task waits instead of exceeding a victim's budget.

        A task that a drain moves waits, because maintenance must not take another service down. A
        task that was lost with its node does not, unless the room would go to such a moved task.
        """
        if not self._respects_budgets:
            return False
        gives_way = task.id in self._giving_way
        return gives_way or is_planned(task) or self._are_awaited(vacancies, group)

    def _earlier_held_back(self, group: TaskGroup) -> dict[str, TaskGroup]:
        """Return the tasks ahead of ``group`` that wait for a budget, each with its group."""
        state = self._state
        return {
            id: other
            for id in state.agenda.held_back
            if (other := state.waiting.group_by_task.get(id)) is not None
            and other.service_id != group.service_id
            and other.turn < group.turn
            and not state.reservations.is_imminent(id)  # it has found room since
        }

    def loses_room_to_successors(self, waiting: Waiting, evicted: Iterable[Task]) -> Steps[bool]:
        """Return whether the successors of earlier victims, which are not reported yet, would be
        ahead of these tasks, and could use no other room than what this search has found."""
        state, (rank, age, _, _) = self._state, first_group(waiting).turn
        ahead: dict[str, list[tuple[TaskGroup, Task]]] = {}
        for task in evicted:
            if (-state.settings.policy(task.service_id).priority, queued_at(task)) < (rank, age):
                ahead.setdefault(task.service_id, []).append((state.group_of(task), task))
        if not ahead:
            return False
        nodes = sorted(state.by_id.values(), key=lambda info: info.index in self._taken)
        return (yield from self._loses_room(waiting, ahead.values(), nodes))

    def _loses_room(
        self, waiting: Waiting, rivals: Iterable[Waiting], order: Iterable[NodeInfo]
    ) -> Steps[bool]:
        """Return whether the tasks of each rival service would leave too little room for these
        tasks, if they took the first of the nodes on which they fit."""
        nodes = untouched = [without(info, self._is_gone) for info in order]
        for tasks in rivals:
            filled, placed = yield from self._first_fit(nodes, tasks)
            if placed == len(tasks) or (placed and not first_group(tasks).policy.is_gang):
                nodes = filled
        if nodes is untouched:
            return False
        emptied = [without(info, self._may_preempt) for info in nodes]
        _, placed = yield from self._first_fit(emptied, waiting)
        return placed < (len(waiting) if first_group(waiting).policy.is_gang else 1)

    def _first_fit(
        self, nodes: list[NodeInfo], tasks: Waiting
    ) -> Steps[tuple[list[NodeInfo], int]]:
        """Return copies of the nodes on which the tasks have reserved anew, and how many fit."""
        ids, remaining, filled = {task.id for _, task in tasks}, list(tasks), []
        for info in nodes:
            trial = without(info, lambda holder: is_queued(holder) and task_of(holder).id in ids)
            unplaced = []
            for group, task in remaining:
                if group.shape.admits(trial) and self._state.fit.has_room(trial, group):
                    trial._put(reservation_for(task, trial))
                else:
                    unplaced.append((group, task))
            yield search_work(info) + len(remaining)
            remaining = unplaced
            filled.append(trial)
        return filled, len(tasks) - len(remaining)

    def _are_awaited(self, vacancies: Iterable[Vacancy | None], group: TaskGroup) -> bool:
        """Return whether the earlier tasks that wait for a budget would take all this room as soon
        as it is free. Exceeding the budget would then gain nothing for ``group``."""
        state, held = self._state, self._earlier_held_back(group)
        earlier = {id: other for id, other in held.items() if not other.policy.is_gang}
        taken: list[Reservation] = []

        def is_room_left(trial: NodeInfo) -> bool:
            for id, other in list(earlier.items()):
                fits = other.shape.admits(trial) and state.fit.has_room(trial, other)
                if fits and self._limits_allow(other, trial, taken):
                    taken.append(reservation_for(earlier.pop(id).tasks[id], trial))
                    trial._put(taken[-1])
            return state.fit.has_room(trial, group)

        for vacancy in filter(None, vacancies):
            trial = without(vacancy.node, lambda holder: False)
            # Further victims may free enough, but the earlier tasks come first there too.
            if is_room_left(trial) or is_room_left(without(trial, self._may_preempt)):
                return False
        return True

    def _limits_allow(self, other: TaskGroup, info: NodeInfo, taken: list[Reservation]) -> bool:
        """Return whether another service may have one more task on a node, if its waiting tasks
        also get the room in ``taken``."""
        if not other.has_limits:
            return True
        state, before = self._state, (other.counts, other.full)
        own = [one for one in taken if one.service_id == other.service_id]
        other.counts = dict(state.counts_of(other.service_id))
        here = sum(one.node_id == info.id for one in own)
        other.counts[info.index] = other.counts.get(info.index, 0) + here
        state.note_full_labels(other, own)
        is_allowed = self._is_below_replica_limit(info, other)
        other.counts, other.full = before
        return is_allowed

    def _vacancies(
        self, group: TaskGroup, node_id: str, tasks: int
    ) -> Steps[dict[int, Vacancy | None]]:
        """Return the :class:`Vacancy` of each node that may be best for one of the waiting
        tasks, by node index. ``tasks`` is the number of those tasks. For a preassigned task, only
        its node, ``node_id``, is considered."""
        state = self._state
        if node_id or state.filters:  # the answers of custom filters cannot be shared
            infos = [state.by_id[node_id]] if node_id else state.by_id.values()
            return (yield from self._uncached_vacancies(infos, group))
        shared_search = Preemption(state, self._answers, self._priority)

        def evaluate(info: NodeInfo) -> tuple[Vacancy | None, bool]:
            shared_search._is_volatile = False
            return shared_search._vacancy(info, group), not shared_search._is_volatile

        answers: NodeAnswers[Vacancy] = self._answers.get("vacancies", group)
        answers.forget_grown(state)
        cached = yield from answers.catch_up(state, evaluate)
        has_failed = group.key[:2] in state.failures.penalties
        has_preferences = group.levels or group.policy.affinities or has_failed
        vacancies: dict[int, Vacancy | None] = {}
        has_custom_order = not (state.spreads or self._packs)
        if has_preferences or has_custom_order or state.sick or group.full:
            vacancies |= cached
        else:  # `Vacancy.rank` is valid except on nodes with the service's own tasks or room
            count = tasks + len(self._counts) + len(self._changed)
            best = nsmallest(count, cached.values(), key=_RANK)
            vacancies |= {vacancy.node.index: vacancy for vacancy in best}
            victims = (victim for vacancy in best for victim in vacancy.victims)
            if any(state.settings.policy(victim.service_id).budget for victim in victims):
                # Preempting these victims uses up their budget, which can change the ranking, so
                # all nodes remain candidates.
                vacancies |= cached
            vacancies |= {index: cached.get(index) for index in self._counts}
        changed = map(state.node_at, self._changed)
        return vacancies | (yield from self._uncached_vacancies(changed, group))

    def _uncached_vacancies(
        self, infos: Iterable[NodeInfo], group: TaskGroup
    ) -> Steps[dict[int, Vacancy | None]]:
        vacancies = {}
        for info in infos:
            vacancies[info.index] = self._vacancy(info, group)
            yield search_work(info)
        return vacancies

    def _is_below_replica_limit(self, info: NodeInfo, group: TaskGroup) -> bool:
        return not group.has_limits or all(limit.check(info, group) for limit in _LIMITS)

    def _take(self, group: TaskGroup, task: Task, vacancy: Vacancy) -> dict[int, None]:
        """Give a vacancy to a task; return the indexes of the nodes that this changes."""
        index = vacancy.node.index
        self.reservations[task.id] = attrs.evolve(
            reservation_for(task, vacancy.node), is_imminent=True, neighbours=vacancy.neighbours
        )
        self._taken.setdefault(index, []).append((group, task))
        self._counts[index] = self._counts.get(index, 0) + 1
        changed = {index: None}
        for victim in vacancy.victims:
            changed |= self._stop(victim)
        self._changed[index] = None
        self._state.cluster._forget()
        return changed

    def _stop(self, victim: Victim) -> dict[int, None]:
        self.victims.append(victim)
        self._stopped |= dict.fromkeys(task.id for task in victim.tasks)
        nodes = self._nodes_of(victim)
        service_id = victim.service_id
        if self._state.settings.policy(service_id).budget:  # its other tasks may be protected now
            nodes |= dict.fromkeys(self._state.counts_of(service_id))
        self._changed |= nodes
        return nodes

    def _nodes_of(self, victim: Victim) -> dict[int, None]:
        return dict.fromkeys(self._state.by_id[task.node_id].index for task in victim.tasks)

    def _is_gone(self, task: Holder) -> bool:
        """Return whether the room of a task will be available to the waiting tasks."""
        is_leaving = self._state.reservations.is_leaving(task)
        return is_leaving or task.id in self._stopped or task.id in self._own

    # One node

    def _future_node(self, info: NodeInfo) -> NodeInfo:
        """Return a node as the decision so far leaves it. The result may be the node itself."""
        may_change = info.index in self._changed or info.active_tasks < len(info.tasks)
        return self._future_copy(info) if may_change or info._reservations else info

    def _future_copy(self, info: NodeInfo) -> NodeInfo:
        trial = without(info, self._is_gone)
        for _, task in self._taken.get(info.index, ()):
            trial._put(self.reservations[task.id])
        return trial

    def _vacancy_without_victims(self, info: NodeInfo, group: TaskGroup) -> Vacancy | None:
        trial = self._future_copy(info)
        if not group.shape.admits(info) or not self._state.fit.has_room(trial, group):
            return None
        vacancy = self._vacancy(info, group) if self._may_need_neighbours(group) else None
        return Vacancy(trial, (), NO_VICTIM, (), (), vacancy.neighbours if vacancy else {})

    def _may_need_neighbours(self, group: TaskGroup) -> bool:
        reads_tasks = self._state.filters and self._state.fit.filters_read_tasks
        return bool(group.shape.constrained_service or reads_tasks)

    def _vacancy(self, info: NodeInfo, group: TaskGroup) -> Vacancy | None:
        """Return the node's vacancy for one more task, with the fewest and smallest victims."""
        state = self._state
        if not group.shape.admits(info):
            return None
        lower: dict[str, list[Holder]] = {}  # by the id of the task, or of the service for a gang
        gone: dict[str, None] = {}
        for task in holders(info):
            if self._is_gone(task):
                gone[task.id] = None
            elif self._may_preempt(task):
                gone[task.id] = None
                is_gang = state.settings.policy(task.service_id).is_gang
                lower.setdefault(task.service_id if is_gang else task.id, []).append(task)
        trial = without(info, lambda holder: holder.id in gone)
        for _, task in self._taken.get(info.index, ()):
            trial._put(self.reservations[task.id])
        neighbours: dict[str, str] = {}
        if not state.fit.has_room(trial, group):
            for key in self._spare_required(trial, group, lower):
                neighbours |= {one.id: one.node_id for one in self._victim(lower.pop(key)[0]).tasks}
            if not neighbours:
                return None
        candidates = [Candidate(self._victim(tasks[0]), tasks) for tasks in lower.values()]
        candidates.sort(key=lambda candidate: _sparing_order(candidate.victim))
        if any(state.settings.policy(tasks[0].service_id).budget for _, tasks in candidates):
            # The tasks that would be spared last use up the budget first.
            protected = self._with_protection([victim for victim, _ in reversed(candidates)])
            pairs = zip(reversed(protected), candidates, strict=True)
            marked = [Candidate(victim, candidate.here) for victim, candidate in pairs]
            marked.sort(key=lambda candidate: _sparing_order(candidate.victim))
            victims = self._with_protection(self._choose(trial, group, marked))
        else:
            victims = self._choose(trial, group, candidates)
        stopped = [task for victim in victims for task in victim.tasks]
        highest = max((victim.priority for victim in victims), default=NO_VICTIM)
        loss = (len(stopped), *size_of(stopped))
        score = state.plugins.strategy.score(trial, group) if self._packs else (trial.active_tasks,)
        rank = (highest, *loss, *score, info.index)
        return Vacancy(trial, victims, highest, loss, rank, neighbours)

    def _spare_required(
        self, trial: NodeInfo, group: TaskGroup, lower: dict[str, list[Holder]]
    ) -> list[str]:
        """Put the candidates back on ``trial`` that a constraint or a custom filter requires, and
        return their keys in ``lower``. The result is empty if the task does not fit even so."""
        state, service = self._state, group.shape.constrained_service
        if not (lower and self._may_need_neighbours(group) and group.shape.has_room(trial)):
            return []
        for key, tasks in lower.items():
            _exchange(trial, tasks, [])
            if state.fit.has_room(trial, group):
                return [key]
            _exchange(trial, [], tasks)

        def broken_rules() -> list[object]:
            unmet = service.unmet(trial.node, trial.tasks.values()) if service else []
            return [*unmet, *(one for one in state.plugins.filters if not one.check(trial, group))]

        # It may need several: begin with all, and keep those without which another rule breaks.
        _exchange(trial, [task for tasks in lower.values() for task in tasks], [])
        required = []
        for key, tasks in reversed(lower.items()):
            before = broken_rules()
            _exchange(trial, [], tasks)
            if any(rule not in before for rule in broken_rules()):
                _exchange(trial, tasks, [])
                required.append(key)
        return required if state.fit.has_room(trial, group) else []

    def _with_protection(self, victims: Iterable[Victim]) -> tuple[Victim, ...]:
        """Return the victims with the priorities that they have if they stop in this order."""
        self._is_volatile = True
        stopped = [task for victim in self.victims for task in victim.placed]
        result = []
        for victim in victims:
            service_id = victim.service_id
            budget = self._budget(service_id)
            priority = self._state.settings.policy(service_id).priority
            stopped += victim.placed
            if budget is not None and any(task.takes_traffic for task in victim.placed):
                own = (task for task in stopped if task.service_id == service_id)
                priority += 0 if budget.allows_stopping(own) else OVER_BUDGET
            result.append(victim._replace(priority=priority))
        return tuple(result)

    def _budget(self, service_id: str) -> Budget | None:
        """Return the state of a service's budget, or None if it has no budget."""
        state = self._state
        if service_id not in self._budgets and (limits := state.settings.policy(service_id).budget):
            slots = available_slots(state.tasks_of(service_id), lambda id: state.by_id[id].node)
            self._budgets[service_id] = Budget(*limits, slots)
        return self._budgets.get(service_id)

    def _choose(
        self, trial: NodeInfo, group: TaskGroup, candidates: Sequence[Candidate]
    ) -> tuple[Victim, ...]:
        """Put as many candidates back on ``trial`` as still leave room for the task. Return the
        remaining candidates, which are the victims."""

        def exchange(added: list[Holder], removed: list[Holder]) -> bool:
            _exchange(trial, added, removed)
            if self._state.fit.has_room(trial, group):
                return True
            _exchange(trial, removed, added)
            return False

        kept: list[Candidate] = []
        stopped: list[Candidate] = []
        for candidate in candidates:
            (kept if exchange(candidate.here, []) else stopped).append(candidate)
        victims = []
        for victim, tasks in stopped:
            cost = _cost(victim)
            smaller = [spared for spared in reversed(kept) if _cost(spared.victim) < cost]
            smaller.sort(key=lambda spared: _cost(spared.victim))
            other = next((spared for spared in smaller if exchange(tasks, spared.here)), None)
            if other is not None:
                kept.remove(other)
            victims.append(other or Candidate(victim, tasks))
        if victims != stopped:  # an exchange may have made another victim needless
            victims = [entry for entry in victims if not exchange(entry.here, [])]
        return tuple(victim for victim, _ in victims)

    def _may_preempt(self, task: Holder) -> bool:
        state = self._state
        # A reservation in the queue holds no task that could be stopped.
        if task.id in self._required or is_queued(task):
            return False
        is_lower = state.settings.policy(task.service_id).priority < self._priority
        return is_lower and state.may_evict and state.settings.can_evict(task_of(task))

    def _victim(self, task: Holder) -> Victim:
        state, service_id = self._state, task.service_id
        policy = state.settings.policy(service_id)
        if not policy.is_gang:
            return Victim(policy.priority, (task,), size_of((task,)))
        self._is_volatile = True
        if service_id not in self._gangs:
            tasks = tuple(state.room_holders_of(service_id))
            self._gangs[service_id] = Victim(policy.priority, tasks, size_of(tasks))
        return self._gangs[service_id]

    def _spare_if_possible(self, victim: Victim, waiting: Waiting) -> Steps[None]:
        """Let a victim keep running if all reservations fit beside it."""
        ids = [task.id for task in victim.tasks]
        for id in ids:
            del self._stopped[id]
        self._state.cluster._forget()
        renewed = self._reservations_beside(victim)
        if renewed is not None and (yield from self._is_accepted(waiting)):
            self.victims.remove(victim)
            self.reservations |= renewed
        else:
            self._stopped |= dict.fromkeys(ids)
        self._state.cluster._forget()

    def _reservations_beside(self, victim: Victim) -> dict[str, Reservation] | None:
        """Return new reservations on the nodes of a spared victim, or None if one does not fit."""
        state, renewed = self._state, {}
        for index in self._nodes_of(victim):
            trial = without(state.node_at(index), self._is_gone)
            for group, task in self._taken.get(index, ()):
                if not state.fit.has_room(trial, group):
                    return None
                units = reservation_for(task, trial).assigned_generic
                renewed[task.id] = attrs.evolve(self.reservations[task.id], assigned_generic=units)
                trial._put(renewed[task.id])
        return renewed


def _exchange(trial: NodeInfo, added: list[Holder], removed: list[Holder]) -> None:
    for holder in removed:
        trial._take(holder)
    for holder in added:
        trial._put(holder)


def _cost(victim: Victim) -> tuple[int, int, Size]:
    return victim.priority, len(victim.tasks), victim.size
