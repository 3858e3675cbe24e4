"""``cluster.health()`` names each kind of problem, and agrees with the metrics."""

import pytest
import trio
from prometheus_client import CollectorRegistry

from pyswarm import Cluster, Health
from pyswarm.testing import LocalSwarm


async def health_with(cluster: Cluster, code: str) -> Health:
    with trio.fail_after(120):
        while True:
            health = await cluster.health()
            if code in [problem.code for problem in health.problems]:
                return health
            await trio.sleep(0.2)


@pytest.mark.virtual_time
async def test_a_lost_manager_is_a_problem_and_a_lost_quorum_ends_readiness() -> None:
    async with LocalSwarm(managers=3) as swarm:
        leader = await swarm.leader()
        assert await leader.health() == Health(is_ready=True, problems=())
        first, second = [manager for manager in swarm.managers if manager is not leader]
        await first.crash()
        health = await health_with(leader, "manager-unreachable")
        assert health.is_ready and not health.is_healthy
        await second.crash()
        health = await health_with(leader, "quorum-lost")
        assert not health.is_ready
        assert "1 of 3 voters" in health.problems[0].message
        assert "pyswarm swarm recover" in health.problems[0].message
        assert [problem.code for problem in (await first.health()).problems] == ["stopped"]


async def test_the_metrics_count_the_problems_of_health() -> None:
    async with Cluster.init() as cluster:
        await cluster.services.create("web", image="web", constraints=["node.hostname==none"])
        health = await health_with(cluster, "service")
        assert health.is_ready and health.problems[0].message.startswith("web: 0 of 1 tasks run")
        registry = CollectorRegistry()
        registry.register(cluster.collector())
        value = registry.get_sample_value
        assert value("pyswarm_problems", {"code": "service", "severity": "error"}) == 1
        assert (value("pyswarm_swarm_healthy"), value("pyswarm_node_ready")) == (0, 1)
