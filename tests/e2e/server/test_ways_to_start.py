"""However a node was started, its services keep working while its periodic jobs run."""

import shutil
import sys
import time
from pathlib import Path

import pytest

from pyswarm import new_secret
from pyswarm._api.sdk.backends.local import incidents, startup
from pyswarm._core.backups import writer
from pyswarm._core.replicas import supervisor
from pyswarm._io.dataplane.mesh import peer_probes, relay
from pyswarm._io.dataplane.overlay import task_networks
from pyswarm._io.host import collector
from pyswarm._runtime import commit_hint, host_check, network_check, port_check, self_check
from pyswarm.model.defaults import HEARTBEAT_PERIOD
from support.hosts import NEEDS_HOSTS
from support.routed_hosts import SERVER, Node, RoutedHosts
from support.server import on_private_host, sh, soon

pytestmark = [
    pytest.mark.release,
    NEEDS_HOSTS,
    pytest.mark.skipif(
        not all(map(shutil.which, ("nft", "ethtool", "busybox"))),
        reason="needs nftables, ethtool and busybox",
    ),
]

PERIODIC_JOBS = {
    "describing the node": startup.DESCRIBE_EVERY_S,
    "heartbeats": HEARTBEAT_PERIOD,
    "the check of faults and certificates": self_check.CHECK_EVERY_S,
    "the check of addresses and links": network_check.CHECK_EVERY_S,
    "the check of tasks' ports": port_check.CHECK_EVERY_S,
    "repairing the host": host_check.REPAIR_EVERY_S,
    "logging incidents": incidents.CHECK_EVERY_S,
    "saving the commit hint": commit_hint.SAVE_EVERY_S,
    "overlay pings": task_networks.PING_INTERVAL_S,
    "mesh probes": peer_probes.PROBE_EVERY_S,
    "closing idle connections": relay.SWEEP_S,
    "watching the replicas": supervisor.WATCH_EVERY_S,
    "freezing objects": collector.FREEZE_EVERY_S,
    "listing the backup": writer.LIST_EVERY_S,
}
"""The jobs' intervals. Those of hours, such as the rotation of keys, have tests of their own."""

INIT = "Cluster.init(state_dir={state!r}, advertise_addr={addr!r})"
BACKED_UP = (
    "advertise_addr={addr!r}, backup=pyswarm.BackupPolicy('/srv/backup', secret={secret!r}))"
)

WAYS = {
    "init": ["Cluster.init(advertise_addr={addr!r})"],
    "join": ["Cluster.join(*{invitation}, advertise_addr={addr!r})"],
    "open": [INIT, "Cluster.open({state!r})"],
    "open-or-init": [INIT, "Cluster.open_or_init({state!r})"],
    "form": ["Cluster.form({state!r}, peers=[{addr!r}], secret={secret!r})"] * 2,
    "restore": [f"Cluster.init({BACKED_UP}", f"Cluster.open_or_init({{state!r}}, {BACKED_UP}"],
    "own-process": [INIT, "Cluster.open({state!r}, own_process=True)"],
    "shared": [INIT, "Cluster.open_or_init({state!r}, shared=True)"],
    "daemon": ["Cluster.connect({state!r})"],
}
"""The successive runs on each host, of which the last is tested."""


def start(way, **values):
    state = f"/srv/{way}"
    if way == "daemon":
        command = f"{sys.executable} -m pyswarm"
        daemon = f"{command} daemon --state-dir {state} --hostname daemon"
        sh(f"nsenter --net=/run/netns/daemon {daemon} > /srv/daemon.log 2>&1 &")
        soon(Path(state, "control.sock").exists, 200)
        sh(f"{command} --on {state} swarm init")
    *earlier, last = (run.format(state=state, **values) for run in WAYS[way])
    for run in earlier:
        Node(way, run).stop()
    node = Node(way, last)
    node("cluster.wait_ready()")
    return node


def deploy(hosts, manager, way):
    manager(f"cluster.networks.create({way!r}), cluster.secrets.create({way!r}, 'classified')")
    command = ["sh", "-c", f"echo row >> /mnt/rows; {SERVER}"]
    options = {"networks": [way], "secrets": [way], "mounts": [f"{way}:/mnt"], "ports": [80]}
    hosts.serve(manager, f"web-{way}", way, command=command, **options)
    return manager(f"cluster.services.get('web-{way}').value.endpoint.ports[0].published_port")


def observe(hosts, manager, way, addr, port):
    """Check the port, the network, the secret and the volume, and return the node's description."""
    print(way)
    soon(lambda: hosts.get(addr, f"cgi-bin/get.sh?web-{way}/small", port) == "hello")
    assert hosts.get(addr, f"cgi-bin/cat.sh?/run/secrets/{way}", port) == "classified", way
    assert hosts.get(addr, "cgi-bin/cat.sh?/mnt/rows", port) == "row", way
    return manager(f"repr(cluster.nodes.get({way!r}).value.description)")


@on_private_host
def test_services_and_the_description_outlast_every_periodic_job():
    hosts, nodes, invitation, first = RoutedHosts(), {}, None, {}
    for number, way in enumerate(WAYS, 1):
        addr = hosts.add(way, number)
        nodes[way] = start(way, addr=addr, invitation=invitation, secret=new_secret())
        invitation = nodes["init"]("cluster.addr, cluster.join_token('worker')")
        manager = nodes["init" if way == "join" else way]
        subject = manager, way, addr, deploy(hosts, manager, way)
        first[subject] = observe(hosts, *subject)
        assert "'pyswarm.overlay'" in first[subject], way
    time.sleep(2 * max(PERIODIC_JOBS.values()) + 5)
    for subject, description in first.items():
        assert observe(hosts, *subject) == description, subject
    for way, node in nodes.items():
        soon(lambda node=node: not node.problems())
        assert "network.problem" not in node.log.read_text(), way
