"""Speed of a LocalSwarm in virtual time, as virtual seconds for each second of CPU time.

Three managers and two workers run a service of five function tasks, each of which ends after a
minute and is restarted. The swarm runs once without faults, and once for each seed with them,
both under trio and in a VirtualEventLoop. The last rows compare one manager with three.
"""

from __future__ import annotations

import asyncio
import statistics
import time
from collections.abc import Awaitable, Callable
from functools import partial

import trio

import harness
from harness import Row, row
from pyswarm.testing import LocalSwarm, VirtualEventLoop


async def speed(
    sleep: Callable[[float], Awaitable[None]],
    seconds: float,
    seed: int,
    faults: bool,
    managers: int = 3,
    workers: int = 2,
    replicas: int = 5,
) -> float:
    """Return virtual time divided by CPU time."""
    images = {"work": lambda task: sleep(60)}
    async with LocalSwarm(managers, workers, images=images, virtual_time=True, seed=seed) as swarm:
        cluster = swarm.managers[0]
        await cluster.services.create("work", image="work", replicas=replicas)
        virtual, cpu = cluster.now(), time.process_time()
        await swarm.advance(seconds, faults=faults)
        return (swarm.managers[0].now() - virtual) / (time.process_time() - cpu)


def under_trio(seconds: float, seed: int, faults: bool) -> float:
    return trio.run(speed, trio.sleep, seconds, seed, faults)


def under_asyncio(seconds: float, seed: int, faults: bool) -> float:
    with asyncio.Runner(loop_factory=VirtualEventLoop) as runner:
        return runner.run(speed(asyncio.sleep, seconds, seed, faults))


def measure(seconds: float = 600, seeds: int = 5) -> list[Row]:
    """Measure a swarm without faults, then the median over the seeds with faults."""
    rows = []
    for loop, run in ("trio", under_trio), ("asyncio", under_asyncio):
        faulty = [run(seconds, seed, True) for seed in range(seeds)]
        median = statistics.median(faulty)
        rows += [
            row("speed", run(seconds, 0, False), "x real time", f"{loop}, no faults"),
            row("speed", median, "x real time", f"{loop}, faults", slowest=min(faulty)),
        ]
    for workers, replicas in (0, 0), (2, 0), (2, 5):
        run_with = partial(speed, trio.sleep, seconds, 0, False, workers=workers, replicas=replicas)
        one, three = (trio.run(partial(run_with, managers=count)) for count in (1, 3))
        workload = f"trio, no faults, {workers} workers, {replicas} tasks"
        rows.append(row("one manager against three", one / three, "x", workload, one=one))
    return rows


if __name__ == "__main__":
    harness.main(measure)
