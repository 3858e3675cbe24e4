"""State machines that do not keep what they promise."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from pyswarm.errors import InvalidArgument, Unavailable
from pyswarm.raftnode import RaftNode, run_raft
from pyswarm.raftnode.statemachine import AnyStateMachine, MachineFailed
from pyswarm.raftnode.transport import MemoryTransport
from pyswarm.storage import MemoryStorage

run = partial(trio.run, clock=MockClock(autojump_threshold=0))


class Words(list[str]):
    """A sound one."""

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
    return RaftNode(machine, disk, wire, id=1, founders={1: "a"}, snapshot_entries=10)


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
def test_a_snapshot_that_cannot_be_taken_is_named(machine: Words, said: str) -> None:
    """And no command that was confirmed is lost."""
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


def test_who_waits_elsewhere_is_told_the_cause() -> None:
    async def story() -> None:
        node = member(Raises(), MemoryStorage())
        with pytest.RaisesGroup(pytest.RaisesExc(RuntimeError, match="cannot copy")):
            await fill(node)
        assert isinstance(node.failure, MachineFailed)
        with pytest.raises(Unavailable, match=r"has stopped: raft: Raises.snapshot\(\)"):
            await node.propose(b"x")

    run(story)


def test_a_snapshot_that_cannot_be_restored_is_named() -> None:
    disk = MemoryStorage()
    run(fill, member(Words(), disk))
    with pytest.raises(KeyError, match=r"Unreadable.restore\(\) raised KeyError: 'words'"):
        member(Unreadable(), disk)


def test_what_apply_raises_is_the_callers() -> None:
    async def story() -> None:
        async with run_raft(member(Words(), MemoryStorage())) as node:
            with pytest.raises(ValueError, match="no word"):
                await node.propose(b"bad")
            await node.propose(b"good")
            assert node.machine == ["good"]

    run(story)


def test_a_method_that_is_to_be_awaited_is_refused() -> None:
    with pytest.raises(InvalidArgument, match=r"Lazy.apply\(\) is async"):
        member(Lazy(), MemoryStorage())
