"""A CI system: a Pipeline is a graph of steps, and each step runs as a job that it owns."""

import asyncio
from dataclasses import dataclass
from graphlib import TopologicalSorter

from pyswarm import Cluster, Converged, Failed, ObjectHandle, ServiceHandle, Unavailable
from pyswarm.scheduler import NodeInfo, TaskGroup

TRY_AGAIN = 75  # a step exits with this code after a temporary failure


@dataclass(frozen=True)
class Step:
    script: str
    needs: tuple[str, ...] = ()


@dataclass(frozen=True)
class Pipeline:
    steps: dict[str, Step]
    is_cancelled: bool = False


@dataclass(frozen=True)
class Record:
    """What remains of a pipeline after its removal."""

    result: str
    logs: dict[str, list[str]]


class WarmCache:
    """Prefers a node that runs another step of the same pipeline, and then the emptiest."""

    name = "warm-cache"

    def score(self, node: NodeInfo, group: TaskGroup) -> tuple[bool, int]:
        pipelines = {task.service_labels.get("pipeline") for task in node.tasks.values()}
        return group.task.service_labels.get("pipeline") not in pipelines, node.active_tasks


async def state_of(job: ServiceHandle) -> str:
    match await job.outcome():
        case Converged():
            return "passed"
        case Failed() as outcome:
            return "cancelled" if outcome.is_cancelled else "failed"
    return "running"


async def reconcile(run: ObjectHandle[Pipeline], cluster: Cluster) -> dict[str, object]:
    steps, states = run.spec.steps, dict[str, str]()
    for name in TopologicalSorter(
        {name: step.needs for name, step in steps.items()}
    ).static_order():
        needed = {states[need] for need in steps[name].needs}
        if needed - {"passed"}:
            states[name] = "waiting" if needed <= {"passed", "running", "waiting"} else "skipped"
        elif not run.spec.is_cancelled:
            job = await cluster.services.apply(  # an unchanged job does not run again
                f"{run.name}-{name}",
                command=["sh", "-c", steps[name].script],
                mode="replicated-job",
                labels={"pipeline": run.name},
                time_limit="10m",
                retry_exit_codes=[TRY_AGAIN],
                restart_max_attempts=2,
                affects_health=False,
            )
            states[name] = await state_of(job)
        elif started := await cluster.services.get(f"{run.name}-{name}", default=None):
            await started.cancel()
            states[name] = await state_of(started)
        else:
            states[name] = "cancelled"
    worst = [state for state in ("running", "cancelled", "failed") if state in states.values()]
    return {"steps": states, "result": worst[0] if worst else "passed"}


async def archive(run: ObjectHandle[Pipeline], cluster: Cluster) -> None:
    logs: dict[str, list[str]] = {}
    for job in await cluster.services.list(label={"pipeline": run.name}):
        lines = logs[job.name] = []
        try:
            async for line in job.logs(tail=100):
                lines.append(line.text)
        except Unavailable:
            lines.append("[a node with a part of this log is unavailable]")
    record = Record(str(run.status.get("result")), logs)
    await cluster.objects(Record).apply(run.name, record, ttl="7d")


async def main() -> None:
    steps = {
        "build": Step("echo built"),
        "test": Step("echo 1 test failed; exit 1", needs=("build",)),
        "ship": Step("echo shipped", needs=("test",)),
    }
    async with (
        Cluster.init(strategy=WarmCache()) as cluster,
        cluster.controller(Pipeline, reconcile, finalize=archive),
    ):
        await cluster.objects(Pipeline).create("main", Pipeline(steps))
        async for run in cluster.objects(Pipeline).watch():
            if run.action == "remove":
                break
            if run.status.get("result", "running") != "running" and not run.pending_delete:
                print(run.status["steps"])
                await run.remove()
        print((await cluster.objects(Record).get("main")).spec)


if __name__ == "__main__":
    asyncio.run(main())
