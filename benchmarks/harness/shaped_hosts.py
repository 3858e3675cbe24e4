"""Hosts around a router, on links with a bandwidth, a delay and losses (Linux, as root).

Each host is a network namespace, and the calling process is the router. Start that process with
:func:`on_router`, whose end removes everything.
"""

from __future__ import annotations

import ctypes
import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from harness.delay import relay
from harness.processes import Child, command
from harness.runner import Unavailable

ROUTER = """
mount -t tmpfs tmpfs /run; ip link set lo up; echo 1 > /proc/sys/net/ipv4/ip_forward
for device in all default; do echo 0 > /proc/sys/net/ipv4/conf/$device/rp_filter; done
"$@"; exit
"""


def on_router(function: Callable[..., Any], *args: Any) -> Any:
    """Return ``function(*args)``, computed in namespaces of its own."""
    apart = ["unshare", "-nmpf", "--mount-proc", "--kill-child", "sh", "-ec", ROUTER, "-"]
    return json.loads(subprocess.check_output([*apart, *command(function, *args)]))


def sh(script: str) -> str:
    return subprocess.check_output(["sh", "-ec", script], text=True)


class Host:
    """A host in a subnet of its own. Its packets have the sizes that they have on a wire."""

    def __init__(self, number: int, congestion_control: str) -> None:
        name = self.name = f"host{number}"
        self.number, self.address = number, f"192.168.{number}.2"
        self._relays: list[Child] = []
        sh(f"""ip netns add {name}; ip link add {name} up type veth peer eth0 netns {name}
            ip address add 192.168.{number}.1/24 dev {name}; ip -n {name} link set lo up
            ip -n {name} address add {self.address}/24 dev eth0
            ip -n {name} link set eth0 gso_max_segs 1 up
            ip -n {name} route add default via 192.168.{number}.1 congctl {congestion_control}""")

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Let the processes and sockets that this thread creates belong to the host."""
        own, host = Path("/proc/thread-self/ns/net"), Path("/run/netns", self.name)
        with own.open() as router, host.open() as namespace:
            if ctypes.CDLL(None).setns(namespace.fileno(), 0):
                raise Unavailable("only root can enter a network namespace")
            try:
                yield
            finally:
                ctypes.CDLL(None).setns(router.fileno(), 0)

    def throttle(self, mbit: float) -> None:
        """Limit both directions, with a queue of 100 ms."""
        shape = f"root tbf rate {mbit}mbit burst 16k latency 100ms"
        sh(f"tc qdisc add dev {self.name} {shape}; tc -n {self.name} qdisc add dev eth0 {shape}")

    def received_bytes(self) -> int:
        """Return what has arrived since :meth:`throttle`, with all headers."""
        return json.loads(sh(f"tc -s -j qdisc show dev {self.name}"))[0]["bytes"]

    def distance(self, other: Host, round_trip_s: float, loss: float) -> None:
        """Delay the packets between two hosts, and lose a share of them in each direction."""
        table = f"{self.number}{other.number}"
        self._relays.append(child := Child(relay, round_trip_s / 2, f"far{table}", loss))
        child.read()
        sh(f"""ip link set far{table} up; ip route add default dev far{table} table {table}
            ip rule add iif {self.name} to {other.address} lookup {table}
            ip rule add iif {other.name} to {self.address} lookup {table}""")
