"""The constraint enforcer: rejects tasks whose node changed and no longer fits them.

When an active node changes (labels, role, address, resources), the enforcer checks its tasks again:
their constraints, their reservations, and the generic resources they hold. It rejects the tasks
that no longer fit, and the orchestrator replaces them elsewhere. If a node shrank, its older tasks
stay. Paused and drained nodes are left alone.

A task passes if the node meets the service's current constraints, so relaxing a constraint never
loses a task. Stricter constraints are applied by the rolling update: until that has finished, the
constraints that the task was created with are sufficient too. If a replicated service has a budget,
the tasks that violate its constraints are not rejected, but leave as in a drain (see ``leaving``).
"""

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.fit import is_allowed_on
from pyswarm._core.orchestrator.leaving import must_leave
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.store import Change, Changes, Reader, Transaction
from pyswarm.model.objects import Node, NodeDescription, Service, Task
from pyswarm.model.replace import replace
from pyswarm.model.rules.stored_texts import NODE_UNFIT
from pyswarm.model.settings.budgets import MAX_UNAVAILABLE
from pyswarm.model.states import Availability, TaskState
from pyswarm.scheduler.matching.units import units_of

MESSAGE = "task rejected by constraint enforcer"


class Enforcer:
    """Rejects tasks that no longer fit their node."""

    watches: frozenset[str] = frozenset({"service", "node"})

    def __init__(self, view: Reader, now: float) -> None:
        """Create the reconciler with every node queued for a check."""
        self._due: dict[str, None] = dict.fromkeys(node.id for node in view.nodes())

    def wake_at(self) -> float | None:
        return 0.0 if self._due else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Check the nodes that changed, and the nodes of services whose constraints changed."""
        for change in changed:
            if change.kind == "node" and change.new is not None:
                if change.old is None or _is_relevant(change.old, change.new):
                    self._due[change.new.id] = None
            elif change.kind == "service" and _rules_changed(change):
                tasks = tx.tasks_of_service(change.id)
                self._due.update((task.node_id, None) for task in tasks if task.node_id)
        for node_id in list(self._due):
            if tx.writes_left <= 0 or tx.must_pause():
                return
            node = tx.node(node_id)
            unfit = () if node is None else unfit_tasks(tx, node)
            for task in unfit:
                rejected = replace(
                    task, state=TaskState.REJECTED, message=MESSAGE, err=NODE_UNFIT, status_at=now
                )
                tx.update(rejected, because("unfit", node_id))
            del self._due[node_id]


def _is_relevant(old: Node, new: Node) -> bool:
    return (
        old.spec.labels != new.spec.labels
        or old.spec.availability is not new.spec.availability
        or old.role is not new.role
        or old.addr != new.addr
        or old.description != new.description
    )


def _rules_changed(change: Change) -> bool:
    """Return whether a service has new constraints, or has lost its budget."""
    if change.old is None or change.new is None:
        return False
    old, new = change.old.spec, change.new.spec
    if MAX_UNAVAILABLE in old.labels and MAX_UNAVAILABLE not in new.labels:
        return True
    return bool(old.task.placement.constraints != new.task.placement.constraints)


def unfit_tasks(view: Reader, node: Node) -> list[Task]:
    """Return the tasks of ``node`` that no longer fit there, oldest first."""
    if node.spec.availability is not Availability.ACTIVE:
        return []
    tasks = [
        task
        for task in view.tasks_of_node(node.id)
        if TaskState.ASSIGNED <= task.desired_state <= TaskState.COMPLETE
        and TaskState.ASSIGNED <= task.state < TaskState.COMPLETE
        and _has_requirements(task, view.service(task.service_id))
    ]
    if not tasks:
        return []
    free = _FreeResources(node)
    return [task for task in tasks if not (_fits(view, node, task) and free.take(task))]


def _has_requirements(task: Task, service: Service | None) -> bool:
    """Return whether the task needs anything that its node could lose; most tasks do not."""
    spec = task.spec
    reserved = spec.resources.reservations
    return bool(
        reserved.nano_cpus
        or reserved.memory_bytes
        or task.assigned_generic
        or spec.placement.constraints
        or (service is not None and service.spec.task.placement.constraints)
    )


def _fits(view: Reader, node: Node, task: Task) -> bool:
    """Return whether the task may be on the node, or ``moves`` takes it away within its budget."""
    service = view.service(task.service_id)
    if is_allowed_on(node, task, service):
        return True
    return service is not None and must_leave(task, service, node)


class _FreeResources:
    """The resources of a node that the tasks checked so far leave free."""

    __slots__ = ("generic", "memory_bytes", "nano_cpus")

    def __init__(self, node: Node) -> None:
        resources = (node.description or NodeDescription()).resources
        self.nano_cpus = resources.nano_cpus
        self.memory_bytes = resources.memory_bytes
        self.generic = units_of(resources)

    def take(self, task: Task) -> bool:
        """Subtract the task's resources. If it does not fit, subtract nothing and return False."""
        reserved = task.spec.resources.reservations
        if 0 < reserved.nano_cpus > self.nano_cpus or 0 < reserved.memory_bytes > self.memory_bytes:
            return False
        units, assigned = self.generic, task.assigned_generic
        if not all(
            resource.kind in units and units[resource.kind].can_hold(resource)
            for resource in assigned
        ):
            return False
        self.nano_cpus -= reserved.nano_cpus
        self.memory_bytes -= reserved.memory_bytes
        for resource in assigned:
            units[resource.kind].hold(resource, 1)
        return True
