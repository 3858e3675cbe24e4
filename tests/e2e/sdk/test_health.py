"""``cluster.health()`` names each kind of problem, and agrees with the metrics."""

import psutil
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
async def test_a_follower_that_lacks_only_its_link_to_the_leader_advises_no_recovery() -> None:
    async with LocalSwarm(managers=3, workers=0) as swarm:
        leader = await swarm.leader()
        follower = next(manager for manager in swarm.managers if manager is not leader)
        swarm.network.cut(leader.addr, follower.addr)
        await trio.sleep(10)
        health = await follower.health()
        assert not health.is_ready
        assert [problem.code for problem in health.problems] == ["no-leader"]


@pytest.mark.virtual_time
async def test_an_isolated_manager_warns_that_the_others_may_have_a_leader() -> None:
    async with LocalSwarm(managers=3, workers=0) as swarm:
        isolated = await swarm.leader()
        swarm.network.isolate(isolated.addr)
        message = (await health_with(isolated, "quorum-lost")).problems[0].message
        assert message.startswith("this manager has no leader")
        assert "may have a leader" in message and "never use `pyswarm swarm recover`" in message


@pytest.mark.virtual_time
async def test_a_manager_that_was_paused_is_ready_only_once_it_has_caught_up() -> None:
    async with LocalSwarm(managers=3, workers=0) as swarm:
        leader = await swarm.leader()
        follower = next(manager for manager in swarm.managers if manager is not leader)
        await trio.sleep(1)
        swarm.network.isolate(follower.addr)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(swarm.pause, follower, 5)
            await trio.sleep(1)
            await leader.configs.create("missed", b"data")
        with trio.fail_after(5):
            while not (await follower.status()).is_catching_up:  # noqa: ASYNC110
                await trio.sleep(0.01)
        assert not (await follower.health()).is_ready
        swarm.network.heal()
        with trio.fail_after(30):
            while not (await follower.health()).is_ready:  # noqa: ASYNC110
                await trio.sleep(0.01)
        assert len(await follower.configs.list(stale=True)) == 1


@pytest.mark.virtual_time
async def test_a_manager_is_ready_only_once_it_has_caught_up() -> None:
    async with LocalSwarm(managers=3, workers=0) as swarm:
        leader = await swarm.leader()
        follower = next(manager for manager in swarm.managers if manager is not leader)
        swarm.network.isolate(follower.addr)
        await trio.sleep(5)
        for number in range(20):
            await leader.configs.create(f"config-{number}", bytes(100_000))
        swarm.network.heal()
        with trio.fail_after(30):
            while not (await follower.health()).is_ready:  # noqa: ASYNC110
                await trio.sleep(0.001)
        assert len(await follower.configs.list(stale=True)) == 20


@pytest.mark.long
async def test_health_answers_while_the_process_of_the_node_is_frozen(tmp_path) -> None:
    before = set(psutil.Process().children(recursive=True))
    async with Cluster.open_or_init(tmp_path, own_process=True) as cluster:
        started = set(psutil.Process().children(recursive=True)) - before
        try:
            for process in started:
                process.suspend()
            health = await cluster.health()
        finally:
            for process in started:
                process.resume()
        assert not health.is_ready
        assert [problem.code for problem in health.problems] == ["unresponsive"]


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
