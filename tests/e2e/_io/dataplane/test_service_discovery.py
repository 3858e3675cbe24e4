"""Tasks find each other by name: real processes, which share their host's network."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

from pyswarm import Cluster, TlsNetwork
from pyswarm._io.dataplane.overlay import missing
from pyswarm._io.host.capabilities import can_make_namespaces
from pyswarm.executors import Image, ProcessExecutor
from pyswarm.model import DNSConfig
from support.swarms import WAIT_S, free_ports

pytestmark = pytest.mark.release

NOBODY = DNSConfig(nameservers=("127.99.99.99",))
"""An unused local address for all other names, so that no test queries the host's DNS servers."""

DB = """
import os, socket
at = os.environ["PYSWARM_LISTEN_ADDR"] if "AT" in os.environ else ""
listener = socket.create_server((at, int(os.environ["PORT"])))
while True:
    client, _ = listener.accept()
    client.sendall(os.environ["PYSWARM_TASK_NAME"].encode())
    client.close()
"""
ASK = """
import os, socket, time
def ask(host):
    while True:
        try:
            return socket.create_connection((host, int(os.environ["PORT"]))).recv(100).decode()
        except ConnectionRefusedError:
            time.sleep(0.05)
"""
BY_NAME = f"""{ASK}
print(ask("db"), socket.gethostbyaddr(socket.gethostbyname("db"))[0], flush=True)
"""
BY_FILES = f"""{ASK}
lines = open(os.environ["PYSWARM_HOSTS"]).read().splitlines()
[address] = [line.split()[0] for line in lines if line.split()[1:] == ["db"]]
assert address == os.environ["PYSWARM_HOST_DB"]
print(ask(address), flush=True)
"""
OF_HOST = f"""{ASK}
print(ask("the-host"), flush=True)
"""


def options(host: str) -> dict[str, Any]:
    programs = {"db": DB, "by-name": BY_NAME, "by-files": BY_FILES, "of-host": OF_HOST}
    images = {name: Image(entrypoint=("python3", "-c", text)) for name, text in programs.items()}
    executor = ProcessExecutor(images=images)
    return {"network": TlsNetwork(), "listen_addr": f"{host}:0", "executor": executor}


@asynccontextmanager
async def with_db(host: str) -> AsyncIterator[tuple[Cluster, str, int]]:
    """Yield a swarm with a service ``db`` on the network ``back``, its task's name, and its
    port."""
    [port] = free_ports(1)
    async with Cluster.init(**options(host)) as cluster:
        await cluster.networks.create("back")
        db = await cluster.services.create(
            "db", image="db", networks=["back"], env={"PORT": str(port)}, dns=NOBODY
        )
        await db.wait_converged()
        [task] = await db.running()
        yield cluster, task.name, port


async def said(cluster: Cluster, image: str, port: int, **more: Any) -> list[str]:
    """Run ``image`` as a job that looks up ``db``, and return its log lines."""
    options = {"image": image, "mode": "replicated-job", "networks": ["back"], "dns": NOBODY}
    service = await cluster.services.create(image, env={"PORT": str(port)}, **options, **more)
    await service.wait_converged()
    [task] = await service.tasks()
    return [str(line) async for line in task.logs()]


async def test_task_finds_another_service_by_name() -> None:
    async with with_db("127.0.0.61") as (cluster, name, port):
        assert await said(cluster, "by-files", port) == [name]
        if can_make_namespaces():
            assert await said(cluster, "by-name", port) == [f"{name} db"]


@pytest.mark.skipif(bool(missing()), reason=missing())
@pytest.mark.parametrize("networks", [["back"], []])
async def test_host_gateway_leads_to_the_programs_of_the_host(networks, monkeypatch) -> None:
    monkeypatch.delenv("PYSWARM_HOST_NETWORK")
    [listener] = await trio.open_tcp_listeners(0, host="0.0.0.0")
    async with listener, Cluster.init(**options("127.0.0.61")) as cluster:
        await cluster.networks.create("back")
        env = {"PORT": str(listener.socket.getsockname()[1])}
        await cluster.services.create(
            "caller", image="of-host", env=env, networks=networks, hosts=["the-host:host-gateway"]
        )
        async with await listener.accept() as connection:
            is_on_host = connection.socket.getsockname()[0] == "127.0.0.1"
        assert is_on_host == (not networks)


async def test_a_task_finds_another_on_another_node() -> None:
    """Its program listens at its own address, so that both nodes can be on one host."""
    here, there = "127.0.0.62", "127.0.0.63"
    [port] = free_ports(1)
    async with Cluster.init(**options(here)) as cluster:
        token = await cluster.join_token("worker")
        async with Cluster.join([cluster.addr], token, **options(there)) as other:
            await cluster.networks.create("back")
            db = await cluster.services.create(
                "db",
                image="db",
                networks=["back"],
                env={"PORT": str(port), "AT": "own"},
                dns=NOBODY,
                constraints=[f"node.id=={other.node_id}"],
            )
            await db.wait_converged()
            [task] = await db.running()
            here_only = [f"node.id=={cluster.node_id}"]
            assert await said(cluster, "by-files", port, constraints=here_only) == [task.name]


def test_the_example_finds_a_service_by_its_name() -> None:
    example = Path(__file__).parents[4] / "examples" / "names.py"
    done = subprocess.run(
        [sys.executable, str(example)], capture_output=True, text=True, timeout=WAIT_S, check=False
    )
    assert done.stdout.startswith("web heard: hello from db\n<db: "), done.stderr
