"""An adaptive Dask cluster: the scheduler runs in this process, and the workers are one service.

    pip install distributed && python examples/dask_cluster.py

The service belongs to a lease, so the swarm removes it even if this process is killed. The nodes
need ``distributed``, and get this file through ``code=``. To use an existing swarm, pass
``Cluster.connect(…)`` to ``dask_cluster``, and an address of this host that its nodes can reach.
Dask runs the code of anyone who connects to it, so by default everything listens on loopback.
"""

import asyncio
import logging
import time
import uuid
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from types import ModuleType
from typing import Any

import distributed.deploy.cluster
from distributed import Adaptive, Client, Scheduler, Worker, rpc

from pyswarm import Cluster, ServiceHandle, TaskContext, TaskState

NO_DASHBOARD: dict[str, Any] = {"dashboard": False, "dashboard_address": "127.0.0.1:0"}


async def run_worker(task: TaskContext) -> None:
    """Run in each task. The worker has the task's id as its name."""
    async with Worker(task.args[0], name=task.id, nthreads=1, **NO_DASHBOARD) as worker:
        await worker.finished()


class ServiceCluster(distributed.deploy.cluster.Cluster):
    """Lets Dask scale a service, and choose the workers that go."""

    def __init__(self, scheduler: Scheduler, service: ServiceHandle) -> None:
        super().__init__(asynchronous=True, name=service.name)
        self.scheduler_comm, self.service = rpc(scheduler.address), service
        self.scheduler = scheduler
        self.workers: set[str] = set()

    async def refresh(self) -> None:
        """Read the workers that run or are about to. The swarm replaces those that fail."""
        tasks = await self.service.tasks()
        self.workers = {task.id for task in tasks if task.desired_state <= TaskState.RUNNING}

    async def scale(self, n: int) -> None:  # type: ignore[override]  # Dask awaits it if needed
        """Add workers, or retire those with the least data. A worker stays if no other can take
        its results, so release all futures before you scale to zero."""
        await self.refresh()
        if n >= len(self.workers):
            await self.service.scale(n)
            return
        sizes = {worker.name: worker.nbytes for worker in self.scheduler.workers.values()}
        surplus = sorted(self.workers, key=lambda name: sizes.get(name, -1), reverse=True)[n:]
        await self.scheduler.retire_workers(names=surplus, close_workers=True)
        await self.scale_down(surplus)

    async def scale_down(self, workers: list[str]) -> None:
        # A worker that is still connected could not hand over its results. The replicas of the
        # others go even if the swarm has restarted them meanwhile.
        connected = {worker.name for worker in self.scheduler.workers.values()}
        retired = self.workers.intersection(workers).difference(connected)
        if retired:
            await self.service.scale(len(self.workers) - len(retired), remove=sorted(retired))

    def adapt(self, **options: object) -> Adaptive:  # type: ignore[override]
        return super().adapt(RefreshingAdaptive, **options)


class RefreshingAdaptive(Adaptive):
    async def target(self) -> int:
        assert isinstance(self.cluster, ServiceCluster)
        await self.cluster.refresh()
        return await super().target()


@asynccontextmanager
async def dask_cluster(
    swarm: Cluster, *, host: str = "127.0.0.1", code: Sequence[ModuleType | str] = ()
) -> AsyncIterator[ServiceCluster]:
    """Run a Dask cluster without workers, whose future workers can import ``code``."""
    name = f"dask-{uuid.uuid4().hex[:8]}"
    async with swarm.lock(name) as lease, Scheduler(host=host, port=0, **NO_DASHBOARD) as scheduler:
        service = await swarm.services.create(
            name,
            function="dask_cluster:run_worker",
            args=[scheduler.address],
            code=[__file__, *code],
            replicas=0,
            owner=lease,
        )
        async with ServiceCluster(scheduler, service) as cluster:
            await cluster._start()  # Dask leaves this call to its subclasses
            yield cluster
        await service.remove(wait=True)


def square(number: int) -> int:
    time.sleep(0.1)
    return number * number


async def main() -> None:
    async with Cluster.init() as swarm, dask_cluster(swarm) as cluster:
        cluster.adapt(minimum=0, maximum=3, interval="500ms", target_duration="1s")
        async with Client(cluster, asynchronous=True) as client:
            total = await client.submit(sum, client.map(square, range(60)))
            print(f"the sum of the squares is {total}")
        while cluster.workers:  # noqa: ASYNC110 - only to show the scale-down
            await asyncio.sleep(0.1)
        print("scaled to 0 workers")


if __name__ == "__main__":
    logging.getLogger("distributed").setLevel(logging.ERROR)
    asyncio.run(main())
