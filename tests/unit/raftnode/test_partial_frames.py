"""The bytes of a large frame show that its sender is alive, and nothing more."""

import msgpack
import pytest
import trio

from pyswarm.errors import DeadlineExceeded, Unavailable
from pyswarm.raftnode.fetcher import Download
from pyswarm.raftnode.peers import Frame
from support import raft_nodes
from support.disk_machines import disk_group

pytestmark = pytest.mark.virtual_time


def head_from(address):
    return bytearray(msgpack.packb((address, Frame.MESSAGE, bytes(1000)))[:100])


async def test_a_leaders_bytes_keep_it_in_office_for_a_while_but_confirm_no_read():
    async with disk_group(2, tick_seconds=0.05) as group:
        await group.write(1)
        leader, follower = (host.node for host in await group.roles())
        address = leader.transport.address

        async def trickle():
            while True:
                follower._on_partial(head_from(address))
                await trio.sleep(0.05)

        group.drop(lambda source, target, kind: source.address == address)
        group.nursery.start_soon(trickle)
        with pytest.raises((DeadlineExceeded, Unavailable)):
            await leader.read(timeout=3)
        assert leader.is_leader
        await trio.sleep(10)
        assert not leader.is_leader


async def test_a_followers_bytes_keep_a_leader_with_a_plain_machine_in_office():
    async with raft_nodes.group() as group:
        leader = await group.leader()
        await leader.propose(b"x")
        group.hub[leader.transport.address] = lambda frames: None
        for _ in range(50):
            for address in group.hub:
                leader._on_partial(head_from(address))
            await trio.sleep(raft_nodes.TICK)
        assert leader.is_leader


async def test_only_the_suppliers_bytes_make_a_download_wait():
    async with disk_group() as group:
        await group.write(1)
        node, supplier, other = (host.node for host in await group.roles())
        address = supplier.transport.address
        download = node._fetcher.download = Download(node._peers, supplier.replica.id, address, 1)
        for head in (b"", b"\xc1", b"\x93\x90", head_from("?"), head_from(other.transport.address)):
            node._on_partial(bytearray(head))
        assert not download.is_arriving
        node._on_partial(head_from(address))
        assert download.is_arriving
