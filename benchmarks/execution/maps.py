"""How the cost of a map grows with its items, and what its stream and a retry take.

One manager runs a function for each item in virtual time, four at a time, so the figures are the
CPU time of pyswarm itself. A reader streams the results as they arrive. In a second map every item
fails, and is then retried.
"""

from __future__ import annotations

import gc
import time
from collections import Counter

import trio

import harness
from harness import Row, row
from pyswarm import CallableExecutor
from pyswarm._api.sdk.workloads.completions import Completions
from pyswarm.testing import LocalSwarm

FUNCTION = "work:item"


async def work(seconds: float) -> float:
    await trio.sleep(seconds)  # a negative time fails
    return seconds


def swarm() -> LocalSwarm:
    functions = {FUNCTION: work}
    return LocalSwarm(
        1, 0, virtual_time=True, executor=lambda _: CallableExecutor(functions, cpus=4)
    )


async def stream(items: int) -> float:
    async with swarm() as running:
        cluster = await running.leader()
        gc.collect()
        began = time.process_time()
        job = await cluster.map("m", FUNCTION, [1 + n % 7 / 8 for n in range(items)])
        assert len({index async for index, _ in job.as_completed()}) == items
        return time.process_time() - began


async def largest_retry(items: int) -> int:
    """Return the most tasks that one commit of a retry creates."""
    async with swarm() as running:
        job = await (await running.leader()).map("m", FUNCTION, [-1] * items)
        assert len([index async for index, _ in job.as_completed()]) == items
        await job.retry_failed()
        return max(Counter(task.created_at for task in await job.tasks()).values())


def measure(items: int = 400) -> list[Row]:
    """Measure maps of ``items`` and of ten times as many."""
    decode, reads = Completions._decode, []
    Completions._decode = lambda *args: reads.append(1) or decode(*args)
    trio.run(stream, 20)  # for the imports
    reads.clear()
    small, large = trio.run(stream, items), trio.run(stream, 10 * items)
    read, workload = len(reads) / (11 * items), f"{10 * items} items"
    return [
        row("CPU time of an item", 100 * large / items, "ms", workload),
        row("CPU time, divided by that of a tenth of the items", large / small, "x", workload),
        row("reads of each result", read, "", workload),
        row(
            "indexes in one commit of a retry",
            trio.run(largest_retry, 2 * items),
            "",
            f"{2 * items} items",
        ),
    ]


if __name__ == "__main__":
    harness.main(measure)
