"""Rebalancing a running swarm: real moves, dry runs and invalid requests."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest

from pyswarm import Cluster, InvalidArgument, LocalSwarm, NotFound, Rebalance
from support.swarms import WAIT_S, executor, one_node


@asynccontextmanager
async def uneven() -> AsyncIterator[Cluster]:
    """A manager that takes no tasks, and four tasks on one of two workers."""
    async with LocalSwarm(managers=1, workers=2, executor=lambda name: executor()) as swarm:
        cluster = swarm.managers[0]
        nodes = [await cluster.nodes.get(worker.node.id) for worker in swarm.workers]
        await cluster.node.drain()
        await nodes[1].pause()
        options: dict[str, Any] = {"image": "sleeper", "update_parallelism": 2}
        web = await cluster.services.create("web", replicas=4, **options)
        await web.wait_converged(timeout=WAIT_S)
        await nodes[1].activate()
        yield cluster


async def counts(cluster: Cluster) -> list[int]:
    found: dict[str, int] = {}
    for task in await cluster.tasks.running(service="web"):
        found[task.value.node_id] = found.get(task.value.node_id, 0) + 1
    return sorted(found.values())


async def test_tasks_are_rebalanced_only_on_request() -> None:
    async with uneven() as cluster:
        dry = await cluster.rebalance(dry_run=True)
        assert len(dry.moves) == 2 and not dry.made
        assert "has 0 other tasks of the service" in dry.moves[0].reason
        supposed = await cluster.plan(Rebalance(["web"], max_moves=1))
        assert len(supposed.stopped) == len(supposed.placement.assignments) == 1
        assert await counts(cluster) == [4]
        first = await cluster.rebalance("web", max_moves=1, timeout=WAIT_S)
        assert first.made == first.moves == dry.moves[:1]
        assert await counts(cluster) == [1, 3]
        second = await cluster.rebalance(timeout=WAIT_S)
        assert len(second.made) == 1 and not second.failure
        assert await counts(cluster) == [2, 2]
        assert not (await cluster.rebalance(timeout=WAIT_S)).moves
        assert await cluster.check() == []


@pytest.mark.parametrize(
    ("constraints", "expected"), [([], [1, 1, 1]), (["node.role==worker"], [1, 2])]
)
async def test_a_rebalance_follows_constraints_that_replaced_no_task(constraints, expected) -> None:
    async with LocalSwarm(1, 2, virtual_time=True, executor=lambda name: executor()) as swarm:
        cluster = swarm.managers[0]
        pinned = [f"node.id=={swarm.workers[0].node.id}"]
        web = await cluster.services.create("web", image="sleeper", replicas=3, constraints=pinned)
        await web.wait_converged()
        await web.update(constraints=constraints)
        await swarm.advance("1m")
        assert await counts(cluster) == [3]
        assert not (await cluster.rebalance()).failure
        assert await counts(cluster) == expected
        assert not (await cluster.rebalance()).moves


async def test_a_rebalance_does_not_apply_a_placement_that_awaits_approval() -> None:
    async with LocalSwarm(1, 2, virtual_time=True, executor=lambda name: executor()) as swarm:
        cluster = swarm.managers[0]
        web = await cluster.services.create("web", image="sleeper", replicas=6, pause_after=1)
        await web.wait_converged()
        await web.update(constraints=["node.role==manager"])
        await swarm.advance("1m")
        assert await counts(cluster) == [1, 2, 3]
        await cluster.rebalance()
        assert max(await counts(cluster)) <= 3


async def test_a_rebalance_follows_the_approved_placement_while_an_update_is_held() -> None:
    async with LocalSwarm(1, 3, virtual_time=True, executor=lambda name: executor()) as swarm:
        cluster = swarm.managers[0]
        empty = [cluster.node, await cluster.nodes.get(swarm.workers[0].node.id)]
        for node in empty:
            await node.pause()
        web = await cluster.services.create("web", image="sleeper", replicas=9, pause_after=1)
        await web.wait_converged()
        approved = ["node.role==worker"]  # every task fits, so each keeps its former spec
        for constraints in (approved, [*approved, f"node.id!={swarm.workers[1].node.id}"]):
            await web.update(constraints=constraints)
            await swarm.advance("1m")
        for node in empty:
            await node.activate()
        assert not (await cluster.rebalance()).failure
        assert await counts(cluster) == [3, 3, 3]


async def test_invalid_rebalance_requests_are_rejected() -> None:
    async with one_node() as cluster:
        await cluster.services.create("all", image="sleeper", mode="global")
        with pytest.raises(InvalidArgument, match="service all is not replicated"):
            await cluster.rebalance("all")
        with pytest.raises(InvalidArgument, match="max_moves must be at least 1, not 0"):
            await cluster.rebalance(max_moves=0)
        with pytest.raises(NotFound, match="none"):
            await cluster.rebalance(["none"])
