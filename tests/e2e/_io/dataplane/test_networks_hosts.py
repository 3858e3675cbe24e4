"""Overlay networks on two hosts: each task has its own address, and networks are isolated."""

from __future__ import annotations

import json
import re
import subprocess
import time
from pathlib import Path
from signal import SIGINT
from typing import Any

import pytest

from pyswarm._io.dataplane.overlay import missing
from support.hosts import NEEDS_HOSTS, hosts, on
from support.swarms import WAIT_S

pytestmark = [
    pytest.mark.release,
    NEEDS_HOSTS,
    pytest.mark.skipif(bool(missing()), reason=missing()),
]

NODE = """
import json, os, sys, trio
del os.environ["PYSWARM_HOST_NETWORK"]
from pathlib import Path
from signal import SIGINT
from pyswarm import Cluster
from pyswarm.executors import Image, ProcessExecutor

SERVER = '''
import os, socket, threading
def datagrams():
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("", 80))
        while True:
            data, client = server.recvfrom(65536)
            server.sendto(os.environ["PYSWARM_TASK_ID"].encode(), client)
threading.Thread(target=datagrams, daemon=True).start()
listener = socket.create_server(("", 80))
while True:
    client, _ = listener.accept()
    size = int(client.recv(100))
    client.sendall(os.environ["PYSWARM_TASK_ID"].encode() + b" " * size)
    client.close()
'''
# A task that does what a test asks it to, and answers: a line each, over its published port.
CLIENT = '''
import json, socket
def ask(host, size=0):
    with socket.create_connection((host, 80), 3) as stream:
        stream.sendall(str(size).encode())
        found = b"".join(iter(lambda: stream.recv(65536), b""))
        return [found.split()[0].decode(), len(found) - len(found.rstrip())]
flow = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
flow.settimeout(3)
def ask_by_flow(host):
    flow.sendto(b"?", (host, 80))
    return flow.recv(100).decode()
listener = socket.create_server(("", 99))
while True:
    client, _ = listener.accept()
    with client, client.makefile("r") as lines:
        try:
            answer = eval(lines.readline())
        except OSError as error:
            answer = type(error).__name__
        client.sendall(json.dumps(answer).encode())
'''

async def main(folder, *remote):
    folder = Path(folder)
    images = {
        "server": Image(entrypoint=(sys.executable, "-c", SERVER)),
        "client": Image(entrypoint=(sys.executable, "-c", CLIENT)),
    }
    options = {"listen_addr": "0.0.0.0:2377", "executor": ProcessExecutor(images=images)}
    if remote == ("",):
        async with Cluster.init(**options):
            return
    if remote:
        async with Cluster.join(list(remote), (folder / "token").read_text(), **options):
            await trio.sleep_forever()
    async with Cluster.init(**options) as cluster:
        say(folder, "token", await cluster.join_token("worker"))
        while [one.state.name for one in await cluster.nodes.list()] != ["READY"] * 2:
            await trio.sleep(0.05)
        for name in ("back", "other"):
            await cluster.networks.create(name)
        web = await cluster.services.create("web", image="server", replicas=4, networks=["back"])
        await cluster.services.create("lone", image="server", networks=["other"])
        for name, port in (("back", 9001), ("other", 9002)):
            await cluster.services.create(
                f"client-{name}", image="client", networks=[name], ports=[f"{port}:99"]
            )
        for one in await cluster.services.list():
            await one.wait_converged(timeout=60)
        say(folder, "state", json.dumps(await state(cluster)))
        while not (folder / "scale").exists():
            await trio.sleep(0.05)
        await (await cluster.services.get("web")).scale(1)
        while len(found := await state(cluster)) != 4:
            await trio.sleep(0.05)
        say(folder, "scaled", json.dumps(found))
        await trio.sleep_forever()

async def state(cluster):
    found = {}
    for task in await cluster.tasks.list():
        if task.state.name == "RUNNING":
            address = task.networks[-1].addresses[0].partition("/")[0]
            found[task.id] = [task.service_name, task.node_id, address]
    for service in await cluster.services.list():
        address = service.endpoint.virtual_ips[-1].address.partition("/")[0]
        found = {id: [*one, address] if one[0] == service.spec.name else one
                 for id, one in found.items()}
    return found

def say(folder, name, text):
    (folder / "new").write_text(text)
    (folder / "new").rename(folder / name)

async def until_interrupted(*args):
    async with trio.open_nursery() as nursery:
        nursery.start_soon(stop, nursery.cancel_scope)
        await main(*args)
        nursery.cancel_scope.cancel()

async def stop(scope):  # ended by KeyboardInterrupt, a node hung here twice: cause unknown
    with trio.open_signal_receiver(SIGINT) as signals:
        async for _ in signals:
            scope.cancel()

trio.run(until_interrupted, *sys.argv[1:])
"""
DO = """
import socket, sys
with socket.create_connection(("127.0.0.1", int(sys.argv[1])), 20) as stream:
    stream.sendall(sys.argv[2].encode() + b"\\n")
    print(b"".join(iter(lambda: stream.recv(65536), b"")).decode())
"""

TRACKED = """
from pyroute2.netlink.nfnetlink.nfctsocket import NFCTAttrTuple, NFCTSocket
with NFCTSocket(nfgen_family=2) as flows:
    for flow in flows.dump():
        print(NFCTAttrTuple.from_netlink(2, flow.get_attr("CTA_TUPLE_ORIG")).dport)
"""


def tracked(host: str) -> list[str]:
    """The destination ports of the connections that a host tracks."""
    return subprocess.check_output(on(host, TRACKED), text=True).split()


def said(folder: Path, name: str) -> str:
    deadline = time.monotonic() + WAIT_S
    while not (folder / name).exists():
        assert time.monotonic() < deadline, (folder / "log").read_text()[-3000:]
        time.sleep(0.05)
    return (folder / name).read_text()


def do(host: str, port: int, what: str) -> Any:
    """Evaluate the expression ``what`` in a client task, and return the result."""
    done = subprocess.run(on(host, DO, str(port), what), capture_output=True, text=True, check=True)
    return json.loads(done.stdout)


def links(host: str) -> str:
    """Return a host's interfaces and nftables rules, without MAC addresses and link states."""
    commands = (["ip", "-o", "link"], ["nft", "list", "ruleset"])
    found = "".join(
        subprocess.run(
            ["ip", "netns", "exec", host, *one], capture_output=True, text=True, check=True
        ).stdout
        for one in commands
    )
    return re.sub(r"link/.*|<[^>]*>|state \w+", "", found)


def test_tasks_reach_each_other_on_their_network_and_nowhere_else(tmp_path: Path) -> None:
    with hosts() as (first, second), (tmp_path / "log").open("wb") as log:
        before = links(first)
        nodes = [subprocess.Popen(on(first, NODE, str(tmp_path)), stderr=log)]
        try:
            said(tmp_path, "token")
            nodes.append(
                subprocess.Popen(on(second, NODE, str(tmp_path), "10.99.0.1:2377"), stderr=log)
            )
            tasks = json.loads(said(tmp_path, "state"))
            web = {id: one for id, one in tasks.items() if one[0] == "web"}
            assert len({node for _, node, *_ in web.values()}) == 2, "on both hosts"
            early = tracked(first).count("4789")  # tracked before this host knew of the network
            for id, (_, _, address, _) in web.items():
                # The payload spans many packets, because the overlay's MTU is smaller than the
                # hosts'.
                assert do(first, 9001, f"ask({address!r}, 300000)") == [id, 300000]
            [virtual] = {one[-1] for one in web.values()}
            spread = {do(first, 9001, f"ask({virtual!r})")[0] for _ in range(4)}
            assert spread == set(web), "each in turn"

            assert "2377" in tracked(first)
            assert tracked(first).count("4789") <= early, "they would fill the host's table"

            [(_, _, lone, vip)] = [one for one in tasks.values() if one[0] == "lone"]
            assert do(first, 9002, f"ask({lone!r})")[0] in tasks
            for closed in (lone, vip):
                assert isinstance(do(first, 9001, f"ask({closed!r})"), str), "another network"
            for closed in (address, virtual):
                assert isinstance(do(first, 9002, f"ask({closed!r})"), str)

            assert do(first, 9001, f"ask_by_flow({virtual!r})") in web
            (tmp_path / "scale").touch()
            left = json.loads(said(tmp_path, "scaled"))
            [last] = [id for id, one in left.items() if one[0] == "web"]
            for _ in range(4):
                assert do(first, 9001, f"ask_by_flow({virtual!r})") == last, "flows go on"
                assert do(first, 9001, f"ask({virtual!r})")[0] == last
            nodes[1].send_signal(SIGINT)
            nodes[1].wait(WAIT_S)
            assert links(second) == before, "nothing is left of a node that ends"
            nodes[0].kill()
            nodes[0].wait(WAIT_S)
            subprocess.run(on(first, NODE, str(tmp_path), ""), check=True, stderr=log)
            assert links(first) == before, "nor of one that was killed, after the next start"
        finally:
            for node in nodes:
                node.kill()
                node.wait(WAIT_S)
