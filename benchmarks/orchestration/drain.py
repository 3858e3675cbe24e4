"""The cost of one move in a drain with a budget, and how it grows with the service.

One manager and four workers run in virtual time. A service with ``max_unavailable=2`` runs on all
of them, and a caller waits in ``node.maintenance()`` for one worker. The value is the CPU time of
the whole process for each moved task, without garbage collections. The target for ten times the
replicas is at most four times the cost.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from time import process_time

import trio

import harness
from harness import Row, row
from pyswarm import TaskContext
from pyswarm.testing import LocalSwarm

SKIPPED = 4  # the first moves include reading the node's tasks once


async def seconds_per_move(replicas: int, moves: int) -> float:
    starts: list[float] = []
    first, measured = replicas + SKIPPED, trio.CancelScope()

    async def serve(task: TaskContext) -> None:
        starts.append(process_time())
        if len(starts) == first + moves:
            measured.cancel()
        await trio.sleep_forever()

    async with LocalSwarm(1, 4, images={"web": serve}, virtual_time=True) as swarm:
        cluster = await swarm.leader()
        web = await cluster.services.create(
            "web", image="web", replicas=replicas, max_unavailable=2
        )
        await web.wait_converged()
        node = await cluster.nodes.get(swarm.workers[0].node_id)
        with measured:
            async with node.maintenance():
                raise SystemExit(f"The node has fewer than {SKIPPED + moves} tasks to move.")
    return (starts[first + moves - 1] - starts[first - 1]) / moves


def measure(replicas: int = 500, moves: int = 40) -> Iterator[Row]:
    gc.disable()
    costs = []
    for size in (replicas, 10 * replicas):
        costs.append(trio.run(seconds_per_move, size, moves))
        yield row("CPU time of one move", costs[-1] * 1e3, "ms", f"{size} replicas")
    yield row("growth", costs[1] / costs[0], "×", "ten times the replicas")


if __name__ == "__main__":
    harness.main(measure)
