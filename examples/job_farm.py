"""Run commands as jobs, as a CI server does, and report their logs and exit codes.

    python examples/job_farm.py "echo hello" "sh -c 'echo oops; exit 3'"

The jobs run concurrently on a swarm in this process. The same code uses more machines if they join
the swarm (see docs/networks.md). The program exits with 1 if a job failed.
"""

from __future__ import annotations

import shlex
import sys

import trio

from pyswarm import Cluster


async def run(cluster: Cluster, number: int, command: str, codes: dict[str, int]) -> None:
    """Run one job; print its lines as they come, and note its exit code."""
    job = await cluster.services.create(
        f"job-{number}",
        mode="replicated-job",
        image="host",
        command=shlex.split(command),
        restart_condition="none",
    )
    (task,) = await job.tasks()
    async for line in task.logs(follow=True):
        print(f"{job.name} | {line.text}", flush=True)
    await job.wait_converged()
    codes[command] = (await task.refresh()).exit_code
    await job.remove()


async def main(commands: list[str]) -> int:
    codes: dict[str, int] = {}
    async with Cluster.init() as cluster, trio.open_nursery() as nursery:
        for number, command in enumerate(commands, 1):
            nursery.start_soon(run, cluster, number, command, codes)
    for command, code in codes.items():
        print(f"{'failed' if code else 'passed'} ({code}): {command}")
    return int(any(codes.values()))


if __name__ == "__main__":
    sys.exit(trio.run(main, sys.argv[1:] or ["echo hello", "false"]))
