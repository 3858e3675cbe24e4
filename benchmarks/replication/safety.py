"""The time until a spare holds a crashed voter's vote, and the cost of comparing states.

Replicas of ``Cluster.form`` run as processes on loopback, three voters and two spares. Each round
kills a voter, in turn the leader and a follower, and waits until a spare reads that it has three
voters without the killed one. From then on, the swarm survives the next crash.

The comparison's cost is the CPU time of one digest, as a share of the time between two comparisons.
Each manager pays it whether or not there are writes. The states consist of small custom objects.
"""

from __future__ import annotations

import os
import signal
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack
from dataclasses import dataclass

import trio

import harness
from harness import Row, row
from pyswarm import CallableExecutor, Cluster
from pyswarm._core.node.members.divergence import PAUSE_MIN_CHECKS, OwnDigest
from replication.replicas import VOTERS, Swarm

BATCH = 100


@dataclass
class Setting:
    value: str


def replace_votes(rounds: int) -> dict[str, list[float]]:
    """Return the seconds of each round, by the role of the killed voter."""
    took: dict[str, list[float]] = {"leader": [], "voter": []}
    with ExitStack() as stack:
        swarm = Swarm(stack, VOTERS + 2 + 2 * rounds)
        for _ in range(VOTERS + 1):
            swarm.start()
        for role in [*took] * rounds:
            swarm.start()
            roles = swarm.by_role()
            victim, witness = roles[role], roles["spare"]
            node_id = victim.ask(["voters", None])["own"]
            swarm.replicas.remove(victim)
            began = time.perf_counter()
            os.kill(victim.pid, signal.SIGKILL)
            while node_id in (ids := witness.ask(["voters", None])["all"]) or len(ids) < VOTERS:
                time.sleep(0.02)
            took[role].append(time.perf_counter() - began)
    return took


async def digest_share(objects: int) -> float:
    """Return the share of a core that comparing a state of this size takes."""
    async with Cluster.init(executor=CallableExecutor()) as cluster:
        settings = cluster.objects(Setting)
        for first in range(0, objects, BATCH):
            async with trio.open_nursery() as nursery:
                for number in range(first, first + BATCH):
                    nursery.start_soon(settings.create, f"s{number}", Setting("x" * 100))
        store = cluster._backend.store
        digest, began = OwnDigest((1, 1), store.version), time.process_time()
        while digest.is_pending:
            digest.work(store)
        return (time.process_time() - began) / (PAUSE_MIN_CHECKS + digest.slices)


def measure(rounds: int = 10, objects: int = 10_000) -> Iterator[Row]:
    for role, took in replace_votes(rounds).items():
        work = f"longest of {rounds}, median {statistics.median(took):.1f} s"
        yield row(f"a spare has the vote of a killed {role}", max(took), "s", work)
    for size in (objects, 10 * objects):
        yield row("comparing states", 100 * trio.run(digest_share, size), "%", f"{size} objects")


if __name__ == "__main__":
    harness.main(measure)
