"""The scheduler: decides on which node each task runs.

Callers report nodes, networks and tasks as they change (:meth:`Scheduler.upsert_node` …).
:meth:`Scheduler.schedule` then returns decisions: a task with its node, or with the reason why no
node can take it. The scheduler takes plain objects, not a store, and derives all its state from
them: after every single change or after the result alone, it decides the same. It uses no
randomness: ties go to the node that was known first.

Tasks are placed in groups (a service and spec version), the oldest group first, in the order of
slots. Each task goes to the node that is best at its turn, so a group gets the same places as its
tasks would one by one. :mod:`~pyswarm.scheduler.placement` chooses the nodes.

A group that finds no node becomes *pending by shape*. It is tried again when a node that fits its
shape appears, and its reason is written again when the filters' verdicts have changed.

Groups of higher priority go first, and may stop other tasks (:mod:`~pyswarm.scheduler.preemption`).
Until those have ended, a *reservation* keeps the room from the groups that follow. A gang is placed
on trial, which is undone unless all its tasks fit. Reservations last for one call of ``schedule``,
so these groups are tried again whenever anything else is.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from pyswarm.errors import InvalidArgument
from pyswarm.model import saved
from pyswarm.model.objects import Service, Task
from pyswarm.model.replace import replace
from pyswarm.model.states import TaskState
from pyswarm.scheduler import saving
from pyswarm.scheduler.filters import FILTERS, Filter, FilterFunction
from pyswarm.scheduler.group import GroupKey, TaskGroup
from pyswarm.scheduler.placement import NO_LIMIT, Decision, GroupPlacement
from pyswarm.scheduler.preemption import Preemption
from pyswarm.scheduler.strategy import STRATEGIES, Strategy
from pyswarm.scheduler.verdicts import REPLICAS, Verdicts, sentence

MESSAGE_CONFIRMED = "scheduler confirmed task can run on preassigned node"
MESSAGE_GANG = "the gang needs room for all its tasks at once"
Turn = tuple[int, float, GroupKey]  # a group's negated priority, age and key


def _insert_due(queue: list[Turn], entry: Turn) -> None:
    """Insert an entry into a queue in descending order."""
    low, high = 0, len(queue)
    while low < high:
        middle = (low + high) // 2
        if queue[middle] > entry:
            low = middle + 1
        else:
            high = middle
    queue.insert(low, entry)


class Scheduler(GroupPlacement):
    """Places tasks on nodes: report changes to it, then call :meth:`schedule`."""

    def __init__(
        self,
        *,
        strategy: Strategy | str = STRATEGIES["spread"],
        filters: Iterable[Filter | FilterFunction] = (),
    ) -> None:
        super().__init__(strategy, filters)
        self.may_evict: bool = True
        self._reservations: list[Task] = []
        self._seen = (0, 0)  # the ends of the change logs after the last call of ``schedule``
        self.queue: list[Turn] = []
        """Due groups, the next one last; some may no longer be due."""

    @property
    def is_due(self) -> bool:
        """Whether :meth:`schedule` has decisions to make without any further change."""
        return bool(self.due or self.preassigned_due or self.to_shut_down)

    def reschedule(self) -> None:
        """Forget the answers of plug-ins, and try every waiting task again."""
        self._exclusions.clear()
        self.scored.clear()
        self.regroup()

    def upsert_service(self, service: Service) -> None:
        labels = self.service_labels.get(service.id, service.spec.labels)
        super().upsert_service(service)
        if self._has_plugins and labels != service.spec.labels:
            self.regroup(service.id)

    def dump(self) -> bytes:
        """Return the nodes, tasks, policies and recent failures, as JSON. It includes the tasks'
        specs with their environment, and no code: custom plug-ins are passed to :meth:`load`."""
        names = (name for name, one in STRATEGIES.items() if type(one) is type(self.strategy))
        return saved.encode(
            "Scheduler",
            strategy=next(names, None),
            has_filters=bool(self.filters),
            may_evict=self.may_evict,
            **saving.fields_of(self),
        )

    @classmethod
    def load(
        cls,
        data: bytes,
        *,
        strategy: Strategy | str | None = None,
        filters: Iterable[Filter | FilterFunction] | None = None,
    ) -> Scheduler:
        """Restore what :meth:`dump` saved. The result makes the same decisions as the original.

        Raises ``InvalidArgument`` for other data, and if the original had a custom ``strategy`` or
        ``filters`` and that argument is omitted.
        """
        with saved.decoding("Scheduler", data) as fields:
            built_in, has_filters = fields["strategy"], fields["has_filters"]
        strategy = built_in if strategy is None else strategy
        if strategy is None or (has_filters and filters is None):
            missing = "strategy" if strategy is None else "filters"
            raise InvalidArgument(
                f"the saved scheduler had its own {missing}, which a dump cannot contain",
                hint=f"pass {missing}= to Scheduler.load()",
            )
        self = cls(strategy=strategy, filters=filters or ())
        with saved.as_invalid("Scheduler"):
            self.may_evict = fields["may_evict"]
            saving.restore(self, fields)
        return self

    def warm(self) -> None:
        """Rank the nodes for tasks without needs in advance, to save the first task the time."""
        self._pool(self.plain)

    def schedule(
        self, now: float, limit: int = NO_LIMIT, *, version: int | None = None
    ) -> list[Decision]:
        """Make at most ``limit`` decisions; the other tasks stay due.

        ``now`` is cluster time in seconds. Assigned tasks get ``version``, or keep their own if it
        is None. Decisions take effect here at once; reporting them again, as changes of the store,
        does nothing.
        """
        self.now = now
        self.version = version
        decisions: list[Decision] = []
        for node_id in self.failures.expire(now):
            self.improve(node_id)
        self._end(decisions, limit)
        self._confirm(decisions, limit)
        if self._has_plugins:
            self._follow_reads()
        self._wake()
        self._place_due(decisions, limit)
        self._give_reasons(decisions, limit)
        while self._reservations:
            self.untrack(self._reservations.pop())
        self._seen = (self.freed.end, self.altered.end)
        self._evict()
        return decisions

    # Tasks that are to be shut down, and tasks created for a node

    def _end(self, decisions: list[Decision], limit: int) -> None:
        for task in list(self.to_shut_down.values())[: max(0, limit - len(decisions))]:
            new = replace(task, state=TaskState.SHUTDOWN, err="", status_at=self.now)
            decisions.append(Decision(task, new))
            del self.to_shut_down[task.id]

    def _confirm(self, decisions: list[Decision], limit: int) -> None:
        if self.policies and self._may_have_changed():
            for task in self.preassigned.values():
                if self.policy(task.service_id).priority > self.lowest_priority:
                    self.preassigned_due[task.id] = None
        if not self.preassigned_due:
            return
        waiting = [self.preassigned[task_id] for task_id in self.preassigned_due]
        waiting.sort(
            key=lambda one: (-self.policy(one.service_id).priority, one.created_at, one.id)
        )
        for task in waiting:
            if len(decisions) >= limit:
                return
            del self.preassigned_due[task.id]
            info = self.by_id.get(task.node_id)
            if info is None:
                continue  # the node is not known yet
            group = self.group_of(task)
            rejected = self.rejected_by(info, group)
            if rejected is None:
                self._assign(task, info, group.shape, MESSAGE_CONFIRMED, decisions)
                continue
            if group.policy.priority > self.lowest_priority:
                self._make_room([(group, task)], decisions)
            if task.err != (text := rejected.explain(1)):
                new = self.preassigned[task.id] = replace(task, err=text, status_at=self.now)
                decisions.append(Decision(task, new))

    # Placing groups

    def _wake(self) -> None:
        """Queue the pending groups that a change may have helped."""
        has_changed = bool(self.policies) and self._may_have_changed()
        for pending in self.pending.values():
            verdicts = pending.verdicts
            if verdicts.catch_up(self.nodes, self.altered):
                pending.stale = True
            if not verdicts.passing:
                continue
            newly_fits = verdicts.newly_fits or (self.filters and pending.freed != self.freed.end)
            verdicts.newly_fits, pending.freed = False, self.freed.end
            for key, group in pending.groups.items():
                fewer_tasks = self.fewer_tasks.get(key[0], ()) if group.max_replicas else ()
                if newly_fits or any(map(verdicts.can_take, fewer_tasks)):
                    self.make_due(group)
        self.fewer_tasks.clear()
        if self.policies and (has_changed or self.due):
            for group in self.groups.values():
                if self._contends(group):
                    self.make_due(group)
        if self.on_neighbours and any(one.shape.needs.party for one in self.due.values()):
            self._wake_neighbours()

    def _may_have_changed(self) -> bool:
        is_due = bool(self.due or self.preassigned_due)
        return is_due or self._seen != (self.freed.end, self.altered.end)

    def _wake_neighbours(self) -> None:
        """Queue the pending groups that a due one may let fit. They then have their turn by their
        age, as in a new scheduler, and not after all younger ones."""
        for shape, pending in self.pending.items():
            if shape.needs.party is not None:
                for group in pending.groups.values():
                    self.make_due(group)

    def _place_due(self, decisions: list[Decision], limit: int) -> None:
        queue, due = self.queue, self.due
        self._enqueue()
        is_ordinary = not self.policies and not self._has_plugins
        while queue and len(decisions) < limit:
            turn = rank, age, key = queue.pop()
            group = due.get(key)
            if group is None or rank != -group.policy.priority:
                continue
            if group.age > age:  # its oldest task left after it was queued
                _insert_due(queue, (rank, group.age, key))
                continue
            if is_ordinary:
                if len(group.tasks) == 1 and self._place_one(group, decisions):
                    continue
                self._place(group, decisions, limit)
            else:
                self._place_by_policy(group, decisions, limit)
                if self._has_plugins and self._follow_reads():
                    self._enqueue()
            if key in due:
                _insert_due(queue, turn)
        if not due:
            queue.clear()

    def _enqueue(self) -> None:
        if self.fresh:
            due = self.due
            self.queue += [(-g.policy.priority, g.age, g.key) for g in self.fresh if g.key in due]
            self.fresh.clear()
            self.queue.sort(reverse=True)  # cheap: it is made of sorted runs

    # Priorities and gangs

    def _contends(self, group: TaskGroup) -> bool:
        return group.policy.is_gang or group.policy.priority > self.lowest_priority

    def _place_by_policy(self, group: TaskGroup, decisions: list[Decision], limit: int) -> None:
        if group.policy.is_gang:
            self._place_gang(group.service_id, decisions)
            return
        is_simple = len(group.tasks) == 1 and not self._has_plugins and not group.policy.affinities
        if is_simple and self._place_one(group, decisions):
            return
        self._place(group, decisions, limit)
        if self._contends(group) and group.key not in self.due and not self._has_read_more():
            self._make_room([(group, task) for task in group.in_order().values()], decisions)

    def _place_gang(self, service_id: str, decisions: list[Decision]) -> None:
        """Place all waiting tasks of a service, or none. A gang that cannot be completed stops."""
        size, members = self.policy(service_id).gang_size, self.active_tasks_of(service_id)
        groups = self._groups_of(service_id)
        if len(members) + sum(len(group.tasks) for group in groups) >= size:
            trial: list[Decision] = []
            for group in groups:
                self.due[group.key] = group
                self._place(group, trial, NO_LIMIT)
            left = [(group, task) for group in groups for task in group.in_order().values()]
            if not left:
                decisions += trial
                return
            is_final = not self._has_read_more()
            will_fit = is_final and self._make_room(left, decisions, all_or_none=True)
            for old, new in trial:
                self.upsert_task(old)
                if will_fit:
                    self._reserve(new)
            if is_final and not will_fit and len(members) < (size or NO_LIMIT):
                self._stop(members, "the rest of its gang has no room", decisions)
        for group in self._groups_of(service_id):
            self.due.pop(group.key, None)
            self._keep_pending(group)

    def _groups_of(self, service_id: str) -> list[TaskGroup]:
        keys = sorted(key for key in self.groups if key[0] == service_id)
        return [self.groups[key] for key in keys]

    def _make_room(
        self,
        waiting: Sequence[tuple[TaskGroup, Task]],
        decisions: list[Decision],
        *,
        all_or_none: bool = False,
    ) -> bool:
        """Evict tasks of lower priority and reserve their room; return whether all tasks get
        some."""
        if not waiting or not self.may_evict:
            return False
        search = Preemption(self, lambda info, group: self.rejected_by(info, group) is None)
        before = len(self._reservations)
        for group, task in waiting:
            group.counts = self.services.get(task.service_id, {})
            if (info := search.take_room(group, task.node_id)) is None:
                break
            self._reserve(self._assigned(task, info, group.shape, ""))
        is_complete = len(self._reservations) - before == len(waiting)
        if is_complete or not all_or_none:
            self._stop(search.victims.values(), f"preempted by {task.service_name}", decisions)
        else:
            while len(self._reservations) > before:
                self.untrack(self._reservations.pop())
        return is_complete

    def _reserve(self, task: Task) -> None:
        # Without a slot, a reservation is never chosen as a victim.
        self._reservations.append(
            replace(task, id=f"{task.id}.reserved", slot=0, job_iteration=None)
        )
        self.track(self._reservations[-1])

    def _stop(self, tasks: Iterable[Task], why: str, decisions: list[Decision]) -> None:
        for task in tasks if self.may_evict else ():
            if self.can_evict(task):
                new = replace(task, desired_state=TaskState.SHUTDOWN, err=why)
                self.upsert_task(new)
                decisions.append(Decision(task, new))

    # Pending groups

    def _give_reasons(self, decisions: list[Decision], limit: int) -> None:
        """Write the reasons of pending tasks, where they have changed."""
        for pending in self.pending.values():
            verdicts = pending.verdicts
            changed = verdicts.catch_up(self.nodes, self.altered)
            newly_fits, verdicts.newly_fits = verdicts.newly_fits, False
            if newly_fits and verdicts.passing and self.on_neighbours:
                # A task placed just now may let them fit. A gang also waits if some nodes pass.
                others = [one for one in pending.groups.values() if not one.policy.is_gang]
                for group in others:
                    self.make_due(group)
                if len(others) == len(pending.groups):
                    continue
            # Otherwise the nodes that pass have just been tried.
            if not changed and not pending.stale:
                continue
            pending.stale = False
            for group in pending.groups.values():
                text = self.reason(group, verdicts)
                if text == group.text:
                    continue
                group.text = text
                for task in list(group.tasks.values()):
                    if task.err == text:
                        continue
                    if len(decisions) >= limit:
                        group.text = None
                        pending.stale = True
                        self.make_due(group)
                        break
                    new = group.tasks[task.id] = replace(task, err=text, status_at=self.now)
                    decisions.append(Decision(task, new))

    def reason(self, group: TaskGroup, verdicts: Verdicts) -> str:
        """Return Swarm's message for a group that no node can take."""
        if self.filters:
            counts: dict[Filter, int] = dict.fromkeys((*FILTERS, *self.guarded_filters), 0)
            for info in self.by_id.values():
                rejected = self.rejected_by(info, group)
                if rejected is not None:
                    counts[rejected] += 1
            explanation = sentence(list(counts.items()))
        else:
            numbers = list(zip(FILTERS, verdicts.counts, strict=False))
            if group.max_replicas and verdicts.passing and not group.policy.is_gang:
                numbers[REPLICAS] = (FILTERS[REPLICAS], verdicts.passing)
            explanation = sentence(numbers)
        if group.policy.is_gang:
            explanation = "; ".join(filter(None, (MESSAGE_GANG, explanation)))
        return f"no suitable node ({explanation})" if explanation else "no suitable node"
