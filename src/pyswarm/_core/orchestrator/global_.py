"""Global services: one task on every node that fits.

A node fits when it is neither down nor drained and meets the service's constraints. The scheduler
checks its resources; until they suffice, the task waits on its node. A paused node keeps its tasks
and gets no new tasks. A changed service is checked against all nodes, a changed node against all
global services.

If a service has constraints on the other tasks of a node, its *neighbours* (``services == cache``),
a node gets a task as soon as those constraints are met. The task stays even if they are later
violated.

A task that ended, and that the restart policy does not restart, still occupies its node. A task
that was shut down because its node no longer fitted does not occupy the node: when the node fits
again, it gets a new task.

In a graceful drain, a task stays, and is restarted if it fails, until the node's replicated tasks
have ended.

A node that was paused during a rolling update comes back with an outdated task. As the update is
over by then, that task is replaced at once. If the service has a budget, the update begins again
instead, because many nodes may come back together.
"""

from collections import defaultdict
from collections.abc import Sequence

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.approval import approved_service
from pyswarm._core.orchestrator.backlog import Backlog, service_order
from pyswarm._core.orchestrator.fit import may_change_fit, meets_constraints, neighbours_fit
from pyswarm._core.orchestrator.leaving import serves_drain
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.slot import change_slot
from pyswarm._core.orchestrator.task import (
    Outdated,
    has_ended,
    is_global,
    is_invalid_node,
    is_unplaced,
    is_wanted,
    may_hold_node,
    new_task,
    updatable,
    with_late_admission,
)
from pyswarm._core.orchestrator.update_state import Event, advance
from pyswarm._core.store import Change, Changes, Reader, Transaction
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.rules.deferred_updates import in_force
from pyswarm.model.settings.budgets import MAX_UNAVAILABLE
from pyswarm.model.settings.draining import is_graceful
from pyswarm.model.states import Availability, TaskOrigin, TaskState
from pyswarm.scheduler.matching.neighbours import on_neighbours


class GlobalServices:
    """Keeps one task of each global service on every node that fits."""

    watches: frozenset[str] = frozenset({"service", "node", "task"})

    def __init__(self, view: Reader, now: float) -> None:
        """Create the reconciler with every node queued for a check against every global service."""
        self._services: dict[str, None] = {}  # all global services
        # Global services with constraints on neighbours.
        self._with_neighbour_constraints: dict[str, None] = {}
        self._pending_nodes = defaultdict[str, Backlog[str]](Backlog)  # nodes to check, by service
        for service in view.services():
            if is_global(service):
                self._track(view, service)

    def wake_at(self) -> float | None:
        return 0.0 if self._pending_nodes else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Check services and nodes that changed, and nodes whose task was stopped or deleted."""
        nodes: dict[str, None] = {}  # nodes to check against all global services
        for change in changed:
            if change.kind == "service":
                self._on_service(tx, change)
            elif change.kind == "node" and may_change_fit(change.old, change.new):
                nodes[change.id] = None
            elif change.kind == "task":
                if self._with_neighbour_constraints:
                    self._on_neighbour(change)
                if self._services and _may_advance_drain(tx, change):
                    nodes[change.old.node_id] = None
                if _may_free_node(change) and change.old.service_id in self._services:
                    self._pending_nodes[change.old.service_id].add(change.old.node_id)
        for node_id in nodes:
            for service_id in self._services:
                self._pending_nodes[service_id].add(node_id)
        for service_id in sorted(self._pending_nodes, key=lambda key: service_order(tx, key)):
            service = tx.service(service_id)
            if service is not None and is_global(service) and not self._reconcile(tx, service, rng):
                return
            del self._pending_nodes[service_id]

    def _on_service(self, tx: Transaction, change: Change) -> None:
        new: Service | None = change.new
        if new is None or not is_global(new):
            self._services.pop(change.id, None)
            self._with_neighbour_constraints.pop(change.id, None)
            self._pending_nodes.pop(change.id, None)
        elif change.old is None or _is_relevant(change.old, new):
            self._track(tx, new)

    def _track(self, view: Reader, service: Service) -> None:
        """Start or continue tracking a global service, and queue all nodes for a check against
        it."""
        self._services[service.id] = None
        if on_neighbours(in_force(service).spec.task.placement.constraints):
            self._with_neighbour_constraints[service.id] = None
        else:
            self._with_neighbour_constraints.pop(service.id, None)
        nodes = self._pending_nodes[service.id]
        nodes.update(node.id for node in view.nodes())
        # Tasks may be left on nodes that were removed.
        nodes.update(task.node_id for task in view.tasks_of_service(service.id))

    def _on_neighbour(self, change: Change) -> None:
        """Check a node that gained or lost a task, for services with constraints on neighbours."""
        old, new = placement_of(change.old), placement_of(change.new)
        if old != new:
            task: Task = change.new or change.old
            for service_id in self._with_neighbour_constraints:
                if service_id != task.service_id:
                    self._pending_nodes[service_id].update(id for id, _ in (old, new) if id)

    def _reconcile(self, tx: Transaction, service: Service, rng: Rng) -> bool:
        """Check the pending nodes of one service. Return False if the turn is full."""
        outdated = Outdated(service)
        nodes = self._pending_nodes[service.id]
        while (node_id := nodes.first()) is not None:
            if tx.writes_left <= 0:
                return False
            _reconcile_node(tx, tx.need("service", service.id), node_id, outdated, rng)
            nodes.discard(node_id)
        return True


def placement_of(task: Task | None) -> tuple[str, bool]:
    """Return the task's node, and whether the task should stay there."""
    if task is None or not may_hold_node(task):
        return "", False
    return task.node_id, task.desired_state <= TaskState.COMPLETE


def _may_free_node(change: Change) -> bool:
    """Return whether a task was deleted or stopped, so that its node may have no occupant."""
    old: Task | None = change.old
    if old is None or old.desired_state is TaskState.REMOVE:
        return False
    return change.new is None or (is_wanted(old) and not is_wanted(change.new))


def _may_advance_drain(view: Reader, change: Change) -> bool:
    """Return whether a task has left a node that is being drained gracefully."""
    old: Task | None = change.old
    if old is None or (change.new is not None and may_hold_node(change.new)):
        return False
    return may_hold_node(old) and is_graceful(view.node(old.node_id))


def _is_relevant(old: Service, new: Service) -> bool:
    """Return whether a change of a service can change which tasks should run on which node."""
    return old.spec is not new.spec or old.update_status is not new.update_status


def needs_task_on(service: Service, node: Node | None) -> bool:
    """Return whether the node is eligible for the service: it exists, is neither down nor drained,
    and meets the service's constraints on nodes."""
    return (
        node is not None
        and not is_invalid_node(node)
        and meets_constraints(node, service.spec.task.placement.constraints)
    )


def wants_task_on(view: Reader, service: Service, node: Node | None, tasks: Sequence[Task]) -> bool:
    """Return whether the service should have a task on this node, where it currently has ``tasks``.

    In addition to the node's eligibility, this considers its taints and the task's neighbours. If
    these rule out a new task, an existing task stays only while it is up to date.
    """
    service = in_force(service)
    if node is None or not needs_task_on(service, node):
        return False
    if neighbours_fit(view, service, node):
        return True
    outdated = Outdated(service)
    return any(is_wanted(task) and not outdated(task, view) for task in tasks)


def occupants(tasks: Sequence[Task], service: Service) -> list[Task]:
    """Return the tasks that occupy a node's slot; see :func:`~.task.updatable`.

    A single task that the swarm shut down because its node no longer fitted does not count, unlike
    a task that ended by itself.
    """
    live = updatable(tasks, service)
    if len(live) == 1 and not is_wanted(live[0]):
        stopped = not has_ended(live[0]) or live[0].state is TaskState.SHUTDOWN
        return [] if stopped or live[0].state is TaskState.ORPHANED else live
    return live


def _reconcile_node(
    tx: Transaction, service: Service, node_id: str, outdated: Outdated, rng: Rng
) -> None:
    node = tx.node(node_id) if node_id else None
    tasks = tx.tasks_of_slot(service.id, 0, node_id)
    if node is None:
        change_slot(tx, because("node-unfit", node_id), stop=tasks, desired=None)
        return
    if not wants_task_on(tx, service, node, tasks):
        if serves_drain(tx, service, node):
            tasks = [t for t in tasks if is_unplaced(t) and t.origin is not TaskOrigin.RESTARTED]
        change_slot(tx, because("node-unfit", node_id), stop=tasks)
        return
    if node.spec.availability is not Availability.ACTIVE:
        return
    current = occupants(tasks, service)
    if current:
        status = service.update_status
        if status is None or not status.state.has_ended:
            return
        stale = [task for task in current if outdated(task, tx)]
        if not stale:
            return
        if MAX_UNAVAILABLE in service.spec.labels and any(task.takes_traffic for task in stale):
            tx.update(advance(service, Event.REPEAT, tx.now), because("update-again", node_id))
            return
        change_slot(tx, because("spec-outdated", node_id), stop=stale)
        if len(stale) < len(current):
            return
    task = new_task(tx, approved_service(service, tx), rng, node_id=node_id)
    task = with_late_admission(tx, service, task)
    change_slot(tx, because("node-joined", node_id), create=task, is_vacant=True)
