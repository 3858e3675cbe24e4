"""The scheduler: decides on which node each task runs.

Callers report nodes, networks and tasks as they change (:meth:`Scheduler.upsert_node` …).
:meth:`Scheduler.schedule` then returns decisions: a task with its node, or with the reason why no
node can take it. The scheduler takes plain objects, not a store, and derives all its state from
them: it makes the same decisions whether it has seen every change or only the final objects. It
uses no randomness: ties go to the node that was known first.

Waiting tasks are served in one order (:data:`~pyswarm.scheduler.matching.group.Turn`), in groups of
a service and spec version. Each task goes to the node that is best at its turn, so a group gets the
same nodes as its tasks would get one by one. This module runs the queue.
:mod:`~pyswarm.scheduler.placing.contention` serves one turn, and
:mod:`~pyswarm.scheduler.placing.placement` chooses the nodes.

A group that finds no node becomes *pending*, and is filed under its shape. It is tried again only
after a change that may give it a node or a reservation, and its reason is written again when the
filters' verdicts have changed.

A swarm's leader must not compute for long at a time. For it, :meth:`Scheduler.schedule` pauses
after a counted amount of work, and the next call continues with the same decisions.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Sequence
from math import inf
from operator import attrgetter

from pyswarm._base.arguments import as_tuple, check_type
from pyswarm.errors import InvalidArgument
from pyswarm.model import saved
from pyswarm.model.objects import Service
from pyswarm.model.replace import replace
from pyswarm.model.specs import ServiceSpec
from pyswarm.model.states import TaskState
from pyswarm.scheduler import saving
from pyswarm.scheduler.base.steps import Steps, finish
from pyswarm.scheduler.matching.filters import FILTERS, Filter, FilterFunction, LabelLimitFilter
from pyswarm.scheduler.matching.group import GroupKey, TaskGroup, Turn
from pyswarm.scheduler.matching.neighbours import mentions
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import Shape
from pyswarm.scheduler.matching.verdicts import (
    LABEL_LIMITS,
    PASSES,
    REPLICAS,
    Verdicts,
    first_rejection,
    sentence,
)
from pyswarm.scheduler.placing.backfill import Backfill
from pyswarm.scheduler.placing.contention import Contention
from pyswarm.scheduler.placing.placement import NO_LIMIT, Decision, PendingShape
from pyswarm.scheduler.queueing.job_lines import JobLines
from pyswarm.scheduler.ranking.plugins import Scope
from pyswarm.scheduler.ranking.strategy import STRATEGIES, Strategy
from pyswarm.scheduler.tracking.reservations import is_placeholder, is_reservation, without

MESSAGE_GANG = "the gang needs room for all its tasks at once"

GROUP_WORK, DECISION_WORK = 4, 4  # in the units of `_work`
SLICES_MAX = 16  # after this many pauses, the decisions so far are returned


class Scheduler(Contention):
    """Places tasks on nodes: report changes to it, then call :meth:`schedule`.

    An orchestrator needs only these members. The others serve a swarm's own reconcilers.

    * :meth:`upsert_node` and :meth:`remove_node` report nodes.
    * :meth:`upsert_service` reports the policies of a service.
    * :meth:`upsert_task` and :meth:`remove_task` report tasks.
    * :meth:`schedule` returns the decisions.
    * :meth:`dump` and :meth:`load` save and restore the state.
    """

    def __init__(
        self,
        *,
        strategy: Strategy | str = STRATEGIES["spread"],
        filters: Iterable[Filter | FilterFunction] = (),
    ) -> None:
        super().__init__(strategy, as_tuple(filters))
        self._seen = 0  # the position in the log `freed` up to which pending groups were woken
        self._explained = 0  # the position in the log `altered` up to which reasons were written
        self.queue: list[Turn] = []
        """The turns of the due groups, in reverse order. Some entries may be out of date."""
        self._lines = JobLines()  # only a swarm's leader parks tasks
        self._slice_work = inf
        self._paused: tuple[Steps[None], list[Decision]] | None = None
        """The rest of a call that has done ``_slice_work``, and its decisions so far. Nothing may
        be reported meanwhile."""
        self._pauses = 0

    @property
    def is_due(self) -> bool:
        """Whether :meth:`schedule` has decisions to make without any further change."""
        is_unfinished = (
            self._has_freed_room
            or self._needs_another_pass
            or self.reservations.must_renew
            or self._lines.has_work
        )
        return bool(self.due or self.preassigned_due or self.to_shut_down or is_unfinished)

    def reschedule(self) -> None:
        """Forget the answers of plug-ins, and try every waiting task again."""
        self._exclusions.clear()
        self.scored.clear()
        self._cached_trees.clear()
        self.trees.clear()
        self.regroup()

    def upsert_service(self, service: Service | ServiceSpec) -> None:
        """Add or update a service, whose labels hold its scheduling policies. The id of a service
        that is given as a spec is its name."""
        check_type("service", service, Service | ServiceSpec, "a Service or a ServiceSpec")
        if isinstance(service, ServiceSpec):
            service = Service(service.name, service, spec_version=1)
        labels = self.service_labels.get(service.id)
        super().upsert_service(service)
        if self.filters and labels != service.spec.labels:
            self._on_new_labels(service.id)

    def remove_service(self, service_id: str) -> None:
        """Forget a service's labels and policies. Its tasks are removed separately."""
        super().remove_service(service_id)
        self._on_new_labels(service_id)

    def _on_new_labels(self, service_id: str) -> None:
        """Have the filters asked again that may have read a service's labels."""
        reads = self._filter_reads
        if not (self.pending or self.preassigned):
            return
        if reads.sees_cluster or "service_labels" in reads.service_parts:
            self.regroup(service_id)
        for info in self.by_id.values() if reads.sees_cluster else ():
            if any(task.service_id == service_id for task in info.tasks.values()):
                self.touch_freed(info)

    def dump(self) -> bytes:
        """Return the nodes, tasks, policies and recent failures, as JSON. It includes the tasks'
        specs with their environment, and no code: custom plug-ins are passed to :meth:`load`."""
        names = (
            name for name, strategy in STRATEGIES.items() if type(strategy) is type(self.strategy)
        )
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
        """Rank the nodes for tasks without needs in advance, so that the first placement is
        fast."""
        finish(self._pool(self.plain))

    def schedule(
        self, now: float, limit: int = NO_LIMIT, *, version: int | None = None
    ) -> list[Decision]:
        """Make at most ``limit`` decisions; the other tasks stay due.

        ``now`` is cluster time in seconds. Assigned tasks get ``version``; if that is None, their
        version is unchanged. Decisions take effect in the scheduler at once; reporting them again,
        as changes of the store, does nothing.

        A service's policies come from :meth:`upsert_service`, or else from the ``service_labels``
        of its tasks. Raises ``InvalidArgument`` if those are malformed, or make it sticky.
        """
        check_type("now", now, float | int, "a number of seconds")
        check_type("limit", limit, float | int, "a number")
        decisions: list[Decision] = []
        steps, decisions = self._paused or (self._decide(now, limit, version, decisions), decisions)
        self._paused = None
        pause_at = self._work + DECISION_WORK * len(decisions) + self._slice_work
        for work in steps:
            self._work += work
            if self._work + DECISION_WORK * len(decisions) >= pause_at:
                self._paused = steps, decisions
                self._pauses += 1
                return []
        if self._has_rewritten:
            self._has_rewritten = False
            return _merged(decisions)
        return decisions

    def _decide(
        self, now: float, limit: int, version: int | None, decisions: list[Decision]
    ) -> Steps[None]:
        self._pauses = 0
        if self._unreported:
            self.infer_policies()
        self.now = now
        self.version = version
        for node_id in self.failures.expire(now):
            self.improve(node_id)
        self._shut_down_waiting(decisions, limit)
        self._lowest_placed = None
        self._refused.clear()
        self.regroup_changed()
        yield from self._lines.fill_fronts(self)
        self._wake_held_back()
        while len(decisions) < limit:
            start = len(decisions)
            preassigned = yield from self._wake()
            limit = yield from self._serve_queue(preassigned, decisions, limit)
            if self.filters and self.filters_read_tasks and (self.pending or self.preassigned):
                # A filter may accept a waiting task now that it sees the new ones.
                self._needs_another_pass |= any(one.placed for one in decisions[start:])
                self._lowest_placed = None
            if self.on_neighbours and self.policies:
                self._needs_another_pass |= self._may_help_gang(decisions[start:])
            if not (self._has_freed_room or self._needs_another_pass):
                self.ended_jobs.clear()
                # Tentative placements and renewals free no room overall.
                self._seen = self.freed.end
                break
        if self.reservations.owners:
            self.reservations.update_nodes()
        yield from self._write_reasons(decisions, limit)
        self._lines.write_reasons(self, decisions, limit)
        if self.filters:  # they may have read more for the reasons
            self._follow_reads()
        self._trim_rankings()
        self._drop_outdated_answers()

    def _may_help_gang(self, decisions: list[Decision]) -> bool:
        """Return whether a task was placed that a pending gang may need as its neighbour."""
        names = {d.new.service_name or d.new.service_id: None for d in decisions if d.placed}
        constraints = {
            shape.needs.constraints: None
            for shape, pending in (self.pending.items() if names else ())
            if shape.party and any(group.policy.is_gang for group in pending.groups.values())
        }
        return any(any(mentions(texts, name)) for texts in constraints for name in names)

    def _shut_down_waiting(self, decisions: list[Decision], limit: int) -> None:
        for task in list(self.to_shut_down.values())[: max(0, limit - len(decisions))]:
            new = replace(task, state=TaskState.SHUTDOWN, err="", status_at=self.now)
            decisions.append(Decision(task, new))
            del self.to_shut_down[task.id]

    # Which tasks are due

    def _wake(self) -> Steps[list[tuple[Turn, str]]]:
        """Queue the groups that a change may have helped. Return the turns and ids of the
        preassigned tasks that are due, in reverse order."""
        is_repeated = self._has_freed_room or self._needs_another_pass
        self._has_freed_room = self._needs_another_pass = False
        if self._has_plugins:
            self._follow_reads()
            is_repeated |= yield from self._wake_for_filters()
        reservations = self.reservations
        if reservations.owners:
            reservations.update_nodes()
        jobs = self.ended_jobs.copy()
        self.ended_jobs.clear()
        if jobs and not is_repeated and self._are_only_change(jobs):
            yield from self._wake_after_jobs()
            return []
        freed = yield from self._wake_pending(is_repeated)
        if reservations.reserved and self._must_lift(freed):
            reservations.must_renew = False
            for task in reservations.lift(reservations.reserved):
                if task.id in self.waiting:
                    self.make_due(self.waiting[task.id])
                else:
                    self.preassigned_due[task.id] = None
            self._first_jobs.clear()
            yield from self._wake_pending(is_repeated)
        elif not reservations.reserved:
            reservations.must_renew, self._last_reserved = False, None
        due = (self.preassigned[task_id] for task_id in self.preassigned_due)
        return sorted(((self.turn_of(task), task.id) for task in due), reverse=True)

    def _wake_for_filters(self) -> Steps[bool]:
        """Return whether custom filters must be asked about the pending groups again, because tasks
        have changed or are about to be placed. Those groups are then served at their turn, as in a
        new scheduler."""
        may_change = self._seen != self.freed.end or self.due or self.preassigned_due
        if not (may_change and self.filters_read_tasks):
            return False
        if self._filter_reads.scope is Scope.TASK:  # the answer may change for any node
            self.preassigned_due.update(dict.fromkeys(self.preassigned))
            self.reservations.must_renew = True
            for pending in self.pending.values():
                if (yield from self._may_reserve(pending, list(self.by_id.values()))):
                    for group in pending.groups.values():
                        self.make_due(group)
        else:
            for task_id in list(self.preassigned_due):
                neighbours = self.preassigned_by_node[self.preassigned[task_id].node_id]
                self.preassigned_due.update(neighbours)
        return True

    def _wake_held_back(self) -> None:
        """Queue the tasks that wait for a budget, since any change may have freed it."""
        held_back, self._held_back = self._held_back, {}
        for task_id in held_back:
            if task_id in self.preassigned:
                self.preassigned_due[task_id] = None
            elif (group := self.waiting.get(task_id)) is not None and group.key not in self.due:
                self.make_due(group)

    def _wake_pending(self, is_repeated: bool) -> Steps[Sequence[NodeInfo]]:
        """Queue the pending groups that may get room; return the nodes with newly freed room."""
        # A removed node is not among the freed ones, but may have counted for a limit per label.
        may_lift_limit = self.policies and self._seen != self.freed.end
        freed, freed_end = self._freed_nodes(), self.freed.end
        may_fit = freed or is_repeated or self.fewer_tasks or may_lift_limit
        # A rejected node can pass the built-in filters only after room was freed. Otherwise this
        # loop is skipped, and `_write_reasons` updates the verdicts later.
        for pending in self.pending.values() if may_fit else ():
            verdicts = pending.verdicts
            yield 1
            if (yield from verdicts.catch_up(self.nodes, self.altered, freed_end)):
                pending.stale = True
            if freed and (yield from self._may_reserve(pending, freed)):
                for group in pending.groups.values():
                    self.make_due(group)
            elif freed or self.fewer_tasks:
                for group in pending.groups.values():
                    if self._is_successor_helped(group, freed):
                        self.make_due(group)
            if self.policies:
                self._wake_limited(pending, freed)
                self._wake_gangs(pending)
            if not verdicts.passing:
                continue
            newly_fits = verdicts.newly_fits or (self.filters and pending.freed != self.freed.end)
            verdicts.newly_fits, pending.freed = False, self.freed.end
            for key, group in pending.groups.items():
                nodes = self.fewer_tasks.get(key[0], []) if group.max_replicas else []
                # A gang can be pending even though some nodes pass the filters, so any freed room
                # may help it.
                if group.policy.is_gang:
                    nodes = [*nodes, *(info.index for info in freed)]
                if newly_fits or is_repeated or any(map(verdicts.can_take, nodes)):
                    self.make_due(group)
        self.fewer_tasks.clear()
        for task_id in self.reservations.kept if freed else ():
            if (keeper := self.waiting.get(task_id)) is not None and keeper.key not in self.due:
                self.make_due(keeper)
        for info in freed if self.preassigned else ():
            self.preassigned_due.update(self.preassigned_by_node.get(info.id, {}))
        depends_on_neighbours = (due_group.shape.needs.party for due_group in self.due.values())
        if self.on_neighbours and (self.preassigned_due or any(depends_on_neighbours)):
            self._wake_neighbours()
        if self.policies and self.pending:
            self._wake_whole_gangs()
        self._enqueue()
        return freed

    def _wake_limited(self, pending: PendingShape, freed: Sequence[NodeInfo]) -> None:
        """Queue the groups for which ``max_replicas_per`` may now allow other nodes. A gang may
        also have lacked room under a label whose limit was not reached, and a reservation may now
        belong to a slot that is ahead of its owner."""
        for group in pending.groups.values():
            if group.policy.max_replicas_per and group.policy.is_gang:
                self.make_due(group)
            elif group.policy.max_replicas_per:
                was_full = group.full
                self.note_full_labels(group)
                own = self.reservations.placeholders_of(group.service_id)
                may_change = group.full != was_full or any(map(is_reservation, own))
                if may_change or any(not self.rejected_by(info, group) for info in freed):
                    self.make_due(group)

    def _wake_gangs(self, pending: PendingShape) -> None:
        """Queue the gangs that have lost a task: their other tasks may have to stop, even if the
        freed room is of no use, as on a drained node."""
        for (service_id, *_), group in pending.groups.items():
            has_shrunk = service_id in self.fewer_tasks and service_id in self.services
            if has_shrunk and group.policy.is_gang:
                self.make_due(group)

    def _is_successor_helped(self, group: TaskGroup, freed: Iterable[NodeInfo]) -> bool:
        """Return whether a task may now reserve the room of its running predecessor, as when that
        full node is available again, or may use backfill because its predecessor has stopped."""
        if not group._has_successors:
            return False
        if group.service_id in self.fewer_tasks:
            return True
        predecessors = filter(None, map(self._running_predecessor, group.tasks.values()))
        node_ids = {task.node_id: None for task in predecessors}
        return bool(node_ids) and any(
            info.id in node_ids and group.shape.admits(info) for info in freed
        )

    def _freed_nodes(self) -> Sequence[NodeInfo]:
        """Return the nodes that may have more room than at the last call, if any task waits."""
        seen, self._seen = self._seen, self.freed.end
        if seen == self._seen or not (self.pending or self.preassigned or self.reservations.owners):
            return ()
        indexes = self.freed.since(seen)
        infos = self.nodes if indexes is None else map(self.nodes.__getitem__, indexes)
        return [info for info in infos if info is not None]

    def _are_only_change(self, jobs: Sequence[str]) -> bool:
        """Return whether only tasks of these jobs have freed room, and every search for a
        reservation has expected them to end."""
        reservations = self.reservations
        if self.freed.end - self._seen != len(jobs) or self.freed.since(self._seen) is None:
            return False
        if self._has_plugins or self.on_neighbours or self.preassigned or not self.jobs:
            return False
        if self.stopping or reservations.kept or reservations.must_renew:
            return False
        freed = list(filter(None, map(self.nodes.__getitem__, self.freed.since(self._seen) or ())))
        return not any(
            self._may_preempt(group)
            or self._is_successor_helped(group, freed)
            or (key[0] in jobs and (group.has_limits or group.policy.is_gang))
            or (group.policy.is_gang and len(self._groups_of(key[0])) > 1)
            for key, group in self.groups.items()
        )

    def _wake_after_jobs(self) -> Steps[None]:
        """Queue the groups that are affected by ended job tasks, and lift only their reservations.

        An expected end changes no reservation by itself. So only the groups from the first affected
        group onwards are queued. A group is affected if it is due anyway, or can start a task now.
        """
        freed = [self.node_at(index) for index in self.freed.since(self._seen) or ()]
        affected = [*self.due.values(), *(g for info in freed for g in self._may_start(info))]
        if not affected:
            self._seen = self.freed.end
            self.fewer_tasks.clear()
            return
        first = min(affected, key=attrgetter("turn"))
        turn, reservations = first.turn, self.reservations
        for group in [g for g in self.groups.values() if g.turn >= turn]:
            task_ids: Iterable[str] = group.tasks
            if group is first and group.keeps_reservations and group.key not in self.due:
                placeholders = (task for info in freed for task in info.tasks.values())
                task_ids = [
                    placeholder.replaces
                    for placeholder in placeholders
                    if is_reservation(placeholder)
                ]
            reservations.lift(id for id in task_ids if id in group.tasks)
            self.make_due(group)
        yield from self._wake_pending(is_repeated=False)
        for key in [key for key, group in self.due.items() if group.turn < turn]:
            del self.due[key]

    def _may_start(self, info: NodeInfo) -> Iterator[TaskGroup]:
        """Yield the first group of each pending shape that fits on a node, beside the reservations
        of the tasks that are ahead of it in the queue."""
        reserved = filter(is_reservation, info.tasks.values())
        turns = {
            task.id: self.turn_of(self.reservations.owners[task.replaces]) for task in reserved
        }
        for shape, pending in self.pending.items():
            if shape.admits(info):
                first = min(pending.groups.values(), key=attrgetter("turn"))
                later = {id for id, turn in turns.items() if turn >= first.turn}
                if shape.fits(without(info, lambda task: task.id in later)):  # noqa: B023
                    yield first

    def _may_reserve(self, pending: PendingShape, freed: Sequence[NodeInfo]) -> Steps[bool]:
        """Return whether a group of a pending shape may get a reservation on one of these nodes."""
        shape, groups = pending.verdicts.shape, pending.groups.values()
        if not shape.dynamic and not self.filters:
            return False
        priority = max(group.policy.priority for group in groups) if self.policies else 0
        since = min(group.age for group in groups)
        may_end = (
            self.stopping or self.jobs or self.reservations.kept or self.latest_arrival > since
        )
        if not may_end and priority <= self.lowest_priority:
            return False
        backfill = Backfill(self, priority, since)
        for info in freed:
            if backfill.may_gain_room(info, shape):
                return True
            yield 1 + len(info.tasks)
        return False

    def _must_lift(self, freed: Sequence[NodeInfo]) -> bool:
        """Return whether the reservations may change, or a due task is ahead of one of their owners
        in the queue."""
        last = self._last_reserved
        if last is None or self.reservations.must_renew or (self.queue and self.queue[-1] <= last):
            return True
        if any(self.turn_of(self.preassigned[id]) <= last for id in self.preassigned_due):
            return True
        return any(is_reservation(task) for info in freed for task in info.tasks.values())

    def _wake_neighbours(self) -> None:
        """Queue the pending groups that may fit once a due group is placed as their neighbour. They
        are then served in the order of their age, as in a new scheduler, and not after all younger
        groups."""
        for shape, pending in self.pending.items():
            if shape.needs.party is not None:
                for group in pending.groups.values():
                    self.make_due(group)

    def _wake_whole_gangs(self) -> None:
        """Queue the other groups of each due gang. The gang is served at the turn of its first
        group, and its reservations must be lifted before that."""
        gangs = {group.service_id: None for group in self.fresh if group.policy.is_gang}
        for key, group in self.groups.items() if gangs else ():
            if key[0] in gangs and key not in self.due:
                self.make_due(group)

    def _enqueue(self) -> None:
        if self.fresh:
            due = self.due
            self.queue += [  # `TaskGroup.turn`, inlined
                (-g.policy.priority, g.age, g._name, g.key) for g in self.fresh if g.key in due
            ]
            self.fresh.clear()
            self.queue.sort(reverse=True)  # cheap: it is made of sorted runs

    # The queue

    def _serve_queue(
        self, preassigned: list[tuple[Turn, str]], decisions: list[Decision], limit: int
    ) -> Steps[int]:
        """Serve due tasks in order, until room is freed that an earlier task may want. Return
        ``limit``, which is lowered after long work, since other requests wait for the result."""
        queue, due = self.queue, self.due
        parked = bool(self._lines.line_of or self._lines.whole.jobs)
        may_pause = self._slice_work < inf
        is_ordinary = not (self.policies or self._has_plugins or self.reservations.owners or parked)
        while (queue or preassigned) and len(decisions) < limit and not self._has_freed_room:
            if may_pause:
                yield GROUP_WORK
                if self._pauses >= SLICES_MAX and decisions:
                    limit = len(decisions)
                    break
            if preassigned and (not queue or preassigned[-1][0] < queue[-1]):
                task_id = preassigned.pop()[1]
                self.preassigned_due.pop(task_id, None)
                yield from self._serve_preassigned(self.preassigned[task_id], decisions, limit)
            else:
                turn = queue.pop()
                group = due.get(turn[3])
                if group is None or turn[0] != -group.policy.priority:
                    continue
                if group.age <= turn[1]:  # otherwise its oldest task left after it was queued
                    if is_ordinary and len(group.tasks) == 1 and self._place_one(group, decisions):
                        continue
                    if self._refused and self._is_refused(group):
                        continue
                    self._has_filter_refused = False
                    yield from self._serve_group(group, self._rival_of(group), decisions, limit)
                    if self.filters:
                        is_gang = group.policy.is_gang
                        for served in self._groups_of(group.service_id) if is_gang else [group]:
                            served._is_refused_by_filter = self._has_filter_refused
                    if parked:
                        yield from self._lines.follow(self, group)
                        self._enqueue()
                if turn[3] in due:
                    _insert(queue, due[turn[3]].turn)
            if self._has_plugins and self._follow_reads():
                self._has_freed_room = True  # all groups were formed again
        if not due:
            queue.clear()
            self.fresh.clear()
        return limit

    def _unpark(self, group: TaskGroup) -> bool:
        size = len(group.tasks)
        self._lines.double(self, group)
        if has_grown := len(group.tasks) > size:
            del self.due[group.key]
        return has_grown

    def _rival_of(self, group: TaskGroup) -> Turn | None:
        """Return the next turn in the queue that belongs to another group."""
        queue = self.queue
        while queue and (queue[-1][3] == group.key or queue[-1][3] not in self.due):
            queue.pop()
        return queue[-1] if queue else None

    # Pending groups

    def _write_reasons(self, decisions: list[Decision], limit: int) -> Steps[None]:
        """Write the reasons of pending tasks, where they have changed."""
        freed_end = self.freed.end
        owners = yield from self._owners_on_changed_nodes()
        for shape, pending in self.pending.items():
            verdicts = pending.verdicts
            changed = yield from verdicts.catch_up(self.nodes, self.altered, freed_end)
            newly_fits, verdicts.newly_fits = verdicts.newly_fits, False
            if newly_fits and verdicts.passing and self.on_neighbours:
                # A task that was just placed may satisfy these groups' constraints on neighbours.
                # Gangs are left out, because they can be pending even if some nodes pass.
                others = [g for g in pending.groups.values() if not g.policy.is_gang]
                for group in others:
                    self.make_due(group)
                if len(others) == len(pending.groups):
                    continue
            # Otherwise the nodes that pass have just been tried.
            groups = pending.groups if changed or pending.stale else owners.get(shape)
            if not groups:
                continue
            pending.stale = False
            common = ""  # shared by the groups whose reason depends only on the shape
            for group in groups.values():
                yield GROUP_WORK
                if self.filters or not self._is_plain(group):
                    text = yield from self._reason(group, verdicts)
                else:
                    text = common = common or self.reason(group, verdicts)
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

    def _owners_on_changed_nodes(self) -> Steps[dict[Shape, dict[GroupKey, TaskGroup]]]:
        """Return the pending groups with room set aside on a changed node. A reason leaves that
        room out, so it can change although the verdicts stay the same."""
        owners: dict[Shape, dict[GroupKey, TaskGroup]] = {}
        seen, self._explained = self._explained, self.altered.end
        indexes = self.altered.since(seen) if self.reservations.owners else ()
        infos = self.nodes if indexes is None else map(self.nodes.__getitem__, indexes)
        for info in filter(None, infos):
            for placeholder in filter(is_placeholder, info.tasks.values()):
                group = self.waiting.get(placeholder.replaces)
                if group is None or group.shape not in self.pending:
                    continue
                if group.key in self.pending[group.shape].groups:
                    owners.setdefault(group.shape, {})[group.key] = group
            yield 1
        return owners

    def without_own_room(self, group: TaskGroup) -> dict[int, NodeInfo]:
        """Return copies of the nodes on which room is set aside for a group, as if that room were
        free, by index. A group's own room must not appear as a reason why it waits."""
        reservations, node_ids = self.reservations, dict[str, None]()
        for task_id in group.tasks if reservations.owners else ():
            if (room := reservations.kept.get(task_id)) is not None:
                node_ids[room.node_id] = None
            node_ids[reservations.reserved.get(task_id, "")] = None
        return {
            info.index: without(info, lambda t: is_placeholder(t) and t.replaces in group.tasks)
            for info in filter(None, map(self.by_id.get, node_ids))
        }

    def reason(self, group: TaskGroup, verdicts: Verdicts) -> str:
        """Return Swarm's message for a group that no node can take."""
        return finish(self._reason(group, verdicts))

    def _reason(self, group: TaskGroup, verdicts: Verdicts) -> Steps[str]:
        own = self.without_own_room(group)
        if self.filters or group.policy.max_replicas_per:
            group.counts = self.counts_of(group.service_id)
            self.note_full_labels(group)
            counts: dict[Filter, int] = dict.fromkeys((*FILTERS, *self.guarded_filters), 0)
            for info in self.by_id.values():
                rejected = self.rejected_by(own.get(info.index, info), group)
                if rejected is not None:
                    counts[rejected] += 1
                yield 2
            numbers = list(counts.items())
            labels = " and ".join(label for label, _ in group.policy.max_replicas_per)
            numbers[LABEL_LIMITS] = (LabelLimitFilter(labels), numbers[LABEL_LIMITS][1])
        else:
            totals = list(verdicts.counts)
            for index, info in own.items():
                totals[verdicts.by_node[index]] -= 1
                totals[first_rejection(info, group.shape)] += 1
            numbers = list(zip(FILTERS, totals, strict=False))
            if group.max_replicas and totals[PASSES] and not group.policy.is_gang:
                numbers[REPLICAS] = (FILTERS[REPLICAS], totals[PASSES])
        explanation = sentence(numbers)
        if group.policy.is_gang:
            explanation = "; ".join(filter(None, (MESSAGE_GANG, explanation)))
        explanation += self._budget_note(group)
        return f"no suitable node ({explanation})" if explanation else "no suitable node"


def _insert(queue: list[Turn], turn: Turn) -> None:
    """Insert a turn into a queue in descending order."""
    queue.insert(bisect_left(queue, True, key=lambda other: other <= turn), turn)


def _merged(decisions: list[Decision]) -> list[Decision]:
    """Combine the decisions about each waiting task into one."""
    merged: dict[str | int, Decision] = {}  # by id while the task waits, and else by position
    for position, (old, new) in enumerate(decisions):
        if new.id in merged:
            old = merged.pop(new.id).old
        merged[new.id if new.state <= TaskState.PENDING else position] = Decision(old, new)
    return [decision for decision in merged.values() if decision.old != decision.new]
