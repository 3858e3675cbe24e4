"""A delay for the packets of chosen ports on loopback (Linux, as root).

Not every kernel has netem. The packets are therefore routed to a TUN device, whose reader holds
each of them for the same time and then hands it back to the kernel.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import random
import select
import struct
import subprocess
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import perf_counter

from harness.processes import Child, answer
from harness.runner import Unavailable

DEVICE, TABLE, MTU = "delayed", 100, 65_000
CLONE_NEWNET, PR_SET_TIMERSLACK = 0x4000_0000, 29
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000


@contextmanager
def delayed_network(seconds: float) -> Iterator[Callable[[int], None]]:
    """Move this process into a network namespace of its own, for good. Yield a function that adds
    the delay to a TCP port, in each direction."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        raise Unavailable("a delay needs a network namespace, which only root can create")
    ip(f"link set lo mtu {MTU} up")
    with Child(relay, seconds) as child:
        child.read()
        settings = {"route_localnet": 1, "accept_local": 1, "rp_filter": 0}
        for device in (DEVICE, "all"):
            for name, value in settings.items():
                Path(f"/proc/sys/net/ipv4/conf/{device}/{name}").write_text(str(value))
        ip(f"link set {DEVICE} mtu {MTU} up")
        ip(f"route add default dev {DEVICE} src 127.0.0.1 table {TABLE}")
        ip("rule add pref 20 lookup local")  # local addresses now come after the ports' rules
        ip("rule del pref 0")
        yield delay_port


def delay_port(port: int) -> None:
    for side in ("sport", "dport"):
        ip(f"rule add pref 10 iif lo ipproto tcp {side} {port} lookup {TABLE}")


def ip(command: str) -> None:
    subprocess.check_call(["ip", *command.split()])


def relay(seconds: float, name: str = DEVICE, loss: float = 0.0) -> None:
    """Create a device, and return its packets after ``seconds``, except for the share ``loss``."""
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    ctypes.CDLL(None).prctl(PR_SET_TIMERSLACK, 1)  # by default, a timer may be 50 µs late
    answer("ready")
    held: deque[tuple[float, bytes]] = deque()
    while True:
        timeout = max(held[0][0] - perf_counter(), 0) if held else None
        if select.select([device], [], [], timeout)[0]:
            held.append((perf_counter() + seconds, os.read(device, MTU)))
            if loss and random.random() < loss:
                held.pop()
        while held and held[0][0] <= perf_counter():
            os.write(device, held.popleft()[1])
