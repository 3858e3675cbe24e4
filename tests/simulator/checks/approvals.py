"""Checks updates that pause for approval: until a user resumes it, an update replaces no more slots
than its setting allows. The check does not call the code under test."""

from __future__ import annotations

from collections.abc import Iterator

from pyswarm._core.invariants.state import Violation
from pyswarm._core.invariants.tasks import slot_of
from pyswarm._core.store import Commit, Reader
from pyswarm.model import Service, Task, TaskOrigin, TaskState, UpdateState

LABEL = "pyswarm.update.pause-after"
_WAITING = (UpdateState.UPDATING, UpdateState.PAUSED)


def check_approvals(view: Reader, commit: Commit) -> Iterator[Violation]:
    """Check the services that ``commit`` affects. ``view`` is the store after the commit."""
    ids = dict.fromkeys(
        change.id if change.kind == "service" else (change.new or change.old).service_id
        for change in commit.changes
        if change.kind in ("service", "task")
    )
    for id in ids:
        service = view.service(id)
        if service is None or not _needs_approval(service):
            continue
        tasks = view.tasks_of_service(id)
        slots = {slot_of(task) for task in tasks if _is_created_by_update(task, service)}
        if len(slots) > (allowed := int(service.spec.labels[LABEL])):
            description = (
                f"{service.spec.name}: {len(slots)} slots are taken, {allowed} are approved"
            )
            yield Violation("approvals", description)


def _needs_approval(service: Service) -> bool:
    """Return whether a service has an update that pauses for approval and was not approved yet."""
    status = service.update_status
    if status is None or status.state not in _WAITING or LABEL not in service.spec.labels:
        return False
    return not status.held_at or status.held_at >= status.resumed_at


def _is_created_by_update(task: Task, service: Service) -> bool:
    """Return whether the service's current update created this task, and the task is not marked for
    removal."""
    status = service.update_status
    assert status is not None
    return (
        task.origin is TaskOrigin.UPDATED
        and task.spec_version == service.spec_version
        and task.created_at >= status.started_at
        and task.desired_state is not TaskState.REMOVE
    )
