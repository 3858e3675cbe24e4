"""The invariants that hold once everything has converged, and for rebuilt reconcilers."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from pyswarm._base.env import Rng
from pyswarm._core.invariants.state import Violation, check_view, wanted_tasks
from pyswarm._core.node.turns.reconcilers import Reconcilers
from pyswarm._core.orchestrator.allocate import Allocator
from pyswarm._core.store import Change, Reader, Store
from pyswarm.model import Availability, Global, NodeState, Replicated, Service, Task, TaskState
from pyswarm.model.rules.sickness import sickness
from pyswarm.model.settings.draining import is_graceful
from pyswarm.model.settings.policies import policy_of


def check_settled(view: Reader) -> list[Violation]:
    """Check the further invariants of a store that has converged, after every node has reported."""
    return [*check_view(view), *_check_slots(view), *_check_lost_nodes(view)]


def _check_slots(view: Reader) -> Iterator[Violation]:
    """Check that each slot, or each node of a global service, has one task that should run."""
    for service in view.services():
        if isinstance(service.spec.mode, Replicated):
            yield from _check_replicas(view, service, service.spec.mode.replicas)
        elif isinstance(service.spec.mode, Global):
            yield from _check_one_per_node(view, service)


def _slot_holders(view: Reader, service: Service) -> list[Task]:
    """Return the tasks that should run, without the successors that wait beside a running task."""
    wanted = wanted_tasks(view, service)
    running = {task.slot or task.node_id for task in wanted if task.state is TaskState.RUNNING}
    return [t for t in wanted if not (is_unplaceable(t) and (t.slot or t.node_id) in running)]


def _check_replicas(view: Reader, service: Service, replicas: int) -> Iterator[Violation]:
    wanted = _slot_holders(view, service)
    slots = sorted(task.slot for task in wanted)
    if len(slots) != replicas or len(dict.fromkeys(slots)) != replicas:
        yield Violation("slots", f"service {service.spec.name}: slots {slots} for {replicas}")
    for task in wanted:
        if task.state is not TaskState.RUNNING and not is_unplaceable(task):
            yield Violation("slots", f"task {task.name} is {task.state}: {task.err}")


def _check_one_per_node(view: Reader, service: Service) -> Iterator[Violation]:
    nodes: dict[str, str] = {}
    for task in _slot_holders(view, service):
        other = nodes.setdefault(task.node_id, task.id)
        if other != task.id:
            yield Violation("slots", f"{service.spec.name} has two tasks on {task.node_id}")


def _check_lost_nodes(view: Reader) -> Iterator[Violation]:
    """Check that every task on a removed, down or drained node has been told to stop. There are
    two exceptions on a drained node: a task whose successor cannot be placed, and a global
    service's task that waits for the replicated tasks to leave in a graceful drain."""
    for task in view.tasks():
        if task.node_id and task.state < TaskState.ASSIGNED and view.node(task.node_id) is None:
            yield Violation("lost nodes", f"task {task.id} waits for a node that is gone")
    for node in view.nodes():
        if node.state is NodeState.DOWN or node.spec.availability is Availability.DRAIN:
            for task in view.tasks_of_node(node.id):
                if task.slot:
                    waits = any(map(is_unplaceable, view.tasks_of_slot(task.service_id, task.slot)))
                else:
                    others = view.tasks_of_node(node.id) if is_graceful(node) else []
                    waits = any(t.slot and t.state is TaskState.RUNNING for t in others)
                may_stay = node.state is not NodeState.DOWN and task.state is TaskState.RUNNING
                stays = may_stay and waits
                if task.service_id and task.desired_state <= TaskState.RUNNING and not stays:
                    yield Violation("lost nodes", f"task {task.name} stays on {node.hostname}")


def check_rebuilt_reconcilers(
    store: Store, now: float, live: Iterable[Any], rng: Rng
) -> list[Violation]:
    """Check that a reconciler rebuilt from the store makes the same decisions as the live
    reconciler.

    Call this when the live reconcilers have nothing to do. The rebuilt reconcilers must then have
    nothing to write either, and no deadline that the live reconcilers would miss. (A live
    reconciler may wake for an obsolete deadline, and do nothing.)
    """
    originals = list(live)
    for name in filter(None, (getattr(one, "missed_task", "") for one in originals)):
        return [Violation("missed wake-up", f"only a sweep has started or stopped {name}")]
    deadlines = [reconciler.wake_at() for reconciler in originals]
    if any(at is not None and at <= now for at in deadlines):
        return []
    tx = store.fork(now)
    rebuilt = [_rebuilt(reconciler, store, now) for reconciler in originals]
    Reconcilers((reconciler, rng.child(type(reconciler).__name__)) for reconciler in rebuilt).run(
        tx, now
    )
    if _only_leaves_sick_node(store, tx.changes()):
        return []
    violations = [
        Violation(
            "twins", f"a rebuilt reconciler writes {change.kind} {change.id}: {change.because}"
        )
        for change in tx.changes()
    ]
    for reconciler, at in zip(rebuilt, deadlines, strict=True):
        rebuilt_at = reconciler.wake_at()
        if rebuilt_at is not None and (at is None or rebuilt_at < at) and not violations:
            name = type(reconciler).__name__
            violations.append(Violation("twins", f"{name} wakes at {at}, rebuilt at {rebuilt_at}"))
    return violations or _check_leaks(originals, rebuilt)


def _only_leaves_sick_node(view: Reader, changes: Sequence[Change]) -> bool:
    """Return whether a rebuilt scheduler has started and stopped no task, but has moved a
    reservation off a sick node. A running one keeps that until the task's next turn."""
    if any(change.because.code != "unplaced" for change in changes):
        return False
    moved = (old for _, old, new, _ in changes if new.reserved_on not in ("", old.reserved_on))
    return any(map(sickness, filter(None, (view.node(task.reserved_on) for task in moved))))


def _check_leaks(live: Iterable[Any], rebuilt: Iterable[Any]) -> list[Violation]:
    """Check that the live allocator has no more and no fewer addresses in use than an allocator
    that is rebuilt from the store's objects."""
    return [
        Violation(
            "leases", f"{reconciler.used()} addresses are in use, {fresh.used()} have a holder"
        )
        for reconciler, fresh in zip(live, rebuilt, strict=True)
        if isinstance(reconciler, Allocator) and reconciler.used() != fresh.used()
    ]


def unconverged_services(store: Store) -> list[str]:
    """Describe everything that has not converged: updates in progress, and tasks that should run or
    stop."""
    reasons = []
    for service in store.services():
        status = service.update_status
        live = _slot_holders(store, service)
        if status is not None and status.state.is_under_way and not waits_for_room(store, service):
            reasons.append(f"{service.spec.name} is {status.state}")
        if isinstance(service.spec.mode, Replicated):
            lacking = service.spec.mode.replicas - len(live)
            if lacking:
                reasons.append(f"{service.spec.name} lacks {lacking} tasks")
        for task in live:
            if task.state is not TaskState.RUNNING and not is_unplaceable(task):
                reasons.append(f"{task.name} is {task.state} ({task.err})")
    for task in store.tasks():
        if task.desired_state > TaskState.COMPLETE and task.state <= TaskState.RUNNING:
            reasons.append(f"{task.name} should stop and is {task.state}")
    return reasons


def waits_for_room(view: Reader, service: Service) -> bool:
    """Return whether an update in progress has a task that cannot be placed. That is either a task
    of the new spec, or a task of the old spec that replaces a lost member of a gang."""
    status = service.update_status
    if status is None or not status.state.is_under_way:
        return False
    is_gang = policy_of(service.spec).is_gang
    return any(
        task.spec_version == service.spec_version
        or task.spec == service.spec.task
        or (is_gang and task.created_at >= status.started_at)
        for task in wanted_tasks(view, service)
        if is_unplaceable(task)
    )


def is_unplaceable(task: Task) -> bool:
    """Return whether ``task`` has no address, or the scheduler has found no node for it."""
    return task.state is TaskState.NEW or (task.state is TaskState.PENDING and bool(task.err))


def _rebuilt(live: Any, store: Store, now: float) -> Any:
    if not getattr(live, "parks_jobs", False):
        return type(live)(store, now)
    placer = type(live)(store, now, in_steps=True)
    for _ in placer.loading:
        pass
    return placer
