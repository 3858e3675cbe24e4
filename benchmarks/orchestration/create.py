"""The time from services.create until many replicas are assigned, and running.

One manager with memory storage and four workers run in this process, with async functions as tasks.
All tasks are created, given addresses and placed in one commit, so the time until they are assigned
is the time of the call.
"""

from __future__ import annotations

import gc
import time

import trio

import harness
from harness import Row, row
from harness.waits import wait_running
from pyswarm import LocalSwarm
from pyswarm._core.agent import TaskContext
from pyswarm.model import TaskState

WORKERS = 4


async def idle(task: TaskContext) -> None:
    """Idle until the task is stopped."""
    await trio.sleep_forever()


async def one_round(swarm: LocalSwarm, name: str, replicas: int) -> dict[str, float]:
    """Create a service, wait until it runs, remove it."""
    cluster = swarm["node-1"]
    collections = sum(generation["collections"] for generation in gc.get_stats()[2:])
    start = time.perf_counter()
    service = await cluster.services.create(name, image="idle", replicas=replicas)
    assigned_s = time.perf_counter() - start
    tasks = [task.value for task in await service.tasks()]
    versions = {task.created_at for task in tasks}
    assert len(tasks) == replicas and len(versions) == 1, "more than one commit"
    assert all(task.state >= TaskState.ASSIGNED for task in tasks)
    collections = sum(generation["collections"] for generation in gc.get_stats()[2:]) - collections
    await wait_running(service, 120)
    running_s = time.perf_counter() - start
    await service.remove()
    while True:
        if not await cluster.tasks.list():
            break
        await trio.sleep(0.05)
    return {"assigned_s": assigned_s, "running_s": running_s, "full_collections": collections}


async def measure(replicas: int = 1000, rounds: int = 5) -> list[Row]:
    """Return the median of the rounds, and the first (cold) round separately."""
    async with LocalSwarm(managers=1, workers=WORKERS, images={"idle": idle}) as swarm:
        results = [
            await one_round(swarm, f"service-{number}", replicas) for number in range(rounds + 1)
        ]
    cold, warm = results[0], results[1:]
    workload = f"1 manager in memory, {WORKERS} workers, {replicas} replicas"
    rows = []
    for what, key in (
        ("create to all assigned", "assigned_s"),
        ("create to all running", "running_s"),
    ):
        values = sorted(one[key] for one in warm)
        rows.append(row(what, values[len(values) // 2], "s", workload))
        rows.append(row(f"{what}, first time", cold[key], "s", workload))
    full = sum(one["full_collections"] for one in results)
    rows.append(row("full collections within create", full, "collections", workload))
    return rows


if __name__ == "__main__":
    harness.main(measure)
