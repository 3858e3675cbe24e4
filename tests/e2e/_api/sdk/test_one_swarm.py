"""Replicas keep one swarm with one history despite old disks and a second swarm."""

from __future__ import annotations

import os
import shutil
import socket
import sys
import time
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
import trio

import pyswarm
from pyswarm import Cluster, PeerUnreachable
from pyswarm._core.node.members import divergence
from pyswarm._core.replicas import startup, supervisor
from pyswarm._runtime import bootstrap
from pyswarm._runtime.node_disk import set_aside
from pyswarm._runtime.recovery import ReopenOptions
from pyswarm.model import replace
from pyswarm.storage import FileDirectory
from pyswarm.storage.files import SystemFiles
from pyswarm.testing import LocalSwarm
from support.replicas import SECRET, put_back, replicas, until_voters
from support.swarms import WAIT_S, executor, free_ports, until


@dataclass
class Setting:
    value: str


class DictStorage:
    def __init__(self) -> None:
        self.values: dict[str, bytes] = {}

    def load(self):
        return dict(self.values)

    def write(self, changes) -> None:
        merged = self.values | changes
        self.values = {key: value for key, value in merged.items() if value is not None}


@pytest.fixture(autouse=True)
def watch_often(monkeypatch) -> None:
    monkeypatch.setattr(supervisor, "WATCH_EVERY_S", 0.2)


async def colour(cluster: Cluster) -> str | None:
    try:
        return (await cluster.objects(Setting).get("colour")).spec.value
    except pyswarm.SwarmError:
        return None


async def until_colour(cluster: Cluster, value: str) -> None:
    async def has_it() -> bool:
        return await colour(cluster) == value

    await until(has_it)


@pytest.mark.release
async def test_an_old_disk_waits_for_a_quorum_and_is_then_set_aside(tmp_path: Path) -> None:
    async with replicas(tmp_path, 3) as group:
        await group.start(0, 1, 2)
        await group.running[0].objects(Setting).apply("colour", Setting("old"))
        await group.stop(2)
        shutil.copytree(tmp_path / "2", tmp_path / "copy")
        await group.start(2)
        replica = group.running[2]._backend.node.machine.manager.replica
        await until(lambda: len(replica._s.start_acked_by) == 2)
        await group.stop(1)
        await group.running[0].objects(Setting).apply("colour", Setting("new"))
        for number in (0, 2):
            await group.running[number].crash()
        await group.stop(0, 2)
        put_back(tmp_path / "copy", tmp_path / "2")

        async with trio.open_nursery() as nursery:
            nursery.start_soon(group.start, 1)
            for _ in range(3):
                assert isinstance(await group.refusal(2, timeout=2), PeerUnreachable)
            assert not (tmp_path / "2" / "set-aside-1").exists()
            await group.start(0, 2)
        assert [await colour(one) for one in group.running.values()] == ["new"] * 3
        assert group.running[2].node_id in await until_voters(group.running[2], 3)
        assert not FileDirectory.is_blank(tmp_path / "2" / "set-aside-1")


@pytest.mark.release
async def test_an_old_disk_of_the_only_voter_does_not_elect_itself(tmp_path: Path) -> None:
    async with replicas(tmp_path, 3) as group:
        await group.start(0, bootstrap_expect=1)
        await group.stop(0)
        shutil.copytree(tmp_path / "0", tmp_path / "copy")
        await group.start(0, 1, 2, bootstrap_expect=1)
        await until_voters(group.running[0], 3)
        await group.running[0].objects(Setting).apply("colour", Setting("new"))
        await group.stop(0)
        put_back(tmp_path / "copy", tmp_path / "0")
        await group.start(0, bootstrap_expect=1)
        assert await colour(group.running[0]) == "new"


@pytest.mark.release
async def test_the_only_voter_waits_for_peers_that_start_with_it(
    tmp_path: Path, monkeypatch, caplog
) -> None:
    monkeypatch.setattr(startup, "SOLE_VOTER_WAIT_S", WAIT_S)
    async with replicas(tmp_path, 3) as group:
        await group.start(0, 1, 2, elastic=True)
        for number in (2, 1, 0):
            await until_voters(group.running[0], number + 1)
            await group.stop(number)
        shutil.copytree(tmp_path / "0", tmp_path / "copy")
        await group.start(0, 1, 2)
        await until_voters(group.running[0], 3)
        await group.running[0].objects(Setting).apply("colour", Setting("new"))
        await group.stop(0, 1, 2)
        put_back(tmp_path / "copy", tmp_path / "0")

        caplog.clear()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(group.start, 0)
            await until(lambda: 0 in group.running or "the only vote" in caplog.text)
            assert 0 not in group.running
            await group.start(1, 2)
        assert await colour(group.running[0]) == "new"


@pytest.mark.release
@pytest.mark.parametrize("last", [0, 1])
async def test_an_old_copy_of_the_only_voter_is_refused_by_a_peer_without_a_leader(
    tmp_path: Path, monkeypatch, caplog, last: int
) -> None:
    """The copy knows no other member. The peer is a spare that has just started, or the only voter
    of the later state, which waits too."""
    monkeypatch.setattr(startup, "SOLE_VOTER_WAIT_S", 0.1)
    async with replicas(tmp_path, 2) as group:
        await group.start(0, managers=1, bootstrap_expect=1)
        await group.stop(0)
        shutil.copytree(tmp_path / "0", tmp_path / "copy")
        await group.start(0, 1, managers=1)
        await group.running[1].objects(Setting).apply("colour", Setting("new"))
        await group.stop(1 - last)
        await group.stop(last)
        put_back(tmp_path / "copy", tmp_path / "0")

        options = {"managers": 1, "bootstrap_expect": 0}
        for _ in range(2):
            error = await group.refusal(0, timeout=1, **options)
            assert isinstance(error, PeerUnreachable)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(group.start, 0, 1, **options))
            if last == 0:  # the latest disk of the only voter is lost
                await until(lambda: "disk is refused" in caplog.text)
                async with Cluster.connect(f"pyswarm://{group.addrs[1]}", secret=SECRET) as client:
                    await client.recover()
        assert [await colour(one) for one in group.running.values()] == ["new"] * 2


@pytest.mark.release
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
async def test_a_spare_that_stops_before_its_slow_disk_has_the_log_can_be_recovered(
    tmp_path: Path, monkeypatch
) -> None:
    write = SystemFiles.write

    def write_slowly(self, fd, data, offset, *, sync):
        if sync and Path(f"/proc/self/fd/{fd}").readlink().match("1/raft/*.wal"):
            time.sleep(0.7)
        write(self, fd, data, offset, sync=sync)

    async with replicas(tmp_path, 2) as group:
        await group.start(0, managers=1, bootstrap_expect=1)
        with monkeypatch.context() as patch:
            patch.setattr(SystemFiles, "write", write_slowly)
            await group.start(1, managers=1)
            await group.stop(1)
        await group.stop(0)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(group.start, 1, managers=1, bootstrap_expect=0))
            async with Cluster.connect(f"pyswarm://{group.addrs[1]}", secret=SECRET) as client:
                await client.recover()
        assert (await group.running[1].health()).is_ready


@pytest.mark.release
async def test_an_old_copy_that_leads_yields_to_replicas_that_it_never_knew(
    tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(startup, "SOLE_VOTER_WAIT_S", 0.1)
    async with replicas(tmp_path, 3) as group:
        await group.start(0, bootstrap_expect=1)
        await group.stop(0)
        shutil.copytree(tmp_path / "0", tmp_path / "copy")
        await group.start(0, 1, 2)
        await until_voters(group.running[0], 3)
        await group.running[0].objects(Setting).apply("colour", Setting("new"))
        await group.stop(0, 1, 2)
        put_back(tmp_path / "copy", tmp_path / "0")
        await group.start(0)
        await group.start(1, 2)
        for cluster in group.running.values():
            await until_colour(cluster, "new")
        assert list(tmp_path.glob("*/set-aside-*")) == [tmp_path / "0" / "set-aside-1"]


@pytest.mark.release
async def test_the_only_voter_asks_the_members_that_its_peers_leave_out(
    tmp_path: Path, caplog
) -> None:
    async with replicas(tmp_path, 2) as group:
        await group.start(0, managers=1, bootstrap_expect=1)
        await group.start(1, managers=1)
        await group.stop(1)
        await group.stop(0)
        shutil.copytree(tmp_path / "0", tmp_path / "copy")
        await group.start(0, 1, managers=1)
        await group.running[1].objects(Setting).apply("colour", Setting("new"))
        await group.stop(0)
        await until(lambda: group.running[1].is_leader)
        put_back(tmp_path / "copy", tmp_path / "0")
        caplog.clear()
        await group.start(0, managers=1, peers=group.addrs[:1])
        assert "node.failed" not in caplog.text  # the copy has never run
        assert await colour(group.running[0]) == "new"
        assert (tmp_path / "0" / "set-aside-1").is_dir()


@pytest.mark.release
async def test_a_clients_cache_leaves_the_history_of_an_old_copy(tmp_path: Path) -> None:
    """The real history is the longer one, so the cache's position exists in both."""
    async with replicas(tmp_path, 1) as group:
        await group.start(0)
        await group.stop(0)
        shutil.copytree(tmp_path / "0", tmp_path / "copy")
        await group.start(0)
        real = {f"real-{number}": Setting("") for number in range(30)}
        for name, setting in real.items():
            await group.running[0].objects(Setting).create(name, setting)
        await group.stop(0)
        shutil.copytree(tmp_path / "0", tmp_path / "real")
        put_back(tmp_path / "copy", tmp_path / "0")
        await group.start(0)
        await group.running[0].objects(Setting).create("forked", Setting(""))
        async with (
            Cluster.connect(f"pyswarm://{group.addrs[0]}", secret=SECRET) as client,
            client.objects(Setting).cache() as cache,
        ):
            assert list(cache) == ["forked"]
            await group.stop(0)
            put_back(tmp_path / "real", tmp_path / "0")
            await group.start(0)
            await until(lambda: "real-29" in cache)
            assert dict(cache) == real


@pytest.mark.release
async def test_the_only_voter_stops_waiting_for_a_peer_that_leaves_dns(
    tmp_path: Path, monkeypatch, caplog
) -> None:
    hosts, (port,), getaddrinfo = ["127.0.0.1"], free_ports(1), socket.getaddrinfo

    def resolve(host, *args, **kwargs):
        listed = hosts if host in ("app.test", b"app.test") else [host]
        return [found for one in listed for found in getaddrinfo(one, *args, **kwargs)]

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    async with replicas(tmp_path, [f"127.0.0.1:{port}"]) as group:
        start = partial(group.start, 0, peers="app.test", managers=3)
        await start(bootstrap_expect=1)
        await group.stop(0)
        hosts.append("127.0.0.2")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(partial(start, bootstrap_expect=0))
            await until(lambda: 0 in group.running or "the only vote" in caplog.text)
            assert 0 not in group.running
            hosts.pop()
        assert group.running[0].is_leader


@pytest.mark.release
async def test_the_only_voter_starts_if_its_peers_stay_away(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(startup, "SOLE_VOTER_WAIT_S", 0.5)
    async with replicas(tmp_path, 2) as group:
        await group.start(0, 1, elastic=True)
        await group.running[0].objects(Setting).apply("colour", Setting("kept"))
        for number in (1, 0):
            await until_voters(group.running[0], number + 1)
            await group.stop(number)
        await group.start(0, elastic=True)
        assert await colour(group.running[0]) == "kept"


@pytest.mark.release
async def test_a_replaced_replica_that_returns_replaces_its_successor(tmp_path: Path) -> None:
    async with replicas(tmp_path, 3) as group:
        await group.start(0, 1, 2)
        await group.stop(2)
        shutil.move(tmp_path / "2", tmp_path / "copy")
        await group.start(2)
        await group.stop(2)
        put_back(tmp_path / "copy", tmp_path / "2")
        await group.start(2)
        listed = {node.id for node in await group.running[0].nodes.list()}
        assert listed == {one.node_id for one in group.running.values()}


@pytest.mark.release
@pytest.mark.parametrize("state", ["directory", "storage"])
async def test_a_stray_swarm_yields_behind_the_same_cluster(tmp_path: Path, state: str) -> None:
    """Only the main swarm lists the stray replica, which learns of it by being asked."""
    main_addr, stray_addr = addrs = [f"127.0.0.1:{port}" for port in free_ports(2)]
    options = {"secret": SECRET, "managers": 1, "bootstrap_expect": 1, "timeout": WAIT_S}
    storage = DictStorage() if state == "storage" else None
    async with Cluster.form(
        tmp_path / "main", peers=addrs, listen_addr=main_addr, executor=executor(), **options
    ) as main:
        await main.objects(Setting).apply("colour", Setting("blue"))
        async with Cluster.form(
            None if storage else tmp_path / "stray",
            peers=[stray_addr],
            listen_addr=stray_addr,
            executor=(own_executor := executor()),
            storage=storage,
            name="stray",
            **options,
        ) as stray:
            with trio.fail_after(WAIT_S):
                async for setting in stray.objects(Setting).watch():
                    assert setting.spec == Setting("blue")
                    break
            await stray.wait_ready(timeout=WAIT_S)
            assert (await stray.status()).swarm_id == (await main.status()).swarm_id
            web = await stray.services.create("web", image="sleeper", mode="global")
            assert len((await web.wait_converged()).tasks) == 2
        assert own_executor.is_closed
    kept = storage.values if storage else os.listdir(tmp_path / "stray")
    assert any(name.startswith("set-aside-1") for name in kept)


@pytest.mark.release
async def test_a_stray_swarm_yields_despite_a_held_object_and_ends_its_lease(
    tmp_path: Path,
) -> None:
    async with replicas(tmp_path, 2) as group:
        await group.start(1, peers=[group.addrs[1]])
        stray = group.running[1]
        with pytest.raises(pyswarm.LeaseLost), trio.fail_after(WAIT_S):
            async with stray.objects(Setting).hold("me", Setting("here"), ttl=20 * WAIT_S):
                async with Cluster.form(
                    tmp_path / "0",
                    peers=[group.addrs[0]],
                    listen_addr=group.addrs[0],
                    secret=SECRET,
                    executor=executor(),
                ) as main:
                    await main.objects(Setting).apply("colour", Setting("blue"))
                await group.start(0, managers=1)
                await trio.sleep_forever()
        await until_colour(stray, "blue")


@pytest.mark.release
async def test_two_swarms_with_data_both_report_each_other(tmp_path: Path, caplog) -> None:
    async with replicas(tmp_path, 2) as group:
        await group.start(1, peers=[group.addrs[1]])
        await group.running[1].objects(Setting).apply("colour", Setting("red"))
        await group.stop(1)
        await group.start(0, managers=1, bootstrap_expect=1)
        await group.running[0].objects(Setting).apply("colour", Setting("blue"))
        await group.start(1, peers=[group.addrs[1]])

        async def both_report() -> bool:
            problems = [(await one.status()).problem for one in group.running.values()]
            return all("second swarm" in problem and "state dir" in problem for problem in problems)

        await until(both_report)
        assert [await colour(group.running[number]) for number in (0, 1)] == ["blue", "red"]
        assert caplog.text.count("form.foreign-peer") >= 2


@pytest.mark.release
async def test_a_replica_whose_state_differs_joins_again(tmp_path: Path, monkeypatch) -> None:
    monkeypatch.setattr(divergence, "PAUSE_MIN_CHECKS", 2)
    async with replicas(tmp_path, 3) as group:
        await group.start(0, 1, 2)
        number, cluster = next(item for item in group.running.items() if not item[1].is_leader)
        await cluster.objects(Setting).apply("colour", Setting("blue"))
        web = await cluster.services.create("web", image="sleeper", mode="global")
        await web.wait_converged()
        node_id, rows = cluster.node_id, cluster._backend.store._tables["resource"].rows
        for id, resource in rows.items():
            rows[id] = replace(resource, created_at=1.0)
        await until(lambda: cluster.node_id != node_id)
        await until_colour(cluster, "blue")
        assert cluster.node_id in await until_voters(cluster, 3)
        await until(lambda: len(cluster._backend.node.machine.agent.tasks()) == 1)
        assert (tmp_path / str(number) / "set-aside-1" / "raft").exists()


@pytest.mark.release
async def test_a_removed_replica_keeps_no_copy_of_what_the_swarm_has(tmp_path: Path) -> None:
    async with replicas(tmp_path, 2) as group:
        await group.start(0, managers=1, peers=group.addrs[:1])
        await group.start(1, managers=1)
        await group.stop(1)
        node = next(one for one in await group.running[0].nodes.list() if not one.manager.is_voter)
        await node.demote()
        await until(lambda: not group.running[0]._backend.store.node(node.id).manager)
        await node.remove(force=True)
        await group.start(1, managers=1)
        assert group.running[1].node_id != node.id
        assert list(tmp_path.glob("*/set-aside-*")) == []


async def test_crashes_leave_nothing_behind_in_a_live_or_set_aside_state(tmp_path: Path) -> None:
    state = tmp_path / "0"
    for number in range(1, 5):
        async with Cluster.open_or_init(state) as cluster:
            await cluster.configs.create(f"config-{number}", b"x")
            state = shutil.copytree(state, tmp_path / str(number))  # what a crash would leave
    assert {path.name for path in state.rglob("*") if path.suffix != ".wal"} == {
        path.name for path in (tmp_path / "0").rglob("*") if path.suffix != ".wal"
    }
    disk, _ = await bootstrap.reopen_disk(state, ReopenOptions())
    kept = Path(await set_aside(disk, state))
    assert sum(path.stat().st_size for path in kept.rglob("*")) < 2 << 20
    async with Cluster.open(kept) as cluster:
        assert len(await cluster.configs.list()) == 4


def test_opening_a_directory_completes_an_interrupted_setting_aside(tmp_path: Path) -> None:
    FileDirectory.open(tmp_path).close()
    keys = (tmp_path / "keys").read_bytes()
    (tmp_path / "setting-aside").mkdir()
    FileDirectory.open(tmp_path).close()
    assert (tmp_path / "set-aside-1" / "keys").read_bytes() == keys
    assert (tmp_path / "keys").read_bytes() != keys


async def test_the_first_of_a_list_founds_at_once_with_one_manager(tmp_path: Path) -> None:
    async with replicas(tmp_path, 3) as group:
        await group.start(0, managers=1, bootstrap_expect=1)
        assert group.running[0].is_leader


@pytest.mark.virtual_time
async def test_restarts_in_a_row_are_not_rate_limited() -> None:
    async with LocalSwarm(managers=3, workers=0) as swarm:
        name = next(swarm.name_of(node) for node in swarm.nodes if not node.is_leader)
        for _ in range(8):
            await swarm.stop(name)
            began = trio.current_time()
            await (await swarm.restart(name)).wait_ready()
            assert trio.current_time() - began < 2
