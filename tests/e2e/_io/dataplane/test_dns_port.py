"""A task's DNS server keeps its port when the task gets the address of an ended one."""

import socket
import sys

import pytest

from pyswarm import CallableExecutor, Cluster
from pyswarm._io.dataplane import task_names
from support.swarms import free_ports


@pytest.mark.skipif(sys.platform != "linux", reason="needs a loopback network")
async def test_consecutive_runs_get_the_same_dns_port(monkeypatch):
    [port] = free_ports(1)
    monkeypatch.setattr(task_names, "DNS_PORT", port)
    ports = []

    async def look(task):
        host, number = task.env["PYSWARM_DNS"].split(":")
        socket.create_connection((host, int(number))).close()
        ports.append(int(number))

    async with Cluster.init(executor=CallableExecutor({"look": look})) as cluster:
        await cluster.networks.create("back")
        for _ in range(4):
            await cluster.run(["x"], image="look", networks=["back"])
    assert ports == [port] * 4
