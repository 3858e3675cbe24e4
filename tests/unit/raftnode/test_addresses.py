"""Where members listen, where the others find them, and groups that move."""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial

import msgpack
import pytest
import trio
from trio.testing import MockClock

from pyswarm.errors import InvalidArgument
from pyswarm.raft import TICK_SECONDS, AddMember, UpdateMember
from pyswarm.raftnode import RaftNode, run_raft
from pyswarm.raftnode.addresses import is_wildcard
from pyswarm.raftnode.transport import MemoryTransport, Receive, TcpTransport
from pyswarm.storage import MemoryStorage
from support.swarms import free_ports, until

run = partial(trio.run, clock=MockClock(autojump_threshold=0))


class Words(list[bytes]):
    apply = list.append

    def snapshot(self) -> bytes:
        return msgpack.packb(list(self))

    def restore(self, data: bytes) -> None:
        self[:] = msgpack.unpackb(data)


class Group:
    """Members whose disks outlive them, in a network of names."""

    def __init__(self) -> None:
        self.hub: dict[str, Receive] = {}
        self.disks: dict[int, MemoryStorage] = {}

    def member(self, id: int, at: str, founders: dict[int, str], epoch: int = 0) -> RaftNode:
        disk = self.disks.setdefault(id, MemoryStorage())
        wire = MemoryTransport(self.hub, at)
        return RaftNode(Words(), disk, wire, id=id, founders=founders, epoch=epoch)


async def leader_of(nodes: list[RaftNode]) -> RaftNode:
    await until(lambda: any(node.is_leader for node in nodes))
    return next(node for node in nodes if node.is_leader)


def test_all_members_come_back_at_new_addresses() -> None:
    async def story() -> None:
        group = Group()
        for places in ({1: "a", 2: "b", 3: "c"}, {1: "x", 2: "y", 3: "z"}):
            async with AsyncExitStack() as stack:
                nodes = [group.member(id, at, places) for id, at in places.items()]
                for node in nodes:
                    await stack.enter_async_context(run_raft(node))
                await nodes[0].propose(b"word", timeout=60.0)
                if places[1] == "x":
                    leader = await leader_of(nodes)
                    listed = await leader.change(AddMember(b"new"), timeout=60.0)
                    assert [one.context for one in listed.members] == [b"x", b"y", b"z", b"new"]
                    newcomer = group.member(4, "new", {}, listed.epoch)
                    await stack.enter_async_context(run_raft(newcomer))
                    await leader.promote(4, timeout=60.0)
                    await newcomer.propose(b"more", timeout=60.0)
                    assert newcomer.machine == [b"word", b"word", b"more"]

    run(story)


def test_initial_addresses_do_not_override_a_later_move() -> None:
    """Programs keep passing the original ``founders`` after a member has moved."""

    async def story() -> None:
        group, founders = Group(), {1: "a", 2: "b", 3: "c"}
        async with AsyncExitStack() as stack:
            nodes = [group.member(id, founders[id], founders) for id in (1, 2)]
            for node in nodes:
                await stack.enter_async_context(run_raft(node))
            await nodes[0].propose(b"word", timeout=60.0)
            leader = await leader_of(nodes)
            await leader.change(UpdateMember(3, b"moved"), timeout=60.0)
            async with run_raft(group.member(3, "moved", founders)) as three:
                await three.propose(b"word", timeout=60.0)
        one, three = group.member(1, "a", founders), group.member(3, "moved", founders)
        async with run_raft(one), run_raft(three):
            await one.propose(b"word", timeout=60.0)
            await three.propose(b"word", timeout=60.0)

    run(story)


async def test_member_on_a_wildcard_address_advertises_a_reachable_one(monkeypatch) -> None:
    """Founders find their address in ``founders``. A new member learns it from its peers."""
    told: set[str] = set()
    receive = RaftNode.receive

    def listen(node: RaftNode, frames: list[bytes]) -> None:
        told.update(msgpack.unpackb(frame, use_list=False)[0] for frame in frames)
        receive(node, frames)

    monkeypatch.setattr(RaftNode, "receive", listen)
    ports = free_ports(3)
    places = [f"127.0.0.1:{port}" for port in ports]
    founders = {1: places[0], 2: places[1]}

    def member(id: int, epoch: int = 0) -> RaftNode:
        wire = TcpTransport(f"0.0.0.0:{ports[id - 1]}", insecure=True)
        given = founders if id in founders else {}
        return RaftNode(Words(), MemoryStorage(), wire, id=id, founders=given, epoch=epoch)

    async with run_raft(member(1)) as one, run_raft(member(2)) as two:
        await one.propose(b"word", timeout=60.0)
        leader = await leader_of([one, two])
        listed = await leader.change(AddMember(places[2].encode()), timeout=60.0)
        async with run_raft(member(3, listed.epoch)) as three:
            await leader.promote(3, timeout=60.0)
            await three.propose(b"word", timeout=60.0)
    assert told == set(places)


async def test_founders_on_wildcard_addresses_find_each_other_on_one_host(caplog) -> None:
    ports = free_ports(3)
    founders = {id: f"0.0.0.0:{port}" for id, port in enumerate(ports[:2], start=1)}
    wires = [TcpTransport(address, insecure=True) for address in founders.values()]
    one, two = (
        RaftNode(Words(), MemoryStorage(), wire, id=id, founders=founders)
        for id, wire in enumerate(wires, start=1)
    )
    assert "member 1 is listed at the wildcard address 0.0.0.0" in caplog.text
    async with run_raft(one), run_raft(two):
        await two.propose(b"word", timeout=60.0)
        leader = await leader_of([one, two])
        with pytest.raises(InvalidArgument, match=r"member 1 cannot be reached from 203.0.113.7:1"):
            await leader.change(AddMember(b"203.0.113.7:1"))
        place = f"127.0.0.1:{ports[2]}"
        listed = await leader.change(AddMember(place.encode()), timeout=60.0)
        wire = TcpTransport(place)
        three = RaftNode(Words(), MemoryStorage(), wire, id=3, epoch=listed.epoch)
        async with run_raft(three):
            await leader.promote(3, timeout=60.0)
            await three.propose(b"word", timeout=60.0)
            assert three.machine == [b"word", b"word"]


def test_wildcard_address_is_rejected_in_a_multi_host_group() -> None:
    assert is_wildcard("0.0.0.0:7001")
    assert is_wildcard("[::]:7001")
    assert not any(map(is_wildcard, ("10.0.0.1:7001", "[::1]:7001", "host:7001", "a", "")))
    with pytest.raises(InvalidArgument, match=r"member 2 cannot be reached from 203.0.113.1:1"):
        Group().member(1, "a", {1: "203.0.113.1:1", 2: "0.0.0.0:7002"})
    with pytest.raises(InvalidArgument, match="names no host"):
        TcpTransport("0.0.0.0:7001", advertise="[::]:7001")
    assert (
        TcpTransport("0.0.0.0:7001", advertise="10.0.0.1:9", insecure=True).address == "10.0.0.1:9"
    )

    async def story() -> None:
        async with run_raft(Group().member(1, "0.0.0.0:7001", {1: "0.0.0.0:7001"})) as node:
            await node.propose(b"alone", timeout=60.0)
            with pytest.raises(InvalidArgument, match="member 1 cannot be reached"):
                await node.change(AddMember(b"203.0.113.2:7001"))
            await node.change(UpdateMember(1, b"203.0.113.1:7001"))
            await node.change(AddMember(b"203.0.113.2:7001"))

    run(story)


def test_unreachable_member_does_not_delay_commits() -> None:
    async def story() -> None:
        group, founders = Group(), {1: "a", 2: "b", 3: "c"}
        async with AsyncExitStack() as stack:
            nodes = [group.member(id, at, founders) for id, at in founders.items()]
            for node in nodes:
                await stack.enter_async_context(run_raft(node))
            leader = await leader_of(nodes)
            await leader.propose(b"before")
            lost, other = [node for node in nodes if node is not leader]
            group.hub[lost.transport.address] = lambda frames: None
            for word in (b"one", b"two", b"three"):
                await leader.propose(word)
                began = trio.current_time()
                await until(lambda word=word: word in other.machine)
                assert trio.current_time() - began < TICK_SECONDS, "no heartbeat had to tell it"

    run(story)
