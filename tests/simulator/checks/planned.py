"""Checks the invariants of planned disruptions, such as updates and drains, after every commit.

The checks count the tasks themselves instead of relying on the counts of the code under test.
"""

from __future__ import annotations

from collections.abc import Iterator
from math import inf

from pyswarm._core.invariants.state import Violation, wanted_tasks
from pyswarm._core.store import Change, Commit, Reader
from pyswarm.model import Replicated, Service, Task, TaskOrigin, TaskState, UpdateState
from pyswarm.model.settings.budgets import max_unavailable
from pyswarm.model.settings.draining import is_draining, is_graceful, is_rate_limited, starts_first
from pyswarm.model.settings.policies import policy_of
from pyswarm.scheduler.matching.node import is_invalid_node


def check_planned_work(view: Reader, commit: Commit) -> Iterator[Violation]:
    """Check the tasks that ``commit`` placed or stopped. ``view`` is the store after it.

    A service that the commit changed is skipped, since the change may have come after the decision.
    """
    changed = {change.id: None for change in commit.changes if change.kind == "service"}
    for change in commit.changes:
        task = change.new if change.kind == "task" else None
        service = view.service(task.service_id) if task is not None else None
        if task is None or service is None or not isinstance(service.spec.mode, Replicated):
            continue
        is_gang = policy_of(service.spec).is_gang
        if _is_stop(change) and not is_gang:
            yield from _check_parallelism(view, service, change)
        if service.id in changed and _has_new_spec(commit, service):
            continue
        was_waiting = change.old is None or change.old.state < TaskState.ASSIGNED
        if was_waiting and task.state is TaskState.ASSIGNED:
            yield from _check_limits(view, commit, service, task)
        elif _is_stop(change):
            if is_gang:
                yield from _check_gang(view, service, change)
            if change.old.takes_traffic:
                yield from _check_budget(view, commit, service, change)


def _has_new_spec(commit: Commit, service: Service) -> bool:
    old = next(change.old for change in commit.changes if change.id == service.id)
    return old is None or old.spec != service.spec


def _is_stop(change: Change) -> bool:
    old, new = change.old, change.new
    if old is None or new.state is not TaskState.RUNNING:
        return False
    return bool(old.desired_state is TaskState.RUNNING and new.desired_state is TaskState.SHUTDOWN)


def _check_limits(
    view: Reader, commit: Commit, service: Service, task: Task
) -> Iterator[Violation]:
    if any(change.kind == "node" for change in commit.changes):
        return
    nodes = [(other, view.node(other.node_id)) for other in wanted_tasks(view, service)]
    placed = [
        (other.slot, node)
        for other, node in nodes
        if node and TaskState.ASSIGNED <= other.state <= TaskState.RUNNING
    ]
    for label, limit in policy_of(service.spec).max_replicas_per:
        value = view.need("node", task.node_id).spec.labels.get(label, "")
        slots = {slot: None for slot, node in placed if node.spec.labels.get(label, "") == value}
        if len(slots) > limit:
            text = f"{task.name} is one of {len(slots)} replicas with {label}={value}"
            yield Violation("limits per label", text)


def _check_gang(view: Reader, service: Service, change: Change) -> Iterator[Violation]:
    """Check that a gang stops if one of its members loses its node and is not replaced."""
    wanted = wanted_tasks(view, service)
    is_replaced = any(task.slot == change.new.slot for task in wanted)
    if change.because.code == "node-lost" and not is_replaced and any(t.node_id for t in wanted):
        yield Violation("whole gangs", f"the gang of {change.new.name} continues without it")


def _check_budget(
    view: Reader, commit: Commit, service: Service, change: Change
) -> Iterator[Violation]:
    """Check that an update, a move or a paced drain stops a task only within the budget."""
    assert isinstance(service.spec.mode, Replicated)
    node, code = view.node(change.new.node_id), change.because.code
    is_drain = code == "node-lost" and node and is_draining(node) and is_rate_limited(node, service)
    if not is_drain and code not in ("update-old-task", "moved", "unfit"):
        return
    wanted, replicas = wanted_tasks(view, service), service.spec.mode.replicas
    limit = max_unavailable(service.spec, replicas)
    if limit is None and is_drain and is_graceful(node) and service.spec.update:
        limit, replicas = service.spec.update.parallelism or None, len({t.slot for t in wanted})
    serving = {task.slot: None for task in wanted if task.takes_traffic}
    if limit is None or change.new.slot in serving:
        return
    # An unplanned loss in the same commit may have happened after this stop, so its slot still
    # counts as available.
    for other in commit.changes:
        if other.kind == "task" and other.new and other.new.service_id == service.id:
            lost_on = view.node(other.new.node_id)
            is_paced = lost_on and is_draining(lost_on) and is_rate_limited(lost_on, service)
            is_lost = is_invalid_node(lost_on) and not is_paced
            if _is_stop(other) and (is_lost or other.because.code == "evicted"):
                if other is not change and other.new.slot == change.new.slot:
                    return  # the task had a running replacement
                serving[other.new.slot] = None
    if replicas - len(serving) > limit:
        text = (
            f"{change.new.name} was stopped ({code}), and only {len(serving)} of {replicas} serve"
        )
        yield Violation("budgets", text)


def _check_parallelism(view: Reader, service: Service, change: Change) -> Iterator[Violation]:
    """Check that an update leaves at most ``parallelism`` slots without a running task. Slots that
    would be empty even without the update do not count, even after their node has returned. Nor do
    those whose new task has lost its node, and has no successor with a node."""
    status, update = service.update_status, service.spec.update
    if change.because.code != "update-old-task" or not update or not update.parallelism:
        return
    if status is None or status.state is not UpdateState.UPDATING:
        return
    emptied: dict[int, None] = {}
    for task in view.tasks_of_service(service.id):
        is_new = task.spec_version == service.spec_version and task.created_at >= status.started_at
        old = view.task(task.replaces) if is_new and task.origin is TaskOrigin.UPDATED else None
        if old is not None and old.state is TaskState.ORPHANED:
            continue  # its node was removed, although it may have joined again since
        node = view.node(old.node_id) if old is not None else None
        is_held = (
            node
            and is_draining(node)
            and (starts_first(node, service) or is_rate_limited(node, service))
        )
        if is_held or not is_invalid_node(node):
            slot = view.tasks_of_slot(service.id, task.slot)
            has_run = any(t.state >= TaskState.RUNNING and _is_successor(t, task) for t in slot)
            wanted = [t for t in slot if t.desired_state <= TaskState.RUNNING]
            # The update begins a slot afresh once it has lost its node and finds no other.
            afresh = [t.created_at for t in slot if t.origin is TaskOrigin.CREATED]
            until = inf if task.node_id else change.new.updated_at
            if wanted and not has_run and not any(task.created_at <= at < until for at in afresh):
                emptied[task.slot] = None
    if change.new.slot in emptied and len(emptied) > update.parallelism:
        text = f"the update of {service.spec.name} has emptied the slots {sorted(emptied)}"
        yield Violation("update parallelism", text)


def _is_successor(task: Task, first: Task) -> bool:
    """Return whether a task is ``first`` or a later task, and has run or failed."""
    has_come_up = bool(task.running_at) or task.state is not TaskState.SHUTDOWN
    return task.created_at >= first.created_at and has_come_up
