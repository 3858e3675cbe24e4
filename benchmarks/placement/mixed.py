"""The CPU time for each task of a mixed workload, and for tasks whose rules need scores.

``plan`` places 1.78 services for each node, with 1 to 20 replicas and 16 sizes of reservations.
60 % of them spread over zones, or over zones and racks, and 30 % have a constraint. In ``single``,
the tasks of services with five replicas arrive one at a time at a scheduler with 5,000 nodes. That
time includes the first ranking of the nodes. Garbage collection is off.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from time import process_time
from typing import Any

import harness
from harness import Row, mixed, row
from pyswarm.model import Node, Task, TaskState
from pyswarm.scheduler import Scheduler, plan
from pyswarm.testing import placement

REPLICAS = 1, 1, 2, 2, 3, 3, 3, 5, 10, 20
ZONE, RACK = "spread=node.labels.zone", "spread=node.labels.rack"
RULES: dict[str, tuple[str, dict[str, Any]]] = {
    "plain": ("spread", {}),
    "two preferences": ("spread", {"preferences": [ZONE, RACK]}),
    "affinities": ("spread", {"affinities": {"node.labels.disk==ssd": 10}}),
    "binpack with a preference": ("binpack", {"preferences": [ZONE]}),
}


def fleet(size: int) -> list[Node]:
    return [
        placement.node(f"n{number}", cpus=cpus, memory=memory, labels=labels)
        for number, (cpus, memory, labels) in enumerate(map(mixed.node, range(size)))
    ]


def planned(size: int, strategy: str) -> float:
    nodes = fleet(size)
    services = [
        placement.service(f"s{n}", replicas=REPLICAS[n % len(REPLICAS)], **mixed.service(n))
        for n in range(round(1.78 * size))
    ]
    began = process_time()
    made = plan(nodes, services, strategy=strategy)
    assert not made.pending
    return (process_time() - began) / len(made.assignments)


def one_by_one(nodes: list[Node], strategy: str, rule: dict[str, Any]) -> float:
    scheduler, tasks = Scheduler(strategy=strategy), []
    for node in nodes:
        scheduler.upsert_node(node)
    for number in range(400):
        spec = placement.service(f"s{number}", replicas=5, reserve_cpu=0.5, **rule)
        scheduler.upsert_service(spec)
        waiting = {"spec_version": 1, "state": TaskState.PENDING}
        tasks += [
            Task(f"{number}.{n}", spec.name, spec.task, slot=n, **waiting) for n in range(1, 6)
        ]
    began = process_time()
    for task in tasks:
        scheduler.upsert_task(task)
        (decision,) = scheduler.schedule(0.0)
        assert decision.placed
    return (process_time() - began) / len(tasks)


def measure(parts: tuple[str, ...] = ("plan", "single")) -> Iterator[Row]:
    gc.disable()
    for strategy in ("spread", "binpack") if "plan" in parts else ():
        _, small, large = (planned(size, strategy) for size in (10, 100, 1000))
        work = f"a plan of the mixed workload, {strategy}"
        yield row("100 nodes", small * 1e6, "µs/task", work)
        yield row("1,000 nodes", large * 1e6, "µs/task", work, ratio=large / small)
    if "single" in parts:
        nodes, work = fleet(5000), "single tasks on 5,000 nodes"
        costs = {name: one_by_one(nodes, *rule) for name, rule in RULES.items()}
        for name, cost in costs.items():
            yield row(name, cost * 1e6, "µs/task", work, ratio=cost / costs["plain"])


if __name__ == "__main__":
    harness.main(measure, parts=("plan", "single"))
