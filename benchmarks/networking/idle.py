"""Memory of a node with many idle clients on a published port.

The node and its task are separate processes, and the clients run in this one, all on loopback. Each
client sends one byte, to make sure that its connection has reached the task. Clients of one kind
then send nothing. Those of the other kind read nothing, while the task sends as much as it can.
Meanwhile one more client measures its response time. With ``--other-node``, the clients connect to
a node that does not run the task.

Needs Linux, and two open files for each client.
"""

from __future__ import annotations

import resource
import socket
import statistics
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import trio

import harness
from harness import Row, row
from harness.processes import Child, answer, memory_bytes, raise_open_files_limit
from harness.traffic import HERE, THERE, OnHost, join
from pyswarm import Cluster, TlsNetwork
from pyswarm.executors import Image

QUIET, DEAF, ASKS = b"q", b"d", b"a"

TASK = f"""
import os, selectors, socket
server = socket.create_server(("0.0.0.0", int(os.environ["PYSWARM_PORT_80_TCP"])), backlog=4096)
server.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 14)  # only the node's memory counts
server.setblocking(False)
waiting, much = selectors.DefaultSelector(), bytes(1 << 18)
waiting.register(server, selectors.EVENT_READ)
while True:
    for key, events in waiting.select():
        client = key.fileobj
        try:
            if client is server:
                client = server.accept()[0]
                client.setblocking(False)
                waiting.register(client, selectors.EVENT_READ)
            elif events & selectors.EVENT_WRITE:
                client.send(much)
            elif (word := client.recv(1)) == {DEAF!r}:
                waiting.modify(client, selectors.EVENT_WRITE)
                client.send(word)
            elif word:
                client.send(word)
            else:
                raise ConnectionResetError
        except BlockingIOError:
            pass
        except OSError:
            waiting.unregister(client)
            client.close()
"""


async def serve(port: int) -> None:
    """The node with the task."""
    image = Image(entrypoint=(sys.executable, "-c", TASK))
    async with Cluster.init(
        network=TlsNetwork(), listen_addr=f"{HERE}:0", executor=OnHost(images={"task": image})
    ) as cluster:
        await cluster.services.create("task", image="task", ports=[f"{port}:80"])
        answer([cluster.addr, await cluster.join_token("worker")])
        await trio.sleep_forever()


def ask(place: tuple[str, int]) -> float:
    """How long a client waits for its answer, in seconds."""
    began = time.monotonic()
    with socket.create_connection(place, timeout=60) as client:
        client.sendall(ASKS)
        if client.recv(1) != ASKS:
            raise ConnectionError("no answer")
    return time.monotonic() - began


def kernel_memory() -> int:
    """The bytes that wait in all TCP sockets of this host."""
    words = Path("/proc/net/sockstat").read_text().split("TCP:")[1].splitlines()[0].split()
    return int(words[words.index("mem") + 1]) * resource.getpagesize()


def crowd(place: tuple[str, int], pid: int, word: bytes, count: int) -> Row:
    """Connect ``count`` clients that send ``word`` and nothing else."""
    before, queued = memory_bytes(pid, "Private_Dirty"), kernel_memory()
    with ExitStack() as stack:
        began = time.monotonic()
        clients = []
        for _ in range(count):
            client = stack.enter_context(socket.socket())
            client.settimeout(60)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 12)
            client.connect(place)
            client.sendall(word)
            clients.append(client)
        assert all(client.recv(1) == word for client in clients)
        took = time.monotonic() - began
        time.sleep(2)
        waits = [ask(place) for _ in range(20)]
        return row(
            "memory of the node for each",
            (memory_bytes(pid, "Private_Dirty") - before) / count / 1024,
            "KiB",
            f"{count} clients that {'send' if word == QUIET else 'read'} nothing",
            kernel_kib=(kernel_memory() - queued) / count / 1024,
            other_client_ms=statistics.median(waits) * 1000,
            connected_in_s=took,
        )


def measure(clients: int = 2500, other_node: bool = False) -> list[Row]:
    """Measure both kinds of clients in turn."""
    raise_open_files_limit()
    with socket.socket() as probe:
        probe.bind((HERE, 0))
        port = probe.getsockname()[1]
    with ExitStack() as stack:
        node = stack.enter_context(Child(serve, port))
        addr, token = node.read()
        place = HERE, port
        if other_node:
            node = stack.enter_context(Child(join, addr, token))
            node.read()
            place = THERE, port
        for attempt in range(100):
            try:
                ask(place)
                break
            except OSError:
                if attempt == 99:
                    raise
                time.sleep(0.1)
        return [crowd(place, node.pid, word, clients) for word in (QUIET, DEAF)]


if __name__ == "__main__":
    harness.main(measure)
