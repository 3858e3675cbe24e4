"""Service discovery between hosts, simulated by connected network namespaces."""

from __future__ import annotations

import subprocess
import time
from pathlib import Path

import pytest

from support.hosts import NEEDS_HOSTS, hosts, on
from support.swarms import WAIT_S

pytestmark = [pytest.mark.release, NEEDS_HOSTS]

NODE = """
import os, sys, trio
from pathlib import Path
from pyswarm import Cluster
from pyswarm.model import DNSConfig
from pyswarm.executors import Image, ProcessExecutor

DB = '''
import socket
listener = socket.create_server(("", 5432))
while True:
    client, _ = listener.accept()
    client.sendall(b"hello from db")
    client.close()
'''
WEB = '''
import socket, time
for host in ("db", "tasks.db"):
    while True:
        try:
            print(socket.create_connection((host, 5432), 5).recv(100).decode(), flush=True)
            break
        except OSError:
            time.sleep(0.1)
'''

async def main(folder, *remote):
    images = {name: Image(entrypoint=(sys.executable, "-c", text))
              for name, text in (("db", DB), ("web", WEB))}
    options = {"listen_addr": "0.0.0.0:2377", "executor": ProcessExecutor(images=images)}
    if remote:
        token = Path(folder, "token").read_text()
        async with Cluster.join(list(remote), token, **options):
            await trio.sleep_forever()
    async with Cluster.init(**options) as cluster:
        Path(folder, "new").write_text(await cluster.join_token("worker"))
        Path(folder, "new").rename(Path(folder, "token"))
        while len(nodes := await cluster.nodes.list()) < 2:
            await trio.sleep(0.05)
        [other] = [one.id for one in nodes if one.id != cluster.node_id]
        await cluster.networks.create("back")
        shared = {"networks": ["back"], "dns": DNSConfig(nameservers=("127.99.99.99",))}
        there, here = [f"node.id=={other}"], [f"node.id=={cluster.node_id}"]
        await cluster.services.create("db", image="db", constraints=there, **shared)
        shared |= {"mode": "replicated-job", "constraints": here}
        web = await cluster.services.create("web", image="web", **shared)
        await web.wait_converged()
        [task] = await web.tasks()
        print(*[str(line) async for line in task.logs()], sep="; ")

trio.run(main, *sys.argv[1:])
"""


def test_name_resolves_to_a_task_on_another_host(tmp_path: Path) -> None:
    with hosts() as (first, second):
        manager = subprocess.Popen(
            on(first, NODE, str(tmp_path)),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        worker = None
        try:
            deadline = time.monotonic() + WAIT_S
            while not (tmp_path / "token").exists():
                assert time.monotonic() < deadline
                time.sleep(0.05)
            worker = subprocess.Popen(on(second, NODE, str(tmp_path), "10.99.0.1:2377"))
            out, errors = manager.communicate(timeout=WAIT_S)
            assert out == "hello from db; hello from db\n", errors
        finally:
            for node in (manager, worker):
                if node is not None:
                    node.terminate()
                    node.wait(WAIT_S)
