"""A node that stops cleanly gets no new tasks from that moment, whatever its role."""

from __future__ import annotations

import pytest
import trio

from pyswarm.model import NodeState
from pyswarm.testing import LocalSwarm

pytestmark = pytest.mark.long


async def sleeper(task) -> None:
    await trio.sleep_forever()


@pytest.mark.parametrize("order", [["worker"], ["follower"], ["leader"], ["leader", "worker"]])
async def test_a_stopped_node_gets_no_tasks_until_it_returns(order: list[str]) -> None:
    images = {"sleeper": sleeper}
    async with LocalSwarm(managers=3, workers=2, images=images, virtual_time=True) as swarm:
        leader = await swarm.leader()
        follower, caller = [one for one in swarm.managers if one is not leader]
        nodes = {"leader": leader, "follower": follower, "worker": swarm.workers[0]}
        stopped = {nodes[role].node_id: await swarm.stop(nodes[role]) for role in order}

        service = await caller.services.create("web", image="sleeper", replicas=10)
        await service.wait_converged(timeout=10)  # less than the timeout of heartbeats
        assert not {task.node_id for task in await service.tasks()} & set(stopped)
        for node_id, name in stopped.items():
            assert (await caller.nodes.get(node_id)).state is NodeState.DISCONNECTED
            await swarm.restart(name)
            assert (await caller.nodes.get(node_id)).state is NodeState.READY
