"""Checks which tasks, payloads and specs a store keeps, without the code under test."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator

from pyswarm._core.invariants.state import Violation
from pyswarm._core.invariants.tasks import Key, Slot, is_paused, slot_of, visible_payloads
from pyswarm._core.store import Reader
from pyswarm.model import GlobalJob, ReplicatedJob, Task, TaskOrigin, TaskState
from simulator.checks.settled import waits_for_room


def check_lifecycles(view: Reader, held: Iterable[tuple[str, Iterable[Key]]]) -> list[Violation]:
    """Check a store that has converged. ``held`` pairs node ids with the secrets and configs that
    each node has."""
    return [*_check_payloads_deleted(view, held), *_check_history_limit(view), *_check_specs(view)]


def _check_payloads_deleted(
    view: Reader, held: Iterable[tuple[str, Iterable[Key]]]
) -> Iterator[Violation]:
    """Check that nodes have deleted the payloads that none of their tasks may see."""
    for node_id, keys in held:
        visible = {key for task in view.tasks_of_node(node_id) for key in visible_payloads(task)}
        for kind, id in keys:
            if (kind, id) not in visible:
                yield Violation("secrets", f"node {node_id} still has {kind} {id}")


def _check_history_limit(view: Reader) -> Iterator[Violation]:
    """Check that no slot keeps more tasks, including the running task, than the history limit. A
    predecessor of a task that has not run yet does not count, and neither does the latest task that
    an unfinished update has left in a slot."""
    limit = view.swarm.spec.task_history_retention_limit
    for service in view.services():
        if isinstance(service.spec.mode, (ReplicatedJob, GlobalJob)) or limit < 0:
            continue
        policy = service.spec.task.restart
        maximum = policy.max_attempts + 1 if policy is not None and policy.max_attempts else limit
        tasks = list(view.tasks_of_service(service.id))
        waiting = (t for t in tasks if t.desired_state <= TaskState.RUNNING and not t.running_at)
        being_replaced = [id for task in waiting for id in (task.replaces, task.incumbent)]
        latest: dict[Slot, Task] = {}
        if service.update_status is not None and service.update_status.state.is_under_way:
            updated = (task for task in tasks if task.origin is TaskOrigin.UPDATED)
            latest = {slot_of(task): task for task in sorted(updated, key=lambda t: t.created_at)}
        left = [task.id for task in latest.values() if task.desired_state > TaskState.RUNNING]
        kept = (task for task in tasks if task.id not in being_replaced and task.id not in left)
        for slot, count in Counter(map(slot_of, kept)).items():
            if count > max(maximum, 1):
                yield Violation(
                    "history", f"{service.spec.name}: slot {slot[1] or slot[2]} keeps {count} tasks"
                )


def _check_specs(view: Reader) -> Iterator[Violation]:
    """Check that every running task has its service's spec, apart from the placement."""
    for service in view.services():
        status = service.update_status
        if status is not None and status.state.is_paused:
            continue
        if waits_for_room(view, service):
            continue
        wanted = service.spec.task
        for task in view.tasks_of_service(service.id):
            if task.desired_state > TaskState.RUNNING or task.state is not TaskState.RUNNING:
                continue
            if not task.slot and is_paused(view, task.node_id):
                continue  # A paused node keeps a global service's task through an update.
            actual = (task.spec.container, task.spec.force_update, task.spec.networks)
            if actual != (wanted.container, wanted.force_update, wanted.networks):
                yield Violation("specs", f"task {task.name} is not of the service's spec")
