"""Moves: a running task gets a candidate on another node, and is shut down once the candidate runs.

A task moves for one of two reasons. Either it must leave its node and the order is start-first
(:mod:`~pyswarm._core.orchestrator.leaving`), or a rebalance request has marked it with a
destination node (``move_to``). The swarm never rebalances without such a request.

All state is in the tasks, so a new leader continues where the previous leader stopped. The
candidate of a move names the task that it ``takes_over`` from. If an update has already given the
slot a candidate, that one serves the drain too.

A drain is *paced* if it is graceful or the service has a disruption budget. It then moves only as
many tasks at once as the budget allows (:mod:`~pyswarm._core.orchestrator.budget`). If its order is
stop-first, each task is restarted as soon as the budget allows. A member of a gang with a budget
stops only once its candidate has a node or a reservation, because a successor that cannot be placed
would stop the whole gang. A task whose node no longer meets its constraints is treated as drained.

A rebalance moves as many tasks of a service at once as the ``parallelism`` of its updates and its
budget allow, and none during an update. If a candidate fails, or its node has no room any more, all
marks are removed: every task then stays where it is, moved or not. The candidate of a drain is
restarted until one runs. A forced drain stops the incumbent after the first failure instead.
"""

from __future__ import annotations

from collections.abc import Generator, Iterator
from enum import IntEnum
from typing import NamedTuple

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.approval import service_for_successor
from pyswarm._core.orchestrator.backlog import Backlog
from pyswarm._core.orchestrator.budget import BudgetTracker, after_claims
from pyswarm._core.orchestrator.fit import may_change_fit
from pyswarm._core.orchestrator.gangs import keeps_old_spec, prepare_successor
from pyswarm._core.orchestrator.leaving import (
    holds_gang_together,
    is_paced,
    must_leave,
    waits_for_successor,
)
from pyswarm._core.orchestrator.loading import LoadsInSteps, SlicedWork
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.restart import restart, why_stopped
from pyswarm._core.orchestrator.rollout import settings
from pyswarm._core.orchestrator.slot import (
    Handover,
    HandoverEvent,
    Slot,
    advance_handover,
    begin_handover,
    change_slot,
    has_room,
    successors,
)
from pyswarm._core.orchestrator.task import (
    Outdated,
    has_ended,
    is_replicated,
    is_running,
    is_unplaced,
    is_updating as is_updating,
    is_wanted,
    new_task,
    reported_at,
    successor_origin,
)
from pyswarm._core.store import Change, Changes, Reader, Transaction
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.replace import replace
from pyswarm.model.rules.backoff import ended_by_itself
from pyswarm.model.settings.budgets import MAX_UNAVAILABLE, Budget, available_slots
from pyswarm.model.settings.draining import DRAIN_PACE, FORCED, is_draining, is_graceful
from pyswarm.model.settings.policies import policy_of, untolerated
from pyswarm.model.states import Availability, TaskOrigin, TaskState


class _Step(IntEnum):
    """The steps of a move for which a slot may have to wait, in the order of their precedence."""

    RELEASE = 1  # stop a member of a gang whose candidate has room
    STOP = 2  # stop the incumbent, and restart it elsewhere
    RESERVE = 3  # give a member of a gang a candidate that starts after it has stopped
    START = 4  # give the incumbent a candidate that starts beside it
    REBALANCE = 5  # do the same, on the node that a rebalance has chosen


class _Request(NamedTuple):
    """A slot's next step, with all that the budget's answer depends on. So if one slot is refused,
    the other slots with the same request need not ask."""

    step: _Step
    is_paced: bool = False
    is_graceful: bool = False
    takes_traffic: bool = False
    is_available: bool = False


class _ServiceMoves:
    """The slots of one service whose tasks may have to move; a cache of these tasks."""

    __slots__ = ("budget", "moving", "queues", "slots", "touched")

    def __init__(self) -> None:
        self.slots: dict[int, None] = {}
        self.touched: Backlog[int] = Backlog()  # slots to read again
        self.moving: dict[int, None] = {}  # slots whose successor does not run yet
        self.queues: dict[_Request, Backlog[int]] = {}
        self.budget = BudgetTracker()

    def touch(self, number: int) -> None:
        self.slots[number] = None
        self.touched.add(number)
        self.budget.touch((number, ""))

    def forget(self, number: int) -> None:
        self.slots.pop(number, None)
        self.moving.pop(number, None)
        for queue in self.queues.values():
            queue.discard(number)


class Moves(LoadsInSteps):
    """Creates candidates for the tasks that are to move, and promotes them once they run."""

    watches: frozenset[str] = frozenset({"service", "node", "task"})

    def __init__(self, view: Reader, now: float, *, in_steps: bool = False) -> None:
        """Create the reconciler, tracking every task that may have to move."""
        self._services: dict[str, _ServiceMoves] = {}
        self._due: Backlog[str] = Backlog()  # services to check
        self._work = SlicedWork()
        self._start_loading(self._load(view), in_steps)

    def _load(self, view: Reader) -> Iterator[None]:
        for task in view.tasks():
            yield
            if is_wanted(task) and (task.move_to or task.takes_over or _must_leave(view, task)):
                self._touch(task)

    def wake_at(self) -> float | None:
        return 0.0 if self._due else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Check the services whose tasks are to move."""
        self._work.run(tx, self._reconcile(tx, changed, rng))

    def _reconcile(self, tx: Transaction, changed: Changes, rng: Rng) -> Iterator[None]:
        for change in changed:
            if change.kind == "task":
                self._on_task(tx, change)
            elif change.kind == "service":
                yield from self._on_service(tx, change)
            elif change.kind == "node" and may_change_fit(change.old, change.new):
                yield from self._touch_all_affected(tx, tx.tasks_of_node(change.id))
        while self._due and tx.writes_left > 0 and (service_id := self._due.pop()) is not None:
            yield
            service = tx.service(service_id)
            if service is None or not is_replicated(service):
                del self._services[service_id]
            elif not (yield from self._check(tx, service, rng)):
                self._due.add(service_id)
            elif not self._services[service_id].slots:
                del self._services[service_id]

    def _on_task(self, tx: Transaction, change: Change) -> None:
        task: Task = change.new or change.old
        if task.service_id in self._services or task.move_to or task.takes_over:
            self._touch(task)  # any task can change the budget
        elif change.old is None and task.state >= TaskState.ASSIGNED:
            self._touch_affected(tx, task)  # a fleet has adopted an existing task

    def _on_service(self, tx: Transaction, change: Change) -> Iterator[None]:
        if (moves := self._services.get(change.id)) is not None:
            moves.touched.update(moves.slots)
            self._due.add(change.id)
        if _has_budget_and_new_constraints(change):
            yield from self._touch_all_affected(tx, tx.tasks_of_service(change.id))

    def _touch_all_affected(self, view: Reader, tasks: list[Task]) -> Iterator[None]:
        for task in tasks:
            yield
            self._touch_affected(view, task)

    def _touch_affected(self, view: Reader, task: Task) -> None:
        """Touch a task that must leave, or that may count differently against a budget now."""
        if task.service_id in self._services or _must_leave(view, task):
            self._touch(task)

    def _touch(self, task: Task) -> None:
        if task.service_id not in self._services:
            self._services[task.service_id] = _ServiceMoves()
        self._services[task.service_id].touch(task.slot)
        self._due.add(task.service_id)

    # -- one service

    def _check(self, tx: Transaction, service: Service, rng: Rng) -> Generator[None, None, bool]:
        """Take all steps that the budget allows. Return False if the turn is full."""
        moves = self._services[service.id]
        if policy_of(service.spec).is_gang:  # the steps of its members depend on each other
            moves.touched.update(moves.slots)
        while tx.writes_left > 0 and (number := moves.touched.pop()) is not None:
            yield
            self._review(tx, service, number, rng)
        for request, queue in sorted(moves.queues.items()):
            while tx.writes_left > 0 and (number := queue.first()) is not None:
                yield
                slot = _slot(tx, service, number)
                is_current = _request(tx, service, slot) == request
                if is_current and not _take_step(tx, service, slot, request, moves, rng):
                    break
                self._review(tx, service, number, rng)
        return tx.writes_left > 0

    def _review(self, tx: Transaction, service: Service, number: int, rng: Rng) -> None:
        """Take the steps of a slot that need no permission, and queue it for the next one."""
        _settle(tx, service, _slot(tx, service, number), rng)
        self._end_rebalance(tx, service, _slot(tx, service, number))
        moves, slot = self._services[service.id], _slot(tx, service, number)
        moves.forget(number)
        moves.budget.touch((number, ""))
        if _counts_as_move(slot):
            moves.moving[number] = None
        if (request := _request(tx, service, slot)) is not None:
            moves.queues.setdefault(request, Backlog()).add(number)
        if any(t.move_to or _is_taking_over(t) or _must_leave(tx, t) for t in slot.live):
            moves.slots[number] = None

    def _end_rebalance(self, tx: Transaction, service: Service, slot: Slot) -> None:
        """Remove the mark of a task that can no longer move. If its candidate has failed or found
        no room, remove all marks, so that the other tasks stay where they are too."""
        old = slot.incumbent
        if old is None or not old.move_to or _must_leave(tx, old):
            return
        if slot.candidate is not None and not slot.is_moving:
            return
        if not (attempts := successors(tx, old)):
            if (node := tx.node(old.node_id)) is not None and _keeps_its_tasks(node, service):
                tx.update(replace(old, move_to=""), because("move-dropped", node.id))
        elif not is_wanted(attempts[-1]):
            reason = because("move-failed", old.service_name, old.slot)
            for service_id, moves in self._services.items():
                for number in moves.slots:
                    for task in filter(is_wanted, tx.tasks_of_slot(service_id, number)):
                        tx.update(replace(task, move_to=""), reason)


def _slot(view: Reader, service: Service, number: int) -> Slot:
    return Slot(view.tasks_of_slot(service.id, number))


def _must_leave(view: Reader, task: Task) -> bool:
    service = view.service(task.service_id)
    return service is not None and must_leave(task, service, view.node(task.node_id))


def _keeps_its_tasks(node: Node, service: Service) -> bool:
    """Return whether a rebalance leaves the node alone, because no task could return to it."""
    is_tainted = bool(untolerated(node.spec.labels, policy_of(service.spec).tolerations))
    return is_tainted or node.spec.availability is Availability.PAUSE


def _has_budget_and_new_constraints(change: Change) -> bool:
    if change.old is None or change.new is None or MAX_UNAVAILABLE not in change.new.spec.labels:
        return False
    return bool(change.old.spec.task.placement != change.new.spec.task.placement)


def _is_taking_over(task: Task) -> bool:
    return bool(task.takes_over) and task.state < TaskState.RUNNING


def _counts_as_move(slot: Slot) -> bool:
    """Return whether a move waits for its new task to run. One that has found no node, and whose
    incumbent has stopped anyway, is only a missing replica, and may stay so for ever."""
    task = slot.incumbent
    if task is None or not _is_taking_over(task):
        return slot.is_moving
    return slot.is_moving or not (is_unplaced(task) and task.err)


def _settle(tx: Transaction, service: Service, slot: Slot, rng: Rng) -> None:
    """Promote the candidate of a move, or withdraw a candidate that cannot complete the move."""
    old, new = slot.incumbent, slot.candidate
    if old is None or new is None:
        return
    is_drain = _must_leave(tx, old)
    if is_running(new, tx):
        if slot.is_moving:
            change_slot(tx, because("moved", new.node_id), stop=[old])
    elif _must_leave(tx, new):
        restart(tx, service, new, rng)
    elif (is_drain or slot.is_moving) and _has_wrong_spec(tx, service, old, new):
        change_slot(tx, because("superseded"), stop=[new])
    elif slot.is_moving and not is_drain and not _can_finish(tx, old, new):
        change_slot(tx, because("move-failed", new.service_name, new.slot), stop=[new])


def _has_wrong_spec(view: Reader, service: Service, old: Task, new: Task) -> bool:
    """Return whether a later update or a pause has changed the spec with which ``old`` moves."""
    if new.spec == old.spec or (is_updating(service) and not Outdated(service)(new, view)):
        return False
    return Outdated(service_for_successor(service, old, view))(new, view)


def _can_finish(view: Reader, old: Task, new: Task) -> bool:
    """Return whether the candidate of a rebalance, or of a drain that has ended, is likely to
    run. It then has a node, or may still get the node that it was created for."""
    if has_ended(new) or new.replaces:
        return False
    if new.state > TaskState.PENDING:
        return True
    may_wait = new.state is TaskState.PENDING or bool(old.move_to)
    return may_wait and not new.err and (not new.node_id or view.node(new.node_id) is not None)


def _request(view: Reader, service: Service, slot: Slot) -> _Request | None:
    """Return the request for the next step of a slot's move; None if it has none to take now."""
    if (old := slot.incumbent) is None or (node := view.node(old.node_id)) is None:
        return None
    if not must_leave(old, service, node):
        may_move = slot.candidate is None and not has_ended(old) and not is_updating(service)
        return _Request(_Step.REBALANCE, is_paced=True) if old.move_to and may_move else None
    if (step := _drain_step(view, service, slot, node)) is None:
        return None
    paced, is_available = is_paced(old, service, node), bool(available_slots([old], view.node))
    return _Request(step, paced, is_graceful(node), old.takes_traffic, is_available)


def _drain_step(view: Reader, service: Service, slot: Slot, node: Node) -> _Step | None:
    """Return the next step of a slot whose incumbent must leave ``node``."""
    old, new = slot.incumbent, slot.candidate
    assert old is not None
    if new is not None and slot.handover is Handover.GANG_MOVE:
        return _Step.RELEASE if has_room(new, view) else None
    if node and waits_for_successor(view, service, old, node) and not _is_forced_out(slot, node):
        return _Step.START if new is None else None
    if slot.is_moving or not holds_gang_together(view, service, old, node):
        return _Step.STOP
    # If the candidate of an update finds no room, the gang moves with its old spec first.
    is_displaced = new is not None and new.origin is TaskOrigin.UPDATED and is_unplaced(new)
    may_begin = new is None or (is_displaced and keeps_old_spec(view, service, old))
    return _Step.RESERVE if may_begin else None


def _is_forced_out(slot: Slot, node: Node) -> bool:
    """Return whether the drain is forced, and a candidate has failed during the drain or is being
    retried. The failures of earlier updates and moves do not count."""
    if not is_draining(node) or node.spec.labels.get(DRAIN_PACE) != FORCED:
        return False
    if (new := slot.candidate) is not None and (new.failed_before or new.crash_counts_until):
        return True
    failed = filter(ended_by_itself, slot.attempts)
    return any(is_wanted(task) or reported_at(task) >= node.updated_at for task in failed)


def _take_step(
    tx: Transaction, service: Service, slot: Slot, request: _Request, moves: _ServiceMoves, rng: Rng
) -> bool:
    """Take the requested step. Return False if the budget or the parallelism does not allow it."""
    old, step = slot.incumbent, request.step
    assert old is not None
    budget = None
    if request.is_paced:
        budget = moves.budget.budget(tx, service, is_graceful=request.is_graceful)
    if step is _Step.RELEASE:
        return _release(tx, slot, budget)
    unclaimed = after_claims(tx, service, budget, only_with_room=True)
    if step is _Step.STOP:
        return restart(tx, service, old, rng, unclaimed)
    if budget is not None and len(moves.moving) >= budget.moves_max:
        return False
    if step is _Step.RESERVE and unclaimed is not None and not unclaimed.allows_stopping([old]):
        return False
    if step is _Step.REBALANCE:
        if 0 < settings(service).parallelism <= len(moves.moving):
            return False
        _rebalance(tx, service, old, rng)
    else:
        handover = Handover.GANG_MOVE if step is _Step.RESERVE else Handover.MOVE
        _drain(tx, service, old, rng, handover)
    return True


def _release(tx: Transaction, slot: Slot, budget: Budget | None) -> bool:
    """Stop a member of a gang whose candidate has room, if the budget allows it."""
    old, new = slot.incumbent, slot.candidate
    assert old is not None and new is not None
    if not change_slot(tx, why_stopped(tx, old), stop=[old], budget=budget):
        return False
    tx.update(advance_handover(tx, slot, new, HandoverEvent.RELEASE), because("restart", old.id))
    return True


def _drain(tx: Transaction, service: Service, task: Task, rng: Rng, handover: Handover) -> None:
    """Give a task that must leave its node a candidate."""
    candidate = new_task(
        tx,
        prepare_successor(tx, service, task),
        rng,
        slot=task.slot,
        desired=TaskState.READY,
        origin=TaskOrigin.CREATED if task.running_at else successor_origin(task, service),
        start_after=tx.now,
        succeeds=[task],
    )
    candidate = begin_handover(candidate, task, handover)
    is_drained = is_draining(tx.node(task.node_id))
    change_slot(tx, because("drained" if is_drained else "unfit", task.node_id), create=candidate)


def _rebalance(tx: Transaction, service: Service, task: Task, rng: Rng) -> None:
    """Give a marked task its candidate."""
    service = service_for_successor(service, task, tx)
    candidate = new_task(tx, service, rng, slot=task.slot, node_id=task.move_to, succeeds=[task])
    candidate = begin_handover(candidate, task, Handover.MOVE)
    change_slot(tx, because("rebalanced", task.node_id), create=candidate)
