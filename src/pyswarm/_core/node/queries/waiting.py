"""Decides whether unplaced tasks will be placed eventually, or only after a user changes something.

A task is unplaced while it lacks an address (NEW) or a node (PENDING). It may still get them
without intervention, when a *leaving* task frees its resources. A task is leaving if it is being
stopped, belongs to a job, or is about to be replaced by an update or a rebalance. All code that
waits for tasks uses this module, so that no wait gives up too early or hangs without a reason.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from pyswarm._core.node.queries.explain import explain_task, unattached_network
from pyswarm._core.orchestrator.address_usage import awaits_subnets
from pyswarm._core.orchestrator.allocate import Allocator
from pyswarm._core.orchestrator.budget import budget_waits, may_free_budget
from pyswarm._core.orchestrator.moves import is_updating
from pyswarm._core.orchestrator.place import load_scheduler
from pyswarm._core.orchestrator.task import (
    Outdated,
    has_stopped,
    is_starting,
    is_unplaced,
    may_hold_node,
)
from pyswarm._core.store import Reader
from pyswarm.model import NodeState, Service, Task, TaskOrigin, TaskState
from pyswarm.model.policies import policy_of
from pyswarm.model.pulls import awaits_image
from pyswarm.model.replace import replace
from pyswarm.scheduler import Scheduler
from pyswarm.scheduler.explain import Explanation
from pyswarm.scheduler.policy import MakeScheduler


def is_waiting_for_placement(view: Reader, task: Task) -> bool:
    """Return whether a task lacks an address or a node, or cannot start because its node has no
    address on one of its networks."""
    cannot_start = bool(task.err) and task.state < TaskState.RUNNING
    return is_unplaced(task) or (cannot_start and unattached_network(view, task) is not None)


def lasting_obstacles(
    view: Reader, tasks: Sequence[Task], make_scheduler: MakeScheduler
) -> tuple[Explanation, ...]:
    """Return one explanation for each reason why these unplaced tasks of one service wait.

    The result is empty if any of the tasks may still be placed without intervention.
    """
    if any(task.state is TaskState.PENDING and not task.err for task in tasks):
        return ()  # the scheduler has not decided yet
    if any(node.state is NodeState.UNKNOWN for node in view.nodes()):
        return ()  # such a node soon reports, or is declared down
    if _has_stopping_task(view, tasks[0].service_id):
        return ()  # the resources that it still holds may hide the real reason
    leaving = _LeavingTasks(view)
    samples = {(task.state, task.spec_version, task.node_id): task for task in tasks}
    for task in samples.values():
        if task.state is TaskState.NEW:
            may_be_placed = _may_get_address(view, task, leaving)
        elif task.state is TaskState.PENDING:
            may_be_placed = _may_get_node(view, task, leaving, make_scheduler)
        else:
            network = unattached_network(view, task)
            may_be_placed = network is None or any(
                map(leaving, view.tasks_using_network(network.id))
            )
        if may_be_placed:
            return ()
    by_reason: dict[str, Task] = {}
    for task in tasks:
        by_reason.setdefault(task.err, task)
    explanations = tuple(explain_task(view, task, make_scheduler) for task in by_reason.values())
    explanations = tuple(
        attrs.evolve(explanation, reason=explanation.reason or explanation.lacks)
        for explanation in explanations
    )
    return explanations if all(explanation.reason for explanation in explanations) else ()


def _has_stopping_task(view: Reader, service_id: str) -> bool:
    return any(
        awaits_image(task)
        or (task.desired_state > TaskState.COMPLETE and not has_stopped(task, view))
        for task in view.tasks_of_service(service_id)
    )


class _LeavingTasks:
    """Determines which tasks will release their node and addresses without intervention."""

    def __init__(self, view: Reader) -> None:
        self._view = view
        # By service id; None unless an update is advancing.
        self._updates: dict[str, Outdated | None] = {}
        self._rebalances: dict[str, bool] = {}  # by service id

    def __call__(self, task: Task) -> bool:
        view = self._view
        if has_stopped(task, view):
            return False  # the task holds nothing, or its node is down and cannot release anything
        if task.desired_state > TaskState.RUNNING:
            return True
        service = view.service(task.service_id)
        if service is None:
            return bool(task.service_id)
        if task.move_to and self._is_rebalance_advancing(service):
            return True
        if task.job_iteration is not None:
            return not service.after  # a job in its restart delay
        if service.id not in self._updates:
            self._updates[service.id] = (
                Outdated(service) if self._is_update_advancing(service) else None
            )
        outdated = self._updates[service.id]
        return outdated is not None and outdated(task, view)

    def _is_rebalance_advancing(self, service: Service) -> bool:
        """Return whether a service's marked tasks can move. They wait for its update, and for the
        successors of its tasks on drained nodes."""
        if service.id not in self._rebalances:
            tasks = self._view.tasks_of_service(service.id)
            waits = any(task.takes_over and task.err and is_unplaced(task) for task in tasks)
            waits = waits or (is_updating(service) and not self._is_update_advancing(service))
            self._rebalances[service.id] = not waits
        return self._rebalances[service.id]

    def _is_update_advancing(self, service: Service) -> bool:
        """Return whether an update is in progress, and is not itself waiting for a node, an
        address or its budget."""
        if not is_updating(service):
            return False
        tasks = self._view.tasks_of_service(service.id)
        is_gang = policy_of(service.spec).is_gang  # its waiting tasks hold up each other
        waits = any(is_unplaced(t) and (is_gang or t.origin is TaskOrigin.UPDATED) for t in tasks)
        if not any(is_starting(task) or may_free_budget(task) for task in tasks):
            waits = waits or bool(budget_waits(service, tasks, self._view.node))
        return not waits or _has_stopping_task(self._view, service.id)


def _may_get_node(
    view: Reader, task: Task, leaving: _LeavingTasks, make_scheduler: MakeScheduler
) -> bool:
    """Return whether the task fits on some node once the tasks that are leaving it are gone."""
    scheduler = make_scheduler()
    if scheduler.filters:
        return _may_pass_filters(view, task, leaving, scheduler)
    if (service := view.service(task.service_id)) is not None:
        scheduler.upsert_service(service)
    for attachment in task.networks:
        if (network := view.network(attachment.network_id)) is not None:
            scheduler.upsert_network(network)
    for node in [view.node(task.node_id)] if task.node_id else view.nodes():
        held = view.tasks_of_node(node.id) if node is not None else []
        staying = [other for other in held if not leaving(other)]
        if node is None or len(staying) == len(held):
            continue
        scheduler.upsert_node(node)
        for other in staying:
            scheduler.upsert_task(other)
        if scheduler.rejected_by(scheduler.by_id[node.id], scheduler.group_of(task)) is None:
            return True
    return False


def _may_pass_filters(
    view: Reader, task: Task, leaving: _LeavingTasks, scheduler: Scheduler
) -> bool:
    """Answer :func:`_may_get_node` for a scheduler with custom filters. They can read the whole
    cluster, so a task that leaves or starts on one node may open any other node."""
    placed = list(filter(may_hold_node, view.tasks()))
    gone, starting = list(filter(leaving, placed)), list(filter(is_starting, placed))
    if not gone and not starting:
        return False
    load_scheduler(scheduler, view, placed)

    def accepts(node_id: str) -> bool:
        return scheduler.rejected_by(scheduler.by_id[node_id], scheduler.group_of(task)) is None

    # A gang can wait although some nodes accept its task. Those help only if they gain room.
    allowed = [id for id in scheduler.by_id if task.node_id in ("", id)]
    rejecting = [id for id in allowed if not accepts(id)]
    freed = {other.node_id: None for other in gone}
    for other in starting:
        scheduler.upsert_task(replace(other, state=TaskState.RUNNING))
    if any(map(accepts, rejecting)):
        return True
    for other in gone:
        scheduler.remove_task(other.id)
    return any(map(accepts, rejecting)) or any(accepts(id) for id in allowed if id in freed)


def _may_get_address(view: Reader, task: Task, leaving: _LeavingTasks) -> bool:
    """Return whether the task gets its addresses once the tasks that are leaving are gone."""
    if any(awaits_subnets(network) and not network.ipam_error for network in view.networks()):
        return True  # an IPAM driver is about to answer
    leaving_tasks = [other for other in view.tasks() if other.networks and leaving(other)]
    return (
        bool(leaving_tasks)
        and Allocator(view, 0.0).allocation_error(view, task, leaving_tasks) is None
    )
