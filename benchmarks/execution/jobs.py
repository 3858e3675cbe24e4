"""The cost of ``cluster.run`` and ``cluster.call``, compared with ``subprocess.run``.

One node, with its state in memory, runs the program ``true``: ``--count`` times one after the
other, and as often with 20 callers at once. CPU time includes the node, the supervisors and the
program.

Then it calls ``math.sqrt`` a tenth as often, compared with starting ``python -c pass``.
"""

from __future__ import annotations

import math
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable

import psutil
import trio

import harness
from harness import Row, row
from pyswarm import Cluster

COMMAND = ["true"]
CALLERS = 20


def children_seconds() -> float:
    """Return the CPU time of all processes below this one, including those that have ended."""
    own = psutil.Process()
    ended = own.cpu_times()
    living = sum(sum(child.cpu_times()[:4]) for child in own.children(recursive=True))
    return ended.children_user + ended.children_system + living


async def cost(work: Callable[[], Awaitable[None]], count: int) -> tuple[float, float, float]:
    """Return the milliseconds of one job: elapsed, CPU in this process, and CPU below it."""
    clocks = (time.perf_counter, time.process_time, children_seconds)
    before = [clock() for clock in clocks]
    await work()
    elapsed, own, below = ((f() - at) / count * 1e3 for f, at in zip(clocks, before, strict=True))
    return elapsed, own, below


async def measure(count: int = 400) -> list[Row]:
    each, calls = max(count // CALLERS, 1), max(count // 10, 1)

    async def plain(command: list[str] = COMMAND, times: int = count) -> None:
        for _ in range(times):
            subprocess.run(command, check=True)  # noqa: ASYNC221 - the baseline

    async def serial(times: int = count) -> None:
        for _ in range(times):
            assert (await cluster.run(COMMAND)).exit_code == 0

    async def parallel() -> None:
        async with trio.open_nursery() as nursery:
            for _ in range(CALLERS):
                nursery.start_soon(serial, each)

    async def call(times: int = calls) -> None:
        for _ in range(times):
            assert await cluster.call(math.sqrt, 4.0) == 2.0

    base, *base_cpu = await cost(plain, count)
    python, *python_cpu = await cost(lambda: plain([sys.executable, "-c", "pass"], calls), calls)
    async with Cluster.init() as cluster:
        await serial(10)
        elapsed, own, below = await cost(serial, count)
        shared, *shared_cpu = await cost(parallel, each * CALLERS)
        await call(1)
        called, *called_cpu = await cost(call, calls)
    one, many = "one after the other", f"{CALLERS} at once"
    return [
        row("subprocess.run", base, "ms", one),
        row("cluster.run", elapsed, "ms", one),
        row("cluster.run / subprocess.run", elapsed / base, "×", one),
        row("the same in CPU time", (own + below) / sum(base_cpu), "×", one),
        row("CPU time of a job in the node", own, "ms", one),
        row("CPU time of its supervisor and program", below, "ms", one),
        row("jobs", 1e3 / shared, "/s", many),
        row("CPU time of a job", sum(shared_cpu), "ms", many),
        row("python -c pass", python, "ms", "a function"),
        row("cluster.call", called, "ms", "a function"),
        row("cluster.call / python -c pass", called / python, "×", "a function"),
        row("the same in CPU time", sum(called_cpu) / sum(python_cpu), "×", "a function"),
    ]


if __name__ == "__main__":
    harness.main(measure)
