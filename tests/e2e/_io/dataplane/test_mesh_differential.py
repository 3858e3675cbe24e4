"""The same conversations give the same bytes and the same ends, on every path to a task."""

from __future__ import annotations

import json
import socket
import subprocess
import sys

import pytest

from pyswarm import ProcessExecutor
from pyswarm._io.dataplane.overlay import missing
from pyswarm.blocking import Cluster
from support import conversations
from support.server import HOST, OTHER, on_private_host, soon
from support.swarms import WAIT_S, free_ports

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(sys.platform != "linux", reason="needs all of 127.0.0.0/8"),
]

PROGRAM = [sys.executable, "-I", conversations.__file__]
COUNT = 4 * len(conversations.ENDINGS)  # each side begins each ending twice


def start_server(cluster, port, published):
    cluster.networks.create("back")
    cluster.services.create(
        "talk",
        command=[*PROGRAM, "serve", str(port)],
        networks=["back"],
        ports=[f"{published}:{port}", f"{published}:{port}/udp"],
        ready=f"tcp:{port}",
        constraints=["node.role==manager"],
        stop_grace_period=0,
    ).wait_converged(timeout=WAIT_S, check=True)


def accepts(host, port):
    with socket.socket() as probe:
        return probe.connect_ex((host, port)) == 0


def play(host, port, seed):
    soon(lambda: accepts(host, port), pause=0.05)
    return conversations.play(host, port, seed * COUNT, COUNT)


def compare(direct, **paths):
    assert all(seen["datagrams"] == [True, True] for seen in direct.values())
    ends = {
        line.split(", ")[-1] for one in direct.values() for line in one["client"] + one["server"]
    }
    assert ends == {"whole", "end", "reset"}, ends
    for path, outcomes in paths.items():
        for seed, expected in direct.items():
            assert outcomes[seed] == expected, (path, seed, outcomes[seed], expected)


@pytest.mark.seeds("seed", range(6), others=pytest.mark.release)
def test_tasks_that_share_the_hosts_network(seed) -> None:
    here, there = "127.0.0.75", "127.0.0.76"
    port, published = free_ports(2)
    with (
        Cluster.init(listen_addr=f"{here}:0", executor=ProcessExecutor()) as cluster,
        Cluster.join([cluster.addr], cluster.join_token(), listen_addr=f"{there}:0"),
    ):
        start_server(cluster, port, published)
        [task] = cluster.resolve("tasks.talk").addresses
        [virtual_ip] = cluster.resolve("talk").addresses
        compare(
            play(task, port, seed),
            own_node=play(here, published, seed),
            other_node=play(there, published, seed),
            virtual_ip=play(virtual_ip, port, seed),
        )


WORKER = f"""
import sys, time
from pyswarm.blocking import Cluster
with Cluster.join(["{HOST}:2377"], sys.argv[1], listen_addr="{OTHER}:2377"):
    time.sleep(800)
"""


@pytest.mark.release
@pytest.mark.skipif(bool(missing()), reason=missing())
@pytest.mark.parametrize("seed", [100, 101])
@on_private_host
def test_tasks_on_an_overlay_network_of_two_hosts(seed) -> None:
    def play_in_task(name, role):
        command = [*PROGRAM, "play", name, "80", str(seed * COUNT), str(COUNT)]
        options = {"networks": ["back"], "constraints": [f"node.role=={role}"], "timeout": 300}
        return json.loads(cluster.run(command, **options).stdout)

    with Cluster.init(listen_addr=f"{HOST}:2377") as cluster:
        joining = ["ip", "netns", "exec", "lan", sys.executable, "-c", WORKER, cluster.join_token()]
        subprocess.Popen(joining)  # it ends with the private host
        start_server(cluster, 80, 8080)
        compare(
            play_in_task("tasks.talk", "manager"),
            own_node=play(HOST, 8080, seed),
            other_node=play(OTHER, 8080, seed),
            virtual_ip=play_in_task("talk", "manager"),
            virtual_ip_of_other_node=play_in_task("talk", "worker"),
        )
