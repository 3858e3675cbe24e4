"""What a large state costs: a health check, a garbage collection, and memory at the quota.

``health`` probes a node under asyncio with 500 and 5,000 running services, ten times as many
objects and a fifth as many locks, and changes one service before each probe. ``collector`` stores
10,000 and 100,000 objects in a node with ``own_process=True``. ``quota`` creates objects of 1 MB or
200 bytes on a manager with a disk until it is refused, and then rewrites up to 2,000 of them.
``burst`` writes 128 objects of 1 MiB three times, removes them, and waits for 15 seconds. Both
run beside the last release. Times are CPU time.
"""

from __future__ import annotations

import asyncio
import gc
import resource
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from itertools import count, product
from pathlib import Path

import harness
from harness import Row, row
from harness.pauses import Collections
from harness.processes import in_new_process
from harness.releases import LAST_RELEASE, Figures, beside
from pyswarm import CallableExecutor, Cluster, InvalidArgument, ResourceExhausted, TaskContext

MIB = 2**20
BATCH = 250  # the steps of one transaction
PROBES = 21

collections: list[Collections] = []  # in the node's own process


@dataclass(frozen=True)
class Tenant:
    text: str


async def serve(task: TaskContext) -> None:
    await asyncio.Event().wait()


async def store(cluster: Cluster, numbers: range, text: str = "x" * 200) -> None:
    async with cluster.transaction() as tx:
        for number in numbers:
            tx.objects(Tenant).create(f"tenant-{number}", Tenant(text), labels={"n": str(number)})


async def store_all(cluster: Cluster, start: int, end: int) -> None:
    for first in range(start, end, BATCH):
        await store(cluster, range(first, first + BATCH))


async def probe(services: int) -> list[float]:
    """Return the median time of a health check in the caller's thread, and in all threads."""
    gc.disable()
    executor = CallableExecutor({"web": serve})
    async with Cluster.init(executor=executor) as cluster, AsyncExitStack() as locks:
        for first in range(0, services, BATCH):
            async with cluster.transaction() as tx:
                for number in range(first, first + BATCH):
                    tx.services.create(f"web-{number}", image="web")
        await store_all(cluster, 0, 10 * services)
        for number in range(services // 5):
            await locks.enter_async_context(cluster.lock(f"lock-{number}", ttl=3600))
        while len(await cluster.tasks.running()) < services:  # noqa: ASYNC110
            await asyncio.sleep(1)
        callers, totals = [], []
        for number in range(PROBES):
            await (await cluster.services.get("web-0")).update(labels={"probe": str(number)})
            await asyncio.sleep(0.05)
            caller, total = time.thread_time(), time.process_time()
            assert (await cluster.health()).is_healthy
            callers.append(time.thread_time() - caller)
            totals.append(time.process_time() - total)
        return [statistics.median(callers), statistics.median(totals)]


def report_pause(spec: object, request: object) -> None:
    """Refuse each service with the longest collection since the first one. As an admission
    function, this runs in the node's process."""
    if not collections:
        collections.append(Collections().__enter__())
    raise InvalidArgument("the longest pause", details={"seconds": collections[0].longest_s})


async def longest_pause(objects: int) -> float:
    async with Cluster.init(own_process=True, admission=[report_pause]) as cluster:
        for stored in 0, objects:
            await store_all(cluster, 0, stored)
            try:
                await cluster.services.create("report", image="host")
            except InvalidArgument as report:
                seconds = float(report.details["seconds"])
        return seconds


async def peak_memory(object_bytes: int, quota_mib: int) -> Figures:
    batch = BATCH if object_bytes < 10_000 else 1
    with tempfile.TemporaryDirectory() as directory:
        async with Cluster.init(state_dir=directory, executor=CallableExecutor()) as cluster:
            await cluster.update(state_quota=quota_mib * MIB)
            with suppress(ResourceExhausted):
                for stored in count(0, batch):
                    await store(cluster, range(stored, stored + batch), "x" * object_bytes)
            for number in range(min(stored, 2000)):
                await cluster.objects(Tenant).apply(f"tenant-{number}", Tenant("y" * object_bytes))
    peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss / 1024
    return {"peak memory / quota": peak_mib / quota_mib}


def resident_mib() -> float:
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * resource.getpagesize() / MIB


async def kept_memory() -> Figures:
    with tempfile.TemporaryDirectory() as directory:
        async with Cluster.init(state_dir=directory, executor=CallableExecutor()) as cluster:
            tenants, before = cluster.objects(Tenant), resident_mib()
            for letter, number in product("xyz", range(128)):
                await tenants.apply(f"tenant-{number}", Tenant(letter * (MIB - 1024)))
            await tenants.remove_all(prefix="tenant-")
            await asyncio.sleep(15)
            return {"memory that stays after a burst": resident_mib() - before}


def under_asyncio(name: str, *args: int) -> object:
    return asyncio.run(globals()[name](*args))


def compared(what: str, sizes: str, usual: float, large: float) -> Iterator[Row]:
    yield row(f"{what}, usual size", 1000 * usual, "ms", sizes)
    yield row(f"{what}, ten times", 1000 * large, "ms", sizes)
    yield row(f"{what}, ratio", large / usual, "x", sizes)


def beside_release(version: str, unit: str, work: str, name: str, *args: int) -> Iterator[Row]:
    here, there = beside(version, under_asyncio, name, *args)
    for what, value in here.items():
        yield row(what, value, unit, work, other=there[what], ratio=value / there[what])


def measure(
    parts: tuple[str, ...] = ("health", "collector", "quota", "burst"),
    quota_mib: int = 512,
    against: str = LAST_RELEASE,
) -> Iterator[Row]:
    if "health" in parts:
        usual, large = (in_new_process(under_asyncio, "probe", size) for size in (500, 5000))
        for what, *times in zip(("the caller's loop", "both loops"), usual, large, strict=True):
            yield from compared(f"health() on {what}", "500 and 5,000 services", *times)
    if "collector" in parts:
        times = [in_new_process(under_asyncio, "longest_pause", size) for size in (10_000, 100_000)]
        yield from compared("longest collection", "10,000 and 100,000 objects", *times)
    for size in (1_000_000, 200) if "quota" in parts else ():
        work = f"a quota of {quota_mib} MiB, filled with objects of {size:,} bytes"
        yield from beside_release(against, "x", work, "peak_memory", size, quota_mib)
    if "burst" in parts:
        yield from beside_release(against, "MiB", "128 MiB, rewritten and removed", "kept_memory")


if __name__ == "__main__":
    harness.main(measure)
