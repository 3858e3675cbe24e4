"""Warnings about budgets and limits per label that are valid, but that a swarm cannot keep."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from typing import Protocol

from pyswarm.model.budgets import max_unavailable
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.policies import policy_of
from pyswarm.model.specs import Replicated, ServiceSpec
from pyswarm.model.states import TaskState, UpdateOrder


class _Swarm(Protocol):
    """The part of a store that the warnings read."""

    def nodes(self) -> Iterable[Node]: ...
    def by_name(self, kind: str, name: str) -> Service | None: ...
    def tasks_of_service(self, service_id: str) -> Sequence[Task]: ...


def unmet_limits(spec: ServiceSpec, swarm: _Swarm) -> Iterator[str]:
    """Yield a warning if a service's budget can never be met, and if its tasks already exceed a
    limit per label."""
    policy = policy_of(spec)
    if max_unavailable(spec, 1) is None and not policy.max_replicas_per:
        return
    nodes = {node.id: node.spec.labels for node in swarm.nodes()}
    replicas = spec.mode.replicas if isinstance(spec.mode, Replicated) else len(nodes)
    limit = max_unavailable(spec, replicas)
    stops_first = spec.update is None or spec.update.order is UpdateOrder.STOP_FIRST
    if limit is not None and stops_first and replicas:
        room = [replicas, (spec.task.placement.max_replicas or replicas) * len(nodes)]
        for label, most in policy.max_replicas_per:
            room.append(most * len({labels.get(label, "") for labels in nodes.values()}))
        if not limit:
            yield (
                f"service {spec.name}: max_unavailable allows no replica to stop, so updates and "
                "drains will wait for ever; raise it, or use the update order start-first"
            )
        elif replicas - min(room) >= limit:
            yield (
                f"service {spec.name}: its limits of replicas leave room for only {min(room)} of "
                f"{replicas} on these nodes, which uses up max_unavailable, so updates and drains "
                "will wait; add nodes, or raise a limit"
            )
    service = swarm.by_name("service", spec.name)
    tasks = swarm.tasks_of_service(service.id) if service is not None else ()
    wanted = (task for task in tasks if task.desired_state <= TaskState.RUNNING)
    placed = {task.slot: nodes[task.node_id] for task in wanted if task.node_id in nodes}
    for label, most in policy.max_replicas_per if len(placed) <= replicas else ():
        for value, count in Counter(labels.get(label, "") for labels in placed.values()).items():
            if count > most:
                yield (
                    f"service {spec.name}: {count} replicas already run where {label}={value}, and "
                    "max_replicas_per stops no running task; rebalance the service"
                )
