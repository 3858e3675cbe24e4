"""The cost of many objects with a ``ttl``: while they wait, and when all expire at once.

One manager with a state directory runs under asyncio. The same objects are first permanent, then
get a long ``ttl``, and finally one that ends for all of them at about the same moment.
"""

from __future__ import annotations

import asyncio
import statistics
import tempfile
import time
from collections.abc import Callable

import harness
from coordination.held_objects import Member, cpu_share
from harness import Row, row
from pyswarm import Cluster

BATCH = 1000


async def set_ttl(cluster: Cluster, ttl: Callable[[], float]) -> None:
    after = ""
    while page := await cluster.objects(Member).list(limit=BATCH, after=after):
        async with cluster.transaction() as tx:
            for member in page:
                tx.objects(Member).update(member, ttl=ttl())
        after = page[-1].name


async def idle_cost(cluster: Cluster, seconds: float) -> tuple[float, int]:
    """Return the share of a core and the number of log entries, once snapshots are written."""
    await asyncio.sleep(seconds)
    before = (await cluster.status()).version
    return await cpu_share(seconds), (await cluster.status()).version - before


async def expire(state_dir: str, objects: int, seconds: float) -> list[Row]:
    workload = f"1 manager on disk, asyncio, {objects} objects"
    async with Cluster.init(state_dir=state_dir) as cluster:
        members = cluster.objects(Member)
        for first in range(0, objects, BATCH):
            async with cluster.transaction() as tx:
                for number in range(first, min(first + BATCH, objects)):
                    tx.objects(Member).create(f"member-{number}", Member(number))
        permanent, _ = await idle_cost(cluster, seconds)
        began = time.monotonic()
        await set_ttl(cluster, lambda: 3600.0)
        writing = time.monotonic() - began
        expiring, entries = await idle_cost(cluster, seconds)

        due = time.monotonic() + 1.5 * writing
        await set_ttl(cluster, lambda: max(due - time.monotonic(), 0.001))
        await asyncio.sleep(due - time.monotonic())
        waits, started = [0.0], time.process_time()
        while await members.list(limit=1):
            began = time.process_time()
            await cluster.objects(Member, kind="Other").apply("renewed", Member(0), ttl=60)
            waits.append(time.process_time() - began)
        each = (time.process_time() - started) / objects
    return [
        row("idle CPU with permanent objects", 100 * permanent, "%", workload),
        row("idle CPU with expiring objects", 100 * expiring, "%", workload, log_entries=entries),
        row("expiring / permanent", expiring / permanent, "x", workload),
        row("CPU time of an expiry, when all are due", 1e6 * each, "µs", workload),
        row("CPU time during a renewal, median", 1000 * statistics.median(waits), "ms", workload),
        row("CPU time during a renewal, longest", 1000 * max(waits), "ms", workload),
    ]


def measure(objects: int = 100_000, seconds: float = 10.0) -> list[Row]:
    """Measure the idle manager for ``seconds`` with each kind of object."""
    with tempfile.TemporaryDirectory() as state_dir:
        return asyncio.run(expire(state_dir, objects, seconds))


if __name__ == "__main__":
    harness.main(measure)
