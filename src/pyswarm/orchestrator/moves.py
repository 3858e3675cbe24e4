"""Moves: a running task gets a successor on another node, and is shut down once the successor runs.

A task moves for one of two reasons. Either it must leave its node and the order is start-first
(:mod:`~pyswarm.orchestrator.leaving`), or a rebalance request has marked it with a destination node
(``move_to``). The swarm never rebalances without such a request.

All state is in the tasks, so a new leader continues where the previous leader stopped. The
successor names the task that it ``takes_over`` from, and both tasks run in the meantime. When the
successor is observed running (and healthy, if it has a health check), the old task is shut down.

A drain is *paced* if it is graceful or the service has a disruption budget. It then moves only as
many tasks at once as the budget allows (:mod:`~pyswarm.orchestrator.budget`). If its order is
stop-first, each task is restarted as soon as the budget allows. A member of a gang with a budget
stops only once its successor has a node or a reservation, because a successor that cannot be placed
would stop the whole gang. A task whose node no longer meets its constraints is treated as drained.

A rebalance moves as many tasks of a service at once as the ``parallelism`` of its updates and its
budget allow, and none during an update. If a successor fails, or its node has no room any more, all
marks are removed: every task then stays where it is, moved or not. After a drain, a successor that
failed is followed by another successor, after a longer delay each time. A forced drain stops the
old task instead.
"""

from __future__ import annotations

from pyswarm.env import Rng
from pyswarm.model.backoff import ended_by_itself, failures_in_row
from pyswarm.model.budgets import MAX_UNAVAILABLE, Budget
from pyswarm.model.defaults import restart_delay
from pyswarm.model.draining import DRAIN_PACE, FORCED, is_draining, is_graceful
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.policies import policy_of, untolerated
from pyswarm.model.replace import replace
from pyswarm.model.states import Availability, TaskOrigin, TaskState
from pyswarm.orchestrator.approval import service_for_successor
from pyswarm.orchestrator.backlog import Backlog
from pyswarm.orchestrator.budget import about_to_stop, current_budget
from pyswarm.orchestrator.fit import may_change_fit
from pyswarm.orchestrator.gangs import prepare_successor
from pyswarm.orchestrator.leaving import (
    holds_gang_together,
    is_paced,
    must_leave,
    waits_for_successor,
)
from pyswarm.orchestrator.reasons import because
from pyswarm.orchestrator.restart import continuing_wait, restart, why_stopped
from pyswarm.orchestrator.rollout import settings
from pyswarm.orchestrator.task import (
    has_ended,
    is_replicated,
    is_unplaced,
    is_wanted,
    new_task,
    successor_origin,
    with_desired,
)
from pyswarm.store import Change, Changes, Reader, Transaction


class Moves:
    """Creates the successors of tasks that are to move, and shuts the old tasks down once their
    successors run."""

    __slots__ = ("_due", "_leaving")
    watches: frozenset[str] = frozenset({"service", "node", "task"})

    def __init__(self) -> None:
        self._leaving: dict[str, dict[str, None]] = {}  # service -> tasks that may have to move
        self._due: Backlog[str] = Backlog()  # services to check

    @classmethod
    def rebuild(cls, view: Reader, now: float) -> Moves:
        """Create the reconciler, tracking every task that may have to move."""
        self = cls()
        for task in view.tasks():
            if task.move_to or task.takes_over or _must_leave(view, task):
                self._track(task)
        return self

    def wake_at(self) -> float | None:
        """Return 0.0 while services remain that the last turn had no room to check."""
        return 0.0 if self._due else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Check the services whose tasks are to move."""
        for change in changed:
            if change.kind == "task":
                self._on_task(tx, change)
            elif change.kind == "service":
                if change.id in self._leaving:
                    self._due.add(change.id)
                if _has_budget_and_new_constraints(change):
                    self._track_leaving(tx, tx.tasks_of_service(change.id))
            elif change.kind == "node" and may_change_fit(change.old, change.new):
                self._track_leaving(tx, tx.tasks_of_node(change.id))
            if change.kind == "node" and self._leaving:
                # Its tasks may now stay, or count differently against their budgets.
                ids = (task.service_id for task in tx.tasks_of_node(change.id))
                self._due.update(id for id in ids if id in self._leaving)
        while self._due and tx.room > 0 and (service_id := self._due.pop()) is not None:
            self._check(tx, service_id, rng)

    def _on_task(self, tx: Transaction, change: Change) -> None:
        new: Task | None = change.new
        if (service_id := (new or change.old).service_id) in self._leaving:
            self._due.add(service_id)  # any task can change the budget, or end a replacement
        if new is not None and (new.move_to or new.takes_over):
            self._track(new)
        elif new is not None and change.old is None and new.state >= TaskState.ASSIGNED:
            self._track_leaving(tx, [new])  # a fleet has adopted an existing task

    def _track_leaving(self, view: Reader, tasks: list[Task]) -> None:
        for task in tasks:
            if _must_leave(view, task):
                self._track(task)

    def _track(self, task: Task) -> None:
        if task.service_id:
            self._due.add(task.service_id)
            if is_wanted(task):
                self._keep_watching(task)

    # -- one service

    def _check(self, tx: Transaction, service_id: str, rng: Rng) -> None:
        service = tx.service(service_id)
        tracked = [tx.task(task_id) for task_id in self._leaving.pop(service_id, ())]
        tasks = [task for task in tracked if task is not None and is_wanted(task)]
        if service is None or not is_replicated(service) or not tasks:
            return
        for task in tasks:
            if task.takes_over:
                self._take_over(tx, service, task)
        tasks.sort(key=lambda task: (task.slot, task.id))
        pace = _Pace(tx, service, sum(_is_moving(tx, task) for task in tasks))
        for task in tasks:
            current = tx.task(task.id)
            if current is None or not is_wanted(current) or has_ended(current):
                continue
            node = tx.node(current.node_id)
            if node is not None and must_leave(current, service, node):
                self._keep_watching(current)
                _drain(tx, service, current, node, pace, rng)
            elif _is_replaced_by_update(tx, current):
                self._keep_watching(current)
            elif current.move_to:
                self._keep_watching(current)
                if attempts := successors(tx, current):
                    _end_if_failed(tx, attempts[-1])
                elif node is not None and _keeps_its_tasks(node, service):
                    tx.update(replace(current, move_to=""), because("move-dropped", node.id))
                elif not is_updating(service) and pace.may_rebalance():
                    pace.note_move()
                    _move(tx, service, current, rng)

    def _keep_watching(self, task: Task) -> None:
        """Continue watching a task, without checking it again now."""
        self._leaving.setdefault(task.service_id, {})[task.id] = None

    def _take_over(self, tx: Transaction, service: Service, task: Task) -> None:
        """Shut the old task down if its successor runs. Shut the successor down instead if it is
        unplaced and the old task no longer has to move."""
        old = tx.task(task.takes_over)
        if task.state < TaskState.RUNNING:
            is_needed = (
                old is None
                or not is_wanted(old)
                or bool(old.move_to)
                or must_leave(old, service, tx.node(old.node_id))
            )
            can_start = task.state is not TaskState.NEW and not task.replaces
            if is_needed or (can_start and _is_placeable(tx, task)):
                self._keep_watching(task)
            else:
                reason = because("move-failed", task.service_name, task.slot)
                tx.update(with_desired(task, TaskState.SHUTDOWN), reason)
        elif task.state is TaskState.RUNNING and old is not None and is_wanted(old):
            tx.update(with_desired(old, TaskState.SHUTDOWN), because("moved", task.node_id))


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


class _Pace:
    """Decides how many more tasks of one service may leave their nodes now."""

    def __init__(self, tx: Transaction, service: Service, moving: int) -> None:
        self._tx, self._service, self._moving = tx, service, moving
        self._budgets: dict[bool, Budget | None] = {}  # by whether the drain is graceful

    def _budget(self, node: Node | None) -> Budget | None:
        if (key := is_graceful(node)) not in self._budgets:
            self._budgets[key] = current_budget(self._tx, self._service, is_graceful=key)
        return self._budgets[key]

    def may_stop(self, task: Task, node: Node) -> bool:
        budget = self._budget(node) if is_paced(task, self._service, node) else None
        if budget is None:
            return True
        claimed = about_to_stop(self._tx, self._service, only_with_room=True)
        return budget.allows_stopping([task] if task in claimed else [task, *claimed])

    def may_move(self, task: Task, node: Node) -> bool:
        budget = self._budget(node) if is_paced(task, self._service, node) else None
        return budget is None or self._moving < budget.moves_max

    def may_rebalance(self) -> bool:
        budget, parallelism = self._budget(None), settings(self._service).parallelism
        is_full = 0 < parallelism <= self._moving
        return not is_full and (budget is None or self._moving < budget.moves_max)

    def note_stop(self) -> None:
        self._budgets.clear()

    def note_move(self) -> None:
        self._moving += 1


def _drain(
    tx: Transaction, service: Service, task: Task, node: Node, pace: _Pace, rng: Rng
) -> None:
    """Take the next step for a task that must leave its node."""
    successor = next(filter(is_wanted, successors(tx, task)), None)
    if successor is not None and successor.replaces:
        if _has_room(successor) and pace.may_stop(task, node):
            tx.update(with_desired(task, TaskState.SHUTDOWN), why_stopped(tx, task))
            successor = replace(successor, start_after=tx.now)
            if task.desired_state is TaskState.READY:
                successor = continuing_wait(tx, successor, task)
            tx.update(successor, because("restart", task.id))
            pace.note_stop()
    elif waits_for_successor(tx, service, task, node) and not _is_forced_out(tx, task, node):
        if not (successor or _is_replaced_by_update(tx, task)) and pace.may_move(task, node):
            pace.note_move()
            _replace_drained(tx, service, task, rng)
    elif successor is None and holds_gang_together(tx, service, task, node):
        if pace.may_move(task, node) and pace.may_stop(task, node):
            template = prepare_successor(tx, service, task)
            if not _is_replaced_by_update(tx, task):
                pace.note_move()
                _replace_drained(tx, template, task, rng, stops_first=True)
    elif pace.may_stop(task, node):
        restart(tx, service, task, tx.now, rng)
        pace.note_stop()


def _is_forced_out(view: Reader, task: Task, node: Node) -> bool:
    """Return whether the drain is forced, and a successor of the task has already failed."""
    if not is_draining(node) or node.spec.labels.get(DRAIN_PACE) != FORCED:
        return False
    slot = view.tasks_of_slot(task.service_id, task.slot)
    later = (other for other in slot if other.created_at > task.created_at)
    return any(other.failed_before or ended_by_itself(other) for other in later)


def _has_room(task: Task) -> bool:
    return bool(task.reserved_on) or task.state > TaskState.PENDING


def successors(tx: Reader, task: Task) -> list[Task]:
    """Return the tasks that were created to take over from ``task``, oldest first."""
    siblings = tx.tasks_of_slot(task.service_id, task.slot)
    return [other for other in siblings if other.takes_over == task.id]


def _is_replaced_by_update(tx: Reader, task: Task) -> bool:
    """Return whether a start-first update has already created a successor of this task."""
    return any(
        other.created_at > task.created_at
        and other.takes_over != task.id
        and is_wanted(other)
        and not has_ended(other)
        for other in tx.tasks_of_slot(task.service_id, task.slot)
    )


def _replace_drained(
    tx: Transaction, service: Service, task: Task, rng: Rng, *, stops_first: bool = False
) -> None:
    """Give a task of a drained node a successor, with a delay if earlier successors have failed."""
    attempts = successors(tx, task)
    failed = failures_in_row(attempts[-1]) if attempts else 0
    delay = restart_delay(task.spec.restart, failed) if attempts else 0.0
    successor = new_task(
        tx,
        prepare_successor(tx, service, task),
        rng,
        slot=task.slot,
        desired=TaskState.READY,
        origin=TaskOrigin.CREATED if task.running_at else successor_origin(task, service),
        start_after=tx.now + delay,
        replaces=task.id if stops_first else "",
        failed_before=failed,
        takes_over=task.id,
        succeeds=[task],
    )
    is_drained = is_draining(tx.node(task.node_id))
    tx.create(successor, because("drained" if is_drained else "unfit", task.node_id))


def _is_moving(view: Reader, task: Task) -> bool:
    """Return whether the task is a successor that does not run yet. One that has found no node,
    and whose old task has stopped anyway, is only a missing replica, and may stay so for ever."""
    if not task.takes_over or task.state >= TaskState.RUNNING:
        return False
    old = view.task(task.takes_over)
    return (old is not None and is_wanted(old)) or not (is_unplaced(task) and task.err)


def is_updating(service: Service) -> bool:
    """Return whether an update or rollback is replacing the service's tasks."""
    return service.update_status is not None and service.update_status.state.is_under_way


def _move(tx: Transaction, service: Service, task: Task, rng: Rng) -> None:
    """Give a marked task its successor."""
    service = service_for_successor(service, task, tx)
    successor = new_task(
        tx, service, rng, slot=task.slot, node_id=task.move_to, takes_over=task.id, succeeds=[task]
    )
    tx.create(successor, because("rebalanced", task.node_id))


def _is_placeable(tx: Reader, task: Task) -> bool:
    """Return whether the task has a node, or may still get the node that it was created for."""
    if task.state > TaskState.PENDING:
        return True
    return not task.err and (not task.node_id or tx.node(task.node_id) is not None)


def _end_if_failed(tx: Transaction, last: Task) -> None:
    """End the rebalance if the successor of a marked task has failed, or found no room."""
    if has_ended(last) or not is_wanted(last) or not _is_placeable(tx, last):
        if is_wanted(last):
            reason = because("move-failed", last.service_name, last.slot)
            tx.update(with_desired(last, TaskState.SHUTDOWN), reason)
        _stop_rebalance(tx, last)


def _stop_rebalance(tx: Transaction, failed: Task) -> None:
    """Clear ``move_to`` on all tasks, so that the tasks that have not moved yet stay where they
    are."""
    reason = because("move-failed", failed.service_name, failed.slot)
    for task in tx.tasks():
        if task.move_to and is_wanted(task):
            tx.update(replace(task, move_to=""), reason)
