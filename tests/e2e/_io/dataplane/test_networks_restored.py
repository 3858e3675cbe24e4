"""The networks, names and published ports of tasks that survive their node (live restore)."""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator

import pytest

from pyswarm._io.dataplane.overlay.task_networks import missing
from support.rootless import HAS_ALL, NOBODY, as_nobody, python, tun as tun
from support.swarms import WAIT_S

pytestmark = [
    pytest.mark.release,
    pytest.mark.skipif(bool(missing()), reason="needs overlay networking"),
]

NODE = """
import json, logging, os, signal, sys, trio
from pathlib import Path
from pyswarm import Cluster, ProcessExecutor
from pyswarm.model import PortConfig, PublishMode

# Answers with its name and pid, followed by the answer of the service that the client names.
SERVER = '''
import os, signal, socket
signal.alarm(300)
env = os.environ
host = env["PYSWARM_LISTEN_ADDR"]
port = 80 if host == "0.0.0.0" else int(env["PYSWARM_PORT_80_TCP"])
listener = socket.create_server((host, port))
while True:
    client, _ = listener.accept()
    try:
        answer = f"{env['PYSWARM_SERVICE_NAME']}={os.getpid()}"
        if name := client.recv(100).strip().decode():
            assert name in open(env["PYSWARM_HOSTS"]).read().split()
            with socket.create_connection((f"tasks.{name}", 80), 2) as other:
                other.sendall(b" ")
                answer += " " + other.recv(100).decode()
        client.sendall(answer.encode())
    except (OSError, AssertionError):
        pass
    client.close()
'''
HOST = "127.0.8.1"
logging.basicConfig()

async def ask(port, name=" "):
    while True:
        try:
            async with await trio.open_tcp_stream(HOST, port) as server:
                await server.send_all(name.encode())
                if answer := await server.receive_some():
                    return answer.decode()
        except (OSError, trio.BrokenResourceError):
            pass
        await trio.sleep(0.1)

async def serve(cluster, name, *ports):
    service = await cluster.services.create(
        name, command=[sys.executable, "-c", SERVER], networks=["back"], ports=ports,
        healthcheck={"test": ["TCP", "80"], "interval": "1s", "retries": 300})
    [task] = (await service.wait_converged()).tasks
    return task

async def main(state, phase):
    notes = Path(state, "notes")
    options = {"listen_addr": f"{HOST}:8097", "executor": ProcessExecutor(live_restore=True)}
    async with Cluster.open_or_init(state, **options) as cluster:
        if phase == "kill":
            await cluster.networks.create("back")
            has_own = not os.environ.get("PYSWARM_HOST_NETWORK")
            unnumbered = [PortConfig(81, publish_mode=PublishMode.HOST)] * has_own
            task = await serve(cluster, "old", "8099:80", *unnumbered)
            ports = [one.published_port for one in task.status.ports if one.published_port]
            assert len(ports) == has_own
            notes.write_text(json.dumps([await ask(8099), ports]))
            os.kill(os.getpid(), signal.SIGKILL)
        old, ports = json.loads(notes.read_text())
        assert await ask(8099) == old
        for port in ports:
            await (await trio.open_tcp_stream(HOST, port)).aclose()
        port = 8100 + (phase == "leave")
        await serve(cluster, phase, f"{port}:80")
        new = await ask(port)
        assert await ask(port, "old") == f"{new} {old}"
        assert await ask(8099, phase) == f"{old} {new}"
        assert len(await cluster.tasks.list(service="old")) == 1
        if phase == "leave":
            await cluster.leave(force=True)

trio.run(main, *sys.argv[1:])
"""

Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def state() -> Iterator[str]:
    """A directory that any user can reach."""
    path = tempfile.mkdtemp()
    yield path
    shutil.rmtree(path)


def as_root(*command: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_S, check=False)


def restart_twice(run: Run, interpreter: str, state: str) -> None:
    for phase, code in (("kill", -signal.SIGKILL), ("stop", 0), ("leave", 0)):
        done = run(interpreter, "-c", NODE, state, phase)
        assert done.returncode == code, done.stderr


def test_overlay_networks_survive_node_restarts(state: str) -> None:
    restart_twice(as_root, sys.executable, state)


def test_host_networking_survives_node_restarts(
    state: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYSWARM_HOST_NETWORK", "1")
    restart_twice(as_root, sys.executable, state)


@pytest.mark.skipif(not HAS_ALL, reason="needs the programs for rootless networks")
def test_rootless_networks_survive_node_restarts(state: str) -> None:
    os.chown(state, NOBODY, NOBODY)
    restart_twice(as_nobody, python(), state)
