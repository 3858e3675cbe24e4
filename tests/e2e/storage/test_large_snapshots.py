"""Managers keep their snapshots in files, and drop the data that has been removed."""

import gc
import os
from dataclasses import dataclass

import pytest
import trio

from pyswarm import Cluster, MemoryNetwork
from pyswarm._core.node import snapshots
from pyswarm._runtime import node
from pyswarm.errors import ReadFailed
from pyswarm.raft import Entry
from pyswarm.raft.snapshot import StoredChunks
from support.swarms import executor, one_node, until

KIB = 1024


@dataclass(frozen=True)
class Upload:
    text: str


@pytest.fixture(autouse=True)
def small_thresholds(monkeypatch):
    monkeypatch.setattr(snapshots, "LOG_BYTES_MAX", 1024 * KIB)
    monkeypatch.setattr(snapshots, "KEPT_BYTES_MAX", 0)
    monkeypatch.setattr(snapshots, "REMOVED_BYTES_MIN", 1024 * KIB)


def manager_of(cluster):
    return cluster._store_backend.node.machine.manager


def latest(cluster):
    return manager_of(cluster).replica._s.snapshot


async def upload(cluster, numbers):
    for number in numbers:
        await cluster.objects(Upload).apply(f"u-{number}", Upload(str(number % 10) * 200 * KIB))


async def fill(cluster):
    await upload(cluster, range(8))
    await until(lambda: latest(cluster) is not None)


async def texts(cluster):
    return {item.name: item.spec.text for item in await cluster.objects(Upload).list()}


def options(path, network):
    return {"state_dir": path, "network": network, "executor": executor()}


def open_snapshots(root):
    links = [os.path.realpath(f"/proc/self/fd/{name}") for name in os.listdir("/proc/self/fd")]
    return [link for link in links if link.startswith(str(root)) and ".snap" in link]


@pytest.mark.long
async def test_a_follower_and_a_restarted_manager_keep_their_snapshots_in_files(tmp_path):
    of_other_tests = {id(item): item for item in gc.get_objects() if type(item) is Entry}
    network = MemoryNetwork()
    async with Cluster.init(**options(tmp_path / "a", network)) as first:
        await fill(first)
        expected, token = await texts(first), await first.join_token("manager")
        async with Cluster.join(first.addr, token, **options(tmp_path / "b", network)) as second:
            assert await texts(second) == expected
            assert isinstance(latest(first).chunks, StoredChunks)
            assert isinstance(latest(second).chunks, StoredChunks)
            await (await first.nodes.get(second.node_id)).demote()
        await upload(first, [7, 8])
        expected = await texts(first)
    del first, second
    async with Cluster.open(**options(tmp_path / "a", network)) as first:
        assert await texts(first) == expected
        recovered = latest(first).index
        assert isinstance(latest(first).chunks, StoredChunks)
        await upload(first, range(10, 18))
        await until(lambda: latest(first).index > recovered + 8)
        await upload(first, [18])
        gc.collect()
        # Nothing keeps the recovered snapshot, or the entries that were recovered with it.
        assert len(open_snapshots(tmp_path)) == 1
        first_kept = manager_of(first).replica.entries()[0].index
        large = [item for item in gc.get_objects() if type(item) is Entry and len(item.data) > KIB]
        own = [entry for entry in large if id(entry) not in of_other_tests]
        assert [entry.index for entry in own if entry.index < first_kept] == []


@pytest.mark.long
async def test_a_leader_replaces_a_snapshot_that_it_cannot_read(tmp_path, caplog):
    network = MemoryNetwork()
    async with Cluster.init(**options(tmp_path / "a", network)) as first:
        await fill(first)
        with latest(first).chunks.path.open("r+b") as file:
            file.seek(600 * KIB)
            file.write(b"damaged")
        token = await first.join_token("manager")
        async with Cluster.join(first.addr, token, **options(tmp_path / "b", network)) as second:
            assert await texts(second) == await texts(first)
    assert "snapshot.failed" in caplog.text and "is damaged" in caplog.text


@pytest.mark.long
async def test_a_follower_that_cannot_read_a_received_snapshot_keeps_running(tmp_path, monkeypatch):
    def fail(self):
        raise ReadFailed("Input/output error")

    network = MemoryNetwork()
    async with Cluster.init(**options(tmp_path / "a", network)) as first:
        await fill(first)
        token = await first.join_token("worker")
        async with Cluster.join(first.addr, token, **options(tmp_path / "b", network)) as second:
            monkeypatch.setattr(snapshots.SnapshotRestorer, "step", fail)
            with trio.move_on_after(1):
                await (await first.nodes.get(second.node_id)).promote()
            await until(lambda: bool(manager_of(second) and manager_of(second).disk_error))
            assert (await second.status()).log.disk_error == "Input/output error"
            assert not manager_of(second).replica.may_campaign


@pytest.mark.virtual_time
@pytest.mark.parametrize(("removed", "is_released"), [(16, True), (7, True), (4, False)])
async def test_a_large_removal_compacts_the_log_and_releases_memory(
    monkeypatch, removed, is_released
):
    releases = []
    monkeypatch.setattr(node, "release_free_memory", lambda: releases.append(latest(cluster).size))
    async with one_node() as cluster:
        await upload(cluster, range(16))
        for number in range(removed):
            await cluster.objects(Upload).remove(f"u-{number}")
        await trio.sleep(30)
        assert bool(releases) == is_released
        assert not releases or releases[-1] < (16 - removed + 5) * 201 * KIB


@pytest.mark.virtual_time
async def test_an_idle_swarm_forgets_the_objects_that_its_last_commit_removed(monkeypatch):
    monkeypatch.setattr("pyswarm._core.store.watch.HISTORY_BYTES_MAX", 1024 * KIB)
    async with one_node() as cluster:
        await upload(cluster, range(16))
        await cluster.objects(Upload).remove_all(prefix="u-")
        store = manager_of(cluster).store
        assert store._history.compacted < store.version
        await trio.sleep(30)
        assert store._history.compacted == store.version
        await upload(cluster, [1])
        assert list(await texts(cluster)) == ["u-1"]
