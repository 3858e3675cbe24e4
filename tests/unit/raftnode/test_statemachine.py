"""State machines that violate their contract."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from pyswarm.errors import FailedPrecondition, InvalidArgument, MachineFailed, Unavailable
from pyswarm.raftnode import RaftNode, run_raft
from pyswarm.raftnode.statemachine import AnyStateMachine
from pyswarm.raftnode.transport import MemoryTransport
from pyswarm.storage import MemoryStorage

run = partial(trio.run, clock=MockClock(autojump_threshold=0))


class Words(list[str]):
    """A correct state machine."""

    def apply(self, command: bytes) -> None:
        if command == b"bad":
            raise ValueError("no word")
        self.append(command.decode())

    def snapshot(self) -> Any:
        return json.dumps(self).encode()

    def restore(self, data: bytes) -> None:
        self[:] = json.loads(data)


class Raises(Words):
    def snapshot(self) -> bytes:
        raise RuntimeError("cannot copy")


class Text(Words):
    def snapshot(self) -> str:
        return "a secret"


class Forgetful(Words):
    def snapshot(self) -> None:
        pass


class Slices(Words):
    def snapshot_slices(self) -> Iterator[Any]:
        yield b"ok"
        yield 5

    def restore_slices(self, slices: Iterator[bytes]) -> Iterator[None]:
        yield


class Unreadable(Words):
    def restore(self, data: bytes) -> None:
        raise KeyError("words")


class Lazy(Words):
    async def apply(self, command: bytes) -> None:  # type: ignore[override]
        pass


def member(machine: AnyStateMachine, disk: MemoryStorage) -> RaftNode:
    wire = MemoryTransport({}, "a")
    options = {"snapshot_entries": 10, "refusals": ValueError}
    return RaftNode(machine, disk, wire, id=1, founders={1: "a"}, **options)


async def fill(node: RaftNode, count: int = 30) -> None:
    async with run_raft(node):
        for number in range(count):
            await node.propose(b"%d" % number)


@pytest.mark.parametrize(
    ("machine", "said"),
    [
        (Raises(), r"Raises.snapshot\(\) raised RuntimeError: cannot copy"),
        (Text(), r"Text.snapshot\(\) gave str, not bytes"),
        (Forgetful(), r"Forgetful.snapshot\(\) gave None, not bytes"),
        (Slices(), r"Slices.snapshot_slices\(\) gave int, not bytes"),
    ],
)
def test_snapshot_failure_is_reported_and_loses_no_command(machine: Words, said: str) -> None:
    disk = MemoryStorage()
    with pytest.raises(ExceptionGroup, match=said):
        run(fill, member(machine, disk))
    assert machine

    async def again() -> None:
        async with run_raft(node):
            await node.read()

    node = member(Words(), disk)
    run(again)
    assert node.machine[: len(machine)] == machine


def test_waiting_callers_get_the_cause_of_a_state_machine_failure() -> None:
    async def story() -> None:
        node = member(Raises(), MemoryStorage())
        with pytest.RaisesGroup(pytest.RaisesExc(RuntimeError, match="cannot copy")):
            await fill(node)
        assert isinstance(node.failure, MachineFailed)
        with pytest.raises(Unavailable, match=r"has stopped: raft: Raises.snapshot\(\)"):
            await node.propose(b"x")

    run(story)


def test_restore_failure_names_the_method() -> None:
    disk = MemoryStorage()
    run(fill, member(Words(), disk))
    with pytest.raises(KeyError, match=r"Unreadable.restore\(\) raised KeyError: 'words'"):
        member(Unreadable(), disk)


def test_exception_from_apply_is_raised_to_the_proposer() -> None:
    async def story() -> None:
        async with run_raft(member(Words(), MemoryStorage())) as node:
            with pytest.raises(ValueError, match="no word"):
                await node.propose(b"bad")
            await node.propose(b"good")
            assert node.machine == ["good"]

    run(story)


def test_async_state_machine_method_is_rejected() -> None:
    with pytest.raises(InvalidArgument, match=r"Lazy.apply\(\) is async"):
        member(Lazy(), MemoryStorage())


@pytest.mark.parametrize("method", ["snapshot_to", "snapshot", "restore"])
def test_a_machine_without_snapshots_is_refused(method) -> None:
    machine = type("Partial", (), {"apply": print, method: print})()
    with pytest.raises(InvalidArgument, match="Partial has no snapshots"):
        member(machine, MemoryStorage())


def test_a_stopped_leader_refuses_a_proposal_from_outside_trio() -> None:
    async def lead():
        async with run_raft(node := member(Words(), MemoryStorage())):
            await node.propose(b"first")
        return node

    node = run(lead)
    last_index = node.replica.last_index
    with pytest.raises(FailedPrecondition, match="not running"):
        node.propose(b"second").send(None)
    assert node.replica.last_index == last_index
