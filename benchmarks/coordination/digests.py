"""What the managers' state digests cost a stream of writes.

The writes are those of the ``cluster`` benchmark. Two swarms take turns at 64 writes in flight, and
one of them never compares its managers' states. Comparisons are at least 30 s apart, so
``--seconds`` should be longer than that, and the figures are totals rather than medians. The ratio
of the two swarms is only as exact as the machine is quiet, so the CPU time that the managers spend
on digests is also reported.

That time comes in bursts: a comparison hashes the whole state in slices, and is followed by a pause
of one second for each slice. The share in the long run is therefore that of one slice per second
and manager, whereas the share in the run depends on how much of a burst the run includes.
"""

from __future__ import annotations

import asyncio
import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import count
from statistics import mean
from time import perf_counter, thread_time
from typing import Any

import harness
from coordination import cluster, locks
from harness import Row, row
from harness.processes import answer, cpu_seconds
from pyswarm._core.node.members import divergence
from pyswarm._core.store import Store

DIGEST_INFLIGHT = 64
DIGEST_TURN_S = 0.25


async def manager(has_digests: bool, state_dir: str, *join: str) -> None:
    """Serve writes, and then report the CPU seconds of each slice of a digest."""
    slices: list[float] = []
    work = divergence.OwnDigest.work

    def timed(digest: divergence.OwnDigest, store: Store) -> None:
        began = thread_time()
        work(digest, store)
        slices.append(thread_time() - began)

    divergence.OwnDigest.work = timed
    if not has_digests:
        divergence.FIRST_COMPARISON_CHECKS = sys.maxsize
    async with locks.node(state_dir, *join) as node:
        names = (f"config-{os.getpid()}-{number}" for number in count())
        answer([node.addr, await node.join_token("manager")])
        await cluster.serve({"write": lambda: node.configs.create(next(names), cluster.PAYLOAD)})
        answer(slices)


def asyncio_manager(*args: Any) -> None:
    asyncio.run(manager(*args))


def measure(seconds: float = 45.0) -> Iterator[Row]:
    with ExitStack() as stack:
        swarms = [
            stack.enter_context(cluster.managers(asyncio_manager, has_digests))
            for has_digests in (True, False)
        ]
        cpu_before = sum(cpu_seconds(member.pid) for member in swarms[0])
        writes, took = [0, 0], [0.0, 0.0]
        end, turns = perf_counter() + seconds, count()
        while perf_counter() < end:
            turn = next(turns)
            for which in (turn % 2, 1 - turn % 2):
                job = "write", DIGEST_INFLIGHT, DIGEST_TURN_S
                done, elapsed = swarms[which][turn % 3].ask(job)
                writes[which] += done
                took[which] += elapsed
        cpu_s = sum(cpu_seconds(member.pid) for member in swarms[0]) - cpu_before
        slices = [spent_s for member in swarms[0] for spent_s in member.ask(None)]
    on, off = (done / elapsed for done, elapsed in zip(writes, took, strict=True))
    workload = f"state digests, {DIGEST_INFLIGHT} writes in flight for {seconds:g} s"
    yield row("writes without digests", off, "1/s", workload)
    yield row("writes with digests", on, "1/s", workload, ratio=on / off)
    yield row(
        "digests' share of the CPU time in this run", 100 * sum(slices) / cpu_s, "%", workload
    )
    if slices:
        share = len(swarms[0]) * mean(slices) / (cpu_s / took[0])
        yield row("digests' share of the CPU time in the long run", 100 * share, "%", workload)


if __name__ == "__main__":
    harness.main(measure)
