"""The CPU use of a leader while one process holds many objects.

One manager with a state directory runs under asyncio, and the same process holds the objects with
the default ``ttl``. The figures therefore include both the holder's and the leader's work.
"""

from __future__ import annotations

import asyncio
import tempfile
import time
from contextlib import AsyncExitStack
from dataclasses import dataclass

import harness
from harness import Row, row
from pyswarm import Cluster


@dataclass(frozen=True)
class Member:
    number: int


async def cpu_share(seconds: float) -> float:
    """Return the share of a core that this process uses during the next ``seconds``."""
    before = time.process_time()
    await asyncio.sleep(seconds)
    return (time.process_time() - before) / seconds


async def hold(state_dir: str, objects: int, seconds: float) -> list[Row]:
    workload = f"1 manager on disk, asyncio, {objects} objects"
    async with Cluster.init(state_dir=state_dir) as cluster, AsyncExitStack() as blocks:
        empty = await cpu_share(seconds)
        members, start = cluster.objects(Member), time.perf_counter()
        for number in range(objects):
            await blocks.enter_async_context(members.hold(f"member-{number}", Member(number)))
        entry = (time.perf_counter() - start) / objects
        holding = await cpu_share(seconds)
    return [
        row("time to enter one block", 1000 * entry, "ms", workload),
        row("CPU while holding", 100 * holding, "%", workload),
        row("CPU of an empty node", 100 * empty, "%", workload),
        row("holding / empty", holding / empty, "x", workload),
    ]


def measure(objects: int = 1000, seconds: float = 10.0) -> list[Row]:
    """Measure the process before and while it holds the objects."""
    with tempfile.TemporaryDirectory() as state_dir:
        return asyncio.run(hold(state_dir, objects, seconds))


if __name__ == "__main__":
    harness.main(measure)
