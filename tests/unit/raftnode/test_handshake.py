"""The handshake between group members, and which peers are rejected."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import msgpack
import pytest
import trio
from trio.testing import wait_all_tasks_blocked

from pyswarm.errors import IncompatiblePeer, InvalidArgument
from pyswarm.raft.message import VoteReply, VoteRequest
from pyswarm.raft.wire import from_form, to_form
from pyswarm.raftnode import RaftNode, run_raft
from pyswarm.raftnode.handshake import (
    FRAME_VERSION,
    PEERS_MAX,
    REPEAT_SECONDS,
    WAITING_FRAMES_MAX,
    DiskLost,
    Handshakes,
)
from pyswarm.raftnode.peers import Frame
from pyswarm.raftnode.transport import MemoryTransport, Receive
from pyswarm.storage import FileDirectory, Identity, MemoryStorage
from pyswarm.storage.protocol import Batch
from support.swarms import until

FOUNDERS = {1: "a", 2: "b", 3: "c"}


class Nothing:
    """A state machine without a state."""

    def apply(self, command: bytes) -> bytes:
        return command

    def snapshot(self) -> bytes:
        return b""

    def restore(self, data: bytes) -> None:
        assert data == b""


class Wire:
    """A transport whose other ends are played by the test."""

    def __init__(self, address: str) -> None:
        self.address = address
        self.said: list[tuple[str, int, Any]] = []

    def send(self, address: str, frame: bytes) -> None:
        _, kind, content = msgpack.unpackb(frame, use_list=False)
        self.said.append((address, kind, content))

    def flush(self) -> None:
        pass

    async def run(self, receive: Receive, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        task_status.started()
        await trio.sleep_forever()

    def take(self) -> list[tuple[str, int, Any]]:
        said, self.said = self.said, []
        return said


def heard(node: RaftNode, address: str, kind: Frame, content: Any) -> None:
    node.receive([msgpack.packb((address, kind, content))])


def member(id: int, wire: Any, storage: MemoryStorage | None = None) -> RaftNode:
    storage = storage or MemoryStorage()
    return RaftNode(Nothing(), storage, wire, id=id, founders=FOUNDERS, tick_seconds=0.01)


@pytest.mark.virtual_time
async def test_no_message_is_sent_before_the_handshake() -> None:
    wire, disk = Wire("a"), MemoryStorage()
    async with run_raft(member(1, wire, disk)) as node:
        await trio.sleep(10.0)  # it has stood for election, in vain
        handshake = (FRAME_VERSION, True, 1, disk.instance, node._profile())
        assert {(to, kind, content) for to, kind, content in wire.take()} == {
            (to, Frame.HANDSHAKE, handshake) for to in ("b", "c")
        }
        heard(node, "b", Frame.HANDSHAKE, (FRAME_VERSION, False, 2, b"disk of 2", ()))
        kinds = [(to, kind) for to, kind, _ in wire.take()]
        assert 1 <= kinds.count(("b", Frame.MESSAGE)) <= WAITING_FRAMES_MAX, "what waited"
        assert ("c", Frame.MESSAGE) not in kinds


@pytest.mark.virtual_time
async def test_unknown_peer_is_ignored_until_it_completes_a_handshake() -> None:
    wire = Wire("a")
    async with run_raft(member(1, wire)) as node:
        await trio.sleep(REPEAT_SECONDS)
        wire.take()
        heard(node, "x", Frame.FORWARD, (1, b"command", 1))
        heard(node, "x", Frame.FORWARD, (2, b"command", 1))
        said = [(kind, content[1]) for to, kind, content in wire.take() if to == "x"]
        assert said == [(Frame.HANDSHAKE, True)], "once"
        no_addresses: tuple[Any, ...] = (None, 5, ["x"], {})
        for nothing in no_addresses:
            heard(node, nothing, Frame.FORWARD, (1, b"command", 1))
            heard(node, nothing, Frame.HANDSHAKE, (FRAME_VERSION, True, 9, b"", ()))
        assert {to for to, _, _ in wire.take()} <= {"b", "c"}
        heard(node, "x", Frame.HANDSHAKE, (FRAME_VERSION, True, 9, b"", ()))
        heard(node, "x", Frame.FORWARD, (3, b"command", 1))
        said = [(kind, content[0]) for to, kind, content in wire.take() if to == "x"]
        assert said == [(Frame.HANDSHAKE, FRAME_VERSION), (Frame.ANSWER, 3)]


@pytest.mark.virtual_time
async def test_version_mismatch_is_reported_on_both_sides() -> None:
    """Both sides can report the mismatch, and they do not repeat the handshake forever."""
    wire = Wire("a")
    async with run_raft(member(1, wire)) as node:
        await trio.sleep(REPEAT_SECONDS)
        wire.take()
        theirs = (FRAME_VERSION + 1, True, "whatever", {"comes": "later"})
        heard(node, "b", Frame.HANDSHAKE, theirs)
        said = [(kind, content[:2]) for to, kind, content in wire.take() if to == "b"]
        assert said == [(Frame.HANDSHAKE, (FRAME_VERSION, False))]
        error = node.refused["b"]
        assert isinstance(error, IncompatiblePeer)
        assert f"version {FRAME_VERSION + 1} of frames, this member version {FRAME_VERSION}" in str(
            error
        )
        heard(node, "b", Frame.HANDSHAKE, (FRAME_VERSION + 1, False))
        heard(node, "b", Frame.FORWARD, (1, b"command", 1))
        assert [one for one in wire.take() if one[0] == "b" and one[1] != Frame.HANDSHAKE] == []
        heard(node, "b", Frame.HANDSHAKE, (FRAME_VERSION, False, 2, b"disk", ()))
        assert node.refused == {}, "it was brought up to date"


@pytest.mark.virtual_time
async def test_a_member_that_lost_its_disk_is_refused_and_ends() -> None:
    hub: dict[str, Receive] = {}
    disks = {id: MemoryStorage() for id in FOUNDERS}
    nodes = {id: member(id, MemoryTransport(hub, FOUNDERS[id]), disks[id]) for id in FOUNDERS}
    async with run_raft(nodes[1]), run_raft(nodes[2]):
        async with run_raft(nodes[3]):
            for id in FOUNDERS:
                assert await nodes[id].propose(b"x", timeout=60.0) == b"x"
        same = member(3, MemoryTransport(hub, "c"), disks[3])
        async with run_raft(same):
            assert await same.propose(b"x", timeout=60.0) == b"x", "a restart is none"
        lost = member(3, MemoryTransport(hub, "c"))
        with pytest.raises(DiskLost, match="member 3 has a different disk"):
            async with run_raft(lost):
                await trio.sleep_forever()
        assert lost.status().vote in (None, 3), "for nobody else"
        await until(lambda: any("c" in nodes[id].refused for id in (1, 2)))
        # If member 3 was the leader, this waits for an election.
        await until(lambda: nodes[1].leader in (1, 2))
        assert await nodes[1].propose(b"x", timeout=60.0) == b"x"
        async with run_raft(member(3, MemoryTransport(hub, "c"), disks[3])) as back:
            assert await back.propose(b"x", timeout=60.0) == b"x"
        assert not nodes[1].refused
        assert not nodes[2].refused


def copied(disk: MemoryStorage) -> MemoryStorage:
    """Return a copy of a stopped member's disk."""
    found, copy = disk.load(), MemoryStorage(deliver=lambda job: job())
    copy.instance = disk.instance
    copy.load()
    copy.submit(Batch(found.hard_state, found.entries, found.snapshot), lambda error: None)
    return copy


@pytest.mark.virtual_time
async def test_a_member_with_an_older_copy_of_its_disk_is_named_and_ends() -> None:
    hub: dict[str, Receive] = {}
    disks = {id: MemoryStorage() for id in FOUNDERS}

    def start(id: int) -> RaftNode:
        return member(id, MemoryTransport(hub, FOUNDERS[id]), disks[id])

    async with run_raft(start(1)) as one, run_raft(start(2)) as two:
        async with run_raft(start(3)) as three:
            assert await three.propose(b"x", timeout=60.0) == b"x"
        copy = copied(disks[3])
        async with run_raft(start(3)) as three:
            assert await three.propose(b"x", timeout=60.0) == b"x", "a restart is none"
        await until(lambda: one.leader in (1, 2))
        for _ in range(9):
            await one.propose(b"x", timeout=60.0)
        latest, disks[3] = disks[3], copy
        with pytest.raises(DiskLost, match="member 3 was started from an older copy of its disk"):
            async with run_raft(start(3)):
                await trio.sleep_forever()
        await until(lambda: all(isinstance(node.refused.get("c"), DiskLost) for node in (one, two)))
        disks[3] = latest
        async with run_raft(start(3)) as three:
            assert await three.propose(b"x", timeout=60.0) == b"x"
            assert not one.refused
            assert not two.refused


@pytest.mark.virtual_time
async def test_member_rejected_for_a_lost_disk_grants_no_more_votes() -> None:
    """This includes a vote that it was about to write."""
    for is_refused in (False, True):
        written: list[Callable[[], object]] = []
        wire, disk = Wire("a"), MemoryStorage(deliver=written.append)
        node = member(1, wire, disk)
        with pytest.raises(DiskLost) if is_refused else nullcontext():
            async with run_raft(node):
                await wait_all_tasks_blocked()
                while written:
                    written.pop(0)()
                await trio.sleep(0.15)  # it grants no vote until its start-up check has finished
                heard(node, "b", Frame.HANDSHAKE, (FRAME_VERSION, False, 2, b"disk of 2", ()))
                vote = VoteRequest(1, 2, 9, node.replica.epoch, 9, 9, transfer=True)
                heard(node, "b", Frame.MESSAGE, to_form(vote))
                if is_refused:
                    heard(node, "b", Frame.REFUSAL, disk.instance)
                while written:
                    written.pop(0)()
                said = [from_form(one) for _, kind, one in wire.take() if kind == Frame.MESSAGE]
                granted = [one.granted for one in said if isinstance(one, VoteReply)]
                assert granted == ([] if is_refused else [True])
                if is_refused:
                    await trio.sleep_forever()


class Aliases(dict[str, Receive]):
    """A hub that knows each member by two names."""

    def get(self, address: str, default: Any = None) -> Any:
        return super().get(address.lower(), default)


@pytest.mark.virtual_time
async def test_member_address_may_be_spelled_differently_by_its_peers() -> None:
    """``localhost:7001`` among the founders, ``127.0.0.1:7001`` of a transport."""
    hub, written = Aliases(), {1: "A", 2: "B"}
    wires = [MemoryTransport(hub, "a"), MemoryTransport(hub, "b")]
    one, two = [
        RaftNode(Nothing(), MemoryStorage(), wire, id=id, founders=written)
        for id, wire in enumerate(wires, 1)
    ]
    async with run_raft(one), run_raft(two):
        for node in (one, two):
            assert await node.propose(b"x", timeout=60.0) == b"x"


def test_storage_id_is_stable_and_unique(tmp_path: Path) -> None:
    def instance(path: Path) -> bytes:
        directory = FileDirectory.open(path, deliver=lambda job: job())
        try:
            return directory.log(Identity("group", "1")).instance
        finally:
            directory.close()

    first = instance(tmp_path / "one")
    assert first == instance(tmp_path / "one") != instance(tmp_path / "other")
    assert len(first) == 16


@pytest.mark.parametrize(
    "handshake",
    [
        (1,),
        (FRAME_VERSION, "yes", 1, b""),
        (FRAME_VERSION, True, "1", b""),
        (FRAME_VERSION, True, 1, "disk"),
        (FRAME_VERSION, True, 1),
    ],
)
def test_malformed_handshake_is_rejected(handshake: tuple[Any, ...]) -> None:
    handshakes = Handshakes(1, b"disk")
    with pytest.raises((InvalidArgument, ValueError)):
        handshakes.take("b", handshake)
    assert handshakes.met == {}


def test_state_kept_for_unknown_peers_is_bounded() -> None:
    handshakes = Handshakes(1, b"disk")
    for number in range(PEERS_MAX + 9):
        handshakes.take(f"p{number}", (FRAME_VERSION, True, number, b"%d" % number, ()))
        handshakes.take(f"q{number}", (FRAME_VERSION + 1, True))
        handshakes.hold(f"r{number}", b"frame")
        handshakes.should_ask(f"r{number}", 0.0)
    assert len(handshakes.refused) == PEERS_MAX
    assert "p0" not in handshakes.met
    assert handshakes.met[f"p{PEERS_MAX}"] == PEERS_MAX
    assert not list(handshakes.release("r0"))
