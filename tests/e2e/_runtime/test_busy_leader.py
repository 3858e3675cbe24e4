"""What a leader does when many nodes contact it at once."""

from contextlib import AsyncExitStack

import pytest
import trio

from pyswarm import Cluster
from pyswarm._core.node.base.messages import ForwardRequest, RaftPacket
from pyswarm._runtime.node_messages import BUSY_INPUTS
from pyswarm._runtime.tls import connection, endpoint
from pyswarm.model import Identity, service_spec
from pyswarm.model.requests import CreateService, RenewLock, Request
from support.swarms import WAIT_S, executor, until

CREATE = CreateService(service_spec("web", image="web"))


def options():
    return {"listen_addr": "127.0.0.1:0", "executor": executor()}


async def test_all_nodes_can_be_in_their_handshakes_at_once(monkeypatch):
    async with Cluster.init(**options()) as leader, AsyncExitStack() as stack:
        joining = Cluster.join([leader.addr], await leader.join_token("worker"), **options())
        await (await stack.enter_async_context(joining)).wait_ready(timeout=WAIT_S)
        monkeypatch.setattr(endpoint, "HANDSHAKES_MAX", 1)
        monkeypatch.setattr(connection, "HANDSHAKE_S", 600.0)
        host, _, port = leader.addr.rpartition(":")
        for _ in range(3):
            await stack.enter_async_context(await trio.open_tcp_stream(host, int(port)))
        listener = leader._store_backend.node.endpoint
        await until(lambda: listener.refused["crowd"] > 0)
        assert len(listener._handshakes) == 2


@pytest.mark.parametrize(
    ("role", "message", "overtakes"),
    [
        ("manager", RaftPacket(None), True),
        ("manager", ForwardRequest(1, Request("id", RenewLock("lock"))), True),
        ("manager", ForwardRequest(1, Request("id", CREATE)), False),
        ("worker", RaftPacket(None), False),
    ],
)
async def test_only_a_followers_answers_and_renewals_overtake_other_inputs(
    role, message, overtakes, monkeypatch
):
    async with Cluster.init(**options()) as leader:
        node = leader._store_backend.node
        monkeypatch.setattr(node.driver, "act", node.driver.post)  # as while it is in a step
        inbox = node.driver._inbox
        before = list(inbox)
        inbox.extend([None] * (BUSY_INPUTS + 1))
        node._messages._receive(Identity("peer", role, "swarm"), "addr", message)
        received = inbox[0 if overtakes else -1]
        inbox.clear()
        inbox.extend(before)
        assert received.message is message
