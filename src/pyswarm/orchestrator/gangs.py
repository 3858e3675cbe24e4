"""Ensures that all tasks of a gang run or none does, in the cases that the scheduler cannot detect.

The scheduler stops a gang whose waiting tasks cannot be placed. This module handles two other
cases. First, if a lost member gets no successor, the scheduler sees no waiting task, so the other
members are stopped here. Second, if a member is lost during an update whose new spec fits on no
node, its successor gets the old spec. Otherwise the gang would stop permanently.
"""

from __future__ import annotations

import attrs

from pyswarm.model.objects import Service, Task
from pyswarm.model.policies import policy_of
from pyswarm.model.replace import replace
from pyswarm.model.states import TaskOrigin, TaskState
from pyswarm.orchestrator.approval import service_for_successor
from pyswarm.orchestrator.reasons import because
from pyswarm.orchestrator.task import (
    endpoint_spec,
    has_ended,
    is_job,
    is_unplaced,
    is_wanted,
    missing_file,
    with_desired,
)
from pyswarm.store import Transaction

INCOMPLETE = "a member of its gang was lost, and is not replaced"


def stop_rest_of_gang(tx: Transaction, service: Service, lost: Task) -> None:
    """Shut down the other members of a gang, after ``lost`` has stopped without a successor."""
    if not policy_of(service.spec).is_gang:
        return
    members = [
        task
        for task in tx.tasks_of_service(service.id)
        if task.job_iteration == lost.job_iteration
        if task.desired_state <= TaskState.COMPLETE and task.state is not TaskState.COMPLETE
    ]
    if any(task.slot == lost.slot and not has_ended(task) for task in members):
        return
    for task in members:
        stopped = replace(with_desired(task, TaskState.SHUTDOWN), err=task.err or INCOMPLETE)
        tx.update(stopped, because("evicted", INCOMPLETE))


def prepare_successor(tx: Transaction, service: Service, task: Task) -> Service:
    """Return the version of the service from which to create the successor of ``task``.

    In a gang whose update has found no room so far, that is the version of ``task``. The waiting
    tasks of this update and of unfinished earlier ones are then deleted, since the scheduler places
    all waiting tasks of a gang or none. The update creates them again when the gang is whole.
    """
    current = service_for_successor(service, task, tx)
    status, version = service.update_status, service.spec_version
    if status is None or not status.state.is_under_way or task.spec_version == version:
        return current
    if is_job(service) or not policy_of(service.spec).is_gang:
        return current
    tasks = tx.tasks_of_service(service.id)
    new = [other for other in tasks if other.spec_version == version]
    has_same_ports = task.endpoint is None or task.endpoint.spec == endpoint_spec(service)
    has_found_room = any(other.node_id or other.reserved_on for other in new)
    if has_found_room or not has_same_ports or missing_file(tx, task.spec):
        return current
    occupied = {task.slot} | {other.slot for other in tasks if other.node_id and is_wanted(other)}
    for other in tasks:
        is_extra = other.spec_version != task.spec_version and other.slot in occupied
        is_of_update = other.spec_version == version or is_extra
        if is_of_update and other.origin is TaskOrigin.UPDATED and is_unplaced(other):
            tx.delete("task", other.id, because("gang-restored"))
    spec = attrs.evolve(service.spec, task=task.spec)
    return replace(service, spec=spec, spec_version=task.spec_version)
