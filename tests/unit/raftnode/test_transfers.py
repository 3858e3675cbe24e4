"""A member whose machine is behind a checkpoint fetches the state from a peer."""

import os
import tempfile
from contextlib import asynccontextmanager

import msgpack
import pytest
import trio

from pyswarm.errors import FailedPrecondition, Unavailable
from pyswarm.raftnode import supplier
from pyswarm.raftnode.peers import Frame
from pyswarm.raftnode.supplier import Piece
from support.disk_machines import Rows, disk_group, until

pytestmark = pytest.mark.virtual_time


@pytest.fixture(autouse=True)
def copies(tmp_path, monkeypatch):
    """Return a function that lists the copies. None may outlive its member."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    yield lambda: os.listdir(tmp_path)
    assert not os.listdir(tmp_path)


@asynccontextmanager
async def behind(cause="lag", size=0, **options):
    """Yield a group, its leader, a stopped member that needs the state, and the third member."""
    async with disk_group(**options) as group:
        await group.write(1)
        leader, host, third = await group.roles()
        if cause == "lag":
            host.crash()
        await group.write(20, size)
        if cause == "deletion":
            host.lose_files()
        yield group, leader, host, third


def fail():
    raise OSError("no room")


@pytest.mark.parametrize("copies_late", [False, True])
@pytest.mark.parametrize("cause", ["lag", "deletion"])
async def test_one_copy_suffices_under_writes_and_no_log_grows(cause, copies_late, copies):
    async with behind(cause) as (group, leader, host, _):
        group.thread_seconds, group.copies_late = 0.1, copies_late
        await host.start()
        for _ in range(40):
            await group.write(2)
            await trio.sleep(0.03)
            assert all(len(h.node.replica.entries()) < 20 for h in (leader, host))
        await host.node.read()
        assert (host.rows, host.calls["restore"], copies()) == (leader.rows, 1, [])


async def test_a_checkpoint_is_stored_only_after_the_state_is_synced():
    async with behind() as (group, leader, host, _):
        group.thread_seconds = 1.5  # the copy takes longer than a silent peer is given
        await host.start()
        await until(lambda: host.node.status().snapshot_index)
        assert host.synced == leader.rows
        await host.node.read()
        assert leader.calls["snapshot"] == 1


async def test_a_postponed_checkpoint_does_not_wait_for_the_leader_to_repeat_it():
    async with behind() as (group, _, host, _):
        host.hooks["restore"] = lambda: group.drop(lambda s, t, kind: kind == Frame.MESSAGE)
        await host.start()
        await until(lambda: host.log._log.snapshot, seconds=2)


async def test_a_machine_that_has_the_state_is_synced_instead_of_replaced():
    async with behind() as (_, leader, host, _):
        host.rows = leader.rows
        await (await host.start()).read()
        assert (host.synced, leader.calls["snapshot"]) == (leader.rows, 0)


async def test_a_member_without_its_files_helps_to_commit_but_serves_no_caller():
    async with behind("deletion") as (group, _, host, third):
        group.drop(lambda source, target, kind: kind == Frame.FETCH)
        await host.start()
        await until(lambda: host.node.leader)
        third.crash()
        await group.write(2)
        with pytest.raises(Unavailable):
            await host.node.read(timeout=0.2)
        with pytest.raises(Unavailable, match="waiting for a copy"):
            await host.node.propose(b"x", timeout=0.2)
        assert not host.rows


async def test_a_leader_without_its_files_refuses_proposals_and_resigns():
    async with behind("deletion") as (group, leader, host, third):
        group.drop(lambda source, target, kind: kind == Frame.FETCH)
        await host.start()
        await trio.sleep(1)
        await leader.node.transfer_leadership(host.id)
        for member in (host, third):
            with pytest.raises(Unavailable, match="waiting for a copy"):
                await member.node.propose(b"x", timeout=0.12)
        assert not host.node.is_leader
        group.drop(lambda *_: False)
        await until(lambda: host.rows)
        assert host.node.leader in (leader.id, third.id)


@pytest.mark.parametrize("mishap", ["fails", "crashes"])
async def test_a_new_member_asks_the_next_peer_if_its_supplier(mishap, caplog):
    async with disk_group() as group:
        leader, follower, _ = await group.roles()
        await group.write(20)
        host = group.add(await leader.node.add_member("new"), "new")
        leader.hooks["snapshot"] = fail if mishap == "fails" else leader.crash
        await (await host.start()).read(timeout=20)
        assert host.rows == follower.rows
        assert leader.is_up == ("no room" in caplog.text) == (mishap == "fails")
        assert "state.not-fetched" in caplog.text


async def test_failed_copies_are_repeated_less_and_less_often(caplog):
    async with behind("deletion") as (_, leader, host, third):
        leader.hooks["snapshot"] = third.hooks["snapshot"] = fail
        await host.start()
        await trio.sleep(12)
        assert (leader.calls["snapshot"], caplog.text.count("state.not-sent")) == (4, 8)
        assert host.is_up


@pytest.mark.parametrize(("point", "restores"), [("restore", 1), ("restored", 0)])
async def test_a_crash_repeats_the_transfer_unless_the_switch_happened(point, restores):
    async with behind() as (_, leader, host, _):
        host.hooks[point] = host.crash
        await host.start()
        await until(lambda: not host.is_up)
        host.hooks.clear()
        await (await host.start()).read()
        assert (host.rows, host.calls["restore"]) == (leader.rows, restores)


async def test_a_restore_that_misses_the_copys_index_stops_the_member():
    class Idle(Rows):
        def restore_from(self, directory):
            pass

    async with behind() as (_, _, host, _):
        await host.start(Idle)
        await until(lambda: host.error)
        assert "restore_from() left the state at index 3" in str(host.error)


@pytest.mark.parametrize("point", ["restored", "sync"])
async def test_a_machine_gets_no_command_after_a_failed_restore(point):
    async with disk_group() as group:
        await group.write(1)
        leader, host, third = await group.roles()
        host.crash()
        third.crash()
        await third.start(keep_log_bytes=10**6)
        await group.write(20)
        group.thread_seconds, host.hooks[point] = 0.4, fail  # removing the copy takes that long
        await host.start()
        await until(lambda: host.calls["restored"])
        await leader.node.transfer_leadership(third.id)  # its log reaches back far enough
        await until(lambda: host.error)
        assert host.rows == leader.rows


async def test_a_copy_never_replaces_a_later_state():
    async with disk_group() as group:
        await group.write(1)
        leader, host, third = await group.roles()
        host.crash()
        third.crash()
        await third.start(keep_log_bytes=10**6)
        await group.write(20)
        group.thread_seconds = 0.5
        await host.start()
        await until(lambda: leader.calls["snapshot"])
        await leader.node.transfer_leadership(third.id)  # its log reaches back far enough
        await group.write(2)
        await trio.sleep(5)
        assert (host.rows, host.calls["restore"]) == (third.rows, 0)


async def test_all_members_stop_once_all_have_reported_that_they_lack_the_state():
    async with behind("deletion") as (group, leader, host, third):
        leader.lose_files()
        third.lose_files()
        await leader.start()
        await host.start()
        await trio.sleep(25)
        assert leader.is_up and host.is_up, "the third may still have it"
        await third.start()
        for member in group.hosts.values():
            await until(lambda member=member: member.error)
            assert isinstance(member.error, FailedPrecondition)
            assert "no other member has that state" in str(member.error)


async def test_lost_repeated_and_damaged_pieces_do_not_change_the_copy():
    async with behind(size=3000) as (group, leader, host, _):
        seen = set()

        def route(source, target, frame):
            _, kind, content = msgpack.unpackb(frame)
            if kind == Frame.PIECE and frame not in seen:
                seen.add(frame)
                content[2] = content[2].replace(b"  ", b"??")
                if b"??" in content[2]:
                    target.node.receive([msgpack.packb((source.address, kind, content))])
                return []
            return [0, 0.3] if kind in (Frame.FETCH, Frame.PIECE) else [0]

        group.route = route
        await (await host.start()).read()
        assert (host.rows, leader.calls["snapshot"]) == (leader.rows, 1)


async def test_pieces_grow_on_a_fast_link_and_shrink_on_a_slow_one():
    async with behind(size=15_000) as (group, _, host, _):
        sizes = []

        def route(source, target, frame):
            _, kind, content = msgpack.unpackb(frame)
            if kind == Frame.FETCH:
                sizes.append(content[2] // 1024)
            return [0.4 if kind == Frame.PIECE and len(sizes) > 2 else 0]

        group.route = route
        await host.start()
        await until(lambda: len(sizes) == 6)
        assert sizes == [16, 32, 64, 32, 16, 16]


async def test_a_supplier_gives_up_on_a_peer_that_is_gone_or_too_slow(monkeypatch, copies, caplog):
    monkeypatch.setattr(supplier, "ABANDONED_SECONDS", 2)
    monkeypatch.setattr(supplier, "SPOOL_BYTES_MAX", 100)
    async with behind() as (group, leader, host, _):
        leader.hooks["snapshot"] = host.crash
        for writes, seconds in ((0, 2.1), (10, 0.1)):
            await host.start()
            await until(copies)
            await group.write(writes)
            await trio.sleep(seconds)
            assert not copies()
            assert ("writes faster" in caplog.text) == bool(writes)


@pytest.mark.parametrize(
    ("id", "request_", "answers"),
    [
        (2, (7, 0, 100, 3), [Piece.FILES]),
        (2, (7, 0, 100, 99), [Piece.BEHIND]),
        (2, (7, 1, 100, 3), [Piece.FAILED]),
        (9, (7, 0, 100, 3), [Piece.FAILED]),
        (2, (7, 0, 0, 3), []),
        (2, (7, 0, 2**30, 3), []),
        (2, (7, 0, 1.5, 3), []),
    ],
)
async def test_a_transfer_begins_only_for_a_members_valid_request(id, request_, answers):
    async with disk_group(1) as group:
        await group.write(1)
        (host,) = await group.roles()
        group.add(await host.node.add_member("peer"), "peer")
        sent = []
        group.route = lambda source, target, frame: sent.append(msgpack.unpackb(frame)) or []
        for frame in ((Frame.HANDSHAKE, (1, False, id, b"", ())), (Frame.FETCH, request_)):
            host.node.receive([msgpack.packb(("peer", *frame))])
        await trio.sleep(0.1)
        assert [msgpack.unpackb(c[2])[0] for _, kind, c in sent if kind == Frame.PIECE] == answers


@pytest.mark.parametrize("cause", ["lag", "deletion"])
async def test_a_command_that_fails_beside_a_copy_is_repeated_without_the_copy(cause, copies):
    async with behind(cause) as (group, leader, host, third):
        group.thread_seconds, count = 0.3, len(leader.rows)
        group.drop(lambda source, target, kind: kind == Frame.FETCH and target is third)
        await host.start()
        await until(lambda: leader.calls["snapshot"])
        leader.hooks["apply"] = lambda: copies() and len(leader.rows) > count and fail()
        async with trio.open_nursery() as nursery:
            for command in b"a", b"b", b"c":
                nursery.start_soon(leader.node.propose, command)
        await trio.sleep(supplier.FULL_DISK_SECONDS - 1)
        assert (leader.rows, len(leader.rows)) == (third.rows, count + 3)
        assert leader.calls["snapshot"] == 1
        await host.node.read(timeout=90)
        assert host.rows == leader.rows


@pytest.mark.parametrize(("point", "attempts"), [("apply", 2), ("applied", 1)])
async def test_a_command_that_fails_again_or_halfway_stops_the_supplier(point, attempts):
    async with behind() as (group, leader, host, _):
        group.thread_seconds = 0.3
        await host.start()
        await until(lambda: leader.calls["snapshot"])
        leader.hooks[point], leader.calls["apply"] = fail, 0
        with pytest.raises(Unavailable):
            await group.write(1)
        await until(lambda: leader.error)
        assert leader.calls["apply"] == attempts
