"""The example adapters work with the real Dask and JupyterHub, on two nodes without root."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

import pyswarm
from pyswarm.blocking import Cluster
from support.rootless import NOBODY, python
from support.swarms import free_ports

pytestmark = pytest.mark.release

EXAMPLES = Path(__file__).parents[3] / "examples"
LIBRARIES = os.pathsep.join(
    [str(Path(pyswarm.__file__).parents[1]), *(one for one in sys.path if "-packages" in one)]
)
PATIENCE_S = 240

NODE = """
import os, signal, sys
from pyswarm.blocking import Cluster
name, addr, *join = sys.argv[1:]
own = {"name": name, "listen_addr": addr, "state_dir": name}
form = {"peers": [addr], "secret": os.environ["SECRET"]}
with Cluster.join(*join, **own) if join else Cluster.form(**own, **form):
    signal.pause()
"""


def eventually(condition):
    deadline = time.monotonic() + PATIENCE_S
    while not (result := condition()):
        assert time.monotonic() < deadline
        time.sleep(0.3)
    return result


class Swarm:
    """A manager and a worker in processes of an ordinary user, and the programs that use them."""

    def __init__(self, stack: ExitStack) -> None:
        self.stack, self.secret = stack, pyswarm.new_secret()
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.python, self.user = sys.executable, {}
        if os.geteuid() == 0:
            self.python, self.user = python(), {"user": NOBODY, "group": NOBODY, "extra_groups": []}
            os.chown(self.home, NOBODY, NOBODY)
        self.env = {
            "PATH": os.environ["PATH"],
            "HOME": str(self.home),
            "PYTHONPATH": LIBRARIES,
            "PYSWARM_HOST_NETWORK": "1",
            "SECRET": self.secret,
        }
        first, second = free_ports(2)
        addr = f"127.0.0.1:{first}"
        self.url = f"pyswarm://{addr}"
        self.start_node("manager", addr)
        self.cluster = eventually(self.connect)
        self.cluster.update(heartbeat_period=2)
        token = self.cluster.join_token("worker")
        self.worker = self.start_node("worker", f"127.0.0.2:{second}", addr, token)
        eventually(lambda: len(self.cluster.nodes.list(state="ready")) == 2)
        self.worker_id = self.cluster.nodes.get("worker").id

    def connect(self):
        with suppress(pyswarm.Unavailable):
            return self.stack.enter_context(Cluster.connect(self.url, secret=self.secret))

    def start(self, *command, **options) -> subprocess.Popen:
        process = self.stack.enter_context(subprocess.Popen(command, text=True, **options))
        self.stack.callback(process.kill)
        return process

    def start_node(self, *arguments: str) -> subprocess.Popen:
        command = (self.python, "-c", NODE, *arguments)
        return self.start(*command, cwd=self.home, env=self.env, **self.user)

    def start_client(self, directory: Path, *arguments: str, **options) -> subprocess.Popen:
        """Start a program that can import the examples, which the nodes cannot."""
        env = {**self.env, "HOME": str(directory), "URL": self.url}
        env["PYTHONPATH"] = os.pathsep.join([str(EXAMPLES), LIBRARIES])
        return self.start(sys.executable, "-u", *arguments, cwd=directory, env=env, **options)

    def pids(self) -> dict[str, int]:
        """Return the processes of the running tasks, by task."""
        return {task.id: task.pid for task in self.cluster.tasks.running()}


@pytest.fixture
def swarm():
    with ExitStack() as stack:
        yield Swarm(stack)


# -- Dask

DASK_CLIENT = """
import asyncio, os
from distributed import Client
from dask_cluster import dask_cluster
from pyswarm import Cluster
import mine

async def main():
    async with (
        Cluster.connect(os.environ["URL"], secret=os.environ["SECRET"]) as swarm,
        dask_cluster(swarm, code=[mine]) as cluster,
        Client(cluster, asynchronous=True) as client,
    ):
        held = []
        while True:
            command, number = (await asyncio.to_thread(input)).split()
            if command == "adapt":
                cluster.adapt(minimum=int(number), maximum=3, interval="500ms")
                while len(cluster.observed) != int(number) or cluster.observed != cluster.workers:
                    await asyncio.sleep(0.1)
                print(*cluster.observed)
            elif command == "scatter":
                held += await client.scatter(list(range(int(number))))
                print(sum(map(bool, (await client.has_what()).values())))
            elif command == "scale":
                await cluster.scale(int(number))
                await client.wait_for_workers(max(int(number), 1))
                print(cluster.service.spec.mode.replicas, sum(await client.gather(held)))
            elif command == "hold":
                held.append(client.submit(bytes, 10**6, workers=[number]))
                print(len(await held[-1]))
            else:
                print(await client.submit(sum, client.map(mine.double, range(int(number)))))

asyncio.run(main())
"""


@pytest.fixture
def dask(swarm, tmp_path):
    """The process of a Dask client, and a function that sends it a command."""
    pytest.importorskip("distributed")
    (tmp_path / "mine.py").write_text("def double(number):\n    return 2 * number\n")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    client = swarm.start_client(tmp_path, "-c", DASK_CLIENT, **pipes)

    def ask(command: str) -> list[str]:
        print(command, file=client.stdin, flush=True)
        watchdog = threading.Timer(PATIENCE_S, client.kill)
        watchdog.start()
        try:
            return client.stdout.readline().split()
        finally:
            watchdog.cancel()

    return client, ask


def test_dask_keeps_scattered_data_when_it_scales_down(dask) -> None:
    _, ask = dask
    assert ask("scale 2") == ["2", "0"]
    assert ask("scatter 8") == ["2"]
    assert ask("scale 1") == ["1", "28"]
    assert ask("scale 0") == ["1", "28"]  # no other worker could take the data


def test_dask_adapts_survives_a_lost_node_and_ends_with_its_client(swarm, dask) -> None:
    (client, ask), cluster = dask, swarm.cluster
    assert ask("adapt 0") == []
    assert ask("sum 10") == ["90"]  # from no worker at all, with a module that only the client has
    assert len(ask("adapt 3")) == 3
    (service,) = cluster.services.list()
    assert len({task.node_id for task in service.running()}) == 2

    # Dask keeps the worker that holds a result, which a plain scale-down would remove first.
    (first,) = cluster.plan(scale={service.name: 2}).stopped
    assert ask(f"hold {first.id}") == ["1000000"]
    assert ask("adapt 1") == [first.id]
    assert [task.id for task in service.running()] == [first.id]

    ask("adapt 3")
    assert swarm.worker_id in {task.node_id for task in service.running()}
    swarm.worker.kill()
    eventually(lambda: [task.node_id for task in service.running()] == [cluster.node_id] * 3)
    assert ask("sum 20") == ["380"]

    pids = swarm.pids().values()
    client.send_signal(signal.SIGKILL)
    eventually(lambda: not cluster.services.list() and not cluster.tasks.list(node="manager"))
    assert cluster.locks.list() == [] and not any(map(psutil.pid_exists, pids))


# -- JupyterHub


def test_the_spawner_has_at_most_65_lines_of_code() -> None:
    _, _, source = (EXAMPLES / "jupyterhub_spawner.py").read_text().split('"""', 2)
    lines = [line.strip() for line in source.splitlines()]
    assert sum(bool(line) and not line.startswith(("#", '"""')) for line in lines) <= 65


HUB_CONFIG = """
import asyncio, os
c.JupyterHub.spawner_class = "jupyterhub_spawner.PyswarmSpawner"
c.PyswarmSpawner.url = os.environ["URL"]
c.PyswarmSpawner.secret = os.environ["SECRET"]
c.JupyterHub.authenticator_class = "null"
c.JupyterHub.bind_url = "http://127.0.0.1:{public}"
c.JupyterHub.hub_bind_url = "http://127.0.0.1:{hub}"
c.JupyterHub.cleanup_servers = False
c.JupyterHub.init_spawners_timeout = -1
c.JupyterHub.tornado_settings = dict(slow_spawn_timeout={patience}, slow_stop_timeout={patience})
c.JupyterHub.services = [dict(name="test", api_token="{token}")]
scopes = ["admin:users", "admin:servers", "access:servers"]
c.JupyterHub.load_roles = [dict(name="test", services=["test"], scopes=scopes)]
c.ConfigurableHTTPProxy.should_start = False
c.ConfigurableHTTPProxy.auth_token = "{token}"
c.ConfigurableHTTPProxy.api_url = "http://127.0.0.1:{api}"
c.Spawner.cmd = [{python!r}, "-m", "jupyterhub.singleuser"]
c.Spawner.environment = dict({env!r}, PROMPT="{{{{name}}}}")
c.Spawner.default_url = "/api"
c.Spawner.start_timeout = c.Spawner.http_timeout = {patience}
c.Spawner.poll_interval = 2

async def poll_during_start(spawner, start):
    starting = asyncio.create_task(start())
    await asyncio.sleep(0)
    while not starting.done():
        assert await spawner.poll() is None
        await asyncio.sleep(0.1)
    return await starting

def prepare(spawner):
    start = spawner.start
    spawner.start = lambda: poll_during_start(spawner, start)
    if spawner.user.name == "broken":
        spawner.cmd = ["sh", "-c", "echo no such notebook; exit 3"]
    if spawner.user.name == "big":
        spawner.mem_guarantee = "900T"

c.Spawner.pre_spawn_hook = prepare
"""


def test_notebook_servers_survive_their_hub_and_restart_after_a_lost_node(swarm, tmp_path) -> None:
    pytest.importorskip("jupyterhub")
    httpx = pytest.importorskip("httpx")
    (public, hub, api), token, cluster = free_ports(3), pyswarm.new_secret(), swarm.cluster
    env = {name: swarm.env[name] for name in ("HOME", "PYTHONPATH")}
    values = {"public": public, "hub": hub, "api": api, "token": token, "env": env}
    config = HUB_CONFIG.format(python=swarm.python, patience=PATIENCE_S, **values)
    (tmp_path / "jupyterhub_config.py").write_text(config)
    swarm.start(
        shutil.which("configurable-http-proxy", path=Path(sys.executable).parent),
        *("--ip", "127.0.0.1", "--port", str(public), "--api-ip", "127.0.0.1"),
        *("--api-port", str(api)),
        env={**os.environ, "CONFIGPROXY_AUTH_TOKEN": token},
    )
    headers = {"Authorization": f"token {token}"}
    http = swarm.stack.enter_context(
        httpx.Client(headers=headers, timeout=PATIENCE_S, trust_env=False)
    )
    users = f"http://127.0.0.1:{hub}/hub/api/users"

    def answers() -> bool:
        with suppress(httpx.TransportError):
            return http.get(users).is_success

    def start_hub() -> subprocess.Popen:
        process = swarm.start_client(tmp_path, "-m", "jupyterhub")
        eventually(answers)
        return process

    def spawn(user: str):
        http.post(f"{users}/{user}")
        return http.post(f"{users}/{user}/server")

    def serves(user: str) -> bool:
        return http.get(f"http://127.0.0.1:{public}/user/{user}/api/status").status_code == 200

    def task_of(user: str):
        (service,) = cluster.services.list(label={"jupyterhub.user": user})
        return service.running()[0]

    process, names = start_hub(), ["ada.lovelace", "grace"]
    for user in names:
        assert spawn(user).status_code == 201 and serves(user)
    here, away = sorted(names, key=lambda user: task_of(user).node_id == swarm.worker_id)
    assert task_of(away).node_id == swarm.worker_id != task_of(here).node_id
    variables = psutil.Process(task_of(here).pid).environ()
    assert variables["PROMPT"] == "{{name}}"
    shown = json.dumps([one.to_dict() for one in (*cluster.services.list(), task_of(here))])
    assert variables["JUPYTERHUB_API_TOKEN"] not in shown

    for user, reason in (("broken", "no such notebook"), ("big", "insufficient resources")):
        assert spawn(user).status_code == 500
        assert reason in http.get(f"{users}/{user}/server/progress").text
    eventually(lambda: len(cluster.services.list()) == len(cluster.secrets.list()) == 2)

    notebook = f"http://127.0.0.1:{public}/user/{away}/api/contents/notes.txt"
    assert http.put(notebook, json={"type": "file", "format": "text", "content": "kept"}).is_success
    assert http.delete(f"{users}/{away}/server").status_code == 204
    assert spawn(away).status_code == 201 and http.get(notebook).json()["content"] == "kept"

    pids = swarm.pids()
    process.kill()
    process.wait()
    start_hub()
    assert all(map(serves, names)) and swarm.pids() == pids

    swarm.worker.kill()
    eventually(lambda: not http.get(f"{users}/{away}").json()["servers"])
    assert spawn(away).status_code == 500  # on another node, the user's files would be missing
    cluster.nodes.get("worker").remove(force=True)
    assert spawn(away).status_code == 201 and serves(away)

    pids = swarm.pids()
    for user in names:
        assert http.delete(f"{users}/{user}/server").status_code == 204
    assert not any(map(psutil.pid_exists, pids.values()))
    assert cluster.services.list() == cluster.secrets.list() == []
