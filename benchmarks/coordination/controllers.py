"""The time until a controller has settled many objects, and its CPU use afterwards.

One manager with a state directory runs under asyncio. The objects exist before the controller
starts, and its reconcile function only returns a status. They are settled when a watch has seen
every status.

``--release`` names a commit in ``tests/released``, such as ``23e83d89a`` for 1.5.0. That release
and the current code then take turns in new processes, and each figure is the median of the rounds.
"""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import tarfile
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from statistics import median

import harness
from harness import Row, row
from harness.processes import command
from pyswarm import Cluster, ObjectHandle

IDLE_S = 3.0
FIGURES = "start to all settled", "CPU time until then"
RELEASES = Path(__file__).parents[2] / "tests" / "released"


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


async def settle(state_dir: str, objects: int, with_idle: bool) -> list[float]:
    async with Cluster.init(state_dir=state_dir) as cluster:
        empty = await idle_cpu() if with_idle else 0.0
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
            return [wall, cpu, await idle_cpu(), empty] if with_idle else [wall, cpu]


def run(objects: int, with_idle: bool = False) -> list[float]:
    with tempfile.TemporaryDirectory() as state_dir:
        return asyncio.run(settle(state_dir, objects, with_idle))


def beside_release(release: str, objects: int, rounds: int, workload: str) -> list[Row]:
    if not (sources := RELEASES / release / "sources.tar.xz").exists():
        raise harness.Unavailable(f"{sources} does not exist")
    with tempfile.TemporaryDirectory() as directory, tarfile.open(sources) as archive:
        archive.extractall(directory, filter="data")
        environments = os.environ, {**os.environ, "PYTHONPATH": directory}
        _, *turns = [  # the first round compiles the modules
            [
                json.loads(subprocess.check_output(command(run, size), env=env))
                for env in environments
            ]
            for size in (1, *[objects] * rounds)
        ]
    rows = []
    for column, what in enumerate(FIGURES):
        ratio = median(now[column] / then[column] for now, then in turns)
        rows.append(
            row(what, median(now[column] for now, _ in turns), "s", workload, times_release=ratio)
        )
    return rows


def measure(objects: int = 10_000, release: str = "", rounds: int = 3) -> list[Row]:
    """Measure one start of the controller, or several beside a release."""
    workload = f"1 manager on disk, asyncio, {objects} objects"
    if release:
        return beside_release(release, objects, rounds, workload)
    *times, idle, empty = run(objects, with_idle=True)
    return [
        *(row(what, seconds, "s", workload) for what, seconds in zip(FIGURES, times, strict=True)),
        row("idle CPU with the controller", 100 * idle, "%", workload),
        row("idle CPU of an empty node", 100 * empty, "%", workload),
    ]


if __name__ == "__main__":
    harness.main(measure)
