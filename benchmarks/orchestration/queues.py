"""The cost of submitting a job, of its end and of a node's join, by the length of the queue.

A swarm in virtual time has full nodes of four CPUs, and each task needs one. Each job is a service
of its own, as with ``cluster.run``, except that ``replicas`` is one large job. The jobs of
``sizes`` reserve 50 different amounts of memory. The times are medians of the whole process's
CPU time, without garbage collection.
"""

from __future__ import annotations

import gc
import logging
from collections.abc import Awaitable, Callable, Iterator
from statistics import median
from time import process_time
from typing import Any

import trio

import harness
from harness import Row, row
from harness.processes import in_new_process
from pyswarm import CallableExecutor, TaskContext
from pyswarm.testing import LocalSwarm

JOBS: dict[str, dict[str, Any]] = {
    "plain": {},
    "replicas": {},
    "sizes": {},
    "gangs": {"gang": True, "replicas": 2},
    "limits": {"max_replicas_per_node": 1, "replicas": 2},
    "filter": {},
    "task-filter": {},
    "neighbours": {"constraints": ["services!=db"]},
}
BATCH, ROUNDS, SIZES = 100, 7, 50


async def seconds(action: Callable[[int], Awaitable[object]]) -> float:
    times = []
    for number in range(ROUNDS):
        began = process_time()
        await action(number)
        await trio.sleep(0.2)
        times.append(process_time() - began)
    return median(times)


async def costs(kind: str, waiting: int) -> dict[str, float]:
    gc.disable()
    logging.disable(logging.WARNING)
    options = {"image": "job", "mode": "replicated-job", "reserve_cpu": 1, **JOBS[kind]}
    gate, size, started = trio.Semaphore(0), options.get("replicas", 1), []

    async def job(task: TaskContext) -> None:
        started.append(task.id)
        await gate.acquire()

    async def end(_: int) -> None:
        for _ in range(size):
            gate.release()

    def executor(name: str) -> CallableExecutor:
        return CallableExecutor({"job": job}, hostname=name, cpus=4)

    plugins = {"filters": {"filter": [is_allowed], "task-filter": [is_alone]}.get(kind, [])}
    async with LocalSwarm(1, 1, executor=executor, virtual_time=True, **plugins) as swarm:
        swarm._world.stop_checking()  # only a test swarm checks its whole state after commits
        cluster = await swarm.leader()
        if kind == "replicas":
            await cluster.services.create("large", replicas=waiting, **options)
        for first in range(0, 0 if kind == "replicas" else waiting // size, BATCH):
            async with cluster.transaction() as tx:
                for number in range(first, first + BATCH):
                    if kind == "sizes":
                        options["reserve_memory"] = f"{10 + number % SIZES}M"
                    tx.services.create(f"job-{number}", **options)
        await trio.sleep(3)
        for number in range(BATCH):  # each commit compresses a part of the bulk writes' history
            await cluster.configs.create(f"filler-{number}", b"x")
        result = {
            "submit": await seconds(lambda n: cluster.services.create(f"new-{n}", **options)),
            "end": await seconds(end),
            "join": await seconds(lambda n: swarm.join(f"new-{n}")),
        }
        assert len(started) > 4 * ROUNDS, "the queue has not moved"
        return result


def is_alone(node: Any, group: Any) -> bool:
    return all(task.service_name != group.service_name for task in node.tasks.values())


def is_allowed(node: Any, group: Any) -> bool:
    return "quarantined" not in node.labels


def measure(kinds: tuple[str, ...] = tuple(JOBS), waiting: int = 30_000) -> Iterator[Row]:
    for kind in kinds:
        short, long = (in_new_process(costs, kind, size) for size in (waiting // 10, waiting))
        workload = f"{kind}: {waiting:,} against {waiting // 10:,} waiting tasks"
        for what, cost in long.items():
            yield row(what, cost / short[what], "x", workload, long_ms=1000 * cost)


if __name__ == "__main__":
    harness.main(measure, kinds=JOBS)
