"""Checks that new work avoids sick nodes, and that only a node's own failures make it sick."""

from collections.abc import Iterator
from typing import Any

from pyswarm._base.machine import Effect
from pyswarm._core.invariants.state import Violation
from pyswarm._core.node import Published
from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.store import Reader
from pyswarm.model import Availability, Node, NodeState, Task, TaskState
from pyswarm.model.rules.causes import EXITS, ErrorCause, error_cause
from pyswarm.model.rules.sickness import NEEDS, sickness
from pyswarm.model.settings.policies import policy_of, untolerated
from pyswarm.scheduler.matching.neighbours import on_neighbours
from pyswarm.scheduler.matching.shape import Needs, needs_of


class SickNodesComeLast:
    """A task that needs no room goes to a sick node only if no healthy node admits it."""

    def observe(self, now: float, host: Any, effect: Effect) -> Iterator[Violation]:
        if not isinstance(effect, Published) or (commit := effect.commit) is None:
            return
        machine = host.machine
        if machine is None or not machine.is_leader or machine.store.version != commit.version:
            return
        nodes = [change for change in commit.changes if change.kind == "node" and change.new]
        for failure in (failure for change in nodes for failure in change.new.failed_starts):
            may_blame = not failure.program.startswith(NEEDS)
            if may_blame and error_cause(failure.error) in (ErrorCause.NO_IMAGE, *EXITS):
                yield Violation("sick nodes", f"a node is blamed for: {failure.error}")
        if any(change.because.code == "failed-starts" for change in nodes):
            return  # the change may have come after the decision
        for kind, old, new, _ in commit.changes:
            is_placed = kind == "task" and new is not None and new.state is TaskState.ASSIGNED
            if is_placed and (old is None or old.state < TaskState.ASSIGNED):
                yield from _check_placement(machine.store, new)


def _check_placement(view: Reader, task: Task) -> Iterator[Violation]:
    node, service = view.node(task.node_id), view.service(task.service_id)
    if node is None or service is None or not task.slot or not sickness(node):
        return
    policy, placement = policy_of(service.spec), task.spec.placement
    if task.volume_node or task.data_nodes or task.takes_over or policy.is_sticky:
        return  # its node may have been decided before
    has_limits = placement.max_replicas or policy.max_replicas_per
    if has_limits or needs_of(task, {}) != Needs(placement.constraints):
        return
    if any(on_neighbours(other.spec.placement.constraints) for other in view.tasks()):
        return
    for other in filter(takes_tasks, view.nodes()):
        is_avoided = sickness(other) or untolerated(other.spec.labels, policy.tolerations)
        is_open = not is_avoided and other.id not in tried_nodes(task)
        if is_open and meets_constraints(other, placement.constraints):
            text = f"{task.name} went to the sick {node.hostname}, and not to {other.hostname}"
            yield Violation("sick nodes", text)


def tried_nodes(task: Task) -> tuple[str, ...]:
    """Return the nodes that a task had to avoid, because its slot could not start there."""
    return task.tally.tried_nodes if task.tally is not None else ()


def takes_tasks(node: Node) -> bool:
    """Return whether a node is ready, and neither paused nor drained."""
    return node.state is NodeState.READY and node.spec.availability is Availability.ACTIVE
