"""A node restarts from its directory alone, and a manager that lost its disk is replaced."""

from __future__ import annotations

from pathlib import Path

import pytest

from pyswarm import Cluster, MemoryNetwork
from pyswarm.runtime import location
from swarms import WAIT_S, executor, free_ports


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
async def test_addresses_that_differ_from_each_other_are_restored(tmp_path: Path, host) -> None:
    (port,) = free_ports(1)
    given = {"advertise_addr": "127.0.0.9:9", "data_path_addr": "127.0.0.13"}
    async with Cluster.init(state_dir=tmp_path, listen_addr=f"{host}:{port}", **given):
        pass
    for _ in range(2):
        async with Cluster.open(tmp_path, executor=executor()) as manager:
            await manager.wait_ready(timeout=WAIT_S)
            endpoint = manager._member.node.endpoint
            assert (endpoint.host, endpoint.port, manager.addr) == (host, port, "127.0.0.9:9")
            assert manager._member.node.machine.agent.description.data_path_addr == "127.0.0.13"


async def test_a_directory_without_saved_addresses_listens_where_it_advertised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as older_version:
        older_version.setattr(location.Location, "save_addresses", lambda *_: None)
        async with Cluster.init(state_dir=tmp_path, listen_addr="127.0.0.2:0") as manager:
            addr = manager.addr
    async with Cluster.open(tmp_path, executor=executor()) as manager:
        await check_joinable(manager, addr)


async def test_a_network_that_is_given_wins(tmp_path: Path) -> None:
    async with Cluster.init(state_dir=tmp_path, listen_addr="127.0.0.2:0") as manager:
        addr = manager.addr
    network = MemoryNetwork()
    async with Cluster.open(tmp_path, network=network, executor=executor()):
        assert network.addrs == (addr,)
