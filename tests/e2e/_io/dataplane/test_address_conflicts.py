"""Tasks reach DNS servers on their networks, and the gateway subnet hides no peer."""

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

SERVER = """
import socket, dnslib
sock = socket.socket(type=socket.SOCK_DGRAM)
sock.bind(("0.0.0.0", 53))
while True:
    data, client = sock.recvfrom(512)
    reply = dnslib.DNSRecord.parse(data).reply()
    reply.add_answer(*dnslib.RR.fromZone("db.corp.test. 60 A 192.0.2.7"))
    sock.sendto(reply.pack(), client)
"""
CLIENT = "import socket; assert socket.gethostbyname('db.corp.test') == '192.0.2.7'"

PROGRAM = """
import os, subprocess, sys
from pyswarm.blocking import Cluster
from pyswarm.model import DNSConfig
del os.environ["PYSWARM_HOST_NETWORK"]
# No route names the manager's address, as with one in another zone of a cloud network.
os.environ["PYSWARM_GATEWAY_POOL"] = "10.200.0.0/20,10.210.0.0/20"

serve, look_up = sys.argv[1:]
with Cluster.init(listen_addr="10.99.0.1:2377", advertise_addr="10.200.0.9:2377") as cluster:
    cluster.networks.create("vault", internal=True)
    common = {"image": "host", "networks": ["vault"], "restart_delay": 0.2}
    dns = cluster.services.create("dns", command=[sys.executable, "-c", serve], **common)
    dns.wait_converged(timeout=60)
    assert "10.210.0.1/20" in subprocess.check_output(["ip", "address"], text=True)
    vip = dns.refresh().endpoint.virtual_ips[0].address.partition("/")[0]
    common |= {"dns": DNSConfig((vip,)), "mode": "replicated-job"}
    client = cluster.services.create("client", command=[sys.executable, "-c", look_up], **common)
    client.wait_converged(timeout=60)
"""


def test_internal_dns_server_and_manager_in_the_gateway_pool_are_reachable() -> None:
    with hosts() as (host, _):
        subprocess.run(on(host, PROGRAM, SERVER, CLIENT), check=True, timeout=2 * WAIT_S)
