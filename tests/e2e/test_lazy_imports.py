"""A program loads only the parts of pyswarm that it uses."""

from __future__ import annotations

import subprocess
import sys
import typing

from pyswarm import Cluster, NodeOptions, Swarm

PROGRAM = """
import sys
from pyswarm import Cluster
print(*sys.modules)

import trio
from pyswarm import CallableExecutor

async def main():
    executor = CallableExecutor({"idle": lambda task: trio.sleep_forever()})
    async with Cluster.init(executor=executor) as cluster:
        await cluster.configs.create("settings", b"x")
        service = await cluster.services.create("web", image="idle")
        await service.wait_converged()

trio.run(main)
print(*sys.modules)
"""
UNUSED_BY_A_NODE = {
    *("pyswarm.daemon", "pyswarm.docker.api", "pyswarm.sdk.backends.docker", "pyswarm.raftnode"),
    *("pyswarm.compose.loader", "pyswarm.compose.services", "pyswarm.templating.parser"),
    *("pyswarm.web", "pyswarm.sim"),
    *("pyswarm.executors.container", "jinja2", "yaml", "h11", "click"),
}
USED_BY_A_NODE = {
    "pyswarm.model",
    "pyswarm.node",
    "pyswarm.runtime",
    "pyswarm.raft",
    "cryptography",
}


def test_importing_cluster_loads_no_node_and_a_node_no_optional_part():
    output = subprocess.check_output([sys.executable, "-c", PROGRAM], text=True)
    imported, running = (set(line.split()) for line in output.splitlines())
    assert not imported & (USED_BY_A_NODE | {"pyswarm.dataplane", "pyswarm.compose"})
    assert running >= USED_BY_A_NODE
    assert not running & UNUSED_BY_A_NODE


def test_the_annotations_of_cluster_can_be_evaluated():
    assert typing.get_type_hints(Cluster.swarm)["return"] is Swarm
    assert typing.get_args(typing.get_type_hints(Cluster.open)["options"]) == (NodeOptions,)
