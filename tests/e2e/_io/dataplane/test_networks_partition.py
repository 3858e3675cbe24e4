"""A partition between two workers that both reach their manager: only reachable tasks are used."""

from __future__ import annotations

import json
import subprocess
import time
from pathlib import Path

import pytest

from pyswarm import Cluster, Converged, ProcessExecutor
from pyswarm._core.network.reachability import CONFIRM_ROUNDS
from pyswarm._io.dataplane.overlay import missing, task_networks
from pyswarm._io.dataplane.overlay.pings import Pings
from support.hosts import NEEDS_HOSTS, ip, on, switched
from support.swarms import WAIT_S, until

pytestmark = [
    pytest.mark.release,
    NEEDS_HOSTS,
    pytest.mark.skipif(bool(missing()), reason=missing()),
]

NODE = """
import os, sys, trio
del os.environ["PYSWARM_HOST_NETWORK"]
from pathlib import Path
from pyswarm import Cluster
from pyswarm.executors import Image, ProcessExecutor

WEB = '''
import os, socket
listener = socket.create_server(("", 80))
while True:
    client, _ = listener.accept()
    client.sendall(os.environ["PYSWARM_NODE_ID"].encode())
    client.close()
'''
# Says who answers at the virtual IP, and how many addresses the service's tasks have.
CLIENT = '''
import json, socket
def ask():
    with socket.create_connection(("web", 80), 1) as stream:
        return stream.recv(100).decode()
listener = socket.create_server(("", 99))
while True:
    client, _ = listener.accept()
    try:
        heard = sorted({ask() for _ in range(6)})
        named = {one[4][0] for one in socket.getaddrinfo("tasks.web", 80)}
        client.sendall(json.dumps([heard, len(named)]).encode())
    except OSError:
        pass
    client.close()
'''

async def main(folder, *remote):
    images = {name: Image(entrypoint=(sys.executable, "-c", text))
              for name, text in (("web", WEB), ("client", CLIENT))}
    options = {"listen_addr": "0.0.0.0:2377", "executor": ProcessExecutor(images=images)}
    if remote:
        token = Path(folder, "token").read_text()
        async with Cluster.join(list(remote), token, **options):
            await trio.sleep_forever()
    async with Cluster.init(**options) as cluster:
        await cluster.networks.create("back")
        workers = {"mode": "global", "networks": ["back"], "constraints": ["node.role==worker"]}
        await cluster.services.create("web", image="web", **workers)
        ports = ["9001:99@host"]
        await cluster.services.create("client", image="client", ports=ports, **workers)
        Path(folder, "new").write_text(await cluster.join_token("worker"))
        Path(folder, "new").rename(Path(folder, "token"))
        await trio.sleep_forever()

trio.run(main, *sys.argv[1:])
"""
ASK = """
import socket
with socket.create_connection(("127.0.0.1", 9001), 20) as stream:
    print(stream.recv(1000).decode())
"""


def heard(host: str, wanted: int) -> set[str]:
    """Wait until a task on ``host`` reaches tasks on ``wanted`` nodes, and return those nodes."""
    deadline = time.monotonic() + WAIT_S
    while True:
        found = subprocess.run(on(host, ASK), capture_output=True, text=True, check=False).stdout
        nodes, named = json.loads(found) if found.strip() else ((), 0)
        if len(nodes) == named == wanted:
            return set(nodes)
        assert time.monotonic() < deadline, f"{host}: {found}"
        time.sleep(0.1)


def test_partitioned_host_routes_only_to_reachable_tasks(tmp_path: Path) -> None:
    with switched(3) as (switch, (manager, *workers)):
        nodes = [subprocess.Popen(on(manager, NODE, str(tmp_path)))]
        try:
            deadline = time.monotonic() + WAIT_S
            while not (tmp_path / "token").exists():
                assert time.monotonic() < deadline
                time.sleep(0.05)
            for host in workers:
                nodes.append(subprocess.Popen(on(host, NODE, str(tmp_path), "10.99.0.1:2377")))
            both = heard(workers[0], 2)
            assert heard(workers[1], 2) == both

            def cut(*, is_cut: bool) -> None:
                """Isolated ports of a switch reach all others, but not each other."""
                for port in ("host2", "host3"):
                    said = "on" if is_cut else "off"
                    ip("-n", switch, "link", "set", port, "type", "bridge_slave", "isolated", said)

            cut(is_cut=True)
            sides = [heard(host, 1) for host in workers]
            assert sides[0] | sides[1] == both
            cut(is_cut=False)
            assert [heard(host, 2) for host in workers] == [both, both]
        finally:
            for node in nodes:
                node.terminate()
                node.wait(WAIT_S)


async def test_nodes_on_one_host_stay_reachable_to_each_other(monkeypatch, caplog) -> None:
    monkeypatch.delenv("PYSWARM_HOST_NETWORK")
    monkeypatch.setattr(task_networks, "PING_INTERVAL_S", 0.02)
    rounds: list[Pings] = []
    send = Pings.send
    monkeypatch.setattr(Pings, "send", lambda self, to: (rounds.append(self), send(self, to)))

    def options(host: str) -> dict:
        return {"listen_addr": f"{host}:0", "name": host, "executor": ProcessExecutor()}

    async with Cluster.init(**options("127.0.0.2")) as cluster:
        token = await cluster.join_token("worker")
        async with Cluster.join([cluster.addr], token, **options("127.0.0.3")):
            await cluster.networks.create("back")
            web = await cluster.services.create(
                "web", command=["sleep", "100"], mode="global", networks=["back"]
            )
            assert isinstance(await web.wait_converged(), Converged)
            rounds.clear()
            await until(lambda: len(rounds) > 6 * CONFIRM_ROUNDS)
    assert "networks.reach" not in caplog.text
