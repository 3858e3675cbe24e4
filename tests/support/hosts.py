"""Simulated hosts for tests: connected network namespaces, which require root."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from pyswarm._io.host.capabilities import can_make_namespaces

# A pid would not do, because runs in different PID namespaces share the names of network ones.
PREFIX = f"pyswarm-{os.urandom(4).hex()}"

NEEDS_HOSTS = pytest.mark.skipif(
    shutil.which("ip") is None or not can_make_namespaces(),
    reason="hosts are made by root, with iproute2",
)


def ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True)


@contextmanager
def hosts() -> Iterator[tuple[str, str]]:
    """Two hosts, 10.99.0.1 and 10.99.0.2."""
    names = f"{PREFIX}-a", f"{PREFIX}-b"
    try:
        for name in names:
            ip("netns", "add", name)
            ip("-n", name, "link", "set", "lo", "up")
        ip("-n", names[0], "link", "add", "eth0", "type", "veth", "peer", "eth0", "netns", names[1])
        for number, name in enumerate(names, 1):
            ip("-n", name, "address", "add", f"10.99.0.{number}/24", "dev", "eth0")
            ip("-n", name, "link", "set", "eth0", "up")
        yield names
    finally:
        for name in names:
            subprocess.run(["ip", "netns", "delete", name], check=False, capture_output=True)


@contextmanager
def switched(count: int) -> Iterator[tuple[str, list[str]]]:
    """A switch, and hosts at 10.99.0.1, 10.99.0.2, … that it connects. The switch has
    the other ends of their cables, ``host1``, ``host2``, …: set one down to cut its host off."""
    switch = f"{PREFIX}-switch"
    names = [f"{PREFIX}-{number}" for number in range(1, count + 1)]
    try:
        for name in (switch, *names):
            ip("netns", "add", name)
            ip("-n", name, "link", "set", "lo", "up")
        ip("-n", switch, "link", "add", "bridge", "type", "bridge")
        ip("-n", switch, "link", "set", "bridge", "up")
        for number, name in enumerate(names, 1):
            port = f"host{number}"
            ip("-n", name, "link", "add", "eth0", "type", "veth", "peer", port, "netns", switch)
            ip("-n", name, "address", "add", f"10.99.0.{number}/24", "dev", "eth0")
            ip("-n", name, "link", "set", "eth0", "up")
            ip("-n", switch, "link", "set", port, "master", "bridge", "up")
        yield switch, names
    finally:
        for name in (switch, *names):
            subprocess.run(["ip", "netns", "delete", name], check=False, capture_output=True)


def on(host: str, program: str, *words: str) -> list[str]:
    return ["ip", "netns", "exec", host, sys.executable, "-c", program, *words]
