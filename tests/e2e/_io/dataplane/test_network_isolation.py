"""A host's neighbours reach only the published ports of its tasks, and cannot route through it."""

from __future__ import annotations

import subprocess

import pytest

from pyswarm._io.dataplane.overlay import missing
from support.hosts import NEEDS_HOSTS, hosts, on
from support.swarms import WAIT_S

pytestmark = [
    pytest.mark.release,
    NEEDS_HOSTS,
    pytest.mark.skipif(bool(missing()), reason=missing()),
]

PROGRAM = """
import os, socket, subprocess, sys, time
from pathlib import Path
from pyswarm.blocking import Cluster
from pyswarm._io.dataplane.overlay import filters, namespaces
del os.environ["PYSWARM_HOST_NETWORK"]
os.environ["PYSWARM_GATEWAY_POOL"] = "10.200.0.0/20"

SERVER = '''
import socket, time
listeners = [socket.create_server(("", port)) for port in (80, 81)]
socket.create_connection(("10.99.0.2", 7000), 20).sendall(b"out")
time.sleep(600)
'''
def ip(words, inside):
    with namespaces.inside(inside):
        return subprocess.check_output(["ip", *words.split()], text=True)
def reaches(source, address, port):
    with namespaces.inside(source), socket.socket() as sock:
        sock.settimeout(1)
        return sock.connect_ex((address, port)) == 0
def listen(inside):
    with namespaces.inside(inside):
        return socket.create_server(("", 7000))

host, neighbour = namespaces.current(), os.open(f"/run/netns/{sys.argv[1]}", os.O_RDONLY)
far = namespaces.new()  # a third host, on a second cable
ip(f"link add eth1 type veth peer eth0 netns /proc/{os.getpid()}/fd/{far}", host)
for inside, link, address in ((host, "eth1", "10.98.0.1"), (far, "eth0", "10.98.0.2")):
    ip(f"address add {address}/24 dev {link}", inside), ip(f"link set {link} up", inside)
ip("route add default via 10.98.0.1", far), ip("route add default via 10.99.0.1", neighbour)
Path("/proc/sys/net/ipv4/ip_forward").write_text("0")
outside, beyond = listen(neighbour), listen(far)

with Cluster.init(listen_addr="10.99.0.1:2377") as cluster:
    cluster.networks.create("net")
    command = [sys.executable, "-c", SERVER]
    web = cluster.services.create(
        "web", image="host", command=command, networks=["net"], ports=["8080:80"]
    )
    web.wait_converged(timeout=60)
    outside.settimeout(30)
    assert outside.accept()[0].recv(3) == b"out", "the task reaches the outside"
    [task] = web.running()
    inside = os.open(f"/proc/{task.pid}/ns/net", os.O_RDONLY)
    address = ip("route get 10.99.0.2", inside).partition(" src ")[2].split()[0]
    assert address.startswith("10.200.")

    assert reaches(host, address, 81) and reaches(neighbour, "10.99.0.1", 8080)
    assert not reaches(neighbour, address, 81), "the unpublished port is open"
    assert not reaches(neighbour, "10.98.0.2", 7000), "the host has become a router"

    # Without the rules both are reachable, so the refusals above are not for lack of a route.
    for table in filters.tables():
        filters.apply(f"delete table ip {table}")
    assert reaches(neighbour, address, 81) and reaches(neighbour, "10.98.0.2", 7000)
"""


def test_neighbours_reach_only_published_ports() -> None:
    with hosts() as (host, neighbour):
        subprocess.run(on(host, PROGRAM, neighbour), check=True, timeout=WAIT_S)
