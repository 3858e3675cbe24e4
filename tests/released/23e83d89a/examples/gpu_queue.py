"""A GPU batch queue with priorities, gangs and team quotas. Run: python gpu_queue.py"""

import asyncio

import attrs

from pyswarm import AdmissionRequest, CallableExecutor, Cluster, ServiceHandle, TaskContext
from pyswarm.errors import PermissionDenied, ResourceExhausted
from pyswarm.model import GenericResource, ReplicatedJob, ServiceSpec, TaskState
from pyswarm.testing import LocalSwarm

QUOTAS = {"research": 6, "product": 4}  # GPUs of a team's queued and running jobs
GPU_POLICY = {"pyswarm.scheduling.gang": "true", "pyswarm.scheduling.tolerations": "gpu"}


def gpus_per_task(spec: ServiceSpec) -> int:
    return sum(one.count for one in spec.task.resources.reservations.generic if one.kind == "gpu")


def as_gpu_job(spec: ServiceSpec, request: AdmissionRequest) -> ServiceSpec:
    if not gpus_per_task(spec):
        return spec
    if not isinstance(spec.mode, ReplicatedJob):
        raise PermissionDenied("only replicated jobs may reserve GPUs")
    return attrs.evolve(spec, labels={**spec.labels, **GPU_POLICY})


def team_quota(spec: ServiceSpec, request: AdmissionRequest) -> None:
    team = spec.labels.get("team", "")
    others = [one.spec for one in request.view.services() if one.spec.name != spec.name]
    owned = [one for one in (spec, *others) if one.labels.get("team", "") == team]
    wanted = sum(gpus_per_task(one) * getattr(one.mode, "total_completions", 0) for one in owned)
    if gpus_per_task(spec) and wanted > (quota := QUOTAS.get(team, 0)):
        raise ResourceExhausted(f"team {team} would have {wanted} GPUs, but its quota is {quota}")


async def submit(
    cluster: Cluster, name: str, team: str, workers: int, priority: int = 0
) -> ServiceHandle:
    return await cluster.services.create(
        name,
        image="train",
        mode="replicated-job",
        replicas=workers,
        generic={"gpu": 1},
        priority=priority,
        labels={"team": team},
    )


async def wait_for(cluster: Cluster, job: ServiceHandle, count: int, state: TaskState) -> None:
    async with cluster.events(kinds=["task"]) as changes:
        while sum(task.state is state for task in await job.tasks()) != count:
            await anext(changes)
    print(f"{job.name}: {count} {state}")


async def main() -> None:
    finish = asyncio.Event()

    async def train(task: TaskContext) -> None:
        await finish.wait()  # stands in for the training

    def gpu_node(name: str) -> CallableExecutor:
        return CallableExecutor({"train": train}, generic=[GenericResource("gpu", count=2)])

    async with LocalSwarm(1, 1, executor=gpu_node, admission=[as_gpu_job, team_quota]) as swarm:
        cluster = swarm.managers[0]
        for node in await cluster.nodes.list():
            await node.taint("gpu")

        pretrain = await submit(cluster, "pretrain", "research", workers=3)
        await wait_for(cluster, pretrain, 3, TaskState.RUNNING)
        sweep = await submit(cluster, "sweep", "research", workers=2)
        print("sweep:", (await cluster.explain(sweep))[0].reason)  # one free GPU is not enough
        try:
            await submit(cluster, "more", "research", workers=2)
        except ResourceExhausted as error:
            print(error)

        hotfix = await submit(cluster, "hotfix", "product", workers=4, priority=10)
        await wait_for(cluster, hotfix, 4, TaskState.RUNNING)
        await wait_for(cluster, pretrain, 0, TaskState.RUNNING)

        finish.set()
        for job, workers in ((hotfix, 4), (pretrain, 3), (sweep, 2)):
            await wait_for(cluster, job, workers, TaskState.COMPLETE)
            await job.remove()  # this returns its GPUs to the team's quota
        print("left:", await cluster.services.list())


if __name__ == "__main__":
    asyncio.run(main())
