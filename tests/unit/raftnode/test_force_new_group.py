"""After a permanent loss of quorum, one member's disk starts a new group."""

from __future__ import annotations

import pytest
import trio

from pyswarm.errors import FailedPrecondition, InvalidArgument
from pyswarm.raft import AddMember, PromoteMember, RaftConfig, UpdateMember
from pyswarm.raftnode import RaftNode, run_raft
from pyswarm.raftnode.handshake import FRAME_VERSION
from pyswarm.raftnode.peers import Frame
from pyswarm.raftnode.transport import MemoryTransport
from pyswarm.storage import DiskFull, MemoryStorage
from support.raft_nodes import TICK, Group, Log, group, until


async def lost_majority(swarm: Group) -> int:
    """Commit two entries, crash all three members, and return the former leader's id."""
    leader = await swarm.leader()
    for command in (b"1", b"2"):
        await leader.propose(command)
    left = leader.replica.id
    for id in list(swarm.nodes):
        await swarm.crash(id)
    return left


def forced(swarm: Group, id: int, address: str = "new") -> RaftNode:
    transport = MemoryTransport(swarm.hub, address)
    disk = swarm.disks[id]
    return RaftNode(Log(), disk, transport, id=id, tick_seconds=TICK, force_new_cluster=True)


@pytest.mark.virtual_time
async def test_forced_member_continues_alone_and_accepts_new_members() -> None:
    async with group() as swarm:
        left = await lost_majority(swarm)
        async with run_raft(forced(swarm, left)) as node:
            assert await node.propose(b"3") == 3
            assert node.machine.commands == ["1", "2", "3"]
            assert node.replica.configuration.voters == (left,)
            configuration = await node.change(AddMember(b"d"))
            assert configuration.epoch != 0
            id = max(configuration.ids)
            assert id > 2**32
            newcomer = RaftNode(
                Log(),
                MemoryStorage(),
                MemoryTransport(swarm.hub, "d"),
                id=id,
                epoch=configuration.epoch,
                tick_seconds=TICK,
            )
            async with run_raft(newcomer):
                await node.change(PromoteMember(id))
                assert await newcomer.propose(b"4") == 4


@pytest.mark.virtual_time
async def test_forced_group_persists_and_excludes_former_members() -> None:
    """After a normal restart the member is still the only voter, and ignores former members."""
    async with group() as swarm:
        left = await lost_majority(swarm)
        async with run_raft(forced(swarm, left, swarm.founders[left])) as node:
            await node.propose(b"3")
        again = await swarm.start(left, swarm.founders)
        await until(lambda: again.is_leader)
        assert again.replica.configuration.voters == (left,)
        old = next(id for id in swarm.founders if id != left)
        returned = await swarm.start(old, swarm.founders)
        heard = again.replica.status().dropped
        await until(lambda: again.replica.status().dropped > heard)
        assert again.is_leader and returned.leader is None
        assert await again.propose(b"4") == 4


async def test_forcing_a_new_group_requires_stored_state() -> None:
    with pytest.raises(FailedPrecondition, match="this disk has no state"):
        RaftNode(Log(), MemoryStorage(), MemoryTransport({}, "a"), id=1, force_new_cluster=True)


@pytest.mark.virtual_time
async def test_forcing_on_a_full_disk_changes_nothing() -> None:
    class Full(MemoryStorage):
        def submit(self, batch, done, *, prompt=False) -> None:
            trio.lowlevel.current_trio_token().run_sync_soon(done, DiskFull("full"))

    async with group() as swarm:
        left = await lost_majority(swarm)
        node = forced(swarm, left)
        node.storage = Full()
        with pytest.raises(DiskFull):
            async with run_raft(node):
                await trio.sleep_forever()
        assert swarm.disks[left].load().hard_state.epoch == 0


@pytest.mark.virtual_time
async def test_number_of_peer_claimed_addresses_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyswarm.raftnode.addresses.ADDRESSES_MAX", 4)
    import msgpack

    from pyswarm.raft.message import VoteRequest
    from pyswarm.raft.wire import to_form

    async with group() as swarm:
        node = await swarm.leader()
        for id in range(100, 200):
            message = to_form(VoteRequest(node.replica.id, id, 1, 0, 0, 0, True, False))
            handshake = FRAME_VERSION, False, id, b"", ()
            for frame in ((Frame.HANDSHAKE, handshake), (Frame.MESSAGE, message)):
                node.receive([msgpack.packb((f"claimed {id}", *frame))])
                node.receive([msgpack.packb((["no address"], *frame))])
        assert len(node._addresses._reported) <= 4
        assert await node.propose(b"1") == 1


@pytest.mark.parametrize("context", [b"", b"\xff\xfe"])
@pytest.mark.virtual_time
async def test_member_with_an_invalid_address_is_rejected(context: bytes) -> None:
    """Such an entry would crash every member that reads it, again at every restart."""
    async with group() as swarm:
        leader = await swarm.leader()
        with pytest.raises(InvalidArgument, match="must be its address"):
            await leader.change(AddMember(context))
        with pytest.raises(InvalidArgument, match="must be its address"):
            await leader.change(UpdateMember(1, context))
        leader.replica.propose_membership(AddMember(context))  # as another driver might
        assert await leader.propose(b"1") == 1


@pytest.mark.virtual_time
async def test_invalid_command_is_rejected_without_blocking_the_log() -> None:
    """In the log, the entry could be neither sent nor written, and would block all later ones."""
    import msgpack

    async with group() as swarm:
        for node in swarm.nodes.values():
            for command in ("text", bytearray(b"x"), None, bytes(9_000_000)):
                with pytest.raises(InvalidArgument):
                    await node.propose(command)
        leader = await swarm.leader()
        handshake = FRAME_VERSION, False, 9, b"", ()
        leader.receive([msgpack.packb(("nine", Frame.HANDSHAKE, handshake))])
        leader.receive([msgpack.packb(("nine", 1, (1, "text")))])  # a peer without validation
        assert await leader.propose(b"1") == 1


@pytest.mark.parametrize(
    ("settings", "error"),
    [
        ({"id": 9}, "member 9 is not among the founders"),
        ({"id": 0}, "id must be at least 1"),
        ({"snapshot_entries": 0}, "snapshot_entries must be at least 1"),
        ({"tick_seconds": 0.0}, "tick_seconds must be positive"),
    ],
)
async def test_invalid_settings_are_rejected(settings, error) -> None:
    with pytest.raises(InvalidArgument, match=error):
        RaftNode(
            Log(),
            MemoryStorage(),
            MemoryTransport({}, "a"),
            **{"id": 1, "founders": {1: "a"}, **settings},
        )


async def test_id_argument_overrides_the_id_in_the_configuration() -> None:
    transport = MemoryTransport({}, "a")
    config = RaftConfig(id=7, heartbeat_ticks=2)
    node = RaftNode(Log(), MemoryStorage(), transport, id=1, founders={1: "a"}, config=config)
    assert node.replica.id == node.status().id == 1
