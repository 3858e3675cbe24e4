import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Any

import pytest
from workflow_engine import SUM_OF_SQUARES, Step, Workflow, reconcile

from pyswarm.testing import LocalSwarm, VirtualEventLoop

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend() -> object:
    return "asyncio", {"loop_factory": VirtualEventLoop}


async def slow_square(number: int) -> int:
    await asyncio.sleep(10)
    return number**2


async def unavailable() -> None:
    raise ConnectionError("the database is down")


SLOW = {**SUM_OF_SQUARES, "square": Step(f"{__name__}:slow_square", ("numbers",), for_each=True)}


@asynccontextmanager
async def running(steps: dict[str, Step]) -> AsyncIterator[LocalSwarm]:
    async with LocalSwarm(managers=3, workers=1) as swarm:
        await swarm.run_on_managers(lambda cluster: cluster.controller(Workflow, reconcile))
        await (await swarm.leader()).objects(Workflow).create("run", Workflow(steps))
        await swarm.advance("3s")
        yield swarm


async def final_status(swarm: LocalSwarm) -> Any:
    run = await (await swarm.leader()).objects(Workflow).get("run")
    await run.wait_for(lambda now: now.status.get("has_ended"), timeout="5m")
    return run.status


async def test_a_workflow_survives_a_killed_leader() -> None:
    async with running(SLOW) as swarm:
        await swarm.crash(await swarm.leader())
        assert (await final_status(swarm))["outputs"] == {"total": 14}


async def test_the_steps_after_a_failure_are_skipped() -> None:
    async with running({**SLOW, "numbers": Step(f"{__name__}:unavailable")}) as swarm:
        steps = (await final_status(swarm))["steps"]
        assert steps["numbers"].startswith("failed") and steps["total"] == "skipped"


async def test_a_cancelled_workflow_stops_and_its_removal_leaves_nothing() -> None:
    async with running(SLOW) as swarm:
        cluster = await swarm.leader()
        run = await cluster.objects(Workflow).get("run")
        await run.update(replace(run.spec, is_cancelled=True))
        assert (await final_status(swarm))["steps"]["square"] == "cancelled"
        await run.remove()
        await swarm.advance("15s")
        assert await cluster.services.list() == []
