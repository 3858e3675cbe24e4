"""A node whose executor has an outage takes no tasks, and loses its own after a grace period."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
from prometheus_client import CollectorRegistry

from pyswarm import CallableExecutor
from pyswarm.model import NodeState
from pyswarm.testing import LocalSwarm
from support.swarms import IMAGES

pytestmark = pytest.mark.long


class Flaky(CallableExecutor):
    outage = ""


@asynccontextmanager
async def flaky_worker(managers: int = 1, **service) -> AsyncIterator[tuple[LocalSwarm, Flaky]]:
    """Run `web` on the node `flaky`. The other nodes have room for it too."""
    executors: dict[str, Flaky] = {}

    def make(name: str) -> Flaky:
        executors[name] = Flaky(dict(IMAGES), own_thread=False)
        return executors[name]

    async with LocalSwarm(
        managers, 0, executor=make, heartbeat_period=5, virtual_time=True
    ) as swarm:
        await swarm.join("flaky")
        cluster = swarm["node-1"]
        others = [await cluster.nodes.get(node.node_id) for node in swarm.managers]
        for node in others:
            await node.pause()
        await (await cluster.services.create("web", image="sleeper", **service)).wait_converged()
        for node in () if service else others:
            await node.activate()
        yield swarm, executors["flaky"]


async def state(cluster) -> tuple[NodeState, str]:
    node = await cluster.nodes.get("flaky")
    return node.state, node.message


async def running(cluster, name: str = "web") -> list[tuple[str, str]]:
    tasks = await cluster.tasks.list(service=name, desired_state="running")
    return [(task.id, task.node_id) for task in tasks]


def metric(cluster, name: str, **labels: str) -> float | None:
    registry = CollectorRegistry()
    registry.register(cluster.collector())
    return registry.get_sample_value(name, labels)


async def test_a_short_outage_is_shown_and_moves_nothing() -> None:
    async with flaky_worker() as (swarm, executor):
        cluster = swarm["node-1"]
        before = await running(cluster)
        executor.outage = "the engine is away"
        await swarm.advance(3)
        assert await state(cluster) == (NodeState.UNKNOWN, "the engine is away")
        assert (await swarm["flaky"].status()).problem == "the engine is away"
        assert metric(swarm["flaky"], "pyswarm_node_healthy") == 0
        assert metric(cluster, "pyswarm_swarm_healthy") == 0
        assert metric(cluster, "pyswarm_service_tasks_running", service="web") == 0
        await cluster.services.create("new", image="sleeper", replicas=4)
        assert {node for _, node in await running(cluster, "new")} == {cluster.node_id}
        pinned = await cluster.services.create(
            "p", image="sleeper", constraints=["node.role==worker"]
        )
        assert "the engine is away" in str(await pinned.explain())
        await swarm.advance(22)
        executor.outage = ""
        await swarm.advance(60)
        assert await state(cluster) == (NodeState.READY, "")
        assert await running(cluster) == before
        assert metric(cluster, "pyswarm_swarm_healthy") == 1


async def test_a_long_outage_replaces_the_tasks_even_if_the_leader_changes() -> None:
    async with flaky_worker(managers=3) as (swarm, executor):
        executor.outage = "the engine is away"
        await swarm.advance(10)
        await swarm.stop(await swarm.leader())
        await swarm.advance(23)
        cluster = await swarm.leader()
        assert await state(cluster) == (NodeState.DOWN, "the engine is away")
        executor.outage = "it is still away"
        await swarm.advance(60)
        assert await state(cluster) == (NodeState.DOWN, "it is still away")
        [(_, node_id)] = await running(cluster)
        assert node_id != swarm["flaky"].node_id
        executor.outage = ""
        await swarm.advance(5)
        assert await state(cluster) == (NodeState.READY, "")
        assert len(await cluster.tasks.list(service="web", state="running")) == 1


async def test_a_global_service_without_any_node_left_is_not_healthy() -> None:
    async with flaky_worker(mode="global", constraints=["node.role==worker"]) as (swarm, _):
        assert metric(swarm["node-1"], "pyswarm_service_healthy", service="web") == 1
        await swarm.crash("flaky")
        await swarm.advance(17)
        assert metric(swarm["node-1"], "pyswarm_service_healthy", service="web") == 0
        assert metric(swarm["node-1"], "pyswarm_service_tasks_wanted", service="web") == 1


async def test_a_service_is_healthy_as_soon_as_it_runs_after_its_node_restarted() -> None:
    async with flaky_worker(constraints=["node.role==worker"]) as (swarm, _):
        await swarm.advance(600)
        await swarm.stop("flaky")
        await swarm.restart("flaky")
        await swarm.advance(10)
        assert metric(swarm["node-1"], "pyswarm_swarm_healthy") == 1
