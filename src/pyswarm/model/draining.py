"""Decides when the tasks of a drained node stop.

Docker Swarm stops them at once. In pyswarm, the *order* says whether a task waits until its
successor runs. It is the update order of the service, unless the node has the label
:data:`DRAIN_ORDER`. The *pace* says how many tasks of a service leave at once. It is set by the
service's budget, unless the node has the label :data:`DRAIN_PACE`. Docker's clients can set both
labels::

    docker node update --label-add pyswarm.drain.order=start-first --availability drain node-2
"""

from __future__ import annotations

import attrs

from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.model.budgets import BUDGETS_FORMAT, MAX_UNAVAILABLE
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.specs import NodeSpec, Replicated
from pyswarm.model.states import Availability, NodeState, TaskState, UpdateOrder

DRAIN_ORDER = "pyswarm.drain.order"
DRAIN_PACE = "pyswarm.drain.pace"
GRACEFUL = "graceful"  # services without a budget are paced by their update parallelism
FORCED = "forced"  # budgets are ignored
MAINTENANCE = "pyswarm.drain.maintenance."
"""Each open ``maintenance()`` block sets a node label with this prefix. The label's value is the
node's former settings, as ``AVAILABILITY[,ORDER[,PACE]]``, so that any block can restore them."""

MOVES_FORMAT = 2
"""The format that introduced ``Task.takes_over``: an older manager would keep both tasks."""


def check_drain_order(spec: NodeSpec, before: NodeSpec, format: int) -> None:
    """Check the node's label. Raises ``InvalidArgument`` if it is not an update order, and
    ``FailedPrecondition`` if the label was just set to start-first and the swarm's storage
    ``format`` shows that some managers are too old to follow it.
    """
    order = spec.labels.get(DRAIN_ORDER)
    words = [str(order) for order in UpdateOrder]
    if order is not None and order not in words:
        raise InvalidArgument(f"{DRAIN_ORDER}: expected {' or '.join(words)}, not {order!r}")
    is_new = order != before.labels.get(DRAIN_ORDER)
    if is_new and order == str(UpdateOrder.START_FIRST) and format < MOVES_FORMAT:
        raise FailedPrecondition(
            f"{DRAIN_ORDER}={order} is not known to all managers of this swarm yet",
            hint="upgrade the managers that run an older version of pyswarm, or demote them",
        )


def with_checked_pace(spec: NodeSpec, before: NodeSpec, format: int) -> NodeSpec:
    """Check the node's label :data:`DRAIN_PACE`, and remove the labels of a drain when it ends, so
    that they do not apply to the next one. Raises ``InvalidArgument`` and
    ``FailedPrecondition``."""
    pace = spec.labels.get(DRAIN_PACE)
    if pace is None:
        return spec
    if before.availability is Availability.DRAIN and spec.availability is not Availability.DRAIN:
        return attrs.evolve(
            spec,
            labels={
                k: v for k, v in spec.labels.items() if not k.startswith((DRAIN_PACE, MAINTENANCE))
            },
        )
    if pace not in (GRACEFUL, FORCED):
        raise InvalidArgument(f"{DRAIN_PACE}: expected {GRACEFUL} or {FORCED}, not {pace!r}")
    if pace == GRACEFUL != before.labels.get(DRAIN_PACE) and format < BUDGETS_FORMAT:
        raise FailedPrecondition(
            "graceful drains are not known to all managers of this swarm yet",
            hint="upgrade the managers that run an older version of pyswarm, or demote them",
        )
    return spec


def is_draining(node: Node | None) -> bool:
    """Return whether the node is drained and may still run tasks."""
    is_drained = node is not None and node.spec.availability is Availability.DRAIN
    return node is not None and is_drained and node.state is not NodeState.DOWN


def is_graceful(node: Node | None) -> bool:
    """Return whether the node is being drained gracefully."""
    return node is not None and is_draining(node) and node.spec.labels.get(DRAIN_PACE) == GRACEFUL


def _can_stay(task: Task, service: Service, node: Node) -> bool:
    is_running = task.state is TaskState.RUNNING and task.desired_state is TaskState.RUNNING
    return is_running and is_draining(node) and isinstance(service.spec.mode, Replicated)


def paces(node: Node, service: Service) -> bool:
    """Return whether a drain of the node takes the tasks of the service only a few at a time."""
    pace = node.spec.labels.get(DRAIN_PACE)
    return pace == GRACEFUL or (pace != FORCED and MAX_UNAVAILABLE in service.spec.labels)


def is_paced(task: Task, service: Service, node: Node | None) -> bool:
    """Return whether the task stays on its drained node until its service's budget lets it go."""
    return node is not None and _can_stay(task, service, node) and paces(node, service)


def stays_for_successor(task: Task, service: Service | None, node: Node | None) -> bool:
    """Return whether the task stays on its drained node until its successor runs elsewhere."""
    if service is None or node is None or not _can_stay(task, service, node):
        return False
    return starts_first(node, service)


def starts_first(node: Node, service: Service) -> bool:
    """Return whether a drain of the node has the order start-first for the service."""
    update = service.spec.update
    service_order = UpdateOrder.STOP_FIRST if update is None else update.order
    return node.spec.labels.get(DRAIN_ORDER, str(service_order)) == str(UpdateOrder.START_FIRST)
