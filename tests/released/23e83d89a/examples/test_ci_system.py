import asyncio

import pytest
from ci_system import Pipeline, Record, Step, WarmCache, archive, reconcile

from pyswarm import TaskContext
from pyswarm.testing import LocalSwarm

STEPS = {"build": Step("ok"), "test": Step("ok", ("build",))}


@pytest.mark.swarm_faults(seeds=3, loop="asyncio")
async def test_pipelines_end_and_are_archived_under_faults() -> None:
    finished: set[str] = set()

    async def shell(task: TaskContext) -> int:
        script, pipeline = task.command[-1], task.task.service_labels["pipeline"]
        assert task.service_name.endswith("build") or f"{pipeline}-build" in finished
        await asyncio.sleep(3600 if script == "slow" else 4)
        finished.add(task.service_name)
        return 1 if script == "bad" else 0

    async with LocalSwarm(images={"host": shell}, strategy=WarmCache()) as swarm:
        await swarm.run_on_managers(lambda c: c.controller(Pipeline, reconcile, finalize=archive))
        steps = {script: {**STEPS, "build": Step(script)} for script in ("ok", "bad", "slow")}
        for name in steps:
            await (await swarm.leader()).objects(Pipeline).create(name, Pipeline(steps[name]))
        await swarm.advance("40s")  # crashes, partitions, lost messages and full disks
        pipelines = (await swarm.leader()).objects(Pipeline)
        await pipelines.apply("slow", Pipeline(steps["slow"], is_cancelled=True))
        await swarm.advance("1m", faults=False)
        cluster = await swarm.leader()
        for run in await cluster.objects(Pipeline).list():
            await run.remove()
        await swarm.advance("20s", faults=False)
        results = {one.name: one.spec.result for one in await cluster.objects(Record).list()}
        # A fault can fail the start of any step, which is final.
        assert results["ok"] == ("passed" if "ok-test" in finished else "failed")
        assert results["slow"] in ("cancelled", "failed") and results["bad"] == "failed"
        assert await cluster.services.list() == []
