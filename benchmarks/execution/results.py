"""What a job's results cost the calls that do not ask for them.

One manager runs two jobs of the same size, of which one keeps 16 MiB of results. A client of
``Cluster.connect`` in the same process reads both in turn, so each figure is the CPU time of both
sides: the median of the job with results, divided by that of the other. For sessions, a worker that
has run one of the jobs is cut off until its session ends, in virtual time.
"""

from __future__ import annotations

import gc
import logging
import statistics
import tempfile
import time
from collections.abc import Awaitable, Callable
from typing import Any

import trio

import harness
from harness import Row, row
from harness.processes import free_ports
from pyswarm import CallableExecutor, Cluster, ServiceHandle, TaskContext, new_secret
from pyswarm.testing import LocalSwarm

TOTAL_BYTES = 16 * 2**20
CALLS: dict[str, Callable[[ServiceHandle], Awaitable[object]]] = {
    "wait_converged()": lambda job: job.wait_converged(),
    "outcome()": lambda job: job.outcome(),
    "tasks()": lambda job: job.tasks(),
}


async def work(task: TaskContext) -> bytes:
    return bytes(int(task.env["BYTES"]))


async def run_job(cluster: Cluster, replicas: int, has_results: bool, **options: Any) -> str:
    size = TOTAL_BYTES // replicas
    job = await cluster.services.create(
        image="work",
        mode="replicated-job",
        replicas=replicas,
        env={"BYTES": size},
        result_limit=size if has_results else None,
        **options,
    )
    await job.wait_converged()
    return job.name


async def cpu_time(call: Awaitable[object]) -> float:
    gc.collect()  # a full collection would otherwise tend to hit the same one of the two jobs
    began = time.process_time()
    await call
    return time.process_time() - began


async def reads(state_dir: str, replicas: int, rounds: int) -> list[Row]:
    secret, workload = new_secret(), f"{replicas} tasks, Cluster.connect"
    executor, address = CallableExecutor({"work": work}), f"127.0.0.1:{free_ports(1)[0]}"
    forming = Cluster.form(
        state_dir,
        peers=[address],
        listen_addr=address,
        managers=1,
        secret=secret,
        executor=executor,
    )
    async with forming as cluster, Cluster.connect(f"pyswarm://{address}", secret=secret) as client:
        names = [await run_job(cluster, replicas, has_results) for has_results in (False, True)]
        jobs, rows = [await client.services.get(name) for name in names], []
        for name, call in CALLS.items():
            times = [[await cpu_time(call(job)) for job in jobs] for _ in range(rounds)]
            plain, with_results = map(statistics.median, zip(*times, strict=True))
            rows.append(row(f"{name}, with / without results", with_results / plain, "x", workload))
        return [*rows, row("results()", 1000 * await cpu_time(jobs[1].results()), "ms", workload)]


async def session(replicas: int, has_results: bool, rounds: int) -> float:
    async with LocalSwarm(1, 1, images={"work": work}, virtual_time=True) as swarm:
        await run_job(swarm["node-1"], replicas, has_results, constraints=["node.role==worker"])
        times = []
        for _ in range(rounds):
            swarm.network.isolate("node-2")
            await swarm.advance(40)
            swarm.network.heal()
            times.append(await cpu_time(swarm.advance(15)))
        return statistics.median(times)


def measure(replicas: int = 256, rounds: int = 15) -> list[Row]:
    """Measure jobs of ``replicas`` tasks, of which there must be at least 256."""
    logging.disable(logging.ERROR)  # the lost sessions are intended
    with tempfile.TemporaryDirectory() as state_dir:
        rows = trio.run(reads, state_dir, replicas, rounds)
    plain, with_results = (trio.run(session, replicas, kept, 3) for kept in (False, True))
    ratio = with_results / plain
    return [*rows, row("a new session, with / without results", ratio, "x", f"{replicas} tasks")]


if __name__ == "__main__":
    harness.main(measure)
