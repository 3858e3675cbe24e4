"""Networks in the kernel beside a direct connection: two hosts, made of network namespaces.

nginx answers ``wrk``: on the other host directly, from task to task through VXLAN, and through a
virtual IP, of one service and of a thousand; and to a task of the same host. A bridge and VXLAN by
hand are the least that the way between hosts can cost. All take turns in one run, and the ratios
count. ``us`` is the CPU time of a request and its answer, by a thread that is
both sides, so other programs do not disturb it. The last figure is the time that one change of a
service's tasks takes.

    python benchmarks/overlay.py [--seconds 2] [--rounds 3] [--services 1000] [--json]

Needs root, the extra ``overlay``, and the programs ``nft``, ``wrk`` and ``nginx``.
"""

from __future__ import annotations

import argparse
import json
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from mesh import BULK_BYTES, COMMON, WEB, ask, configure
from pyroute2 import IPRoute

from pyswarm.dataplane.overlay import namespaces
from pyswarm.dataplane.overlay.fabric import SETTINGS
from pyswarm.dataplane.overlay.kernel import Kernel
from pyswarm.network.overlay import Balance, Neighbour, OwnAddress, Rule, Segment, mac_of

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
    """What the host number ``own`` has, with so many services of one task."""
    other = 1 - own
    found: list[Rule] = [
        Segment("net", 4097, HOSTS[own], 4789),
        OwnAddress("net", f"{BALANCERS[own]}/16", mac_of(BALANCERS[own])),
    ]
    for address in (TASKS[other], BALANCERS[other]):
        found.append(Neighbour("net", mac_of(address), (address,), HOSTS[other], 4789))
    for number in range(services):
        found.append(OwnAddress("net", f"{vip(number)}/32"))
        found.append(Balance("net", vip(number), (TASKS[1],)))
    return found


def cabled() -> list[int]:
    """The namespaces of two hosts with a cable."""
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
    """Two tasks on two hosts with nothing between them but what VXLAN needs."""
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
    """Two hosts with these rules, and tasks: their namespaces by address, and for each host what
    applies rules, with the thread for that; and the hosts' own namespaces."""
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
                plug = kernel.plug_of("net", "eth0", mac_of(address), (f"{address}/16",))
                made = thread.submit(kernel.plug, [plug], (), None, leads_out=True).result()
                tasks[address] = made[0]
            kernels.append((thread, kernel))
        yield tasks, kernels, places


@contextmanager
def serving(folder: Path, places: dict[str, int]) -> Iterator[None]:
    """nginx in each of these namespaces."""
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
    """The least time in microseconds, of twenty measurements."""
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


def measure(folder: Path, given: argparse.Namespace) -> list[dict[str, Any]]:
    """All rows."""
    (folder / "bulk").write_bytes(bytes(BULK_BYTES))
    with ExitStack() as stack:
        started = stack.enter_context(hosts(rules(0, given.services), rules(1, 0)))
        tasks, [(thread, kernel), _], _ = started
        client, server = (tasks[one] for one in TASKS)
        bare, plain = cabled(), by_hand()
        servers = {"host": bare[1], "plain": plain[1], "task": server, "near": tasks[NEAR]}
        stack.enter_context(serving(folder, servers))
        ways = {
            "host to host": (*bare, HOSTS[1]),
            "task to task, same host": (client, tasks[NEAR], NEAR),
            "VXLAN by hand": (*plain, TASKS[1]),
            "task to task": (client, server, TASKS[1]),
            "virtual IP, first service": (client, server, vip(0)),
            f"virtual IP, of {given.services}": (client, server, vip(given.services - 1)),
        }
        costs = {way: round_trips(*ends) for way, ends in ways.items()}
        found: dict[str, list[tuple[float, float]]] = {way: [] for way in ways}
        for _ in range(given.rounds):
            for way, (place, _, host) in ways.items():
                with namespaces.inside(place):
                    rate = ask(f"http://{host}:{PORT}/", given.seconds, 16)[0]
                    bulk = ask(f"http://{host}:{PORT}/bulk", given.seconds, 2)[2]
                found[way].append((rate, bulk))
        changes = []
        for number in range(20):
            old = Balance("net", vip(number), (TASKS[1],))
            new = Balance("net", vip(number), (NEAR, TASKS[1]))
            began = time.perf_counter()
            thread.submit(kernel.apply, [old], [new]).result()
            changes.append(time.perf_counter() - began)
    rows: list[dict[str, Any]] = [
        {
            "way": way,
            "requests/s": statistics.median(one[0] for one in some),
            "MiB/s": statistics.median(one[1] for one in some) / 2**20,
            "us": costs[way],
        }
        for way, some in found.items()
    ]
    return [*rows, {"way": "a change of one service", "ms": statistics.median(changes) * 1000}]


def main() -> None:
    """Print the rows, each beside the direct connection."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=2.0)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--json", action="store_true")
    given = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        folder.chmod(0o755)
        rows = measure(folder, given)
    if given.json:
        json.dump(rows, sys.stdout, indent=1)
        return
    direct = rows[0]
    for row in rows:
        if "ms" in row:
            print(f"{row['way']:28}{row['ms']:9.1f} ms")
            continue
        rate, bulk = row["requests/s"], row["MiB/s"]
        ratios = f"{rate / direct['requests/s']:7.2f} x", f"{bulk / direct['MiB/s']:7.2f} x"
        cost = f"{row['us']:7.1f} us{direct['us'] / row['us']:7.2f} x"
        print(f"{row['way']:28}{rate:9.0f}/s{ratios[0]}{bulk:9.0f} MiB/s{ratios[1]}{cost}")


if __name__ == "__main__":
    main()
