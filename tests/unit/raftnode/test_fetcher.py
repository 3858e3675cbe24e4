"""What a member accepts while it lacks the state, and how it asks for it."""

from contextlib import nullcontext
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from pyswarm.errors import Unavailable
from pyswarm.raft.message import AppendEntries, InstallSnapshot
from pyswarm.raftnode.diskmachine import checkpoint_chunks
from pyswarm.raftnode.diskstate import Holdings
from pyswarm.raftnode.fetcher import Download, Fetcher
from pyswarm.raftnode.supplier import PIECE_BYTES_MAX, Piece, encode_piece

pytestmark = pytest.mark.virtual_time

BEHIND, FAILED = (Piece.BEHIND, (0, 10, 20, (1, 2))), (Piece.FAILED, "no room")


def message(kind, **fields):
    return kind(**dict.fromkeys(kind.__match_args__, 1) | fields)


def checkpoint(**fields):
    usual = {"index": 20, "chunks": 2, "data": checkpoint_chunks(20)[1]}
    return message(InstallSnapshot, **usual | fields)


class Member:
    """A fetcher that needs index 10. Its peer answers with ``pieces``, or not at all for None."""

    def __init__(self, *pieces, **state):
        usual = {"index": 0, "required": 10, "full_index": 0, "is_missing": True}
        self.disk = disk = Mock(holdings=lambda _: Holdings(*BEHIND[1]), **usual | state)
        disk.restore_from.side_effect = lambda _, index: setattr(disk, "index", index)
        self.replica = Mock(id=1, epoch=1, leader=None, commit_index=10, last_index=12)
        self.replica.configuration.ids, self.replica.status().snapshot_index = (1, 2), 10
        self.replica.entry = {12: SimpleNamespace(term=1)}.get
        self.workspace = SimpleNamespace(
            directory=nullcontext, machine_files=nullcontext, run_blocking=AsyncMock()
        )
        self.pieces, self.asked_at, self.notify = iter(pieces), [], Mock()
        self.fetcher = Fetcher(disk, self.replica, self, self.workspace, 200, self.notify, None)

    def address_of(self, id, configuration):
        return "peer"

    def send(self, address, kind, request, to):
        assert to == 2
        self.request = request

    def flush(self):
        self.asked_at.append(trio.current_time())
        if piece := next(self.pieces, None):
            self.fetcher.download.on_piece(*encode_piece(self.request, *piece))

    async def run(self, seconds):
        with trio.move_on_after(seconds):
            await self.fetcher.run()


@pytest.mark.parametrize(
    ("is_missing", "commit", "size", "expected"),
    [(True, 10, 143, True), (True, 10, 144, False), (True, 9, 144, True), (False, 10, 144, True)],
)
async def test_entries_pile_up_only_to_a_limit(is_missing, commit, size, expected):
    member = Member(is_missing=is_missing)
    member.replica.log_size.return_value = size
    assert member.fetcher.admits(message(AppendEntries, commit=commit)) == expected


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, False),
        ({"epoch": 2}, True),
        ({"chunks": 3}, True),
        ({"index": 10}, True),
        ({"index": 12}, True),
        ({"index": 12, "index_term": 2}, False),
    ],
)
async def test_only_a_checkpoint_that_replaces_the_log_waits_for_the_state(fields, expected):
    assert Member().fetcher.admits(checkpoint(**fields)) == expected


async def test_a_postponed_checkpoint_follows_a_sync(caplog):
    member = Member()
    member.fetcher.admits(checkpoint())
    member.disk.index = 20
    await member.run(1)
    assert member.disk.sync.called and member.replica.step.called and member.notify.called
    assert "state.missing" not in caplog.text


async def after_a_transfer(index=0, full_index=0):
    """Return a member that was sent a copy at index 7, and the commands 8 and 9."""
    pieces = (Piece.COPIED, 7), (Piece.COMMANDS, [(8, b"")]), (Piece.LAST_COMMANDS, [(9, b"")])
    member = Member(*pieces, index=index, full_index=full_index)
    await member.run(0.1)
    return member


@pytest.mark.parametrize(
    ("index", "full_index", "is_restored", "applied"),
    [
        (0, 0, True, [8, 9]),
        (7, 0, False, [8, 9]),
        (8, 0, False, [9]),
        (0, 7, True, [8, 9]),
        (0, 8, False, [9]),
        (0, 11, False, []),
    ],
)
async def test_only_what_the_machine_lacks_is_used(index, full_index, is_restored, applied):
    member = await after_a_transfer(index, full_index)
    assert member.disk.restore_from.called == is_restored
    assert member.notify.called == is_restored
    assert [call.args[1] for call in member.disk.apply.call_args_list] == applied


@pytest.mark.parametrize(("full_index", "wanted"), [(0, 10), (8, 10), (11, 11)])
async def test_the_requested_state_is_no_older_than_a_full_snapshot(full_index, wanted):
    member = await after_a_transfer(full_index=full_index)
    assert member.request.wanted == wanted


@pytest.mark.parametrize("index", [0, 8])
async def test_a_missing_state_is_logged(index, caplog):
    await after_a_transfer(index)
    assert "state.missing" in caplog.text


@pytest.mark.parametrize("index", [0, 8])
async def test_a_downloaded_copy_is_synced(index):
    member = await after_a_transfer(index)
    assert member.workspace.run_blocking.call_args.args[0].__name__ == "sync_tree"


@pytest.mark.parametrize("piece", [(Piece.COMMANDS, 12), (Piece.COPIED, 12.5)])
async def test_an_incomplete_copy_is_not_restored(piece, caplog):
    member = Member((Piece.FILES, ()), piece)
    await member.run(0.1)
    assert not member.disk.restore_from.called and "incomplete" in caplog.text
    member.replica.transfer_leadership.assert_called_once_with(2)


@pytest.mark.parametrize(
    ("pieces", "has_log", "seconds", "expected"),
    [
        ([FAILED] * 9, False, 1, []),
        ([], True, 6, [0, 1, 2, 3, 4, 5.5]),
        ([None, (Piece.WAIT, None)], True, 8, [0, 1, 2, 3, 4, 5, 6, 7.5]),
        ([BEHIND, *[FAILED] * 9], True, 70, [0, 0.5, 1.5, 3.5, 7.5, 15.5, 31.5, 61.5]),
    ],
)
async def test_requests_are_repeated(pieces, has_log, seconds, expected):
    member = Member(*pieces, has_log=has_log)
    await member.run(seconds)
    assert member.asked_at == expected


@pytest.mark.parametrize(
    ("pieces", "expected"),
    [([], [0, 20, 40, 60, 80, 100.5]), ([(Piece.FILES, ())], [0, 0, 20, 40, 60, 80, 100])],
    ids=["peer never answers", "transfer has begun"],
)
async def test_requests_are_repeated_rarely_while_large_frames_keep_arriving(pieces, expected):
    member = Member(*pieces)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(member.run, 110)
        while nursery.child_tasks:
            await trio.sleep(0.7)
            if download := member.fetcher.download:
                download.is_arriving = True
    assert member.asked_at == expected


async def test_requests_are_repeated_as_usual_once_large_frames_stop_arriving():
    member = Member()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(member.run, 4.5)
        await trio.sleep(0.5)
        member.fetcher.download.is_arriving = True
    assert member.asked_at == [0, 2, 3, 4]


async def test_pieces_grow_to_a_maximum_size():
    member = Member(*[(Piece.FILES, ())] * 9)
    download = member.fetcher.download = Download(member, 2, "peer", 1)
    for _ in range(9):
        await download.next_piece()
    assert member.request[1:3] == (8, PIECE_BYTES_MAX)


async def test_a_failed_download_has_the_suppliers_reason():
    member = Member(FAILED)
    download = member.fetcher.download = Download(member, 2, "peer", 1)
    with pytest.raises(Unavailable, match="no room"):
        await download.next_piece()


async def test_a_piece_is_dropped_if_the_member_stops_right_after_it_has_arrived():
    download = Download(Mock(), 2, "peer", 1)

    async def arrive():
        download.on_piece(*encode_piece(download.request, Piece.COMMANDS, ()))
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        nursery.start_soon(arrive)
        await download.next_piece()
        pytest.fail("the commands would reach a machine that has failed")


async def test_a_peer_without_a_known_address_is_not_asked():
    member = Member()
    member.address_of = lambda id, configuration: None
    await member.run(1)
    assert not member.asked_at
    del member.address_of
    await member.run(1)
    assert member.asked_at
