"""Decides whether a drained node's tasks stop at once, or only after their successors run.

Docker Swarm stops them at once. In pyswarm the update order of their service decides, unless the
node has the label :data:`DRAIN_ORDER`, which applies to all services. Docker's clients can set the
label::

    docker node update --label-add pyswarm.drain.order=start-first --availability drain node-2
"""

from __future__ import annotations

from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.specs import NodeSpec, Replicated
from pyswarm.model.states import Availability, NodeState, TaskState, UpdateOrder

DRAIN_ORDER = "pyswarm.drain.order"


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


def stays_for_successor(task: Task, service: Service | None, node: Node | None) -> bool:
    """Return whether the task stays on its drained node until its successor runs elsewhere."""
    if service is None or node is None or not isinstance(service.spec.mode, Replicated):
        return False
    if node.spec.availability is not Availability.DRAIN or node.state is NodeState.DOWN:
        return False
    if task.state is not TaskState.RUNNING or task.desired_state is not TaskState.RUNNING:
        return False
    update = service.spec.update
    service_order = UpdateOrder.STOP_FIRST if update is None else update.order
    return node.spec.labels.get(DRAIN_ORDER, str(service_order)) == str(UpdateOrder.START_FIRST)
