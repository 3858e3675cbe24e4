"""With default settings, a version that crashes soon after its start costs one replica."""

from __future__ import annotations

import trio

from pyswarm import Cluster, Failed
from pyswarm.testing import LocalSwarm
from support.swarms import IMAGES, WAIT_S


async def survivors(web, **change) -> int:
    old = {task.id for task in (await web.wait_converged(timeout=WAIT_S)).tasks}
    await web.update(**change)
    assert isinstance(await web.wait_converged(timeout=WAIT_S, check=False), Failed)
    return len(old & {task.id for task in await web.running()})


async def test_crashing_update_leaves_most_function_replicas_running() -> None:
    async def crashes(task) -> int:
        await trio.sleep(1)
        return 1

    async with LocalSwarm(1, 1, images={**IMAGES, "bad": crashes}, virtual_time=True) as swarm:
        web = await swarm["node-1"].services.create("web", image="sleeper", replicas=6)
        assert await survivors(web, image="bad") == 5


async def test_crashing_update_leaves_most_process_replicas_running() -> None:
    async with Cluster.init() as cluster:
        web = await cluster.services.create("web", command=["sleep", "600"], replicas=6)
        assert await survivors(web, command=["sh", "-c", "sleep 0.3; exit 1"]) == 5
