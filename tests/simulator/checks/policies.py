"""The invariants of the scheduling policies, which hold after every commit."""

from __future__ import annotations

from collections.abc import Iterator

from pyswarm._core.invariants.sickness import takes_tasks, tried_nodes
from pyswarm._core.invariants.state import Violation
from pyswarm._core.store import Change, Commit, Reader
from pyswarm.model import Node, Service, Task, TaskState
from pyswarm.model.rules.sickness import sickness
from pyswarm.model.rules.stored_texts import PREEMPTED_BY
from pyswarm.model.settings.policies import policy_of, slot_node, untolerated
from pyswarm.scheduler.matching.constraint import Constraint
from pyswarm.scheduler.ranking.failures import Failures


def check_policies(view: Reader, commit: Commit) -> Iterator[Violation]:
    """Check the tasks that ``commit`` placed or preempted. ``view`` is the store after it.

    Nodes and services that the commit changed are skipped, since the change may have come after the
    decision.
    """
    changed = {change.id for change in commit.changes if change.kind in ("node", "service")}
    for change in commit.changes:
        task = change.new if change.kind == "task" else None
        service = view.service(task.service_id) if task is not None else None
        if task is None or service is None or task.node_id in changed:
            continue
        if _is_placement(change):
            yield from _check_sticky(view, commit, service, task)
            if service.id not in changed:
                yield from _check_placement(view, commit, service, task)
        elif change.because.code == "evicted" and service.id not in changed:
            yield from _check_preemption(view, service, task, changed)


def _is_placement(change: Change) -> bool:
    if change.kind != "task" or change.new is None or not is_active(change.new):
        return False
    was_waiting = change.old is None or change.old.state < TaskState.ASSIGNED
    return was_waiting and change.new.state is TaskState.ASSIGNED


def _check_sticky(
    view: Reader, commit: Commit, service: Service, task: Task
) -> Iterator[Violation]:
    before = next((change.old for change in commit.changes if change.id == service.id), service)
    if before is None or before.spec is not service.spec or not policy_of(service.spec).is_sticky:
        return
    home = slot_node(task, before.slot_nodes, view.swarm.format)
    if home != task.node_id and view.node(home) is not None:
        yield Violation("sticky slots", f"{task.name} did not return to its node")


def _check_preemption(
    view: Reader, service: Service, task: Task, changed: set[str]
) -> Iterator[Violation]:
    winner = view.by_name("service", task.err.removeprefix(PREEMPTED_BY))
    if winner is None or winner.id in changed:
        return
    if policy_of(winner.spec).priority <= policy_of(service.spec).priority:
        yield Violation("priorities", f"{task.name} was {task.err}, which does not outrank it")


def check_affinities(view: Reader, commit: Commit) -> Iterator[Violation]:
    """Check that a task without resource needs goes to a node with the highest affinity."""
    if any(map(_may_change_affinities, commit.changes)):
        return
    for change in commit.changes:
        task = change.new if _is_placement(change) else None
        service = view.service(task.service_id) if task is not None else None
        if task is None or service is None:
            continue
        policy, spec = policy_of(service.spec), task.spec
        has_needs = spec.resources.reservations.nano_cpus or spec.placement.max_replicas
        if not policy.affinities or policy.is_sticky or has_needs:
            continue
        weights = {
            node.id: sum(w for text, w in policy.affinities if Constraint.parse(text).matches(node))
            for node in _as_reliable_nodes(view, task, commit.stamp)
            if node.id == task.node_id
            or (takes_tasks(node) and not untolerated(node.spec.labels, policy.tolerations))
        }
        if weights.get(task.node_id, 0) < max(weights.values(), default=0):
            yield Violation("affinities", f"{task.name} passed over a node that it prefers")


def _as_reliable_nodes(view: Reader, task: Task, now: float) -> list[Node]:
    """Return the nodes that rank no worse than a task's node by the two criteria that come before
    affinities: sickness, and then the recent failures of the task's spec."""
    failures = Failures()
    for sibling in view.tasks_of_service(task.service_id):
        failures.record(sibling)
    list(failures.expire(now))
    penalties = failures.penalties.get((task.service_id, task.spec_version), {})
    ranks = {node.id: (bool(sickness(node)), penalties.get(node.id, 0)) for node in view.nodes()}
    nodes = (node for node in view.nodes() if node.id not in tried_nodes(task))
    return [node for node in nodes if ranks[node.id] <= ranks[task.node_id]]


def _may_change_affinities(change: Change) -> bool:
    if change.kind != "service" or change.old is None or change.new is None:
        return change.kind == "node"
    return bool(change.old.spec.labels != change.new.spec.labels)


def is_active(task: Task) -> bool:
    """Return whether a task has not been told to stop."""
    return task.desired_state <= TaskState.COMPLETE


def _check_placement(
    view: Reader, commit: Commit, service: Service, task: Task
) -> Iterator[Violation]:
    policy, node = policy_of(service.spec), view.node(task.node_id)
    if node is None:
        return
    if taints := untolerated(node.spec.labels, policy.tolerations):
        yield Violation("taints", f"{task.name} was placed on a node tainted {taints[0]}")
    # An update may begin to replace a member in the commit that places the whole gang.
    replaced = {
        change.id
        for change in commit.changes
        if change.because.code == "update-old-task" and not (change.old and change.old.node_id)
    }
    siblings = [
        other
        for other in view.tasks_of_service(service.id)
        if (is_active(other) or other.id in replaced) and other.node_id
    ]
    if len(siblings) < policy.gang_size:
        yield Violation(
            "gangs", f"{service.spec.name} got only {len(siblings)} of its tasks placed"
        )
