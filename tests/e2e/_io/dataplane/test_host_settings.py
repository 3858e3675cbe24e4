"""A node with networks in the kernel leaves its host as it found it."""

from __future__ import annotations

import subprocess

import pytest

from pyswarm._io.dataplane.overlay import missing
from support.hosts import NEEDS_HOSTS, hosts, on
from support.swarms import WAIT_S

pytestmark = [pytest.mark.long, NEEDS_HOSTS, pytest.mark.skipif(bool(missing()), reason=missing())]

PRELUDE = """
import os, socket, subprocess, time
from pathlib import Path
from pyswarm._io.dataplane.overlay import filters
FORWARD = Path("/proc/sys/net/ipv4/ip_forward")
REDIRECTS = Path("/proc/sys/net/ipv4/conf/all/accept_redirects")
FORWARD.write_text("0"), REDIRECTS.write_text("0")
def settings():
    return int(FORWARD.read_text()), int(REDIRECTS.read_text())
"""

FORWARDING = """
from pyswarm._io.dataplane.overlay import forwarding
def ip(words):
    subprocess.run(["ip", "link", *words.split()], check=True)
def start(name):
    ip(f"add pyswarm_{name} type veth peer name peer_{name}")
    forwarding.enable()
def stop(name):
    ip(f"delete pyswarm_{name}")
    forwarding.restore()

ip("add earlier type bridge")
start("a"), start("b"), stop("a")
assert settings() == (1, 0), "another node needs it"
ip("delete pyswarm_b")  # killed
start("c"), stop("c")
assert settings() == (0, 0) and not filters.tables()

start("a"), ip("add docker0 type bridge"), stop("a")
assert settings() == (1, 0) and not filters.tables(), "an engine relies on it"
start("a"), stop("a")
assert settings() == (1, 0), "it was enabled before"
"""

FORKS = """
del os.environ["PYSWARM_HOST_NETWORK"]
from pyswarm.blocking import Cluster
wait, release = os.pipe()
with Cluster.init(listen_addr="10.99.0.1:2377") as cluster:
    cluster.networks.create("net")
    web = cluster.services.create("web", image="host", command=["sleep", "600"], networks=["net"])
    web.wait_converged(timeout=60)
    assert settings() == (1, 0) and ":12B5" in Path("/proc/net/udp").read_text()  # VXLAN's port
    if not os.fork():
        os.close(release), os.read(wait, 1), os._exit(0)
assert settings() == (0, 0) and not filters.tables()
deadline = time.monotonic() + 30
while ":12B5" in Path("/proc/net/udp").read_text():  # the kernel frees namespaces a little later
    assert time.monotonic() < deadline, "the child keeps the node's namespace alive"
    time.sleep(0.05)
"""


@pytest.mark.parametrize(
    "program",
    [
        pytest.param(FORWARDING, id="forwarding"),
        pytest.param(FORKS, id="fork", marks=pytest.mark.release),
    ],
)
def test_host_network_settings_are_restored_after_the_node_stops(program: str) -> None:
    with hosts() as (host, _):
        subprocess.run(on(host, PRELUDE + program), check=True, timeout=WAIT_S)
