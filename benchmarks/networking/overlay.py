"""Overlay networks and virtual IPs, beside a direct connection.

Two network namespaces are the hosts. ``wrk`` sends requests to nginx from host to host, from task
to task on one host and through VXLAN, and through the virtual IP of the first and the last of
``--services``. A bridge and VXLAN without pyswarm show the minimum cost between hosts. ``cpu_us``
is the CPU time of a request and its response, measured in one thread that acts as both sides. The
last row is the time to apply one change of a service's tasks.

Needs root, the extra ``overlay``, and the programs ``nft``, ``wrk`` and ``nginx``.
"""

from __future__ import annotations

import os
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from pyroute2 import IPRoute

import harness
from harness import Row, row
from harness.traffic import BULK_BYTES, COMMON, WEB, ask, configure
from pyswarm._core.network.overlay import (
    LoadBalancingRule,
    Neighbour,
    OwnAddress,
    Rule,
    Segment,
    mac_of,
)
from pyswarm._io.dataplane.overlay import namespaces
from pyswarm._io.dataplane.overlay.fabric import SETTINGS
from pyswarm._io.dataplane.overlay.kernel import Kernel

HOSTS = ("192.168.7.1", "192.168.7.2")
TASKS = ("10.0.0.11", "10.0.0.12")
NEAR = "10.0.0.13"
"""A second task on the first host."""
BALANCERS = ("10.0.0.3", "10.0.0.4")
FIRST_VIP = int(IPv4Address("10.0.1.0"))
PORT = 8000

Clock = Callable[[], float]


def vip(number: int) -> str:
    """The virtual IP of the n-th service."""
    return str(IPv4Address(FIRST_VIP + number))


def rules(own: int, services: int) -> list[Rule]:
    """Return the rules of host number ``own``, for services with one task each."""
    other = 1 - own
    found: list[Rule] = [
        Segment("net", 4097, HOSTS[own], 4789),
        OwnAddress("net", f"{BALANCERS[own]}/16", mac_of(BALANCERS[own])),
    ]
    for address in (TASKS[other], BALANCERS[other]):
        found.append(Neighbour("net", mac_of(address), (address,), HOSTS[other], 4789))
    for number in range(services):
        found.append(OwnAddress("net", f"{vip(number)}/32"))
        found.append(LoadBalancingRule("net", vip(number), (TASKS[1],)))
    return found


def cabled() -> list[int]:
    """Create the namespaces of two hosts, connected by a veth pair."""
    places = [namespaces.new(), namespaces.new()]
    with namespaces.inside(places[0]), IPRoute() as links:
        links.link(
            "add", ifname="eth0", kind="veth", peer={"ifname": "eth0", "net_ns_fd": places[1]}
        )
    for own, place in enumerate(places):
        with namespaces.inside(place), IPRoute() as links:
            index = links.link_lookup(ifname="eth0")[0]
            links.addr("add", index=index, address=HOSTS[own], prefixlen=24)
            for one in (1, index):
                links.link("set", index=one, state="up")
    return places


def by_hand() -> tuple[int, int]:
    """Connect two tasks on two hosts with only a bridge and VXLAN."""
    tasks = namespaces.new(), namespaces.new()
    for own, place in enumerate(cabled()):
        task, there = f"/proc/{os.getpid()}/fd/{tasks[own]}", HOSTS[1 - own]
        commands = f"""
            ip link add vxlan0 type vxlan id 1 dstport 4789 local {HOSTS[own]} remote {there}
            ip link add bridge0 type bridge mcast_snooping 0
            ip link add port0 mtu 1450 type veth peer name eth0 mtu 1450 netns {task}
            ip link set vxlan0 master bridge0 up
            ip link set port0 master bridge0 up
            ip link set bridge0 up"""
        with namespaces.inside(place):
            namespaces.set_sysctls(SETTINGS)
            for command in commands.strip().splitlines():
                subprocess.run(command.split(), check=True)
        with namespaces.inside(tasks[own]), IPRoute() as links:
            index = links.link_lookup(ifname="eth0")[0]
            links.addr("add", index=index, address=TASKS[own], prefixlen=16)
            links.link("set", index=index, state="up")
    return tasks


@contextmanager
def hosts(*given: list[Rule], keys: tuple[str, ...] = ("", "")) -> Iterator[tuple[Any, ...]]:
    """Set up two hosts with these rules and their tasks. Provides the tasks' namespaces by address,
    each host's rule installer with its thread, and the hosts' namespaces."""
    tasks: dict[str, int] = {}
    kernels = []
    with ExitStack() as stack:
        places = cabled()
        for own, place in enumerate(places):
            thread = stack.enter_context(ThreadPoolExecutor(1, "host", namespaces.enter, (place,)))
            kernel = thread.submit(Kernel, HOSTS[own], keys[own]).result()
            stack.callback(lambda t=thread, k=kernel: t.submit(k.close).result())
            thread.submit(kernel.apply, [], given[own]).result()
            for address in (TASKS[own], NEAR)[: 2 - own]:
                plug = kernel.plug_of("net", mac_of(address), (f"{address}/16",))
                made = thread.submit(kernel.plug, [plug], (), None, has_default_route=True).result()
                tasks[address] = made[0]
            kernels.append((thread, kernel))
        yield tasks, kernels, places


@contextmanager
def serving(folder: Path, places: dict[str, int]) -> Iterator[None]:
    """Run nginx in each of these namespaces."""
    with ExitStack() as stack:
        for name, place in places.items():
            path = configure(folder, name, COMMON + WEB, port=PORT)
            with namespaces.inside(place):
                server = subprocess.Popen(["nginx", "-c", str(path)])
            stack.callback(server.wait)
            stack.callback(server.terminate)
        time.sleep(0.5)
        yield


def round_trips(
    client: int, server: int, host: str, count: int = 200, clock: Clock = time.thread_time
) -> float:
    """Return the minimum of twenty measurements, in microseconds."""
    with namespaces.inside(server):
        listener = socket.create_server(("", PORT + 1))
    with namespaces.inside(client):
        near = socket.create_connection((host, PORT + 1), 5)
    far, _ = listener.accept()
    with listener, near, far:
        for one in (near, far):
            one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        times = []
        for _ in range(20):
            began = clock()
            for _ in range(count):
                for sender, receiver in ((near, far), (far, near)):
                    sender.send(b"hello")
                    receiver.recv(100)
            times.append(clock() - began)
    return min(times) / count * 1e6


def take_turns(folder: Path, seconds: float, rounds: int, services: int) -> list[Row]:
    """All rows."""
    (folder / "bulk").write_bytes(bytes(BULK_BYTES))
    with ExitStack() as stack:
        started = stack.enter_context(hosts(rules(0, services), rules(1, 0)))
        tasks, [(thread, kernel), _], _ = started
        client, server = (tasks[one] for one in TASKS)
        bare, plain = cabled(), by_hand()
        servers = {"host": bare[1], "plain": plain[1], "task": server, "near": tasks[NEAR]}
        stack.enter_context(serving(folder, servers))
        ways = {
            "host to host": (*bare, HOSTS[1]),
            "task to task, same host": (client, tasks[NEAR], NEAR),
            "plain VXLAN": (*plain, TASKS[1]),
            "task to task": (client, server, TASKS[1]),
            "virtual IP, first service": (client, server, vip(0)),
            f"virtual IP, of {services}": (client, server, vip(services - 1)),
        }
        costs = {way: round_trips(*ends) for way, ends in ways.items()}
        found: dict[str, list[tuple[float, float]]] = {way: [] for way in ways}
        for _ in range(rounds):
            for way, (place, _, host) in ways.items():
                with namespaces.inside(place):
                    rate = ask(f"http://{host}:{PORT}/", seconds, 16)[0]
                    bulk = ask(f"http://{host}:{PORT}/bulk", seconds, 2)[2]
                found[way].append((rate, bulk))
        changes = []
        for number in range(20):
            old = LoadBalancingRule("net", vip(number), (TASKS[1],))
            new = LoadBalancingRule("net", vip(number), (NEAR, TASKS[1]))
            began = time.perf_counter()
            thread.submit(kernel.apply, [old], [new]).result()
            changes.append(time.perf_counter() - began)
    rates = {way: statistics.median(one[0] for one in some) for way, some in found.items()}
    rows = [
        row(
            way,
            rate,
            "requests/s",
            ratio=rate / rates["host to host"],
            mib_per_s=statistics.median(one[1] for one in found[way]) / 2**20,
            cpu_us=costs[way],
        )
        for way, rate in rates.items()
    ]
    return [*rows, row("a change of one service", statistics.median(changes) * 1000, "ms")]


def measure(seconds: float = 2.0, rounds: int = 3, services: int = 1000) -> list[Row]:
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o755)
        return take_turns(Path(name), seconds, rounds, services)


if __name__ == "__main__":
    harness.main(measure)
