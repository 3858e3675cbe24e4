"""Warnings about budgets and limits per label that are valid, but that a swarm cannot keep."""

from collections import Counter
from collections.abc import Iterator

from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.store import Reader
from pyswarm.model.encoding.format_gates import STICKY_VOLUMES_FORMAT
from pyswarm.model.objects import Task
from pyswarm.model.settings.budgets import max_unavailable, rollback_config
from pyswarm.model.settings.local_volumes import (
    describe_move,
    left_volume_warnings,
    named_local_volumes,
)
from pyswarm.model.settings.policies import STICKY_HINT, is_sticky_by_label, policy_of
from pyswarm.model.specs import Replicated, ServiceSpec, UpdateConfig
from pyswarm.model.states import TaskState, UpdateOrder


def unmet_limits(spec: ServiceSpec, swarm: Reader) -> Iterator[str]:
    """Yield a warning if a service's settings would block updates, rollbacks or drains, and if its
    tasks already exceed a limit per label, or have left their volumes."""
    policy = policy_of(spec)
    if named_local_volumes(spec.task) and (current := swarm.by_name("service", spec.name)):
        yield from _volume_warnings(spec, swarm.tasks_of_service(current.id), swarm)
    if _is_sticky(spec, swarm) and _starts_first(spec.update):
        yield (
            f"service {spec.name}: a sticky task cannot start on another node, so a start-first "
            "drain will wait for ever; use the update order stop-first, or drain with that order"
        )
    per_node = spec.task.placement.max_replicas if _starts_first(spec.update) else 0
    if max_unavailable(spec, 1) is None and not policy.max_replicas_per and not per_node:
        return
    nodes = {node.id: node.spec.labels for node in swarm.nodes()}
    replicas = spec.mode.replicas if isinstance(spec.mode, Replicated) else len(nodes)
    if isinstance(spec.mode, Replicated) and 0 < per_node * len(nodes) <= replicas:
        yield (
            f"service {spec.name}: max_replicas_per_node leaves no node for a further task, so "
            "start-first updates and drains will wait; add a node, or raise the limit"
        )
    if (limit := max_unavailable(spec, replicas)) is not None and replicas:
        room = [replicas, (spec.task.placement.max_replicas or replicas) * len(nodes)]
        for label, most in policy.max_replicas_per:
            room.append(most * len({labels.get(label, "") for labels in nodes.values()}))
        problems = _budget_problems(spec, limit, replicas, min(room))
        yield from (f"service {spec.name}: {problem}" for problem in problems)
    service = swarm.by_name("service", spec.name)
    tasks = swarm.tasks_of_service(service.id) if service is not None else ()
    wanted = (task for task in tasks if task.desired_state <= TaskState.RUNNING)
    placed = {task.slot: nodes[task.node_id] for task in wanted if task.node_id in nodes}
    if len(placed) > replicas:  # scaling down may remove the excess
        return
    for label, most in policy.max_replicas_per:
        for value, count in Counter(labels.get(label, "") for labels in placed.values()).items():
            if count > most:
                yield (
                    f"service {spec.name}: {count} replicas already run where {label}={value}, and "
                    "max_replicas_per stops no running task; rebalance the service"
                )


def _volume_warnings(spec: ServiceSpec, tasks: list[Task], swarm: Reader) -> Iterator[str]:
    """Yield the tasks that have left their volumes, or that the constraints of ``spec`` move."""
    yield from left_volume_warnings(tasks, swarm.node)
    for task in tasks:
        node = swarm.node(task.node_id) if task.slot and task.takes_traffic else None
        if node is None or meets_constraints(node, spec.task.placement.constraints):
            continue
        name, volumes = node.hostname or node.id, named_local_volumes(task.spec)
        if _is_sticky(spec, swarm) and any(
            one in volumes for one in named_local_volumes(spec.task)
        ):
            yield (
                f"{spec.name}.{task.slot} is sticky, and will wait for {name}, which does not meet "
                f"its constraints; {STICKY_HINT}"
            )
        elif volumes:
            yield describe_move(task, "must move to meet its constraints", name)


def _is_sticky(spec: ServiceSpec, swarm: Reader) -> bool:
    is_by_volume = policy_of(spec).is_sticky and swarm.swarm.format >= STICKY_VOLUMES_FORMAT
    return is_by_volume or is_sticky_by_label(spec)


def _starts_first(config: UpdateConfig | None) -> bool:
    return config is not None and config.order is UpdateOrder.START_FIRST


def _budget_problems(spec: ServiceSpec, limit: int, replicas: int, room: int) -> Iterator[str]:
    """Yield what a budget of ``limit`` prevents, if only ``room`` of the replicas can be placed."""
    starts_first = _starts_first(spec.update)
    if not limit and not starts_first:
        yield (
            "max_unavailable allows no replica to stop, so updates and drains will wait for ever; "
            "raise it, or use the update order start-first"
        )
    elif not limit and spec.rollback is not None and not _starts_first(spec.rollback):
        yield (
            "max_unavailable allows no replica to stop, so rollbacks will use the order "
            "start-first instead of stop-first; set the rollback order, or raise the budget"
        )
    elif replicas - room >= limit and not (starts_first and _starts_first(rollback_config(spec))):
        blocked = "rollbacks" if starts_first else "updates and drains"
        yield (
            f"its limits of replicas leave room for only {room} of {replicas} on these nodes, "
            f"which uses up max_unavailable, so {blocked} will wait; add nodes, or raise a limit"
        )
