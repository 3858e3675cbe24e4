"""During a partition, published ports are served by the tasks on each side."""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

import pytest

from support.hosts import NEEDS_HOSTS, hosts, ip, on
from support.swarms import WAIT_S

pytestmark = [pytest.mark.release, NEEDS_HOSTS]

NODE = """
import sys, trio
from pathlib import Path
import pytest
from pyswarm import Cluster
from pyswarm.executors import Image, ProcessExecutor

WEB = '''
import os, socket
listener = socket.create_server(("", int(os.environ["PYSWARM_PORT_80_TCP"])))
while True:
    client, _ = listener.accept()
    client.sendall(os.environ["PYSWARM_NODE_ID"].encode())
    client.close()
'''

async def main(folder, *remote):
    images = {"web": Image(entrypoint=(sys.executable, "-c", WEB))}
    options = {"listen_addr": "0.0.0.0:2377", "executor": ProcessExecutor(images=images)}
    if remote:
        token = Path(folder, "token").read_text()
        async with Cluster.join(list(remote), token, **options):
            await trio.sleep_forever()
    async with Cluster.init(**options) as cluster:
        await cluster.services.create("web", image="web", mode="global", ports=["8080:80"])
        Path(folder, "new").write_text(await cluster.join_token("worker"))
        Path(folder, "new").rename(Path(folder, "token"))
        await trio.sleep_forever()

trio.run(main, *sys.argv[1:])
"""


ASK = """
import socket, sys, time
deadline = time.monotonic() + float(sys.argv[2])
while time.monotonic() < deadline:
    heard = set()
    for _ in range(6):
        try:
            with socket.create_connection(("127.0.0.1", 8080), 20) as stream:
                heard.add(stream.recv(100).decode())
        except OSError:
            pass
    if len(heard - {""}) == int(sys.argv[1]):
        break
    time.sleep(0.05)
print(*sorted(heard))
"""


def heard(host: str, wanted: int) -> set[str]:
    """Wait until tasks on ``wanted`` nodes answer a client on ``host``, and return those nodes."""
    asked = on(host, ASK, str(wanted), str(WAIT_S))
    found = subprocess.run(asked, capture_output=True, text=True, check=True).stdout.split()
    assert len(found) == wanted
    return set(found)


def test_each_side_of_a_partition_serves_from_its_own_tasks(tmp_path: Path) -> None:
    with hosts() as (first, second):
        nodes = [subprocess.Popen(on(first, NODE, str(tmp_path)))]
        try:
            deadline = time.monotonic() + WAIT_S
            while not (tmp_path / "token").exists():
                assert time.monotonic() < deadline
                time.sleep(0.05)
            nodes.append(subprocess.Popen(on(second, NODE, str(tmp_path), "10.99.0.1:2377")))
            both = heard(first, 2)
            assert heard(second, 2) == both
            ip("-n", first, "link", "set", "eth0", "down")
            sides = heard(first, 1), heard(second, 1)
            assert sides[0] | sides[1] == both
        finally:
            for node in nodes:
                node.terminate()
                node.wait(WAIT_S)
