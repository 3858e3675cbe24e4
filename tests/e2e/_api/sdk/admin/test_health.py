"""``cluster.health()`` names each kind of problem, and agrees with the metrics."""

import signal
import sys
from contextlib import AsyncExitStack, suppress

import psutil
import pytest
import trio
from prometheus_client import CollectorRegistry

from pyswarm import Cluster, Daemon, Health, Unavailable
from pyswarm._api.sdk.backends.docker.backend import DockerBackend
from pyswarm._api.sdk.backends.remote import RemoteBackend
from pyswarm.model import Grants
from pyswarm.testing import LocalSwarm
from support.swarms import free_ports, until

pytestmark = pytest.mark.long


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
        assert "may have a leader" in message and "only if they are gone for good" in message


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


@pytest.mark.parametrize("managers", [2, 3])
@pytest.mark.parametrize("is_announced", [True, False])
async def test_a_write_that_no_follower_can_store_is_a_problem(managers, is_announced) -> None:
    """Reads wait for the write only if its caller's follower was allowed to commit it."""
    async with LocalSwarm(managers=managers, workers=0, virtual_time=True) as swarm:
        leader = await swarm.leader()
        follower, *others = [manager for manager in swarm.managers if manager is not leader]
        for other in others:
            await other.crash()
        await trio.sleep(60)
        disk = swarm._states[swarm.name_of(follower)].disk
        disk.is_full = True
        with trio.move_on_after(1):
            await (follower if is_announced else leader).configs.create("unstored", b"data")
        await trio.sleep(8)
        health = await leader.health()
        assert "stalled" in [problem.code for problem in health.problems]
        assert health.is_ready is not is_announced
        with trio.move_on_after(1) as read:
            await leader.configs.list()
        assert read.cancelled_caught is is_announced
        disk.is_full = False
        await trio.sleep(2)
        health = await leader.health()
        assert health.is_ready and "stalled" not in [problem.code for problem in health.problems]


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


@pytest.mark.parametrize("managers", [1, 2, 3])
async def test_a_manager_with_a_full_disk_rejects_writes_at_once(managers) -> None:
    async with LocalSwarm(managers=managers, workers=0, virtual_time=True) as swarm:
        leader = await swarm.leader()
        full = next((manager for manager in swarm.managers if manager is not leader), leader)
        disk = swarm._states[swarm.name_of(full)].disk
        disk.is_full = True
        with trio.fail_after(15), suppress(Unavailable):
            await full.configs.create("first", b"data")
        await trio.sleep(4)
        with trio.fail_after(0.5), pytest.raises(Unavailable, match="no space left") as raised:
            await full.configs.create("second", b"data")
        assert raised.value.outcome == "not_applied"
        disk.is_full = False
        await trio.sleep(5)
        await full.configs.create("second", b"data")


async def test_a_task_leaves_a_manager_with_a_full_disk() -> None:
    send, receive = trio.open_memory_channel(1)

    async def connect(task):
        async with Cluster.connect() as cluster:
            await send.send(cluster)
            await trio.sleep_forever()

    async with LocalSwarm(3, 0, images={"connect": connect}, virtual_time=True) as swarm:
        await swarm.managers[0].services.create("s", image="connect", grants=Grants(locks=["job"]))
        client = await receive.receive()
        (full,) = (manager for manager in swarm.managers if manager.node_id == client.node_id)
        disk = swarm._states[swarm.name_of(full)].disk
        disk.is_full = True
        await next(one for one in swarm.managers if one is not full).configs.create("c", b"data")
        await trio.sleep(4)
        with trio.fail_after(5):
            async with client.lock("job"):
                assert client.node_id != full.node_id
        disk.is_full = False


async def test_health_answers_through_every_connection_to_a_frozen_daemon(tmp_path, monkeypatch):
    control, engine = f"unix://{tmp_path}/control.sock", f"unix://{tmp_path}/engine.sock"
    command = [sys.executable, "-m", "pyswarm", "daemon", "--state-dir", tmp_path, "-H", engine]
    addr = f"127.0.0.1:{free_ports(1)[0]}"
    async with trio.open_nursery() as nursery, AsyncExitStack() as stack:
        process = await nursery.start(trio.run_process, command)
        await until(lambda: (tmp_path / "control.sock").exists())
        async with Daemon.connect(control) as daemon:
            await daemon.init(listen_addr=addr)
        clients = [await stack.enter_async_context(Cluster.connect(control))]
        secret = await clients[0].credentials.create("probe", Grants())
        for url, key in ((engine, None), (f"pyswarm://{addr}", secret)):
            clients.append(await stack.enter_async_context(Cluster.connect(url, secret=key)))
        for backend in (RemoteBackend, DockerBackend):
            monkeypatch.setattr(backend, "health_timeout_s", 0.1)
        process.send_signal(signal.SIGSTOP)
        try:
            await until(lambda: psutil.Process(process.pid).status() == psutil.STATUS_STOPPED)
            for client in clients:
                health = await client.health()
                assert not health.is_ready
                assert [problem.code for problem in health.problems] == ["unresponsive"]
        finally:
            process.send_signal(signal.SIGCONT)
        await stack.aclose()
        nursery.cancel_scope.cancel()
