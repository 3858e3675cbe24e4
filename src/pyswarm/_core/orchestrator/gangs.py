"""Ensures that all tasks of a gang run or none does, in the cases that the scheduler cannot detect.

The scheduler stops a gang whose waiting tasks cannot be placed. This module handles two other
cases. First, if a lost member gets no successor, the scheduler sees no waiting task, so the other
members are stopped here. Second, if a member is lost during an update whose new spec fits on no
node, its successor gets the old spec. Otherwise the gang would stop permanently.
"""

import attrs

from pyswarm._core.orchestrator.approval import service_for_successor
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.slot import change_slot
from pyswarm._core.orchestrator.task import (
    endpoint_spec,
    has_ended,
    is_job,
    is_unplaced,
    is_updating,
    is_wanted,
    missing_file,
)
from pyswarm._core.store import Reader, Transaction
from pyswarm.model.objects import Service, Task
from pyswarm.model.replace import replace
from pyswarm.model.rules.backoff import ended_by_itself
from pyswarm.model.settings.policies import policy_of
from pyswarm.model.states import TaskOrigin, TaskState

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
        explained = replace(task, err=task.err or INCOMPLETE)
        change_slot(tx, because("evicted", INCOMPLETE), stop=[explained])


def keeps_old_spec(view: Reader, service: Service, task: Task) -> bool:
    """Return whether ``task`` is a member of a gang whose update has found no room so far, so that
    only a successor with the same spec can keep the gang whole."""
    version = service.spec_version
    if not is_updating(service) or task.spec_version == version:
        return False
    if is_job(service) or not policy_of(service.spec).is_gang:
        return False
    cannot_start = ended_by_itself(task) and not task.running_at
    has_same_ports = task.endpoint is None or task.endpoint.spec == endpoint_spec(service)
    if cannot_start or not has_same_ports or missing_file(view, task.spec):
        return False
    new = (other for other in view.tasks_of_service(service.id) if other.spec_version == version)
    return not any(other.node_id or other.reserved_on for other in new)


def prepare_successor(tx: Transaction, service: Service, task: Task) -> Service:
    """Return the version of the service from which to create the successor of ``task``.

    If the successor keeps the old spec, the waiting tasks of this update and of unfinished earlier
    ones are deleted, since the scheduler places all waiting tasks of a gang or none. The update
    creates them again when the gang is whole.
    """
    if not keeps_old_spec(tx, service, task):
        return service_for_successor(service, task, tx)
    tasks = tx.tasks_of_service(service.id)
    occupied = {task.slot} | {other.slot for other in tasks if other.node_id and is_wanted(other)}
    for other in tasks:
        is_extra = other.spec_version != task.spec_version and other.slot in occupied
        is_of_update = other.spec_version == service.spec_version or is_extra
        if is_of_update and other.origin is TaskOrigin.UPDATED and is_unplaced(other):
            change_slot(tx, because("gang-restored"), stop=[other], desired=None)
    spec = attrs.evolve(service.spec, task=task.spec)
    return replace(service, spec=spec, spec_version=task.spec_version)
