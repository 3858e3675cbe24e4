"""Nodes whose addresses change: workers follow, and managers report what to do."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Any

import pytest

from pyswarm import Cluster, TlsNetwork, restore
from pyswarm._io.net import addresses
from pyswarm.errors import ManagerMoved
from support.swarms import WAIT_S, executor, until

pytestmark = pytest.mark.long


def opened(directory: Path, **options: Any) -> Any:
    return Cluster.open(directory, network=TlsNetwork(), executor=executor(), **options)


async def test_a_worker_comes_back_at_another_address(tmp_path: Path) -> None:
    """The swarm finds its tasks and logs at the new address, and updates its data path address."""
    async with Cluster.init(listen_addr="127.0.0.2:0", executor=executor()) as founder:
        token = await founder.join_token("worker")
        join = Cluster.join(
            [founder.addr],
            token,
            state_dir=tmp_path,
            listen_addr="127.0.0.3:0",
            data_path_addr="127.0.0.13",
            executor=executor(),
        )
        async with join as worker:
            first, node_id = worker.addr, worker.node_id
            node = await founder.nodes.get(node_id)
            assert node.value.addr == first
            assert node.value.description.data_path_addr == "127.0.0.13"
        async with opened(tmp_path, listen_addr="127.0.0.4:0") as worker:
            assert worker.node_id == node_id

            async def has_moved() -> bool:
                node = await founder.nodes.get(node_id)
                return bool(node.value.addr == worker.addr != first and str(node.state) == "ready")

            await until(has_moved)
            web = await founder.services.create(
                "web", image="sleeper", constraints=[f"node.id=={node_id}"]
            )
            await web.wait_converged(timeout=WAIT_S)
            [line] = [line.text async for line in web.logs()]
            assert line.startswith("hello from web.1.")


async def test_manager_at_a_new_address_raises_manager_moved(tmp_path: Path) -> None:
    async with Cluster.init(
        state_dir=tmp_path, listen_addr="127.0.0.2:0", executor=executor()
    ) as founder:
        known = founder.addr
        await founder.configs.create("kept", b"x")
    with pytest.raises(ManagerMoved, match=f"the swarm knows this manager at {known}") as raised:
        async with opened(tmp_path, listen_addr="127.0.0.4:0"):
            pass
    assert f"let it advertise {known} again" in raised.value.hint
    host, _, port = known.rpartition(":")
    async with opened(tmp_path, listen_addr=f"0.0.0.0:{port}", advertise_addr=host) as founder:
        await founder.wait_ready(timeout=WAIT_S)
        assert founder.addr == known
    async with opened(tmp_path, listen_addr="127.0.0.4:0", force_new_cluster=True) as founder:
        await founder.wait_ready(timeout=WAIT_S)
        assert [one.name for one in await founder.configs.list()] == ["kept"]
        assert (await founder.status()).managers[0].addr == founder.addr


@pytest.mark.parametrize("restart", [Cluster.open, Cluster.open_or_init])
async def test_a_manager_keeps_the_port_that_was_picked_for_it(tmp_path: Path, restart) -> None:
    """A node in its own process, or a shared one, is restarted with the same options."""
    async with Cluster.init(
        state_dir=tmp_path, listen_addr="127.0.0.2:0", executor=executor()
    ) as founder:
        known = founder.addr
    async with restart(tmp_path, listen_addr="127.0.0.2:0", executor=executor()) as founder:
        assert founder.addr == known


async def test_lost_host_address_moves_a_worker_and_warns_on_a_manager(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """A worker adopts the new address. A manager keeps the one in its Raft log, and warns."""
    async with Cluster.init(
        state_dir=tmp_path / "m",
        listen_addr="0.0.0.0:0",
        advertise_addr="127.0.0.2",
        executor=executor(),
    ) as founder:
        token, known = await founder.join_token("worker"), founder.addr
        port = int(known.rpartition(":")[2])
        join = Cluster.join(
            [known], token, state_dir=tmp_path / "w", listen_addr="127.0.0.3:0", executor=executor()
        )
        async with join as worker:
            old = worker.addr
        with monkeypatch.context() as patched:
            patched.setattr(addresses, "_can_listen_at", lambda host: host == "127.0.0.9")
            patched.setattr(addresses, "system_addresses", lambda version: [("eth0", "127.0.0.9")])
            for listen in ("0.0.0.0:" + old.rpartition(":")[2], None):
                async with opened(tmp_path / "w", listen_addr=listen) as worker:
                    assert worker.addr == "127.0.0.9:" + old.rpartition(":")[2]
                    await worker.wait_ready(timeout=WAIT_S)
    monkeypatch.setattr(addresses, "DEFAULT_LISTEN", f"0.0.0.0:{port}")
    monkeypatch.setattr(addresses, "_can_listen_at", lambda host: False)
    for listen in (None, f"0.0.0.0:{port}"):
        caplog.clear()
        with caplog.at_level(logging.WARNING):
            async with opened(tmp_path / "m", listen_addr=listen) as founder:
                assert founder.addr == known
        assert "address.foreign" in caplog.text


@pytest.mark.parametrize("given", [None, "127.0.0.7"])
@pytest.mark.parametrize("way", ["force_new_cluster", "restore"])
async def test_a_recovered_manager_advertises_its_new_host_unless_it_was_given_an_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, given: str | None, way: str
) -> None:
    def move_to(address: str) -> None:
        monkeypatch.setattr(addresses, "_can_listen_at", lambda host: host in (address, "0.0.0.0"))
        monkeypatch.setattr(addresses, "system_addresses", lambda version: [("eth0", address)])

    move_to("127.0.0.2")
    state, is_forced = tmp_path / "old", way == "force_new_cluster"
    options = {"listen_addr": "0.0.0.0:0", "advertise_addr": given if is_forced else None}
    async with Cluster.init(state_dir=state, executor=executor(), **options) as founder:
        known = founder.addr
    move_to("127.0.0.9")
    if is_forced:
        async with opened(state) as founder:  # this start must not make the address look given
            assert founder.addr == known
    else:
        wanted = given and known.replace("127.0.0.2", given)
        restore(state, state := tmp_path / "new", advertise_addr=wanted)
    async with opened(state, force_new_cluster=is_forced) as founder:
        assert founder.addr.partition(":")[0] == (given or "127.0.0.9")
