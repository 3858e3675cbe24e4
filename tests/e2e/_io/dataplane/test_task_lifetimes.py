"""What clients and peers see before a task is healthy, while it stops, and when its host dies."""

import shutil
import sys
import time
from contextlib import ExitStack

import pytest

from pyswarm import NodeState
from pyswarm._io.dataplane.overlay import missing
from support.daemon_swarm import PATIENCE_S, DaemonSwarm, until
from support.hosts import NEEDS_HOSTS

pytestmark = [
    pytest.mark.long,
    pytest.mark.release,
    NEEDS_HOSTS,
    pytest.mark.skipif(bool(missing()), reason=missing()),
]

SERVER = """
import socket
listener, clients = socket.create_server(("", 80)), []
while True:
    clients.append(listener.accept()[0])
    clients[-1].send(b"x")
"""
FINISH_WHEN_STOPPED = """
import signal, sys, time
def finish(*_):
    time.sleep(3)
    for client in clients:
        try:
            client.send(b"y")
        except OSError:
            pass
    time.sleep(1)
    sys.exit()
signal.signal(signal.SIGTERM, finish)
"""
SILENT_CLIENT = """
import socket, sys, time
host, port, *prefix = sys.argv[1:]
server = socket.create_connection(("".join(prefix) + socket.gethostbyname(host), port))
print(server.recv(1))
try:
    print(server.recv(1))
except ConnectionError:
    print("reset at", time.monotonic())
time.sleep(600)
"""


@pytest.fixture
def swarm(tmp_path):
    with ExitStack() as stack:
        swarm = DaemonSwarm(stack, tmp_path)
        swarm.cluster.networks.create("back")
        yield swarm


def start(cluster, name, command, **options):
    service = cluster.services.create(name, command=command, networks=["back"], **options)
    service.wait_converged(timeout=PATIENCE_S, check=True)
    return service


def last_line(service):
    return "".join(line.text for task in service.running() for line in task.logs(tail=1))


def test_silent_clients_of_a_dead_host_are_reset_within_ten_seconds(swarm):
    cluster, python = swarm.cluster, [sys.executable, "-uSc"]
    here, there = ["node.hostname==host1"], ["node.hostname==host3"]
    start(cluster, "db", [*python, SERVER], ports=["81:80"], ready="tcp:80", constraints=there)
    start(cluster, "cache", [*python, SERVER], ready="tcp:80", constraints=["node.hostname==host2"])
    addresses = {
        "virtual": ("db", "80"),
        "published": ("10.99.0.1", "81"),
        "direct": ("tasks.db", "80"),
        "mapped": ("tasks.db", "80", "::ffff:"),
        "unaffected": ("tasks.cache", "80"),
    }
    clients = [
        start(cluster, name, [*python, SILENT_CLIENT, *address], constraints=here)
        for name, address in addresses.items()
    ]
    until(lambda: all(last_line(client) == "b'x'" for client in clients))
    swarm.cut_power("host3")
    until(lambda: cluster.nodes.get("host3").state is NodeState.DOWN)
    down_at = time.monotonic()
    time.sleep(10)
    assert last_line(clients.pop()) == "b'x'"
    for client in clients:
        assert float(last_line(client).removeprefix("reset at")) - down_at < 10


def test_the_tasks_of_a_leaving_node_finish_their_requests(swarm):
    cluster, python = swarm.cluster, [sys.executable, "-uSc"]
    here, there = ["node.hostname==host1"], ["node.hostname==host3"]
    start(cluster, "db", [*python, FINISH_WHEN_STOPPED + SERVER], ready="tcp:80", constraints=there)
    clients = [
        start(cluster, name, [*python, SILENT_CLIENT, host, "80"], constraints=here)
        for name, host in {"virtual": "db", "direct": "tasks.db"}.items()
    ]
    until(lambda: all(last_line(client) == "b'x'" for client in clients))
    swarm.connect("host3").leave(force=True)
    until(lambda: all(last_line(client) != "b'x'" for client in clients))
    assert [last_line(client) for client in clients] == ["b'y'", "b'y'"]


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcd")
def test_etcd_forms_from_host_names_although_its_health_check_needs_a_quorum(swarm):
    name = "etcd{{.Task.Slot}}"
    env = {
        "ETCD_NAME": name,
        "ETCD_LISTEN_PEER_URLS": "http://0.0.0.0:2380",
        "ETCD_INITIAL_ADVERTISE_PEER_URLS": f"http://{name}:2380",
        "ETCD_INITIAL_CLUSTER": ",".join(f"etcd{n}=http://etcd{n}:2380" for n in (1, 2, 3)),
    }
    check = {"test": ["CMD", "etcdctl", "endpoint", "health"], "start_period": 120}
    etcd = start(
        swarm.cluster, "etcd", "etcd", replicas=3, hostname=name, env=env, healthcheck=check
    )
    assert len(etcd.tasks()) == 3
