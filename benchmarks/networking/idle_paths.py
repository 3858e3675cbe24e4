"""What idle nodes spend, while they probe the overlay network and the routing mesh.

Each node is an application on a host of its own, which is a network namespace, so this needs root,
iproute2 and nftables. The swarm is measured without services, and then with a global service that
has a network and a published port. The first node is the only manager.
"""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Iterator
from statistics import median

import harness
from harness import Row, row
from harness.processes import command, cpu_seconds
from pyswarm.blocking import Cluster

SWITCH = """
mount -t tmpfs tmpfs /run; ip link set lo up; ip link add switch type bridge
ip address add 192.168.0.1/24 dev switch; ip link set switch up; "$@"; exit
"""
HOST = """
ip netns add $0; ip link add host$0 master switch up type veth peer eth0 netns $0
ip -n $0 address add 192.168.0.$0/24 dev eth0; ip -n $0 link set eth0 up; ip -n $0 link set lo up
exec nsenter --net=/run/netns/$0 "$@"
"""


def work(addr: str, token: str) -> None:
    with Cluster.join(addr, token, listen_addr="0.0.0.0"):
        time.sleep(86_400)


def percent_of_a_core(pids: list[int], seconds: float) -> list[float]:
    before = [cpu_seconds(pid) for pid in pids]
    time.sleep(seconds)
    return [100 * (cpu_seconds(pid) - at) / seconds for pid, at in zip(pids, before, strict=True)]


def run_swarm(nodes: int, seconds: float) -> list[list[float]]:
    """Return the CPU usage of each node, without and with the service."""
    with Cluster.init(listen_addr="192.168.0.1") as cluster:
        worker, pids = command(work, cluster.addr, cluster.join_token("worker")), [os.getpid()]
        for number in range(2, nodes + 1):
            pids.append(subprocess.Popen(["sh", "-ec", HOST, str(number), *worker]).pid)
            while len(cluster.nodes.list()) < number:
                time.sleep(0.2)
        time.sleep(5)
        empty = percent_of_a_core(pids, seconds)
        cluster.networks.create("back")
        cluster.services.create(
            "web", command=["sleep", "1d"], mode="global", networks=["back"], ports=["8080:80"]
        ).wait_converged(timeout=600)
        time.sleep(15 + 3 * nodes)  # until the probes, four in 10 s, have opened all tunnels
        return [empty, percent_of_a_core(pids, seconds)]


def measure(nodes: tuple[int, ...] = (3, 30), seconds: float = 60.0) -> Iterator[Row]:
    apart = ["unshare", "-nmpf", "--mount-proc", "--kill-child", "sh", "-ec", SWITCH, "-"]
    for count in nodes:
        output = subprocess.check_output([*apart, *command(run_swarm, count, seconds)])
        empty, probing = json.loads(output)
        for name, part in (("the manager", slice(1)), ("the median worker", slice(1, None))):
            used, base = median(probing[part]), median(empty[part])
            yield row(name, used, "% of a core", f"{count} nodes", times_empty=used / base)


if __name__ == "__main__":
    harness.main(measure)
