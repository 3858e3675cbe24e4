"""A workflow engine: each step runs as a job, and gets the results of earlier ones."""

import asyncio
import pkgutil
from dataclasses import dataclass
from graphlib import TopologicalSorter
from pathlib import Path
from typing import Any

from pyswarm import Cluster, Converged, Failed, ObjectHandle, ServiceHandle


@dataclass(frozen=True)
class Step:
    function: str  # "module:name"; it takes the results of `needs` as its arguments
    needs: tuple[str, ...] = ()
    for_each: bool = False  # whether to run once for each item of the first argument


@dataclass(frozen=True)
class Workflow:
    steps: dict[str, Step]
    is_cancelled: bool = False


async def run_step(call: tuple[str, list[Any]]) -> Any:
    """Run on a worker. The swarm stores the return value together with the task's completion."""
    function, arguments = call
    return await pkgutil.resolve_name(function)(*arguments)


async def start(cluster: Cluster, name: str, step: Step, inputs: list[Any]) -> ServiceHandle:
    arguments = [[item, *inputs[1:]] for item in inputs[0]] if step.for_each else [inputs]
    return await cluster.map(
        name,
        "workflow_engine:run_step",
        [(step.function, each) for each in arguments],
        code=[Path(__file__)],
        max_concurrent=4,
        time_limit="10m",
        retries=3,
    )


async def reconcile(run: ObjectHandle[Workflow], cluster: Cluster) -> dict[str, Any]:
    """Start each step whose inputs exist. The jobs hold all state, so any manager can continue."""
    steps = run.spec.steps
    needs = {name: step.needs for name, step in steps.items()}
    states: dict[str, str] = {}
    results: dict[str, Any] = {}
    for name in TopologicalSorter(needs).static_order():
        step, job_name = steps[name], f"{run.id}-{name}"
        job = await cluster.services.get(job_name, default=None)
        if job is None and not run.spec.is_cancelled and results.keys() >= set(step.needs):
            job = await start(cluster, job_name, step, [results[need] for need in step.needs])
        if job is None:
            may_start = any(states[need] in ("waiting", "running") for need in step.needs)
            states[name] = "waiting" if may_start else "skipped"
            continue
        if run.spec.is_cancelled:
            await job.cancel()
        match await job.outcome():
            case Converged():
                values = list((await job.results()).values())
                states[name], results[name] = "succeeded", values if step.for_each else values[0]
            case Failed() as outcome:
                states[name] = "cancelled" if outcome.is_cancelled else f"failed: {outcome.reason}"
            case _:
                states[name] = "running"
    needed = {need for step in steps.values() for need in step.needs}
    return {
        "has_ended": not {"waiting", "running"} & set(states.values()),
        "steps": states,
        "outputs": {name: result for name, result in results.items() if name not in needed},
    }


async def numbers() -> list[int]:
    return [1, 2, 3]


async def square(number: int) -> int:
    return number**2


async def total(squares: list[int]) -> int:
    return sum(squares)


SUM_OF_SQUARES = {
    "numbers": Step("workflow_engine:numbers"),
    "square": Step("workflow_engine:square", needs=("numbers",), for_each=True),
    "total": Step("workflow_engine:total", needs=("square",)),
}


async def main() -> None:
    async with Cluster.init() as cluster, cluster.controller(Workflow, reconcile):
        run = await cluster.objects(Workflow).create("squares", Workflow(SUM_OF_SQUARES))
        await run.wait_for(lambda now: now.status.get("has_ended") or now.error, timeout=100)
        print(run.error or run.status["outputs"])


if __name__ == "__main__":
    asyncio.run(main())
