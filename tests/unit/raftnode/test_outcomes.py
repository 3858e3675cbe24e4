"""The errors and answers of a ``RaftNode`` are true, whatever its transport and its clock do."""

from __future__ import annotations

from contextlib import AsyncExitStack, asynccontextmanager

import msgpack
import pytest
import trio

from pyswarm.errors import Unavailable
from pyswarm.raft import RaftConfig
from pyswarm.raftnode import RaftNode, clock, run_raft
from pyswarm.raftnode.peers import Frame
from pyswarm.raftnode.transport import MemoryTransport
from pyswarm.storage import MemoryStorage

pytestmark = pytest.mark.virtual_time

FOUNDERS = {1: "a", 2: "b", 3: "c"}


class Commands(list):
    def apply(self, command):
        self.append(command)
        if command == b"busy":
            raise Unavailable("the application is busy")

    def snapshot(self):
        return msgpack.packb(self)

    def restore(self, data):
        self[:] = msgpack.unpackb(data)


class Copying(MemoryTransport):
    """Sends each frame as often as ``copies(kind)`` says."""

    copies = staticmethod(lambda kind: 1)

    def send(self, address, frame):
        for _ in range(self.copies(msgpack.unpackb(frame)[1])):
            super().send(address, frame)


@asynccontextmanager
async def group(**options):
    """Yield the leader and a follower."""
    network = {}
    nodes = [
        RaftNode(
            Commands(),
            MemoryStorage(),
            Copying(network, address),
            refusals=Unavailable,
            id=id,
            founders=FOUNDERS,
            **options,
        )
        for id, address in FOUNDERS.items()
    ]
    async with AsyncExitStack() as stack:
        for node in nodes:
            await stack.enter_async_context(run_raft(node))
        await nodes[0].propose(b"first")
        await trio.sleep(1)
        yield sorted(nodes, key=lambda node: not node.is_leader)[:2]


async def test_a_timeout_after_a_refused_attempt_has_an_unknown_outcome():
    async with group() as (leader, follower):
        propose = leader.replica.propose
        refusals = [Unavailable("not yet")]

        def refuse_once(command):
            if refusals:
                raise refusals.pop()
            leader.transport.copies = lambda kind: kind != Frame.ANSWER
            return propose(command)

        leader._forwarder._replica = type("Replica", (), {"propose": refuse_once, "term": 0})
        with pytest.raises(Unavailable) as raised:
            await follower.propose(b"late", timeout=1)
        assert leader.machine == [b"first", b"late"]
        assert raised.value.outcome == "unknown"


async def test_a_proposal_that_the_transport_duplicates_is_applied_once():
    async with group() as (leader, follower):
        follower.transport.copies = lambda kind: 2
        await follower.propose(b"once")
        await leader.read()
        assert leader.machine == [b"first", b"once"]


async def test_a_command_is_not_repeated_because_apply_raises_unavailable():
    async with group() as (leader, _):
        with pytest.raises(Unavailable, match="busy"):
            await leader.propose(b"busy")
        assert leader.machine == [b"first", b"busy"]


async def test_a_leader_does_not_read_by_its_lease_after_a_suspend(monkeypatch):
    suspended_s = 0
    monkeypatch.setattr(clock, "lease_clock", lambda: lambda: trio.current_time() + suspended_s)
    async with group(config=RaftConfig(id=1, lease_reads=True)) as (leader, _):
        leader.transport.copies = lambda kind: 0
        await leader.read(timeout=0.01)
        suspended_s = 60
        with pytest.raises(Unavailable):
            await leader.read(timeout=0.01)


async def test_an_error_in_the_block_is_not_wrapped_in_a_group():
    with pytest.raises(Unavailable, match="busy"):
        async with group() as (leader, _):
            await leader.propose(b"busy")
