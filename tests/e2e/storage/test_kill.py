"""A manager is killed with SIGKILL while it accepts requests.

After a restart, every acknowledged write is present, and no secret is stored unencrypted.
"""

from __future__ import annotations

import signal
import subprocess
import sys
from pathlib import Path

import pytest

from pyswarm import Cluster

pytestmark = pytest.mark.long

NODE = """
import sys
import trio
from pyswarm import Cluster

async def main(directory: str, first: int) -> None:
    way_in = Cluster.init(state_dir=directory) if first == 0 else Cluster.open(directory)
    async with way_in as cluster:
        await cluster.wait_ready()
        number = first
        while True:
            name = f"secret-{number}"
            await cluster.secrets.create(name, b"hunter2 " + name.encode())
            print(name, flush=True)
            number += 1

trio.run(main, sys.argv[1], int(sys.argv[2]))
"""


def run_until(directory: Path, first: int, count: int) -> list[str]:
    """Kill a node after ``count`` acknowledged writes, and return all acknowledged names."""
    process = subprocess.Popen(
        [sys.executable, "-c", NODE, str(directory), str(first)], stdout=subprocess.PIPE, text=True
    )
    assert process.stdout is not None
    names = [process.stdout.readline().strip() for _ in range(count)]
    process.send_signal(signal.SIGKILL)
    rest = process.stdout.read().split()  # printed before the signal arrived
    process.wait()
    process.stdout.close()
    return [*names, *rest]


@pytest.mark.skipif(sys.platform != "linux", reason="directories are for Linux")
async def test_everything_acknowledged_survives_kill_9(tmp_path) -> None:
    directory = tmp_path / "node"
    acknowledged: list[str] = []
    first = 0
    for count in (1, 7, 40):
        acknowledged += run_until(directory, first, count)
        # One unacknowledged write may have been stored, so skip its number.
        first = int(acknowledged[-1].rpartition("-")[2]) + 2
    async with Cluster.open(directory) as cluster:
        await cluster.wait_ready()
        found = {secret.name for secret in await cluster.secrets.list()}
    assert all(acknowledged) and len(acknowledged) >= 48
    assert set(acknowledged) <= found
    for path in directory.rglob("*"):
        assert path.is_dir() or b"hunter2" not in path.read_bytes()
