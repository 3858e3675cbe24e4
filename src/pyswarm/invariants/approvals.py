"""Checks updates that pause for approval: until a user resumes it, an update replaces no more slots
than its setting allows. The check does not call the code under test."""

from __future__ import annotations

from collections.abc import Iterator

from pyswarm.invariants.state import Violation
from pyswarm.model import Service, Task, TaskOrigin, TaskState, UpdateState
from pyswarm.store import Commit, Reader

LABEL = "pyswarm.update.pause-after"
_WAITING = (UpdateState.UPDATING, UpdateState.PAUSED)


def check_approvals(view: Reader, commit: Commit) -> Iterator[Violation]:
    """Check the services that ``commit`` concerns, in a store that holds it."""
    ids = dict.fromkeys(
        change.id if change.kind == "service" else (change.new or change.old).service_id
        for change in commit.changes
        if change.kind in ("service", "task")
    )
    for id in ids:
        service = view.service(id)
        if service is None or not _waits(service):
            continue
        taken = dict.fromkeys(
            (task.slot, "" if task.slot else task.node_id)
            for task in view.tasks_of_service(id)
            if _is_of_update(task, service)
        )
        if len(taken) > (allowed := int(service.spec.labels[LABEL])):
            description = (
                f"{service.spec.name}: {len(taken)} slots are taken, {allowed} are approved"
            )
            yield Violation("approvals", description)


def _waits(service: Service) -> bool:
    status = service.update_status
    if status is None or status.state not in _WAITING or LABEL not in service.spec.labels:
        return False
    return not status.held_at or status.held_at >= status.resumed_at


def _is_of_update(task: Task, service: Service) -> bool:
    status = service.update_status
    assert status is not None
    return (
        task.origin is TaskOrigin.UPDATED
        and task.spec_version == service.spec_version
        and task.created_at >= status.started_at
        and task.desired_state is not TaskState.REMOVE
    )
