"""A node that drops or closes its log keeps no snapshot open, which would hold its disk space."""

import os
import sys
from dataclasses import dataclass

import pytest

from pyswarm import Cluster, MemoryNetwork
from pyswarm._core.node import snapshots
from pyswarm._core.node.snapshots import replay_log
from pyswarm._runtime.node_disk import open_disk
from support.swarms import executor, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it reads /proc")


@dataclass(frozen=True)
class Upload:
    text: str


def open_snapshots(root):
    links = [os.path.realpath(f"/proc/self/fd/{name}") for name in os.listdir("/proc/self/fd")]
    return [link for link in links if link.startswith(str(root)) and ".snap" in link]


async def test_no_snapshot_stays_open_after_a_node_has_stopped_or_left(tmp_path, monkeypatch):
    monkeypatch.setattr(snapshots, "LOG_BYTES_MAX", 2**20)
    options = {"state_dir": tmp_path, "network": MemoryNetwork()}
    async with Cluster.init(executor=executor(), **options) as stopped:
        for number in range(8):
            await stopped.objects(Upload).apply(f"u-{number}", Upload(str(number) * 200_000))
        await until(lambda: any(tmp_path.glob("raft/*.snap")))
        assert open_snapshots(tmp_path)
    assert not open_snapshots(tmp_path)

    # What a tool has read from a disk stays readable after it has closed that disk.
    disk, recovered = open_disk(tmp_path)
    await disk.aclose()
    assert replay_log(recovered.log).has_swarm and not open_snapshots(tmp_path)

    async with Cluster.open(executor=executor(), **options) as left:
        assert open_snapshots(tmp_path)
        await left.leave(force=True)
        await until(lambda: not any(tmp_path.glob("raft/*.snap")))
        assert not open_snapshots(tmp_path)
