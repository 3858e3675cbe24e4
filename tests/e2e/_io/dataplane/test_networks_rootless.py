"""Networks between tasks on nodes that run without root."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from pathlib import Path

import pytest

from pyswarm._io.dataplane.rootless.userns import TUN
from support.rootless import HAS_ALL, as_nobody, python, tun as tun
from support.swarms import WAIT_S

OUTSIDE = "10.99.7.1"
"""A non-loopback address of the host."""

NODES = """
import json, os, socket, sys, threading, trio
from pyswarm import Cluster, TlsNetwork
from pyswarm.errors import FailedPrecondition
from pyswarm.model import PortConfig, PublishMode
from pyswarm.executors import Image, ProcessExecutor

SERVER = '''
import os, socket
listener = socket.create_server(("0.0.0.0", 80))
while True:
    client, _ = listener.accept()
    client.sendall(os.environ["PYSWARM_TASK_SLOT"].encode())
    client.close()
'''
CLIENT = '''
import json, os, socket, sys
def ask(host, port=80):
    try:
        with socket.create_connection((host, port), 5) as server:
            return server.recv(100).decode()
    except OSError as error:
        return type(error).__name__
own = socket.create_server(("0.0.0.0", 80))
names = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
names.bind(("0.0.0.0", 53))  # a name server of its own, beside that which tells it names
while ask("far") != "1":
    pass
heard = sorted({ask("web") for _ in range(9)})
others = ask("lone"), ask(sys.argv[1]), ask(sys.argv[2], int(sys.argv[3]))
print(json.dumps([heard, ask("tasks.web") in heard, *others]))
'''

CHECK = 'import socket; socket.create_connection(("127.0.0.1", 80))'

async def ask(host, port):
    async with await trio.open_tcp_stream(host, port) as server:
        return (await server.receive_some()).decode()

def options(host):
    images = {"server": Image(entrypoint=(sys.executable, "-c", SERVER)),
              "client": Image(entrypoint=(sys.executable, "-c", CLIENT))}
    return {"network": TlsNetwork(), "listen_addr": f"{host}:0",
            "executor": ProcessExecutor(images=images)}

async def main(outside):
    door = socket.create_server((outside, 0))
    threading.Thread(target=lambda: door.accept()[0].sendall(b"outside"), daemon=True).start()
    async with Cluster.init(**options("127.0.8.1")) as cluster:
        token = await cluster.join_token("worker")
        async with Cluster.join([cluster.addr], token, **options("127.0.8.2")) as other:
            for name in ("back", "other"):
                await cluster.networks.create(name)
            here, there = [[f"node.id=={one.node_id}"] for one in (cluster, other)]
            create = cluster.services.create
            # A task that is asked before it listens rests for a while.
            health = {"test": ["CMD", sys.executable, "-c", CHECK], "interval": "1h",
                      "start_period": "1h", "start_interval": "100ms"}
            services = [
                await create("web", image="server", replicas=3, networks=["back"],
                             ports=["8099:80"], constraints=here, healthcheck=health),
                await create("far", image="server", networks=["back"], constraints=there,
                             healthcheck=health),
                await create("open", image="server", constraints=here,
                             ports=[PortConfig(80, 8098, publish_mode=PublishMode.HOST)]),
                await create("lone", image="server", networks=["other"], constraints=here)]
            for one in services:
                await one.wait_converged()
            heard = {host: {await ask(host, 8099) for _ in range(9)}
                     for host in ("127.0.8.1", "127.0.8.2")}
            assert await ask("127.0.8.1", 8098) == "1"
            assert await ask(*await cluster.address((await services[2].tasks())[0], 80)) == "1"
            await services[3].update(ready="tcp:80").wait_converged()
            for task in (*await services[0].running(), *await services[3].running()):
                address = await cluster.address(task, 80)
                assert await ask(*address) == str(task.slot)
                assert await cluster.address(task, 80) == address and address[0] == "127.0.0.1"
            await services[3].update(force=True).wait_converged()
            while True:  # the port is closed with its task
                with socket.socket() as sock:
                    if sock.connect_ex(address):
                        break
                await trio.sleep(0.1)
            try:
                sys.exit(str(await cluster.address((await services[1].tasks())[0], 80)))
            except FailedPrecondition as error:
                assert "publish it in host mode" in error.hint
            lone = (await cluster.services.get("lone")).endpoint.virtual_ips[-1].address
            words = (lone.partition("/")[0], outside, str(door.getsockname()[1]))
            client = await create("client", image="client", args=words, networks=["back"],
                                  constraints=here, mode="replicated-job")
            await client.wait_converged()
            [task] = await client.tasks()
            said = [line async for line in task.logs()]
            print(json.dumps([*[sorted(one) for one in heard.values()], json.loads(str(said[0]))]))

trio.run(main, *sys.argv[1:])
"""


pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not HAS_ALL, reason="needs what ordinary users need for networks"),
    pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user"),
]


ASK = "from pyswarm._io.dataplane.rootless.userns import missing; print(missing())"


def test_node_reports_an_inaccessible_tun_device(tun: Path) -> None:
    """Otherwise the node would advertise networking, and none of its tasks would start."""
    interpreter = python()
    assert as_nobody(interpreter, "-c", ASK).stdout == "\n"
    tun.chmod(0o600)
    assert TUN in as_nobody(interpreter, "-c", ASK).stdout


def test_three_tasks_of_an_ordinary_user_listen_at_port_80_of_one_host() -> None:
    interpreter = python()
    subprocess.run(["ip", "address", "add", f"{OUTSIDE}/32", "dev", "lo"], check=True)
    try:
        done = as_nobody(interpreter, "-c", NODES, OUTSIDE)
    finally:
        subprocess.run(["ip", "address", "delete", f"{OUTSIDE}/32", "dev", "lo"], check=True)
    assert done.returncode == 0, done.stderr
    all_three = ["1", "2", "3"]
    heard = [all_three, True, "gaierror", "ConnectionRefusedError", "outside"]
    assert json.loads(done.stdout) == [all_three, all_three, heard]


KILLED = """
import os, signal
from pyswarm._io.dataplane.rootless.userns import UserNamespace
space = UserNamespace()
space.plug([("10.0.1.2", "10.0.1.0/24")], has_default_route=True)
keeper, stack = space._processes
stack.kill()
stack.wait()
space.plug([("10.0.1.3", "10.0.1.0/24")], has_default_route=True)
print(*[one.pid for one in space._processes], flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_killed_node_leaves_no_processes_behind() -> None:
    """The test also checks that broken outbound connectivity is restored."""
    done = as_nobody(python(), "-c", KILLED)
    pids = done.stdout.split()
    assert len(pids) == 2, done.stderr
    deadline = time.monotonic() + WAIT_S
    while any(map(is_live, pids)):
        assert time.monotonic() < deadline
        time.sleep(0.01)


def is_live(pid: str) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except OSError:
        return False


def test_node_reports_the_kernel_setting_that_prevents_networks() -> None:
    """The setting is changed in a user namespace, whose limits are its own."""
    script = 'echo 0 > /proc/sys/user/max_user_namespaces && exec "$@"'
    confined = ["unshare", "--user", "--map-root-user", "sh", "-c", script, "sh"]
    answer = subprocess.check_output([*confined, sys.executable, "-c", ASK], timeout=WAIT_S)
    assert answer.endswith(b"the kernel's setting user.max_user_namespaces is 0\n")
