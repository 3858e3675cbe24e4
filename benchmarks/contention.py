"""What priorities and waiting tasks cost the scheduler, as ratios of CPU time in one run."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import count
from statistics import median
from time import process_time

import harness
from harness import Row, row

from pyswarm.model import Service, ServiceSpec, Task, TaskState
from pyswarm.scheduler import Scheduler, plan
from pyswarm.testing import placement

ARRIVALS = 200
WAITING = 20


def cpu_time(work: Callable[[], object]) -> float:
    started = process_time()
    work()
    return process_time() - started


def plan_cost(nodes: int, priority: int) -> float:
    """Plan large services, a fifth of which cannot fit, and enough batch tasks for all nodes."""
    machines = placement.nodes(nodes, cpus=8)
    large = range(nodes * 5 // 2)
    services = [placement.service(f"s{n}", reserve_cpu=4, priority=priority) for n in large]
    services.append(placement.service("batch", replicas=8 * nodes, reserve_cpu=1))
    return min(cpu_time(lambda: plan(machines, services)) for _ in range(3))


def arrival_cost(nodes: int, waiting: int) -> float:
    """Return the median time to place one small task on nodes with seven of eight CPUs reserved."""
    full = placement.service("full", replicas=7 * nodes, reserve_cpu=1, priority=10)
    stuck = [placement.service(f"s{n}", reserve_cpu=2 + n / 10, priority=5) for n in range(waiting)]
    scheduler = plan(placement.nodes(nodes, cpus=8), [full, *stuck]).scheduler
    small, times = placement.service("small", reserve_cpu=0.5), count(1000)

    def arrive() -> None:
        for _ in range(10):  # one arrival is shorter than a tick of some CPU clocks
            submit(scheduler, small, next(times))

    return median(cpu_time(arrive) for _ in range(ARRIVALS // 10)) / 10


def submit(scheduler: Scheduler, spec: ServiceSpec, now: int) -> None:
    name = f"{spec.name}-{now}"
    scheduler.upsert_service(Service(name, spec))
    scheduler.upsert_task(
        Task(name, name, spec.task, created_at=now, spec_version=1, slot=1, state=TaskState.PENDING)
    )
    (decision,) = scheduler.schedule(now)
    assert decision.placed


def measure(nodes: int = 1000) -> Iterator[Row]:
    for size in (nodes, 10 * nodes):
        ratio = plan_cost(size, 10) / plan_cost(size, 0)
        yield row("a plan with two priorities, against none", ratio, "×", f"{size} nodes")
        ratio = arrival_cost(size, WAITING) / arrival_cost(size, 0)
        what = f"one arrival while {WAITING} tasks with priorities wait, against none"
        yield row(what, ratio, "×", f"{size} nodes")


if __name__ == "__main__":
    harness.main(measure)
