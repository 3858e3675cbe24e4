"""Rolling updates and rollbacks of replicated and global services.

When a service's spec changes, its tasks become outdated. This reconciler replaces them slot by
slot, as the update settings say (see ``rollout``), counts the new tasks that fail, and then
continues, pauses or rolls back. All state is in the service's ``update_status`` and the tasks.

Stop-first: the new task is READY, and the old tasks are shut down in the same turn; the restart
reconciler starts the new task when the old task has stopped. Start-first: the new task starts at
once, and the old tasks are shut down when it runs. If the new task fails, the old tasks keep
running until a later task of the new spec runs in the slot. A slot that already has a task of the
new spec keeps that task, and its other tasks are shut down.

A gang must stay complete, so its old task is shut down only when the new task has a node or a
reservation. If the new spec fits nowhere, all old tasks keep running.

A paused update stays paused until it is resumed or the service is updated again; slots that it has
already started are finished. ``approval`` has the rules for updates that pause for approval. A new
update of a service replaces the update in progress and begins with the slots that are then dirty.

An automatic rollback passes through admission like a manual rollback. If admission refuses the
previous spec, the update pauses with the reason.
"""

from __future__ import annotations

from collections.abc import Callable

import attrs

from pyswarm.env import Rng
from pyswarm.errors import SwarmError
from pyswarm.model.limits import truncated
from pyswarm.model.objects import KeptRoom, Node, Service, Task, UpdateStatus
from pyswarm.model.policies import policy_of
from pyswarm.model.replace import replace
from pyswarm.model.states import FailureAction, TaskOrigin, TaskState, UpdateOrder, UpdateState
from pyswarm.orchestrator.backlog import service_order
from pyswarm.orchestrator.budget import current_budget
from pyswarm.orchestrator.deadlines import Deadlines
from pyswarm.orchestrator.reasons import because
from pyswarm.orchestrator.rollbacks import rollback_record
from pyswarm.orchestrator.rollout import Key, Rollout, is_rollback, live_tasks
from pyswarm.orchestrator.task import (
    Outdated,
    has_ended,
    is_global,
    is_job,
    is_running,
    is_unplaced,
    is_wanted,
    missing_file,
    new_task,
    predecessor,
    resources_to_keep,
    slot_key,
    with_desired,
)
from pyswarm.store import Change, Changes, Reader, Transaction

RESERVATIONS_FORMAT = 4  # older formats do not store the reservations of tasks
# The maximum length of a refused rollback's reason in the update's status.
REFUSAL_CHARACTERS_MAX = 500

AdmitRollback = Callable[[Transaction, Service], Service]
"""Returns the service with its previous spec as changed by admission, or raises a
``SwarmError``."""


def admit_unchanged(tx: Transaction, service: Service) -> Service:
    """Admit every rollback, as a swarm without admission functions does."""
    return service


class Updates:
    """Replaces outdated tasks with tasks of their service's current spec."""

    __slots__ = ("_admit", "_deadlines", "_due", "_held", "_rollouts", "_touched", "_unread")
    watches: frozenset[str] = frozenset({"service", "node", "task"})

    def __init__(self, admit: AdmitRollback = admit_unchanged) -> None:
        self._admit = admit
        self._rollouts: dict[str, Rollout] = {}  # by service, while an update is in progress
        self._unread: dict[str, None] = {}  # services whose tasks must all be read again
        self._touched: dict[str, dict[Key, None]] = {}  # by service: slots to read again
        self._due: dict[str, None] = {}  # services to reconcile
        self._held: dict[str, None] = {}  # gangs in which an old task waits only for the budget
        self._deadlines: Deadlines[str] = Deadlines()

    @classmethod
    def rebuild(cls, view: Reader, now: float, admit: AdmitRollback = admit_unchanged) -> Updates:
        """Create the reconciler with every service other than a job queued, so that all its tasks
        are read."""
        self = cls(admit)
        for service in view.services():
            if not is_job(service):
                self._unread[service.id] = self._due[service.id] = None
        return self

    def wake_at(self) -> float | None:
        """Return the end of the next delay or final period; 0.0 while work is left from a turn."""
        return 0.0 if self._due else self._deadlines.next()

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Process changed services, slots and nodes, and deadlines that have passed."""
        for change in changed:
            if change.kind == "task":
                self._on_task(change)
                if change.new is None or not is_wanted(change.new):
                    self._on_task_gone(tx, change.new or change.old)
            elif change.kind == "service":
                self._on_service(change)
            elif change.kind == "node":
                self._on_node(tx, change)
            if self._held and change.kind != "task":
                self._due |= self._held
        for service_id in self._deadlines.pop_due(now):
            self._due[service_id] = None
        for service_id in sorted(self._due, key=lambda key: service_order(tx, key)):
            if tx.room <= 0:
                return
            if self._reconcile_service(tx, service_id, now, rng):
                del self._due[service_id]

    # -- handling changes

    def _on_service(self, change: Change) -> None:
        new: Service | None = change.new
        if new is None or is_job(new):
            self._forget(change.id)
            return
        rollout = self._rollouts.get(new.id)
        if rollout is not None and _is_same_update(rollout.service, new):
            rollout.service = new
            return
        if change.old is None or (rollout is None and _is_ignored_change(change.old, new)):
            return  # a new service has only one spec, and an ignored change outdates no task
        self._unread[new.id] = self._due[new.id] = None

    def _on_task(self, change: Change) -> None:
        old: Task | None = change.old
        new: Task | None = change.new
        task = change.old if new is None else new
        has_started = (
            new is not None
            and new.state is TaskState.RUNNING
            and (old is None or old.state is not TaskState.RUNNING)
            and new.origin is not TaskOrigin.CREATED
        )
        may_have_room = task.desired_state is TaskState.READY and task.origin is TaskOrigin.UPDATED
        if has_started or may_have_room or task.service_id in self._rollouts:
            self._touch(task)
        elif task.service_id in self._held:
            self._due[task.service_id] = None

    def _on_task_gone(self, tx: Transaction, gone: Task) -> None:
        """Queue the service for a full check if stopping or deleting a task has left an ended,
        outdated task as the slot's current task."""
        service = tx.service(gone.service_id)
        if service is None or is_job(service) or service.update_status is not None:
            return
        live = live_tasks(tx.tasks_of_slot(service.id, *slot_key(gone)), service, tx)
        if live and not is_wanted(live[0]) and Outdated(service)(live[0], tx):
            self._unread[service.id] = self._due[service.id] = None

    def _on_node(self, tx: Transaction, change: Change) -> None:
        old: Node | None = change.old
        new: Node | None = change.new
        if old is not None and new is not None and _is_equivalent(old, new):
            return
        for task in tx.tasks_of_node(change.id):
            if task.service_id in self._rollouts:
                self._touch(task)
                continue
            service = tx.service(task.service_id)
            if service is None or is_job(service) or service.update_status is not None:
                continue
            if task.spec_version != service.spec_version and _represents_slot(tx, task, service):
                self._unread[service.id] = self._due[service.id] = None

    def _touch(self, task: Task) -> None:
        if task.service_id:
            self._touched.setdefault(task.service_id, {})[slot_key(task)] = None
            self._due[task.service_id] = None

    def _forget(self, service_id: str) -> None:
        self._rollouts.pop(service_id, None)
        self._unread.pop(service_id, None)
        self._touched.pop(service_id, None)
        self._held.pop(service_id, None)
        self._due.pop(service_id, None)
        self._deadlines.discard(service_id)

    # -- one service

    def _reconcile_service(self, tx: Transaction, service_id: str, now: float, rng: Rng) -> bool:
        """Reconcile one service. Return False if the turn is full."""
        service = tx.service(service_id)
        if service is None or is_job(service):
            self._forget(service_id)
            self._due[service_id] = None  # the caller deletes it
            return True
        touched = self._touched.pop(service_id, {})
        if service_id in self._unread:
            tasks = tx.tasks_of_service(service_id)
            if _is_up_to_date(service, tasks):
                self._forget(service_id)
                self._due[service_id] = None
                return True
            touched = {slot_key(task): None for task in tasks}
        self._held.pop(service_id, None)
        if held := _stop_outdated(tx, service, touched):
            self._touched[service_id], self._held[service_id] = held, None
        rollout = self._current_rollout(tx, service, touched, now)
        if rollout is None:
            self._rollouts.pop(service_id, None)
            self._deadlines.discard(service_id)
            return True
        if not _count_failures(tx, rollout, touched, self._admit):
            return True  # paused or rolling back: the service changed, so it is due again
        taken: dict[Key, None] = {}
        while (key := rollout.next_slot(now, tx)) is not None and key not in taken:
            if tx.room <= 0:
                return False
            taken[key] = None
            _update_slot(tx, rollout, key, now, rng)
            rollout.refresh(key, tx)
        for key in rollout.unplaced_slots():
            if tx.room <= 0:
                return False
            _replace_unplaced(tx, rollout.service, key, rng)
            rollout.refresh(key, tx)
        self._complete_or_wait(tx, rollout, now)
        return True

    def _current_rollout(
        self, tx: Transaction, service: Service, touched: dict[Key, None], now: float
    ) -> Rollout | None:
        """Return the service's rollout, up to date; None without an update in progress."""
        if service.id not in self._unread:
            rollout = self._rollouts.get(service.id)
            if rollout is not None:
                for key in touched:
                    rollout.refresh(key, tx)
            return rollout
        del self._unread[service.id]
        status = service.update_status
        if status is not None and not status.state.is_under_way:
            return None
        rollout = Rollout(service, tx)
        if status is None or not status.slots_total:
            if not (slots := rollout.dirty + len(rollout.behind) + len(rollout.busy)):
                if status is not None:
                    _complete(tx, service, status, now)
                return None
            rollout = Rollout(_record_start(tx, service, slots, now), tx)
        self._rollouts[service.id] = rollout
        return rollout

    def _complete_or_wait(self, tx: Transaction, rollout: Rollout, now: float) -> None:
        """Complete the update if it is over, or set the deadline for its next step."""
        service = rollout.service
        wake = rollout.wake_at(now)
        if wake is not None and wake <= now and rollout.is_idle(now):
            status = service.update_status
            assert status is not None
            if rollout.is_paused_for_approval:
                _pause_for_approval(tx, rollout, status, now)
            elif any(rollout.behind.values()):
                self._deadlines.discard(service.id)
                return
            elif rollout.behind:
                _pause_behind(tx, rollout, status)
            else:
                _complete(tx, service, status, now)
            self._rollouts.pop(service.id)
            self._deadlines.discard(service.id)
        elif wake is not None:
            self._deadlines.set(service.id, wake)
        else:
            self._deadlines.discard(service.id)


def _represents_slot(reader: Reader, task: Task, service: Service) -> bool:
    """Return whether this task can determine whether its slot is outdated. That is true of a task
    that should run, and of an ended task that is not restarted. It is true of any task of a global
    service, because an ended task counts again if its node now fits."""
    if is_wanted(task) or is_global(service):
        return True
    return task in live_tasks(reader.tasks_of_slot(service.id, *slot_key(task)), service, reader)


def _is_ignored_change(old: Service, new: Service) -> bool:
    """Return whether updates ignore this change of a service, such as one of its endpoint or of
    its number of replicas."""
    if old.update_status is not new.update_status:
        return False
    if old.spec is new.spec:
        return True
    is_same = (old.spec.task, old.spec.endpoint) == (new.spec.task, new.spec.endpoint)
    return is_same and new.update_status is None


def _is_same_update(old: Service, new: Service) -> bool:
    before, after = old.update_status, new.update_status
    if before is None or after is None or before.state is not after.state:
        return False
    if old.spec is not new.spec:
        return False  # more replicas, for example, while the update awaits approval
    return old.spec_version == new.spec_version and before.started_at == after.started_at


def _is_equivalent(old: Node, new: Node) -> bool:
    """Return whether a node's change makes no difference to any service."""
    return (
        old.state is new.state
        and old.spec == new.spec
        and old.role is new.role
        and old.description == new.description
        and old.addr == new.addr
    )


def _record_start(tx: Transaction, service: Service, slots: int, now: float) -> Service:
    """Record the start of an update in the service."""
    status = service.update_status
    if status is None:
        status = UpdateStatus(UpdateState.UPDATING, "update in progress", now)
    status = attrs.evolve(status, slots_total=slots)
    return tx.update(replace(service, update_status=status), because("update-started", slots))


def _pause_for_approval(
    tx: Transaction, rollout: Rollout, status: UpdateStatus, now: float
) -> None:
    """Pause the update until somebody resumes it or rolls it back."""
    done, remaining = len(rollout.up), rollout.dirty
    message = (
        f"update paused after {done} of {done + remaining} slots, to be resumed or rolled back"
    )
    paused = attrs.evolve(
        status, state=UpdateState.PAUSED, message=message, slots_done=done, held_at=now
    )
    tx.update(replace(rollout.service, update_status=paused), because("update-held", done))


def _pause_behind(tx: Transaction, rollout: Rollout, status: UpdateStatus) -> None:
    """Pause an update that has left old tasks running, and has no further task to wait for."""
    rolls_back, slots = is_rollback(rollout.service), len(rollout.behind)
    paused = attrs.evolve(
        status,
        state=UpdateState.ROLLBACK_PAUSED if rolls_back else UpdateState.PAUSED,
        message=(
            f"{'rollback' if rolls_back else 'update'} paused with an earlier spec in {slots} of "
            f"{status.slots_total} slots, whose new tasks failed and are not restarted"
        ),
        slots_done=len(rollout.up) - slots,
    )
    tx.update(replace(rollout.service, update_status=paused), because("update-behind", slots))


def _complete(tx: Transaction, service: Service, status: UpdateStatus, now: float) -> None:
    rolls_back = is_rollback(service)
    completed = attrs.evolve(
        status,
        state=UpdateState.ROLLBACK_COMPLETED if rolls_back else UpdateState.COMPLETED,
        message="rollback completed" if rolls_back else "update completed",
        completed_at=now,
        slots_done=status.slots_total,
    )
    tx.update(replace(service, update_status=completed), because("update-completed"))


def _is_up_to_date(service: Service, tasks: list[Task]) -> bool:
    """Return whether the service obviously needs no update: none is in progress, every task is of
    the current spec, and no slot has two live tasks. For a new leader, nearly all services are in
    this state.
    """
    status = service.update_status
    if status is not None and status.state.is_under_way:
        return False
    wanted: dict[Key, None] = {}
    count = 0
    for task in tasks:
        if not task.spec_version or task.spec_version != service.spec_version:
            return False
        if is_wanted(task) and not task.takes_over:  # otherwise it may be moving
            wanted[slot_key(task)] = None
            count += 1
    return len(wanted) == count


def _stop_outdated(tx: Transaction, service: Service, keys: dict[Key, None]) -> dict[Key, None]:
    """Shut down old tasks in slots where a task of the new spec now runs beside them. Return the
    slots of a gang whose old tasks wait for the budget."""
    outdated, held = Outdated(service), dict[Key, None]()
    for key in sorted(keys):
        tasks = [task for task in tx.tasks_of_slot(service.id, *key) if is_wanted(task)]
        if len(tasks) < 2 or _withdraw_needless(tx, tasks, outdated):
            continue
        if len(tasks := _stop_abandoned(tx, tasks, outdated)) < 2:
            continue
        running = [
            task
            for task in tasks
            if is_running(task, tx)
            and task.origin is not TaskOrigin.CREATED
            and not outdated(task, tx)
        ]
        if not running:
            if not _stop_predecessors(tx, service, tasks):
                held[key] = None
            _stop_superseded(tx, tasks, outdated)
            continue
        newest = max(running, key=lambda task: task.created_at)
        # A task that waited for a node when the update began may have found a suitable node since
        # then.
        is_updated = newest.origin is TaskOrigin.UPDATED
        for task in tasks:
            if task.created_at < newest.created_at:
                is_replaced = is_updated or outdated(task, tx)
            elif task.takes_over == newest.id:
                continue  # a drain would create it again at once
            else:  # a rollback may have kept a task that is older than the task it replaces
                is_replaced = task.created_at <= newest.start_after and outdated(task, tx)
            if is_replaced:
                reason = because("update-old-task", newest.id)
                tx.update(with_desired(task, TaskState.SHUTDOWN), reason)
    return held


def _withdraw_needless(tx: Transaction, tasks: list[Task], outdated: Outdated) -> bool:
    """Shut down a new task that has found no room, if the task that it was to replace meets the
    service's constraints again. Return whether it did."""
    old, new, *more = sorted(tasks, key=lambda task: task.created_at)
    is_waiting = is_unplaced(new) and bool(new.err) and not (new.reserved_on or new.takes_over)
    if more or not is_waiting or new.origin is not TaskOrigin.UPDATED or not old.takes_traffic:
        return False
    if old.spec_version == new.spec_version or outdated(old, tx) or outdated(new, tx):
        return False
    tx.update(with_desired(new, TaskState.SHUTDOWN), because("update-needless", old.id))
    return True


def _stop_abandoned(tx: Transaction, tasks: list[Task], outdated: Outdated) -> list[Task]:
    """Undo a replacement that was rolled back while the task before it still runs. Return the
    slot's other live tasks.

    The rollback may not reach the slot for a long time, and may need the replacement's resources.
    """
    oldest = min(tasks, key=lambda task: task.created_at)
    if not oldest.takes_traffic or outdated(oldest, tx):
        return tasks
    abandoned = [task for task in tasks if not task.takes_over and outdated(task, tx)]
    _stop(tx, abandoned, oldest)
    return [task for task in tasks if task not in abandoned]


def _stop_superseded(tx: Transaction, tasks: list[Task], outdated: Outdated) -> None:
    """Finish a start-first replacement whose update was superseded before its new task ran.

    The current update may not reach the slot for a long time, and may need the old task's
    resources.
    """
    for new in tasks:
        if is_running(new, tx):  # the update's task, or a successor of it
            others = [task for task in tasks if task.id != new.takes_over]  # `moves` stops that one
            older = [task for task in others if task.created_at < new.created_at]
            current = filter(None, (tx.task(task.id) for task in older if outdated(task, tx)))
            _stop(tx, list(current), new)


def _update_slot(tx: Transaction, rollout: Rollout, key: Key, now: float, rng: Rng) -> None:
    """Start to bring one slot to the new spec."""
    service = rollout.service
    tasks = tx.tasks_of_slot(service.id, *key)
    live = live_tasks(tasks, service, tx)
    up_to_date = [
        task
        for task in live
        if is_wanted(task) and not has_ended(task) and not rollout.outdated(task, tx)
    ]
    if up_to_date:
        _keep_task(tx, rollout, key, live, up_to_date, now)
        return
    reason = because("update-slot", key[0] or key[1])
    start_first = rollout.settings.order is UpdateOrder.START_FIRST
    # An unplaced old task serves no traffic, and would compete with the new task for resources.
    replaced = list(filter(is_unplaced, live)) if start_first else live
    waits_for = "" if start_first else predecessor(tasks, tx)
    stops_only_with_room = _stops_only_with_room(tx, service)
    if stops_only_with_room and not start_first:
        # The slot's live task may not have started yet, because an older task is still stopping.
        waits_for = predecessor(filter(is_wanted, live), tx) or waits_for
    kept_room = resources_to_keep(tx, replaced)
    new = new_task(
        tx,
        service,
        rng,
        slot=key[0],
        node_id=key[1],
        desired=TaskState.RUNNING if start_first else TaskState.READY,
        origin=TaskOrigin.UPDATED,
        start_after=now,
        replaces=waits_for,
        succeeds=list(filter(is_wanted, live)),
        kept_room=_unless_in_use(tx, kept_room) if start_first else kept_room,
    )
    tx.create(new, reason)
    if stops_only_with_room:
        replaced = [task for task in replaced if task.id != new.replaces]
    _stop(tx, replaced, new)


def _unless_in_use(view: Reader, room: KeptRoom | None) -> KeptRoom | None:
    """Return the room that a start-first task may keep. A gang's stop-first update also keeps the
    room of a task that has not been told to stop, and start-first would never free that room."""
    holder = None if room is None else view.task(room.task_id)
    return None if holder is not None and is_wanted(holder) else room


def _stops_only_with_room(view: Reader, service: Service) -> bool:
    """Return whether an old task keeps running until its successor has a node or a reservation."""
    is_gang = policy_of(service.spec).is_gang
    return is_gang and view.has_swarm and view.swarm.format >= RESERVATIONS_FORMAT


def _stop_predecessors(tx: Transaction, service: Service, tasks: list[Task]) -> bool:
    """Stop the tasks of a gang whose successors, among the slot's live ``tasks``, have a node or a
    reservation. Return False if the budget does not allow that yet."""
    for task in tasks:
        old = [other for other in tasks if other.id == task.replaces]
        has_room = bool(task.reserved_on) or task.state > TaskState.PENDING
        if task.takes_over:
            continue  # `moves` stops the old task
        if old and not has_ended(task) and (has_room or not _stops_only_with_room(tx, service)):
            if (budget := current_budget(tx, service)) and not budget.allows_stopping(old):
                return False
            _stop(tx, old, task)
            if task.desired_state is TaskState.READY:  # the time limit for the stop begins now
                slot = tx.tasks_of_slot(service.id, *slot_key(task))
                slowest = predecessor((other for other in slot if other.id != task.id), tx)
                waiting = replace(task, start_after=tx.now, replaces=slowest or task.replaces)
                tx.update(waiting, because("update-slot", task.slot))
    return True


def _replace_unplaced(tx: Transaction, service: Service, key: Key, rng: Rng) -> None:
    """Replace the task of an unplaced slot with a task of the new spec."""
    tasks = tx.tasks_of_slot(service.id, *key)
    stopping = predecessor(tasks, tx)
    desired = TaskState.READY if stopping else TaskState.RUNNING
    old = list(filter(is_wanted, tasks))
    new = new_task(
        tx,
        service,
        rng,
        slot=key[0],
        node_id=key[1],
        desired=desired,
        replaces=stopping,
        succeeds=old,
        kept_room=resources_to_keep(tx, old),
    )
    tx.create(new, because("update-slot", key[0] or key[1]))
    _stop(tx, old, new)


def _keep_task(
    tx: Transaction,
    rollout: Rollout,
    key: Key,
    live: list[Task],
    up_to_date: list[Task],
    now: float,
) -> None:
    """Keep the slot's task of the new spec and shut down the others.

    With start-first, an older running task keeps running until the kept task runs too. In a gang it
    keeps running until the kept task has a node or a reservation.
    """
    keep = max(up_to_date, key=lambda task: (task.desired_state, task.state))
    others = [task for task in live if task is not keep]
    waits = keep.desired_state is TaskState.READY
    start_first = rollout.settings.order is UpdateOrder.START_FIRST
    needs_room = is_unplaced(keep) and _stops_only_with_room(tx, rollout.service)
    follows = (waits or needs_room) and not start_first
    kept = replace(
        keep,
        origin=TaskOrigin.UPDATED,
        start_after=now,
        replaces=predecessor(others, tx) if follows else keep.replaces,
    )
    if start_first and waits:
        kept = replace(kept, replaces="", kept_room=_unless_in_use(tx, kept.kept_room))
        kept = with_desired(kept, TaskState.RUNNING)
    kept = tx.update(kept, because("update-slot", key[0] or key[1]))
    if start_first and not is_running(kept, tx):
        others = [
            task for task in others if task.state is not TaskState.RUNNING or task in up_to_date
        ]
    if needs_room and follows:
        others = [task for task in others if task.id != kept.replaces]
    _stop(tx, others, kept)


def _stop(tx: Transaction, tasks: list[Task], successor: Task) -> None:
    for task in tasks:
        if task.desired_state < TaskState.SHUTDOWN:
            reason = because("update-old-task", successor.id)
            tx.update(with_desired(task, TaskState.SHUTDOWN), reason)


def _count_failures(
    tx: Transaction, rollout: Rollout, keys: dict[Key, None], admit: AdmitRollback
) -> bool:
    """Record new failures and act on them. Return False if the update does not continue."""
    service = rollout.service
    status = service.update_status
    assert status is not None
    action = rollout.settings.failure_action
    if action is FailureAction.CONTINUE:
        return True
    counted = dict.fromkeys(status.failed)
    failed = [
        task
        for key in sorted(keys)
        for task in tx.tasks_of_slot(service.id, *key)
        if rollout.has_failed(task) and task.id not in counted
    ]
    for task in failed:
        counted[task.id] = None
        if len(counted) / max(status.slots_total, 1) > rollout.settings.max_failure_ratio:
            status = attrs.evolve(status, failed=tuple(counted), slots_done=len(rollout.up))
            _pause_or_roll_back(tx, service, status, task.id, action, admit)
            return False
    if failed:
        status = attrs.evolve(status, failed=tuple(counted), slots_done=len(rollout.up))
        updated = replace(service, update_status=status)
        rollout.service = tx.update(updated, because("update-progress", failed[-1].id))
    return True


def _pause_or_roll_back(
    tx: Transaction,
    service: Service,
    status: UpdateStatus,
    task_id: str,
    action: FailureAction,
    admit: AdmitRollback,
) -> None:
    """Pause the update or roll it back, after too many failures."""
    reason = f"due to failure or early termination of task {task_id}"
    rolls_back = is_rollback(service)
    if action is FailureAction.ROLLBACK and not rolls_back and service.previous_spec is not None:
        started = UpdateStatus(
            UpdateState.ROLLBACK_STARTED, f"update rolled back {reason}", status.started_at
        )
        if not (obstacle := _roll_back(tx, service, started, task_id, admit)):
            return
        reason += f", and not rolled back: {obstacle}"
    operation = "rollback" if rolls_back and action is FailureAction.ROLLBACK else "update"
    paused = attrs.evolve(
        status,
        state=UpdateState.ROLLBACK_PAUSED if rolls_back else UpdateState.PAUSED,
        message=f"{operation} paused {reason}",
    )
    tx.update(replace(service, update_status=paused), because("update-paused", task_id))


def _roll_back(
    tx: Transaction, service: Service, status: UpdateStatus, task_id: str, admit: AdmitRollback
) -> str:
    """Restore the previous spec; return the reason if that is not possible.

    There is no rollback to a spec whose secret or config was removed: its tasks could not start,
    and the tasks that still run would be stopped for nothing.
    """
    assert service.previous_spec is not None
    if missing := missing_file(tx, service.previous_spec.task):
        return missing
    try:
        service = admit(tx, service)
    except SwarmError as error:
        return truncated(f"refused by admission: {error.message}", REFUSAL_CHARACTERS_MAX)
    rolled_back = replace(
        service,
        spec=service.previous_spec,
        spec_version=service.previous_spec_version,
        spec_written=tx.version,
        previous_spec=None,
        previous_spec_version=0,
        update_status=status,
        rolled_back=rollback_record(tx, service, status.message),
    )
    tx.update(rolled_back, because("update-rolled-back", task_id))
    return ""
