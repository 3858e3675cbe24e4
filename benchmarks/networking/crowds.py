"""A published port with many paused downloads, and with many short-lived UDP clients.

The nodes and the task are separate processes, and the clients run in this one, all on loopback.
Clients enter at the task's node, and then at another one.

Each TCP client first completes a download, so that its windows have grown. Then all of them start a
second one and pause, which is the worst case for the node's memory. One more client downloads at
full speed, before and during the pause. In the end, every paused download must continue.

Each UDP client sends one datagram from a new address, as a resolver does. The cost is the CPU time
of both nodes.

Needs Linux.
"""

from __future__ import annotations

import socket
import statistics
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

import trio

import harness
from harness import Row, row
from harness.processes import Child, answer, cpu_seconds, memory_bytes, raise_open_files_limit
from harness.traffic import HERE, THERE, OnHost, answering, free_port, join
from pyswarm import Cluster
from pyswarm.executors import Image

MIB = 1024 * 1024
WAYS = {"own node": HERE, "other node": THERE}
BUFFER = bytearray(MIB)
BATCH = 10  # UDP clients at a time
SAMPLE = 2000  # UDP clients in each measurement

TASK = """
import os, socket, threading
def echo(server):
    server.bind(("", int(os.environ["PYSWARM_PORT_80_UDP"])))
    while True:
        server.sendto(*server.recvfrom(100))
def serve(client):
    client.setsockopt(socket.IPPROTO_TCP, socket.TCP_NOTSENT_LOWAT, 1 << 16)
    try:
        while request := client.recv(4):
            for _ in range(int.from_bytes(request, "big")):
                client.sendall(MUCH)
    except OSError:
        client.close()
MUCH = bytes(1 << 20)
threading.Thread(target=echo, args=(socket.socket(type=socket.SOCK_DGRAM),)).start()
server = socket.create_server(("", int(os.environ["PYSWARM_PORT_80_TCP"])))
while True:
    threading.Thread(target=serve, args=(server.accept()[0],)).start()
"""

Place = tuple[str, int]


async def serve(port: int) -> None:
    """The node with the task."""
    executor = OnHost(images={"task": Image(entrypoint=(sys.executable, "-c", TASK))})
    async with Cluster.init(listen_addr=f"{HERE}:0", executor=executor) as cluster:
        ports = [f"{port}:80", f"{port}:80/udp"]
        service = await cluster.services.create("task", image="task", ports=ports, ready="tcp:80")
        await service.wait_converged()
        answer([cluster.addr, await cluster.join_token("worker")])
        await trio.sleep_forever()


@contextmanager
def nodes(host: str) -> Iterator[tuple[Place, list[int]]]:
    """Yield the published port at ``host``, and the process ids of two new nodes."""
    port = free_port()
    with Child(serve, port) as first, Child(join, *first.read()) as second:
        second.read()
        trio.run(answering, host, port)
        yield (host, port), [first.pid, second.pid]


def request(client: socket.socket, mebibytes: int) -> None:
    client.sendall(mebibytes.to_bytes(4, "big"))


def receive(client: socket.socket, mebibytes: int) -> None:
    left = mebibytes * MIB
    while left:
        if not (size := client.recv_into(BUFFER, min(left, MIB))):
            raise ConnectionError("the download has ended early")
        left -= size


def download(place: Place, pids: list[int]) -> tuple[float, float]:
    """Return the MiB per second of one fast client, and the nodes' CPU time for its downloads."""
    rates, before = [], sum(map(cpu_seconds, pids))
    for _ in range(5):
        with socket.create_connection(place, 60) as client:
            began = time.monotonic()
            request(client, 200)
            receive(client, 200)
            rates.append(200 / (time.monotonic() - began))
    return statistics.median(rates), sum(map(cpu_seconds, pids)) - before


def pause_downloads(way: str, count: int) -> Row:
    with nodes(WAYS[way]) as (place, pids), ExitStack() as stack:
        alone, before = download(place, pids), sum(map(memory_bytes, pids))
        clients = [stack.enter_context(socket.socket()) for _ in range(count)]
        for client in clients:
            client.settimeout(60)
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 65_536)  # spares the kernel
            client.connect(place)
            request(client, 2)
            receive(client, 2)
        for client in clients:
            request(client, 2)
        time.sleep(4)
        growth = (sum(map(memory_bytes, pids)) - before) / MIB
        beside = download(place, pids)
        time.sleep(8)
        continued = 0
        for client in clients:
            with suppress(ConnectionError):
                receive(client, 2)
                continued += 1
    return row(
        way,
        growth,
        "MiB",
        f"more memory with {count} paused downloads",
        speed_times_alone=beside[0] / alone[0],
        cpu_times_alone=beside[1] / alone[1],
        cut=count - continued,
    )


def cost_of_clients(place: Place, pids: list[int], numbers: range) -> float:
    """Return the microseconds for each of these new UDP clients."""
    before = sum(map(cpu_seconds, pids))
    for first in numbers[::BATCH]:
        with ExitStack() as stack:
            clients = [
                stack.enter_context(socket.socket(type=socket.SOCK_DGRAM)) for _ in range(BATCH)
            ]
            for number, client in enumerate(clients, first):
                client.settimeout(60)
                client.bind(
                    (f"127.9.{number // 250 % 250}.{number % 250 + 1}", 20_000 + number // 62_500)
                )
                client.sendto(b"query", place)
            for client in clients:
                client.recv(100)
    return (sum(map(cpu_seconds, pids)) - before) / len(numbers) * 1e6


def add_udp_clients(way: str, count: int) -> Row:
    with nodes(WAYS[way]) as (place, pids):
        first = cost_of_clients(place, pids, range(SAMPLE))
        cost_of_clients(place, pids, range(SAMPLE, count))
        late = cost_of_clients(place, pids, range(count, count + SAMPLE))
    return row(way, late, "µs", f"a UDP client after {count} others", times_first=late / first)


def measure(downloads: int = 1000, udp_clients: int = 20_000) -> Iterator[Row]:
    raise_open_files_limit()
    yield from (pause_downloads(way, downloads) for way in WAYS if downloads)
    yield from (add_udp_clients(way, udp_clients) for way in WAYS if udp_clients)


if __name__ == "__main__":
    harness.main(measure)
