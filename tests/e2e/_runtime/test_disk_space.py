"""A filling disk is announced, and a full one loses no output silently."""

import os
import subprocess

import pytest
import trio
from prometheus_client import CollectorRegistry

from pyswarm import Cluster
from pyswarm._io.host.capabilities import can_make_namespaces
from pyswarm._io.host.disk_space import FILLING, FULL, DiskSpace, measure
from pyswarm.executors import ProcessExecutor
from support.fake_engine import FakeEngine

GB = 10**9


@pytest.mark.parametrize(
    ("space", "filling", "full"),
    [
        (DiskSpace(20 * GB, 4000 * GB), "", ""),
        (DiskSpace(GB // 50, GB // 40), "", ""),
        (DiskSpace(4 * GB, 50 * GB), "space", ""),
        (DiskSpace(0, 50 * GB), "space", "space"),
        (DiskSpace(GB, GB, 5000, 100_000), "inodes", ""),
        (DiskSpace(GB, GB, 0, 100_000), "inodes", "inodes"),
        (DiskSpace(0, 0), "", ""),
    ],
)
def test_a_shortage_needs_both_a_small_share_and_a_small_amount(space, filling, full):
    assert (space.shortage(FILLING), space.shortage(FULL)) == (filling, full)


@pytest.mark.parametrize(
    ("free", "is_writable", "full"), [(-1, False, ""), (0, True, ""), (0, False, "inodes")]
)
def test_cephfs_is_not_full_although_it_reports_no_free_inodes(
    tmp_path, monkeypatch, free, is_writable, full
):
    answer = os.statvfs_result((4096, 4096, 1 << 28, 1 << 27, 1 << 27, 28_000, free, free, 0, 255))
    monkeypatch.setattr(os, "statvfs", lambda path: answer)
    assert measure(str(tmp_path / ("" if is_writable else "missing"))).shortage(FULL) == full


@pytest.fixture
def disk(tmp_path, monkeypatch):
    if not can_make_namespaces():
        pytest.skip("needs root")
    monkeypatch.setattr("pyswarm._runtime.disk_check.MEASURE_EVERY_S", 0.1)
    monkeypatch.setattr("pyswarm._api.sdk.backends.local.startup.CHECK_EVERY_S", 0.1)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=1000k", "tmpfs", tmp_path], check=True)
    yield tmp_path
    subprocess.run(["umount", "-l", tmp_path], check=True)


async def until_reported(cluster, *codes):
    with trio.fail_after(60):
        while {one.code for one in (await cluster.health()).problems} != {*codes}:  # noqa: ASYNC110
            await trio.sleep(0.05)


@pytest.mark.long
async def test_a_disk_is_reported_as_it_fills_and_so_is_lost_output(disk):
    async with Cluster.init(executor=ProcessExecutor(disk / "tasks")) as cluster:
        assert not (await cluster.run(["seq", "100"])).stdout_truncated
        (disk / "filler").write_bytes(bytes(950_000))
        await until_reported(cluster, "disk-filling")
        assert (await cluster.health()).is_healthy
        (registry := CollectorRegistry()).register(cluster.collector())
        assert (
            0 < registry.get_sample_value("pyswarm_disk_free_bytes", {"directory": "tasks"}) < 1e5
        )

        done = await cluster.run(["seq", "30000"])
        assert done.exit_code == 0 and done.stdout_truncated and "disk is full" in done.error
        script = "while :; do seq 3000; sleep 0.2; done"
        talker = await cluster.services.create("talker", command=["sh", "-c", script])
        with trio.fail_after(60):
            while "log of task talker.1" not in str(await cluster.health()):  # noqa: ASYNC110
                await trio.sleep(0.05)
        await talker.remove()
        (disk / "filler").unlink()
        await until_reported(cluster)


async def test_a_container_that_ends_on_a_full_disk_may_have_lost_output(disk):
    engine = FakeEngine("node")
    engine.executor.client.data_directory = engine.info["DockerRootDir"] = str(disk)
    (disk / "filler").write_bytes(bytes(1_024_000))

    async def complete():
        while not (started := engine.history):  # noqa: ASYNC110
            await trio.sleep(0.01)
        engine.end(started[0][1], 0)

    async with Cluster.init(executor=engine.executor) as cluster, trio.open_nursery() as nursery:
        await until_reported(cluster, "disk-full")
        assert (await cluster.health()).is_ready
        nursery.start_soon(complete)
        done = await cluster.run(["clean-up"], image="app:1", timeout=60)
        assert done.exit_code == 0 and done.stdout_truncated
