"""The routing mesh between hosts, simulated by connected network namespaces."""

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
from pyswarm.executors import Image, ProcessExecutor

WEB = '''
import os, socket
port = int(os.environ.get("FIXED") or os.environ["PYSWARM_PORT_80_TCP"])
listener = socket.create_server(("", port))
while True:
    client, _ = listener.accept()
    client.sendall(os.environ["PYSWARM_SERVICE_NAME"].encode())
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
        here = [f"node.id=={cluster.node_id}"]
        await cluster.services.create("web", image="web", ports=["8080:80"], constraints=here)
        await cluster.services.create(
            "own", image="web", ports=["9090:9090"], env={"FIXED": "9090"}, constraints=here
        )
        Path(folder, "new").write_text(await cluster.join_token("worker"))
        Path(folder, "new").rename(Path(folder, "token"))
        await trio.sleep_forever()

trio.run(main, *sys.argv[1:])
"""
ASK = """
import socket, sys
with socket.create_connection((sys.argv[1], int(sys.argv[2])), 20) as stream:
    print(stream.recv(100).decode())
"""


def ask(host: str, address: str, port: str) -> str:
    """Retry from ``host`` until there is a response, and return it."""
    deadline = time.monotonic() + WAIT_S
    while True:
        done = subprocess.run(
            on(host, ASK, address, port), capture_output=True, text=True, check=False
        )
        if done.stdout.strip():
            return done.stdout.strip()
        assert time.monotonic() < deadline, f"{host}: {address}:{port}: {done.stderr}"
        time.sleep(0.1)


def test_published_ports_answer_at_every_address_of_every_host(tmp_path: Path) -> None:
    with hosts() as (first, second):
        log = tmp_path / "log"
        with log.open("wb") as errors:
            nodes = [subprocess.Popen(on(first, NODE, str(tmp_path)), stderr=errors)]
        try:
            deadline = time.monotonic() + WAIT_S
            while not (tmp_path / "token").exists():
                assert time.monotonic() < deadline
                time.sleep(0.05)
            nodes.append(subprocess.Popen(on(second, NODE, str(tmp_path), "10.99.0.1:2377")))
            for port, service in (("8080", "web"), ("9090", "own")):
                for host in (first, second):
                    for address in ("127.0.0.1", "10.99.0.1", "10.99.0.2"):
                        assert ask(host, address, port) == service
            assert ask(second, "::1", "8080") == "web"
            assert "port.taken" not in log.read_text(), "a program may have the port of its service"
        finally:
            for node in nodes:
                node.terminate()
                node.wait(WAIT_S)
