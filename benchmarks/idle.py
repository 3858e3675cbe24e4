"""Many clients of a published port that send nothing, or read nothing, and what they cost the node.

The node and its task are processes of their own, and the clients are in this one, all on loopback.
Each client says one byte, so that its connection has reached the task for certain. Those that read
nothing are then sent as much as anybody takes. Meanwhile one more client asks and is answered.

    ulimit -n 32768; python benchmarks/idle.py [--clients 10000] [--other-node] [--json]

Needs Linux. A node needs two open files for each client.
"""

from __future__ import annotations

import argparse
import json
import resource
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import trio
from mesh import HERE, THERE, OnHost

from pyswarm import Cluster, TlsNetwork
from pyswarm.executors import CallableExecutor, Image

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
        print(cluster.addr, await cluster.join_token("worker"), flush=True)
        await trio.sleep_forever()


async def join(addr: str, token: str) -> None:
    """The other node."""
    options = {"network": TlsNetwork(), "listen_addr": f"{THERE}:0"}
    async with Cluster.join([addr], token, executor=CallableExecutor({}), **options):
        print("joined", flush=True)
        await trio.sleep_forever()


@contextmanager
def running(*arguments: str) -> Iterator[tuple[int, list[str]]]:
    """A node as a process: its id, and the first words that it says."""
    command = [sys.executable, __file__, *arguments]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            yield process.pid, process.stdout.readline().split()
        finally:
            process.terminate()


def ask(place: tuple[str, int]) -> float:
    """How long a client waits for its answer, in seconds."""
    began = time.monotonic()
    with socket.create_connection(place, timeout=60) as client:
        client.sendall(ASKS)
        if client.recv(1) != ASKS:
            raise ConnectionError("no answer")
    return time.monotonic() - began


def said(client: socket.socket, word: bytes) -> bool:
    """Whether a client has heard this; the node gives up those that read nothing for long."""
    try:
        return client.recv(1) == word
    except ConnectionResetError:
        return False


def memory(pid: int) -> int:
    """The bytes of memory that a process has to itself."""
    for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
        if line.startswith("Private_Dirty:"):
            return int(line.split()[1]) * 1024
    raise LookupError(pid)


def kernel_memory() -> int:
    """The bytes that wait in all TCP sockets of this host."""
    words = Path("/proc/net/sockstat").read_text().split("TCP:")[1].splitlines()[0].split()
    return int(words[words.index("mem") + 1]) * resource.getpagesize()


def crowd(place: tuple[str, int], pid: int, word: bytes, count: int) -> dict[str, Any]:
    """Connect so many clients that say ``word`` and nothing more."""
    before, queued = memory(pid), kernel_memory()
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
        gone = sum(not said(client, word) for client in clients)
        took = time.monotonic() - began
        time.sleep(2)
        waits = [ask(place) for _ in range(20)]
        return {
            "clients": {QUIET: "send nothing", DEAF: "read nothing"}[word],
            "count": count,
            "given up meanwhile": gone,
            "connected in s": took,
            "KiB each": (memory(pid) - before) / count / 1024,
            "kernel KiB each": (kernel_memory() - queued) / count / 1024,
            "another one's answer in ms": statistics.median(waits) * 1000,
        }


def measure(given: argparse.Namespace) -> list[dict[str, Any]]:
    """Both kinds of clients, one after the other."""
    with socket.socket() as probe:
        probe.bind((HERE, 0))
        port = probe.getsockname()[1]
    with ExitStack() as stack:
        pid, words = stack.enter_context(running("--serve", str(port)))
        place = HERE, port
        if given.other_node:
            pid, _ = stack.enter_context(running("--join", *words))
            place = THERE, port
        for attempt in range(100):
            try:
                ask(place)
                break
            except OSError:
                if attempt == 99:
                    raise
                time.sleep(0.1)
        return [crowd(place, pid, word, given.clients) for word in (QUIET, DEAF)]


def main() -> None:
    """Print a row for each kind of clients."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clients", type=int, default=10_000)
    parser.add_argument("--other-node", action="store_true", help="ask a node without the task")
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--serve", type=int, help=argparse.SUPPRESS)
    parser.add_argument("--join", nargs=2, help=argparse.SUPPRESS)
    given = parser.parse_args()
    if given.serve:
        trio.run(serve, given.serve)
    elif given.join:
        trio.run(join, *given.join)
    else:
        rows = measure(given)
        if given.json:
            json.dump(rows, sys.stdout, indent=1)
            return
        for row in rows:
            told = (
                f"{name} {one:.1f}" if type(one) is float else str(one) for name, one in row.items()
            )
            print(", ".join(told))


if __name__ == "__main__":
    main()
