"""A node's own timeouts stand still during a transfer, but a caller's timeout does not."""

from contextlib import asynccontextmanager

import pytest
import trio

from pyswarm import DeadlineExceeded
from pyswarm._api.sdk.backends.local.readiness import wait_joined
from pyswarm._core.node.base.lanes import Lane, TransferAdvanced
from pyswarm._core.node.base.messages import ForwardRequest
from pyswarm.errors import Unavailable
from pyswarm.model import Role
from pyswarm.testing import LocalSwarm

TRANSFER_S = 8


@asynccontextmanager
async def receiving_node(managers, workers):
    """Yield a node that receives a large message from the leader, and whose requests get lost."""
    async with LocalSwarm(managers, workers, virtual_time=True) as swarm:
        leader, node = (cluster._store_backend.node for cluster in swarm.nodes)
        transfer = TransferAdvanced(leader.machine.node_id, frozenset([Lane.COMMON]), 0.5, True)
        leader.message_handlers[ForwardRequest] = lambda *_: None

        async def report():
            for _ in range(2 * TRANSFER_S):
                await trio.sleep(0.5)
                node.driver.post(transfer)

        swarm._in_background(report)
        yield swarm.nodes[1], node


async def seconds_until_timeout(node, awaitable):
    began_at = node.clock.monotonic()
    with pytest.raises((DeadlineExceeded, Unavailable)):
        await awaitable
    return pytest.approx(node.clock.monotonic() - began_at, abs=1.5)


async def test_the_timeout_of_a_write_excludes_the_time_of_a_transfer():
    async with receiving_node(2, 0) as (cluster, node):
        for expected in (20 + TRANSFER_S, 20):
            assert await seconds_until_timeout(node, cluster.configs.create("a", b"a")) == expected


async def test_a_callers_timeout_includes_the_time_of_a_transfer():
    async with receiving_node(2, 0) as (cluster, node):
        write = cluster.with_timeout(3).configs.create("a", b"a")
        assert await seconds_until_timeout(node, write) == 3


async def test_the_timeout_of_a_join_excludes_the_time_of_a_transfer():
    async with receiving_node(1, 1) as (cluster, node):
        join = cluster._store_backend.loop.run(wait_joined, node, Role.MANAGER, 2)
        assert await seconds_until_timeout(node, join) == 2 + TRANSFER_S
