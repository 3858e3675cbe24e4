"""Run a Dask scheduler and its workers as services, and scale the workers from Dask's backlog.

    pip install distributed && python examples/dask_cluster.py

One worker is killed during the computation: the swarm replaces it, and Dask repeats its work.
Dask runs the code of anyone who connects to it, so everything here listens on loopback only.
"""

import asyncio
import math
import os
import signal
import time

from distributed import Client, Scheduler, Worker, as_completed

from pyswarm import Cluster, Converged, Load, ServiceHandle, TaskContext

LOOPBACK = {"host": "127.0.0.1", "dashboard": False, "dashboard_address": "127.0.0.1:0"}
INPUTS = range(60)
BACKLOG_PER_WORKER = 10


async def run_scheduler(task: TaskContext) -> None:
    async with Scheduler(port=int(task.env["PYSWARM_PORT_8786_TCP"]), **LOOPBACK) as scheduler:
        await scheduler.finished()


async def run_worker(task: TaskContext) -> None:
    async with Worker(task.args[0], name=task.id, nthreads=1, **LOOPBACK) as worker:
        await worker.finished()


def square(number: int) -> int:
    time.sleep(0.1)
    return number * number


def backlog(dask_scheduler: Scheduler) -> int:
    """Count the Dask tasks that wait or run. Dask calls this in the scheduler's process."""
    pending = ("queued", "no-worker", "processing")
    return sum(task.state in pending for task in dask_scheduler.tasks.values())


async def start_scheduler(cluster: Cluster) -> str:
    """Start the scheduler, and return its address once it accepts connections."""
    service = await cluster.services.create(
        "scheduler", function="dask_cluster:run_scheduler", ports=["8786@host"], ready="tcp:8786"
    )
    outcome = await service.wait_converged(timeout=120)
    if not isinstance(outcome, Converged):
        raise RuntimeError(outcome.reason)
    host, port = await cluster.address(outcome.tasks[0], 8786)
    return f"tcp://{host}:{port}"


async def compute(client: Client, workers: ServiceHandle) -> int:
    """Sum the squares, and kill a worker as soon as it has delivered the first one."""
    futures = client.map(square, INPUTS)
    first = await anext(as_completed(futures))
    ((address,),) = (await client.who_has([first])).values()
    task_id = (await client.scheduler.identity())["workers"][address]["name"]
    running = await workers.running()
    (victim,) = (task for task in running if task.id == task_id)
    os.kill(victim.pid, signal.SIGKILL)
    print(f"scaled to {len(running)} workers, and killed one")
    return await client.submit(sum, futures)


async def main() -> None:
    async with Cluster.init() as cluster:
        address = await start_scheduler(cluster)
        workers = await cluster.services.create(
            "worker",
            function="dask_cluster:run_worker",
            args=[address],
            replicas=0,
            restart_delay=1,
        )
        async with Client(address, asynchronous=True) as client:

            async def by_backlog(load: Load) -> tuple[int, str]:
                pending = await client.run_on_scheduler(backlog)
                wanted = math.ceil(pending / BACKLOG_PER_WORKER)
                # Workers hold intermediate results, so keep them all until the work is done.
                return max(wanted, load.replicas) if pending else 0, f"{pending} tasks are pending"

            async with cluster.autoscale(workers, by_backlog, min=0, max=3, every=0.5, cooldown=2):
                print(f"the sum of the squares is {await compute(client, workers)}")
                while await workers.running():  # noqa: ASYNC110 - only to show the scale-down
                    await asyncio.sleep(0.1)
                print("scaled to 0 workers")


if __name__ == "__main__":
    asyncio.run(main())
