"""Checks whether a node, and the tasks on it, meet a service's constraints."""

from collections.abc import Sequence

from pyswarm._core.store import Reader
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.settings.policies import policy_of, untolerated
from pyswarm.model.states import TaskState
from pyswarm.scheduler.matching.constraint import parse_all
from pyswarm.scheduler.matching.neighbours import ConstrainedService, on_neighbours


def may_change_fit(old: Node | None, new: Node | None) -> bool:
    """Return whether a node's change can affect which tasks belong there; most cannot."""
    if old is None or new is None:
        return True
    return (
        old.state is not new.state
        or old.role is not new.role
        or old.addr != new.addr
        or (old.spec is not new.spec and old.spec != new.spec)
        or (old.description is not new.description and old.description != new.description)
    )


def meets_constraints(node: Node, constraints: Sequence[str]) -> bool:
    """Return whether ``node`` satisfies every one of these constraints, regardless of its tasks.

    As in Swarm, a malformed constraint makes the whole list pass. Specs are checked before they are
    stored, so no constraint should be malformed.
    """
    if not constraints:
        return True
    parsed = parse_all(constraints)
    return parsed is None or all(constraint.matches(node) for constraint in parsed)


def has_finished_update(service: Service) -> bool:
    """Return whether the service's last update or rollback has dealt with all of its tasks."""
    return service.update_status is not None and service.update_status.state.has_ended


def is_allowed_on(node: Node, task: Task, service: Service | None) -> bool:
    """Return whether a placed task's node meets its service's current constraints. Until an update
    has finished, the constraints that the task was created with are sufficient too."""
    if service is not None and meets_constraints(node, service.spec.task.placement.constraints):
        return True
    if service is not None and has_finished_update(service):
        return False
    return meets_constraints(node, task.spec.placement.constraints)


def neighbours_fit(view: Reader, service: Service, node: Node) -> bool:
    """Return whether a new task of ``service`` may run on the node, given the node's taints and its
    other tasks (the task's *neighbours*).

    Neither taints nor neighbours evict a task that is already there.
    """
    if node.spec.labels and untolerated(node.spec.labels, policy_of(service.spec).tolerations):
        return False
    constraints = service.spec.task.placement.constraints
    if not constraints or not on_neighbours(constraints):
        return True
    spec = service.spec
    constrained = ConstrainedService(
        service.id, spec.name, spec.labels.get(NAMESPACE, ""), constraints
    )
    held = [
        task
        for task in view.tasks_of_node(node.id)
        if TaskState.ASSIGNED <= task.state <= TaskState.RUNNING
    ]
    return constrained.fits(node, held)
