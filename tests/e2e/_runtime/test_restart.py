"""A node restarts from its directory alone, and a manager that lost its disk is replaced."""

from __future__ import annotations

from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import trio

from pyswarm import Cluster, MemoryNetwork, Unavailable
from pyswarm._runtime import location
from pyswarm.model import NodeDescription, Role
from pyswarm.model.requests import JoinNode
from pyswarm.storage import MemoryDirectory
from support.swarms import WAIT_S, executor, free_ports, until

pytestmark = pytest.mark.long


async def check_joinable(manager: Cluster, addr: str) -> None:
    await manager.wait_ready(timeout=WAIT_S)
    token = await manager.join_token("worker")
    async with Cluster.join(addr, token, listen_addr="127.0.0.3:0", executor=executor()):
        assert len(await manager.nodes.list()) == 2


@pytest.mark.parametrize("way", [Cluster.open, Cluster.open_or_init])
async def test_the_listen_address_is_restored(tmp_path: Path, way) -> None:
    async with Cluster.init(state_dir=tmp_path, listen_addr="127.0.0.2:0") as manager:
        addr = manager.addr
    async with way(tmp_path, executor=executor()) as manager:
        assert manager.addr == addr
        await check_joinable(manager, addr)


@pytest.mark.parametrize("host", ["0.0.0.0", "127.0.0.1"])
async def test_distinct_listen_advertise_and_data_path_addresses_are_restored(
    tmp_path: Path, host
) -> None:
    (port,) = free_ports(1)
    given = {"advertise_addr": "127.0.0.9:9", "data_path_addr": "127.0.0.13"}
    async with Cluster.init(state_dir=tmp_path, listen_addr=f"{host}:{port}", **given):
        pass
    for _ in range(2):
        async with Cluster.open(tmp_path, executor=executor()) as manager:
            await manager.wait_ready(timeout=WAIT_S)
            endpoint = manager._store_backend.node.endpoint
            assert (endpoint.host, endpoint.port, manager.addr) == (host, port, "127.0.0.9:9")
            assert (
                manager._store_backend.node.machine.agent.description.data_path_addr == "127.0.0.13"
            )


async def test_a_directory_without_saved_addresses_listens_where_it_advertised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as older_version:
        older_version.setattr(location.Location, "save_addresses", lambda *_, **__: None)
        async with Cluster.init(state_dir=tmp_path, listen_addr="127.0.0.2:0") as manager:
            addr = manager.addr
    async with Cluster.open(tmp_path, executor=executor()) as manager:
        await check_joinable(manager, addr)


async def test_explicit_network_overrides_saved_addresses(tmp_path: Path) -> None:
    async with Cluster.init(state_dir=tmp_path, listen_addr="127.0.0.2:0") as manager:
        addr = manager.addr
    network = MemoryNetwork()
    async with Cluster.open(tmp_path, network=network, executor=executor()):
        assert network.addrs == (addr,)


async def test_events_after_a_restart_begin_at_the_call() -> None:
    network, state = MemoryNetwork(), MemoryDirectory()
    async with Cluster.init(network=network, executor=executor()) as leader:
        token = await leader.join_token("manager")
        async with Cluster.join(leader.addr, token, network=network, executor=executor()):
            options = {"state_dir": state, "network": network}
            async with Cluster.join(leader.addr, token, executor=executor(), **options):
                await leader.configs.create("in-its-log", "x")
            await leader.configs.create("while-it-was-down", "x")
            async with Cluster.open(executor=executor(), **options) as restarted:
                events = restarted.events(kinds=["config"])
                await leader.configs.create("after-the-call", "x")
                async with events:
                    assert (await anext(events)).name == "after-the-call"


class Managers:
    """Three managers, named n1 to n3, at the addresses a1 to a3."""

    def __init__(self, stack: AsyncExitStack) -> None:
        self.stack, self.network = stack, MemoryNetwork()

    def options(self, name: str, addr: str) -> dict:
        return {
            "name": name,
            "advertise_addr": addr,
            "network": self.network,
            "executor": executor(),
        }

    async def start(self) -> list[Cluster]:
        self.leader = await self.stack.enter_async_context(Cluster.init(**self.options("n1", "a1")))
        return [self.leader, await self.join("n2", "a2"), await self.join("n3", "a3")]

    async def join(self, name: str, addr: str, role: str = "manager") -> Cluster:
        token = await self.leader.join_token(role)
        joining = Cluster.join("a1", token, **self.options(name, addr))
        return await self.stack.enter_async_context(joining)

    async def voters(self) -> set[str]:
        return {node.id for node in await self.leader.nodes.list() if node.role is Role.MANAGER}


@pytest.mark.parametrize(
    ("name", "addr", "role"),
    [("other", "a3", "manager"), ("n3", "other", "manager"), ("n3", "a3", "worker")],
)
@pytest.mark.virtual_time
async def test_a_manager_that_lost_its_disk_replaces_its_old_membership(name, addr, role) -> None:
    async with AsyncExitStack() as stack:
        managers = Managers(stack)
        first, second, lost = await managers.start()
        await lost.crash()
        await trio.sleep(0.25)  # it has missed a heartbeat, but is not known to be lost yet
        new = await managers.join(name, addr, role)
        if role == "worker":
            assert lost.node_id in await managers.voters(), "a worker's token demotes nobody"
            await (await first.nodes.get(new.node_id)).promote()
            await until(
                lambda: (
                    first._store_backend.node.machine.manager.replica.configuration.voters
                    == (1, 2, 4)
                )
            )
        assert await managers.voters() == {first.node_id, second.node_id, new.node_id}
        assert (await first.status()).counters["events.manager.replaced"] == 1
        await second.crash()
        await first.configs.create("still", "works")


@pytest.mark.parametrize("is_killed", [True, False])
@pytest.mark.virtual_time
async def test_a_namesake_that_joins_within_one_heartbeat_replaces_a_manager(is_killed) -> None:
    async with AsyncExitStack() as stack:
        managers = Managers(stack)
        first = managers.leader = await stack.enter_async_context(
            Cluster.init(**managers.options("n1", "a1"))
        )
        second, token = await managers.join("n2", "a2"), await first.join_token("manager")
        async with Cluster.join("a1", token, **managers.options("n3", "a3")) as lost:
            await trio.sleep(1)
            if is_killed:
                await lost.crash()
        new = await managers.join("n3", "other")
        assert await managers.voters() == {first.node_id, second.node_id, new.node_id}


@pytest.mark.virtual_time
async def test_a_manager_that_joins_beside_an_unreachable_one_causes_a_warning() -> None:
    async with AsyncExitStack() as stack:
        managers = Managers(stack)
        first, _, lost = await managers.start()
        assert "events.manager.extra-voter" not in (await first.status()).counters
        await lost.crash()
        await until(
            lambda: 3 not in first._store_backend.node.machine.manager.replica.active_members()
        )
        await managers.join("other", "other")
        assert (await first.status()).counters["events.manager.extra-voter"] == 1


@pytest.mark.virtual_time
async def test_a_manager_that_answers_is_not_replaced() -> None:
    async with AsyncExitStack() as stack:
        managers = Managers(stack)
        first, *_ = await managers.start()
        twin = JoinNode(await first.join_token("manager"), addr="a3", description=NodeDescription())
        with pytest.raises(Unavailable, match="has the same address and may still be running"):
            await first._store_backend.request(twin, timeout=0.01)
        await managers.join("n3", "a4")
        assert len(await managers.voters()) == 4
