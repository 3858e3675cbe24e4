"""A swarm in virtual time whose tasks record what they really ran."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass

import trio

from pyswarm import ServiceHandle
from pyswarm.executors import CallableExecutor
from pyswarm.testing import LocalSwarm

ON_WORKERS = ["node.role==worker"]


@dataclass
class Attempt:
    job: str
    slot: int
    node: str
    has_finished: bool = False


class JobSwarm:
    """The image `work` runs for `SECONDS`, and exits with `CODE`. A variable with the suffix of a
    slot or a node, such as `CODE_1` or `CODE_node-2`, applies only there. A list such as `75,0`
    gives one value for each attempt. Every node has one `gpu`."""

    def __init__(self, managers: int, workers: int, seed: int) -> None:
        self.attempts: list[Attempt] = []
        self.swarm = LocalSwarm(
            managers, workers, executor=self._executor, virtual_time=True, seed=seed
        )
        self.advance, self.network = self.swarm.advance, self.swarm.network

    @property
    def cluster(self):
        return self.swarm["node-1"]

    def _executor(self, name: str) -> CallableExecutor:
        return CallableExecutor({"work": self._work}, generic={"gpu": 1}, own_thread=False)

    async def _work(self, task) -> int:
        attempt = Attempt(task.service_name, task.slot, task.hostname)
        number = self.started(attempt.job).count(attempt.slot)
        self.attempts.append(attempt)

        def setting(name: str, default: int) -> int:
            keys = (f"{name}_{task.slot}", f"{name}_{task.hostname}", name)
            values = next((task.env[key] for key in keys if key in task.env), str(default))
            return int(values.split(",")[min(number, values.count(","))])

        task.log("working")
        try:
            await trio.sleep(setting("SECONDS", 20))
        except trio.Cancelled:
            with trio.CancelScope(shield=True):
                await trio.sleep(setting("STOP", 0))
            raise
        attempt.has_finished = True
        if code := setting("CODE", 0):
            raise SystemExit(code)
        return 0

    def started(self, job: str = "job") -> list[int]:
        """Return the slots of the job's tasks that have started, in ascending order."""
        return sorted(attempt.slot for attempt in self.attempts if attempt.job == job)

    def finished(self, job: str = "job") -> list[int]:
        return sorted(one.slot for one in self.attempts if one.job == job and one.has_finished)

    def nodes_of(self, job: str = "job") -> list[str]:
        return sorted(attempt.node for attempt in self.attempts if attempt.job == job)

    async def submit(self, name: str = "job", **options) -> ServiceHandle:
        options = {"image": "work", "mode": "replicated-job", **options}
        return await self.cluster.services.create(name, **options)

    async def node(self, name: str):
        return await self.cluster.nodes.get(name)

    async def problems(self) -> list[str]:
        health = await self.cluster.health()
        return [problem.message for problem in health.problems if problem.code == "service"]

    async def replace_leader(self) -> None:
        """Make another manager the leader. Tasks on the former one are lost."""
        await self.swarm.restart(await self.swarm.crash(await self.swarm.leader()))
        await self.swarm.leader()


@asynccontextmanager
async def job_swarm(managers: int = 1, workers: int = 0, seed: int = 0) -> AsyncIterator[JobSwarm]:
    jobs = JobSwarm(managers, workers, seed)
    async with jobs.swarm:
        yield jobs
