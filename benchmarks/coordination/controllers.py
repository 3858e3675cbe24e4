"""The time until a controller has settled many objects, and its CPU use afterwards.

One manager with a state directory runs under asyncio. The objects exist before the controller
starts, and its reconcile function only returns a status. They are settled when a watch has seen
every status.
"""

from __future__ import annotations

import asyncio
import tempfile
import time
from dataclasses import dataclass

import harness
from harness import Row, row
from pyswarm import Cluster, ObjectHandle

IDLE_S = 3.0


@dataclass(frozen=True)
class Item:
    number: int


async def reconcile(item: ObjectHandle[Item], cluster: Cluster) -> dict[str, int]:
    return {"number": item.spec.number}


async def idle_cpu() -> float:
    """Return the share of a core that this process uses while nothing changes."""
    before = time.process_time()
    await asyncio.sleep(IDLE_S)
    return (time.process_time() - before) / IDLE_S


async def settle(state_dir: str, objects: int) -> list[Row]:
    workload = f"1 manager on disk, asyncio, {objects} objects"
    async with Cluster.init(state_dir=state_dir) as cluster:
        empty = await idle_cpu()
        async with cluster.transaction() as tx:
            items = tx.objects(Item)
            for number in range(objects):
                items.create(f"item-{number}", Item(number))
        start, cpu = time.perf_counter(), time.process_time()
        async with cluster.controller(Item, reconcile):
            settled = set()
            async for item in cluster.objects(Item).watch():
                if item.observed_generation == item.generation:
                    settled.add(item.id)
                if len(settled) == objects:
                    break
            wall, cpu = time.perf_counter() - start, time.process_time() - cpu
            idle = await idle_cpu()
    return [
        row("start to all settled", wall, "s", workload),
        row("CPU time until then", cpu, "s", workload),
        row("idle CPU with the controller", 100 * idle, "%", workload),
        row("idle CPU of an empty node", 100 * empty, "%", workload),
    ]


def measure(objects: int = 10_000) -> list[Row]:
    """Measure one start of the controller."""
    with tempfile.TemporaryDirectory() as state_dir:
        return asyncio.run(settle(state_dir, objects))


if __name__ == "__main__":
    harness.main(measure)
