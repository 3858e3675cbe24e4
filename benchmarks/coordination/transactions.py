"""Transactions under contention, and the cost of checking a list.

Three managers are processes with state directories and mutual TLS. Their callers all increment one
counter with ``modify``. A commit request that ends in a conflict is wasted, so the aim is one for
each success. The list has ten objects of a kind that has a thousand, or a hundred times as many.
"""

from __future__ import annotations

import asyncio
import json
import sys
import tempfile
import time
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

import harness
from coordination.locks import node
from harness import Row, row
from harness.processes import Child, answer
from pyswarm import CallableExecutor, Cluster, ClusterTransaction
from pyswarm._api.sdk.data.transactions import TransactionRequests


@dataclass
class Count:
    n: int = 0


async def increment(cluster: Cluster, callers: int, seconds: float) -> tuple[int, int, float]:
    """Return the successes, the commit requests, and the longest call."""
    commit, commits, times = TransactionRequests._commit, [], []
    TransactionRequests._commit = lambda *args: commits.append(1) or commit(*args)
    until = time.monotonic() + seconds

    async def call() -> None:
        while (began := time.monotonic()) < until:
            await cluster.objects(Count).modify("n", lambda old: Count(old.n + 1), default=Count())
            times.append(time.monotonic() - began)

    await asyncio.gather(*(call() for _ in range(callers)))
    return len(times), len(commits), max(times)


def replica(state_dir: str, *join: str) -> None:
    async def run() -> None:
        async with node(state_dir, *join) as cluster:
            answer([cluster.addr, await cluster.join_token("manager")])
            question = json.loads(await asyncio.to_thread(sys.stdin.readline))
            counting = asyncio.create_task(increment(cluster, *question))
            answer("started")
            answer(await counting)
            await asyncio.to_thread(sys.stdin.readline)

    asyncio.run(run())


async def list_seconds(objects: int) -> float:
    async def add_up(tx: ClusterTransaction) -> None:
        counts = tx.objects(Count)
        counts.create(f"sum-{time.time_ns()}", Count(len(await counts.list(prefix="00001"))))

    async with Cluster.init(executor=CallableExecutor({})) as cluster:
        for first in range(0, objects, 1000):
            async with cluster.transaction() as tx:
                for number in range(first, first + 1000):
                    tx.objects(Count).create(f"{number:06}", Count())
        await cluster.transact(add_up)  # this builds an index
        began = time.process_time()
        for _ in range(200):
            await cluster.transact(add_up)
        return time.process_time() - began


def measure(callers: int = 16, seconds: float = 8.0) -> list[Row]:
    """Let ``callers`` contend for ``seconds``."""
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        children: list[Child] = []
        join: Any = ()
        for name in "abc":
            children.append(stack.enter_context(Child(replica, f"{directory}/{name}", *join)))
            said = children[-1].read()
            join = join or said
        for index, child in enumerate(children):
            child.ask([len(range(index, callers, 3)), seconds])
        successes, commits, longest = zip(*(child.read() for child in children), strict=True)
    workload = f"{callers} callers in three processes"
    small, large = (asyncio.run(list_seconds(objects)) for objects in (1000, 100_000))
    return [
        row("commit requests for each success", sum(commits) / sum(successes), "", workload),
        row("successes", sum(successes) / seconds, "/s", workload),
        row(
            "share of the process with the fewest",
            100 * min(successes) / sum(successes),
            "%",
            workload,
        ),
        row("longest call", max(longest), "s", workload),
        row("CPU time with a list, 100,000 / 1,000 objects", large / small, "x", "10 listed"),
    ]


if __name__ == "__main__":
    harness.main(measure)
