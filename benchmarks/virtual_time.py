"""Speed of a LocalSwarm in virtual time, as virtual seconds for each second of CPU time.

Three managers and two workers run a service of five function tasks, each of which ends after a
minute and is restarted. The swarm runs once without faults, and once for each seed with them.
"""

from __future__ import annotations

import statistics
import time

import harness
import trio
from harness import Row, row

from pyswarm import TaskContext
from pyswarm.testing import LocalSwarm


async def work(task: TaskContext) -> None:
    await trio.sleep(60)


async def speed(seconds: float, seed: int, faults: bool) -> float:
    """Return virtual time divided by CPU time."""
    async with LocalSwarm(3, 2, images={"work": work}, virtual_time=True, seed=seed) as swarm:
        await swarm.managers[0].services.create("work", image="work", replicas=5)
        virtual, cpu = trio.current_time(), time.process_time()
        await swarm.advance(seconds, faults=faults)
        return (trio.current_time() - virtual) / (time.process_time() - cpu)


def measure(seconds: float = 600, seeds: int = 5) -> list[Row]:
    """Measure a swarm without faults, then the median over the seeds with faults."""
    faulty = [trio.run(speed, seconds, seed, True) for seed in range(seeds)]
    return [
        row("speed", trio.run(speed, seconds, 0, False), "x real time", "no faults"),
        row("speed", statistics.median(faulty), "x real time", "faults", slowest=min(faulty)),
    ]


if __name__ == "__main__":
    harness.main(measure)
