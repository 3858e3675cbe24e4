"""How long tasks take to stop, and what a node that stops cleanly reports about them."""

from __future__ import annotations

from pyswarm.model.defaults import stop_grace_period
from pyswarm.model.objects import Node, Task
from pyswarm.model.rules.causes import NodeCause, node_cause
from pyswarm.model.states import NodeState

WITHDRAWAL_S = 2.0  # how long nodes may take to remove a task from its virtual IPs; as in Docker


def is_ending_tasks(node: Node) -> bool:
    """Return whether the node has announced its stop, and is waiting for its tasks to end."""
    return node.state is NodeState.DISCONNECTED and node_cause(node.message) is NodeCause.STOPPING


def grace_period_of(task: Task) -> float:
    """Return the seconds that a task may take to stop before it is killed."""
    container = task.spec.container
    return stop_grace_period(container.stop_grace_period if container is not None else None)


def longest_stop_of(task: Task) -> float:
    """Return the seconds of a task's grace period, and of the withdrawal that precedes it."""
    return grace_period_of(task) + (WITHDRAWAL_S if task.networks else 0.0)
