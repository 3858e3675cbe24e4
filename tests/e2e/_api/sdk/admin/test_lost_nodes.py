"""Nodes that are lost get no tasks, and commands do not wait for them."""

from __future__ import annotations

import pytest

from pyswarm.model import NodeState
from pyswarm.testing import LocalSwarm
from support.swarms import IMAGES

STACK = """
services: {web: {image: sleeper, deploy: {replicas: 2}, networks: [back]}}
networks: {back: {}}
"""


async def test_a_stack_is_removed_while_a_node_with_its_task_is_down(tmp_path) -> None:
    (tmp_path / "stack.yml").write_text(STACK)
    async with LocalSwarm(1, 1, images=IMAGES, virtual_time=True) as swarm:
        cluster = swarm["node-1"]
        stack = await cluster.stacks.deploy("shop", tmp_path / "stack.yml", resolve_image="never")
        await stack.wait_converged()
        await swarm.crash("node-2")
        await stack.remove(timeout=60)
        assert (await cluster.nodes.get("node-2")).state is NodeState.DOWN
        assert "shop_back" not in [one.name for one in await cluster.networks.list()]
        await swarm.restart("node-2")
        await swarm.advance(30)
        assert await cluster.tasks.list() == []


@pytest.mark.parametrize("survivor", ["node-1", "node-3"])
async def test_a_forced_new_cluster_places_nothing_on_the_lost_managers(survivor: str) -> None:
    async with LocalSwarm(3, 0, images=IMAGES, virtual_time=True) as swarm:
        for name in swarm.names:
            await swarm.crash(name)
        cluster = await swarm.restart(survivor, force_new_cluster=True)
        web = await cluster.services.create("web", image="sleeper", replicas=3)
        assert {task.node_id for task in await web.tasks()} == {cluster.node_id}
