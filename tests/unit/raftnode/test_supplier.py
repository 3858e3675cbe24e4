"""A supplier sends its files and then every later command, or else it ends the transfer."""

import os
from contextlib import asynccontextmanager
from unittest.mock import Mock

import msgpack
import pytest
import trio

from pyswarm.raft.message import InstallSnapshot
from pyswarm.raftnode import supplier
from pyswarm.raftnode.copies import Workspace
from pyswarm.raftnode.diskmachine import checkpoint_chunks
from pyswarm.raftnode.handshake import Profile
from pyswarm.raftnode.supplier import PIECE_BYTES_MAX, Piece, Request, Supplier

pytestmark = pytest.mark.virtual_time

FILES, COPIED = (Piece.FILES, ((b"d", None),)), (Piece.COPIED, 5)
INTERRUPTED = Piece.FAILED, "the transfer was interrupted"
TOO_FULL = Piece.FAILED, "its disk may be too full"


class SlowWorkspace(Workspace):
    seconds = 0.1

    async def run_blocking(self, function, *args):
        await trio.sleep(self.seconds)
        return function(*args)


@asynccontextmanager
async def supplying(root, on_disk_space=lambda: None):
    """Yield a state at index 5, and a function that returns the answers to a request."""
    disk, queued, sent = Mock(index=5, awaits_disk_space=False), [], []
    disk.machine.snapshot_to = lambda directory: (directory / "d").mkdir()
    peers = Mock(send=lambda *frame: queued.append(frame), flush=lambda: sent.append(queued.pop()))
    source = Supplier(disk, Mock(configuration={2}), peers, SlowWorkspace(root))
    source.on_disk_space = on_disk_space

    async def ask(position, number=1, size=1, seconds=1):
        source.on_request(nursery, 2, "peer", Request(number, position, size, 5))
        await trio.sleep(seconds)
        answers = [msgpack.unpackb(content[2], use_list=False) for _, _, content in sent]
        sent.clear()
        return answers

    async with trio.open_nursery() as nursery:
        yield disk, ask
        nursery.cancel_scope.cancel()
    assert not os.listdir(root)


async def test_each_piece_can_be_requested_again_until_the_next(tmp_path):
    async with supplying(tmp_path) as (_, ask):
        assert await ask(0, size=PIECE_BYTES_MAX) == [FILES]
        assert await ask(0) == [FILES]
        await ask(1)
        assert await ask(0) == []


async def test_a_repeated_request_is_told_to_wait_while_its_piece_is_prepared(tmp_path):
    async with supplying(tmp_path) as (_, ask):
        await ask(0)
        assert await ask(1, seconds=0) == []
        assert await ask(1) == [(Piece.WAIT, None), COPIED]


async def test_the_files_of_a_copy_are_removed_once_they_are_sent(tmp_path):
    async with supplying(tmp_path) as (_, ask):
        await ask(0)
        await ask(1)
        assert os.listdir(tmp_path) == []


async def test_commands_that_are_applied_during_a_transfer_follow_the_copy(tmp_path):
    async with supplying(tmp_path) as (disk, ask):
        await ask(0)
        disk.on_command(6, b"a")
        await ask(1)
        disk.on_command(7, b"b")
        assert await ask(2) == [(Piece.COMMANDS, ((6, b"a"),))]
        assert await ask(3) == [(Piece.LAST_COMMANDS, ((7, b"b"),))]


async def test_the_last_piece_stays_the_same_until_the_transfer_expires(tmp_path):
    async with supplying(tmp_path) as (disk, ask):
        await ask(0)
        await ask(1)
        disk.on_command(6, b"a")
        last_piece = [(Piece.LAST_COMMANDS, ((6, b"a"),))]
        assert await ask(2) == last_piece
        disk.on_command(7, b"b")
        for seconds in (59, 59, 60.1):  # each request shows that the peer still waits
            assert await ask(2, seconds=seconds) == last_piece
        disk.on_command(8, b"c")
        assert await ask(2) == [INTERRUPTED]


async def test_a_new_transfer_replaces_the_peers_previous_one(tmp_path):
    async with supplying(tmp_path) as (_, ask):
        assert await ask(0) == await ask(0, number=2) == [FILES]
        assert len(os.listdir(tmp_path)) == 1
        assert (await ask(1), await ask(1, number=2)) == ([INTERRUPTED], [COPIED])


async def test_a_transfer_ends_when_the_suppliers_state_is_replaced(tmp_path):
    async with supplying(tmp_path) as (disk, ask):
        await ask(0)
        await ask(1, seconds=0.15)  # the files are being removed
        disk.on_replaced()
        assert await ask(1) == [INTERRUPTED]


async def test_a_transfer_ends_when_a_command_cannot_be_kept(tmp_path, monkeypatch):
    monkeypatch.setattr(supplier, "SPOOL_BYTES_MAX", 13)
    async with supplying(tmp_path) as (disk, ask):
        await ask(0)
        disk.on_command(6, b"a")
        assert await ask(1) == [COPIED]
        disk.on_command(7, b"b")
        (_, reason), answer = await ask(2)
        assert "writes faster" in reason and answer == INTERRUPTED


async def test_a_transfer_does_not_expire_before_its_first_piece(tmp_path, monkeypatch):
    monkeypatch.setattr(SlowWorkspace, "seconds", supplier.ABANDONED_SECONDS + 10)
    async with supplying(tmp_path) as (_, ask):
        await ask(0)
        assert await ask(0, seconds=300) == [(Piece.WAIT, None), FILES]


async def test_a_transfer_that_has_ended_does_not_delay_the_next(tmp_path):
    async with supplying(tmp_path) as (_, ask):
        await ask(0, seconds=supplier.ABANDONED_SECONDS + 1)
        assert await ask(0, number=2) == [FILES]


async def test_a_machine_with_a_full_disk_continues_when_all_copies_are_removed(tmp_path):
    listings = []
    async with supplying(tmp_path, lambda: listings.append(os.listdir(tmp_path))) as (disk, ask):
        await ask(0)
        await ask(0, number=2, seconds=0.05)  # the first copy is being removed
        disk.awaits_disk_space = disk.free_disk_space(OSError("full"))
        await trio.sleep(1)
        assert listings == [[]] and not disk.awaits_disk_space


async def test_no_copy_begins_for_a_while_after_the_disk_was_full(tmp_path):
    async with supplying(tmp_path) as (disk, ask):
        await ask(0)
        disk.awaits_disk_space = disk.free_disk_space(OSError("full"))
        _, answer = await ask(0, number=2, seconds=supplier.FULL_DISK_SECONDS)
        assert answer == TOO_FULL
        assert await ask(0, number=3) == [TOO_FULL]
        assert await ask(0, number=4) == [FILES]


async def test_a_member_that_has_stopped_leaves_its_machines_files_alone():
    workspace = Workspace(None)

    async def use():
        async with workspace.machine_files():
            pytest.fail("the machine may have failed")

    async with trio.open_nursery() as nursery:
        async with workspace.machine_files():
            nursery.start_soon(use)
            await trio.sleep(1)
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("has_met", [False, True])
async def test_a_checkpoint_is_withheld_from_a_plain_or_unknown_peer(has_met, caplog):
    peers = Mock(profile_of=lambda id: Profile() if has_met else None)
    source = Supplier(Mock(), Mock(), peers, None)
    fields = dict.fromkeys(InstallSnapshot.__match_args__, 1) | {"chunks": 2}
    assert source.may_send(InstallSnapshot(**fields | {"data": b"a state"}))
    assert not source.may_send(InstallSnapshot(**fields | {"data": checkpoint_chunks(1)[1]}))
    assert ("state.withheld" in caplog.text) == has_met
