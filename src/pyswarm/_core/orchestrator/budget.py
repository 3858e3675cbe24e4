"""Applies disruption budgets (:mod:`pyswarm.model.settings.budgets`) to updates and drains."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING

from pyswarm._core.orchestrator.leaving import is_paced, stays_for_successor
from pyswarm._core.orchestrator.task import tasks_waiting_for
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.settings.budgets import (
    MAX_UNAVAILABLE,
    Budget,
    available_slots,
    max_unavailable,
    rollback_config,
    slot_of,
)
from pyswarm.model.settings.draining import is_draining, is_graceful
from pyswarm.model.settings.policies import is_gang
from pyswarm.model.specs import Replicated, UpdateConfig
from pyswarm.model.states import TaskState, UpdateOrder, UpdateState

if TYPE_CHECKING:
    from pyswarm._core.store import Reader

NodeOf = Callable[[str], Node | None]

_DEFAULT = UpdateConfig()


def service_budget(
    service: Service, tasks: Collection[Task], node_of: NodeOf, *, is_graceful: bool = False
) -> Budget | None:
    """Return the state of the budget of a service with these tasks; None if nothing limits it. In a
    graceful drain, the update parallelism stands in for a missing budget."""
    return _budget(service, available_slots(tasks, node_of), len(_occupied(tasks)), is_graceful)


class BudgetTracker:
    """Keeps the state of one service's budget, and reads only the slots that have changed."""

    __slots__ = ("_available", "_changed", "_occupied")

    def __init__(self) -> None:
        self._available: dict[int | str, dict[str, None]] = {}
        self._occupied: dict[int | str, None] = {}
        self._changed: dict[tuple[int, str], None] | None = None  # None before the first reading

    def touch(self, key: tuple[int, str]) -> None:
        """Note that a task of this slot has changed, or the node of such a task."""
        if self._changed is not None:
            self._changed[key] = None

    def budget(self, view: Reader, service: Service, *, is_graceful: bool = False) -> Budget | None:
        """Return the same as :func:`service_budget`. The result is valid until the next call."""
        if not is_graceful and MAX_UNAVAILABLE not in service.spec.labels:
            return None
        tasks = view.tasks_of_service(service.id) if self._changed is None else []
        for slot, node_id in self._changed or ():
            self._available.pop(slot or node_id, None)
            self._occupied.pop(slot or node_id, None)
            tasks += view.tasks_of_slot(service.id, slot, node_id)
        self._changed = {}
        if tasks:
            self._available |= available_slots(tasks, view.node)
            self._occupied |= _occupied(tasks)
        return _budget(service, self._available, len(self._occupied), is_graceful)


def after_claims(
    view: Reader, service: Service, budget: Budget | None, *, only_with_room: bool = False
) -> Budget | None:
    """Return a budget without the members of a gang that stop once their candidates have room.

    These members still take traffic, but must already count against the budget. A gang's waiting
    tasks are placed all at once, so all of them would be blocked if another replacement used up the
    budget and one member could not stop. ``only_with_room`` leaves out the members whose candidates
    have found no room.
    """
    if budget is None or not is_gang(service.spec):
        return budget
    claimed = {
        task.replaces
        for task in view.tasks_of_service(service.id)
        if task.replaces and task.desired_state is TaskState.READY
        if not (only_with_room and task.err and not task.reserved_on)
    }
    available = {slot: ids for slot, ids in budget.available.items() if not claimed >= ids.keys()}
    return Budget(budget.limit, budget.replicas, available)


def _occupied(tasks: Iterable[Task]) -> dict[int | str, None]:
    return {slot_of(task): None for task in tasks if task.desired_state <= TaskState.RUNNING}


def _budget(
    service: Service, available: dict[int | str, dict[str, None]], occupied: int, is_graceful: bool
) -> Budget | None:
    spec = service.spec
    replicas = spec.mode.replicas if isinstance(spec.mode, Replicated) else occupied
    if (limit := max_unavailable(spec, replicas)) is not None:
        return Budget(limit, replicas, available)
    # Parallelism only limits the rate of a drain, so slots that will never be restarted do not
    # count as unavailable.
    parallelism = (spec.update or _DEFAULT).parallelism if is_graceful else 0
    return Budget(parallelism, occupied, available) if parallelism else None


def budget_waits(service: Service, tasks: Collection[Task], node_of: NodeOf) -> dict[str, str]:
    """Return, by task id, which operation waits for the budget before it stops that task.

    ``tasks`` are all tasks of the service.
    """
    running = [task for task in tasks if task.takes_traffic]
    nodes = {id: node for id in {t.node_id: None for t in running} if (node := node_of(id))}
    # A slot that a graceful drain has emptied holds up an update even if the node is empty.
    serving = {slot_of(task): None for task in running}
    left = (node_of(t.node_id) for t in tasks if t.node_id and slot_of(t) not in serving)
    is_any_graceful = any(map(is_graceful, (*nodes.values(), *left)))
    if not is_any_graceful and MAX_UNAVAILABLE not in service.spec.labels:
        return {}
    if (budget := service_budget(service, tasks, node_of, is_graceful=is_any_graceful)) is None:
        return {}
    has_budget = MAX_UNAVAILABLE in service.spec.labels
    limit = "the budget max_unavailable" if has_budget else "the update parallelism"
    update = _stop_first_operation(service)
    waits = {}
    for task in running:
        node = nodes.get(task.node_id)
        # A task that stays until its successor runs waits for that successor, not for the budget.
        if node and is_paced(task, service, node) and not stays_for_successor(task, service, node):
            name = node.hostname or node.id
            unfit = f"the move from {name}, which no longer meets the constraints,"
            operation = f"the drain of {name}" if is_draining(node) else unfit
        else:
            operation = update if _is_dirty(task, service) else ""
        if operation and not budget.allows_stopping([task]):
            waits[task.id] = f"{operation} waits for {limit}: {budget}"
    return waits


def may_free_budget(task: Task) -> bool:
    """Return whether a running task uses up a part of the budget only for now: it is unhealthy or
    on probation, and will either recover or be replaced."""
    is_running = task.state is TaskState.RUNNING and task.desired_state <= TaskState.RUNNING
    return is_running and (task.is_on_probation or not task.takes_traffic)


def _is_dirty(task: Task, service: Service) -> bool:
    return task.spec_version != service.spec_version and task.spec != service.spec.task


def _stop_first_operation(service: Service) -> str:
    """Name the service's update or rollback, if one is in progress and its order is stop-first."""
    status = service.update_status
    if status is None or not status.state.is_under_way:
        return ""
    is_rollback = status.state is UpdateState.ROLLBACK_STARTED
    config = (rollback_config(service.spec) if is_rollback else service.spec.update) or _DEFAULT
    if config.order is UpdateOrder.START_FIRST:
        return ""
    return "the rollback" if is_rollback else "the update"


def unfinished_drains(view: Reader, nodes: Iterable[Node]) -> dict[str, str]:
    """Return why services keep tasks on drained nodes in a swarm at rest, by service name."""
    reasons: dict[str, str] = {}
    for node in filter(is_draining, nodes):
        for task in view.tasks_of_node(node.id):
            service = view.service(task.service_id) if task.takes_traffic else None
            if task.slot and service is not None and service.spec.name not in reasons:
                waits = budget_waits(service, view.tasks_of_service(service.id), view.node)
                no_room = f"the drain of {node.hostname or node.id} waits for room on other nodes"
                sticky = tasks_waiting_for(view, service.id, node.id)
                reasons[service.spec.name] = (
                    sticky[0].err if sticky else waits.get(task.id, no_room)
                )
    return reasons
