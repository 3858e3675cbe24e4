"""A start that is merely slow succeeds, however long it takes."""

from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm.testing import LocalSwarm
from support.fake_engine import Engines


@asynccontextmanager
async def slow_swarm(start_s, **options):
    engines = Engines(**options)
    async with LocalSwarm(
        1, 1, executor=engines.executor, virtual_time=True, heartbeat_period=20
    ) as swarm:
        for engine in engines.values():
            engine.start_s = start_s
        yield swarm.managers[0], engines


@pytest.mark.parametrize(
    "options",
    [{}, {"mode": "global"}, {"restart_condition": "none"}],
    ids=["replicated", "global", "no restarts"],
)
async def test_a_service_that_starts_slowly_on_every_node_comes_up(options):
    async with slow_swarm(100) as (cluster, engines):
        await cluster.services.create("web", image="app:1", **options)
        await trio.sleep(105)
        assert len(engines.running("web")) == (2 if "mode" in options else 1)


@pytest.mark.parametrize(("mode", "failures"), [("replicated", 1), ("global", 0)])
async def test_fail_stuck_starts_gives_up_once_and_only_if_the_task_can_move(mode, failures):
    async with slow_swarm(100, fail_stuck_starts=True) as (cluster, _):
        web = await cluster.services.create("web", image="app:1", mode=mode)
        await web.wait_converged(timeout=200)
        assert sum("given up" in task.err for task in await web.tasks()) == failures


async def test_with_fail_stuck_starts_a_hanging_update_is_rolled_back():
    async with slow_swarm(0, fail_stuck_starts=True) as (cluster, engines):
        web = await cluster.services.create(
            "web", image="app:1", update_order="start-first", update_failure_action="rollback"
        )
        await web.wait_converged(timeout=60)
        for engine in engines.values():
            engine.start_s = 9999
        await web.update(env={"VERSION": "2"})
        await trio.sleep(100)
        assert str((await web.refresh()).update_status.state) == "rollback_completed"


async def test_a_slow_start_does_not_pause_an_update():
    async with slow_swarm(0) as (cluster, engines):
        web = await cluster.services.create("web", image="app:1")
        await web.wait_converged(timeout=60)
        for engine in engines.values():
            engine.start_s = 100
        await web.update(env={"VERSION": "2"})
        await web.wait_converged(timeout=200)
        assert engines.running("web") and not any(task.err for task in await web.tasks())


@pytest.mark.long
async def test_a_task_without_a_successor_is_named_soon_and_may_take_any_time():
    async with slow_swarm(1500) as (cluster, _):
        web = await cluster.services.create("web", image="app:1", restart_condition="none")
        await trio.sleep(120)
        assert "task-stuck" in [problem.code for problem in (await cluster.health()).problems]
        await trio.sleep(1400)
        assert await web.running()


@pytest.mark.long
@pytest.mark.parametrize("remedy", ["drain", "force"])
async def test_an_update_whose_start_hangs_goes_on_after_a_drain_or_when_forced(remedy):
    async with slow_swarm(0) as (cluster, engines):
        web = await cluster.services.create("web", image="app:1")
        await web.wait_converged(timeout=60)
        for engine in engines.values():
            engine.start_s = 9999
        await web.update(env={"VERSION": "2"})
        await trio.sleep(100)
        for engine in engines.values():
            engine.start_s = 0
        stuck = max(await web.tasks(), key=lambda task: task.value.created_at)
        node = await cluster.nodes.get(stuck.node_id)
        await (node.update(availability="drain") if remedy == "drain" else web.update(force=True))
        await trio.sleep(100)
        assert len(engines.running("web")) == 1
