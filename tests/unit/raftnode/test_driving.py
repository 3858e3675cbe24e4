"""How a member drives its replica, its disk and its callers."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from threading import get_ident

import msgpack
import pytest
import trio
from trio.testing import MockClock

from pyswarm._base.env import Rng
from pyswarm.errors import DiskLost, FailedPrecondition, InvalidArgument, NotFound, Unavailable
from pyswarm.raft import AddMember, RaftConfig, RemoveMember
from pyswarm.raftnode import RaftNode, run_raft
from pyswarm.raftnode.peers import Frame
from pyswarm.raftnode.transport import MemoryTransport, TcpTransport
from pyswarm.storage import DiskFull, MemoryStorage, WriteFailed
from support.disk_machines import disk_group
from support.raft_nodes import Log, group, until


@pytest.mark.virtual_time
async def test_sync_metrics_are_absent_without_a_disk() -> None:
    async with group() as swarm:
        assert (await swarm.leader()).metrics().syncs is None


@pytest.mark.virtual_time
async def test_calls_on_a_removed_member_raise_unavailable() -> None:
    async with group() as swarm:
        leader = await swarm.leader()
        other = next(node for node in swarm.nodes.values() if node is not leader)
        await leader.change(RemoveMember(other.replica.id))
        with pytest.raises(Unavailable, match="stopped"), trio.fail_after(100):
            await other.propose(b"x", timeout=60.0)


@pytest.mark.virtual_time
async def test_large_state_is_snapshotted_in_proportion_to_log_growth() -> None:
    class Large(Log):
        taken = 0

        def snapshot(self) -> bytes:
            self.taken += 1
            return super().snapshot() + b" " * 100_000

    node = RaftNode(
        Large(),
        MemoryStorage(),
        MemoryTransport({}, "a"),
        id=1,
        founders={1: "a"},
        tick_seconds=0.01,
        snapshot_entries=10,
        rng=Rng("large"),
    )
    async with run_raft(node):
        for number in range(300):
            await node.propose(b"%d" % number)
    assert node.machine.taken == 1  # the next one when the log has grown by 100,000 bytes, too


@pytest.mark.virtual_time
async def test_state_machine_error_stops_the_member() -> None:
    class Failing(Log):
        def snapshot(self) -> bytes:
            raise RuntimeError("no state")

    node = RaftNode(
        Failing(),
        MemoryStorage(),
        MemoryTransport({}, "a"),
        id=1,
        founders={1: "a"},
        tick_seconds=0.01,
        snapshot_entries=3,
    )
    with pytest.RaisesGroup(pytest.RaisesExc(RuntimeError, match="no state")):
        async with run_raft(node):
            with pytest.raises(Unavailable, match="stopped"):
                for _ in range(10):
                    await node.propose(b"x")
            await trio.sleep_forever()


@pytest.mark.virtual_time
async def test_followers_learn_of_a_commit_without_another_proposal() -> None:
    async with group(tick_seconds=0.05) as swarm:
        leader = await swarm.leader()
        others = [node for node in swarm.nodes.values() if node is not leader]
        await leader.propose(b"1")
        began = trio.current_time()
        await until(lambda: all(node.machine.commands == ["1"] for node in others))
        assert trio.current_time() - began < 10.0
        configuration = await leader.change(AddMember(b"d"))
        newcomer = await swarm.start(max(configuration.ids), address="d")
        await leader.promote(newcomer.replica.id)
        await until(lambda: newcomer.machine.commands == ["1"])
        assert newcomer.replica.id in leader.replica.committed_configuration.voters
        with pytest.raises(NotFound):
            await leader.promote(99)


class FailingDisk(MemoryStorage):
    """Fails every write while ``error`` is set."""

    error: Exception | None = None

    def submit(self, batch, done, *, prompt=False) -> None:
        if self.error is None:
            super().submit(batch, done)
        else:
            trio.lowlevel.current_trio_token().run_sync_soon(done, self.error)


def alone_on(disk: MemoryStorage) -> RaftNode:
    transport = MemoryTransport({}, "a")
    return RaftNode(Log(), disk, transport, id=1, founders={1: "a"}, tick_seconds=0.01)


@pytest.mark.virtual_time
async def test_disk_failure_stops_the_member() -> None:
    disk = FailingDisk()
    with pytest.raises(WriteFailed, match="broken"):
        async with run_raft(alone_on(disk)) as node:
            await node.propose(b"1")
            disk.error = WriteFailed("broken")
            with pytest.raises(Unavailable):
                await node.propose(b"2")
            await trio.sleep_forever()


@pytest.mark.virtual_time
async def test_member_resumes_after_a_full_disk_is_freed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("pyswarm.raft.pipeline.RETRY_SECONDS", 0.05)
    disk = FailingDisk()
    async with run_raft(alone_on(disk)) as node:
        assert await node.propose(b"1") == 1
        disk.error = DiskFull("full")
        with pytest.raises(Unavailable):
            await node.propose(b"2", timeout=0.2)
        assert not node.is_leader
        disk.error = None
        assert await node.propose(b"3") == len(node.machine.commands)
        assert node.machine.commands[-1] == "3"


class SlowDisk(MemoryStorage):
    """Holds back writes while ``is_held`` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.waiting: list = []
        self.is_held = False

    def submit(self, batch, done, *, prompt=False) -> None:
        if self.is_held:
            self.waiting.append((batch, done))
        else:
            super().submit(batch, done)


def test_late_write_failure_does_not_cause_a_duplicate_write() -> None:
    """Repeating the write after later ones would truncate entries that were already
    acknowledged."""
    trio.run(refused_late, SlowDisk(), clock=MockClock(autojump_threshold=0))


async def refused_late(disk: SlowDisk) -> None:
    async with run_raft(alone_on(disk)) as node, trio.open_nursery() as nursery:

        async def propose(command: bytes) -> None:
            with suppress(Unavailable):
                await node.propose(command)

        await propose(b"0")
        disk.is_held = True
        for command in (b"1", b"2", b"3"):
            nursery.start_soon(propose, command)
            await until(lambda: command in map(data_of, disk.waiting))  # noqa: B023
        (_, answer), *others = disk.waiting
        disk.waiting = []
        answer(DiskFull("full"))
        await trio.sleep(1.5)
        assert disk.waiting  # all writes were resubmitted
        for _, answer in others:
            answer(DiskFull("full"))  # late failures of the first attempt
        while disk.waiting:
            batch, answer = disk.waiting.pop(0)
            disk._write(batch)
            answer(None)
            await until(lambda: disk.waiting or node.is_leader)
        nursery.start_soon(propose, b"4")
        await until(lambda: disk.waiting)
        await trio.sleep(5.0)
        assert len(disk.waiting) == 1
        nursery.cancel_scope.cancel()


def data_of(write) -> bytes:
    batch, _ = write
    return batch.entries[-1].data if batch.entries else b""


@pytest.mark.virtual_time
async def test_no_call_waits_for_a_tick():
    async with disk_group() as members:
        hosts = await members.roles()
        leader, began = hosts[0].node, trio.current_time()
        for host in hosts[:2]:
            await trio.testing.wait_all_tasks_blocked()
            await host.node.leadership()
            await host.node.propose(b"alone")
            async with trio.open_nursery() as nursery:
                for _ in range(12):
                    nursery.start_soon(host.node.propose, b"together")
            await trio.testing.wait_all_tasks_blocked()
            await host.node.propose(b"alone")
            await host.node.read()
        await trio.testing.wait_all_tasks_blocked()
        await leader.add_member("new")
        assert trio.current_time() == began
        assert (leader.metrics().proposals, leader._reading) == (15, {})
        assert not leader._leadership_waiters
        await trio.testing.wait_all_tasks_blocked()
        await leader.transfer_leadership()
        assert trio.current_time() - began < 0.011


@pytest.mark.virtual_time
async def test_an_entry_counts_only_once_it_is_on_a_majority_of_disks():
    async with disk_group() as members:
        leader, *followers = await members.roles()
        for host in followers:
            host.write_seconds = 0.73
        began = trio.current_time()
        await leader.node.propose(b"x")
        assert trio.current_time() - began == pytest.approx(0.73)
        with pytest.raises(Unavailable, match="no answer in time"):
            await leader.node.propose(b"y", timeout="200ms")
        assert trio.current_time() - began == pytest.approx(0.93, abs=0.05)  # one tick


@pytest.mark.virtual_time
@pytest.mark.parametrize("role", [0, 1])
@pytest.mark.parametrize("reason", ["leader was lost", "has stopped"])
async def test_a_pending_proposal_ends_with_an_unknown_outcome(role, reason):
    async with disk_group() as members:
        host = (await members.roles())[role]
        members.drop(lambda *_: True)
        if reason == "has stopped":
            members.later(0.1, host.crash)
        with pytest.raises(Unavailable, match=reason) as raised:
            await host.node.propose(b"x")
        assert raised.value.outcome == "unknown"


@pytest.mark.virtual_time
async def test_only_a_refusal_at_the_leaders_address_hastens_the_election():
    async with disk_group(config=RaftConfig(id=1, election_timeout_ticks=40)) as members:
        leader, *followers = await members.roles()
        await members.write(1)
        leader.crash()
        for address in ("elsewhere", leader.address):
            assert followers[0].node.leader == leader.id
            for host in followers:
                host.node._on_refused(address)
            await trio.sleep(0.4)
        assert any(host.node.is_leader for host in followers)


@pytest.mark.virtual_time
@pytest.mark.parametrize("machine", [None, lambda host: Log()])
async def test_malformed_and_unexpected_frames_are_dropped(machine):
    async with disk_group(1, **({"machine": machine} if machine else {})) as members:
        (host,) = await members.roles()
        frames = [("peer", Frame.HANDSHAKE, (1, False, 2, b"", ()))]
        for content in (None, (), (5, None, None), (5, 0, 9, 0)):
            frames += [("peer", kind, content) for kind in range(10)]
        host.node.receive([b"\xc1", *map(msgpack.packb, frames)])
        await members.write(1)


@pytest.mark.virtual_time
async def test_a_peer_cannot_speak_for_another_member():
    async with disk_group() as members:
        leader, follower, third = await members.roles()

        def route(source, target, frame):
            if (source, target) == (follower, leader):
                relabelled = msgpack.packb((third.address, *msgpack.unpackb(frame)[1:]))
                members.later(0, lambda: leader.node.receive([relabelled]))
            return [0] * (source is leader)

        members.route = route
        with pytest.raises(Unavailable):
            await leader.node.propose(b"x", timeout=0.2)


CALLS = {
    "propose": (b"x",),
    "read": (),
    "leadership": (),
    "add_member": ("b",),
    "promote": (2,),
    "transfer_leadership": (),
}


@pytest.mark.parametrize("name", CALLS)
def test_a_call_from_another_event_loop_needs_run_raft(name):
    with pytest.raises(FailedPrecondition, match="not running"):
        getattr(alone_on(MemoryStorage()), name)(*CALLS[name]).send(None)


@pytest.mark.virtual_time
@pytest.mark.parametrize("name", ["propose", "read", "leadership", "add_member"])
async def test_a_call_fails_at_once_after_a_fork_or_the_end(name, monkeypatch):
    async with run_raft(alone_on(MemoryStorage())) as node:
        await node.leadership()
        with monkeypatch.context() as patch, pytest.raises(FailedPrecondition, match="fork"):
            patch.setattr(node, "_pid", -1)
            await getattr(node, name)(*CALLS[name])
    with trio.fail_after(0.01), pytest.raises(Unavailable, match=r"has stopped(;|$)"):
        await getattr(node, name)(*CALLS[name])


def test_asyncio_reaches_a_member_in_its_thread():
    async def main():
        async with run_raft(alone_on(MemoryStorage())) as node:
            assert await node.propose(b"x", timeout=60) == 1
            assert node.status().applied_index == 3
        assert node.metrics().proposals == 1
        with pytest.raises(Unavailable, match="has stopped"):
            await node.read()

    asyncio.run(main())


@pytest.mark.virtual_time
async def test_arguments_are_checked_before_anything_is_sent():
    transport = TcpTransport("127.0.0.1:1")
    with pytest.raises(InvalidArgument, match="not the path"):
        RaftNode(Log(), "directory", transport, id=1)
    node = RaftNode(Log(), MemoryStorage(), transport, id=1)
    assert (node.notes, transport._on_refused) == ((), node._on_refused)
    with pytest.raises(InvalidArgument, match="host:port"):
        await node.add_member("host")
    with pytest.raises(InvalidArgument, match="earlier result"):
        await node.leadership(after=1)


class QuietDisk(MemoryStorage):
    """Reports a finished write only when it is polled, unless ``notifies`` is set."""

    notifies = False

    def __init__(self):
        soon = trio.lowlevel.current_trio_token().run_sync_soon
        super().__init__(lambda flush: None)
        self._notify = lambda: soon(lambda: self.notifies and self.poll())

    def submit(self, batch, done, *, prompt=False):
        super().submit(batch, done)
        self._notify()

    def poll(self):
        self._flusher.flush()


@pytest.mark.virtual_time
@pytest.mark.parametrize("size", [1, 2])
async def test_a_polled_disk_delays_no_commit(size):
    async with disk_group(size) as members:
        for host in members.hosts.values():
            host.crash()
        for host in members.hosts.values():
            host.log = QuietDisk()
            await host.start()
        leader, *_ = await members.roles()
        began = trio.current_time()
        for _ in range(2):
            await leader.node.propose(b"x")
        assert trio.current_time() == began
        members.drop(lambda *_: True)
        members.nursery.start_soon(leader.node.propose, b"y")
        await trio.sleep(0.001)
        assert leader.log.notifies == (size == 1)
        await trio.sleep(0.2)
        assert leader.node.replica.stable_index == leader.node.replica.last_index


@pytest.mark.virtual_time
async def test_every_start_is_counted_so_that_an_old_disk_is_recognized():
    async with disk_group(1) as members:
        (founder,) = await members.roles()
        host = members.add(await founder.node.add_member("new"), "new")
        counted = {0}
        for _ in range(2):
            await (await host.start()).read()
            counted.add(host.node.replica.restart_counters.own)
            host.crash()
        assert len(counted) == 3 and founder.node.replica.restart_counters.own


async def recovering_on_a_disk_that_raises(error):
    disk = FailingDisk()
    async with run_raft(alone_on(disk)) as node:
        await node.propose(b"1")
    disk.error = error
    return RaftNode(Log(), disk, MemoryTransport({}, "a"), id=1, force_new_cluster=True)


@pytest.mark.virtual_time
async def test_a_forced_recovery_that_cannot_be_written_stops_the_member():
    node = await recovering_on_a_disk_that_raises(DiskFull("full"))
    with pytest.raises(DiskFull):
        await node.drive()
    with pytest.raises(Unavailable, match="has stopped: full"):
        await node.read()


@pytest.mark.virtual_time
async def test_a_forced_recovery_raises_an_unexpected_error_of_the_storage():
    node = await recovering_on_a_disk_that_raises(OSError("unexpected"))
    with pytest.raises(OSError, match="unexpected"):
        await node.drive()


@pytest.mark.virtual_time
async def test_a_result_that_was_not_kept_is_unknown_at_once(monkeypatch):
    monkeypatch.setattr("pyswarm.raftnode.forwarder.RECENT_RESULTS", 0)
    async with disk_group(2) as members:
        _, follower = await members.roles()
        members.route = lambda s, t, frame: [0.1 * (msgpack.unpackb(frame)[1] == Frame.ANSWER)]
        with trio.fail_after(1), pytest.raises(Unavailable) as raised:
            await follower.node.propose(b"x")
        assert (raised.value.outcome, follower.commands) == ("unknown", [b"x"])


@pytest.mark.virtual_time
async def test_a_member_whose_machine_has_failed_applies_nothing_that_still_arrives():
    class Locked(Log):
        is_locked = False

        def apply(self, command):
            if self.is_locked and command == b"1":
                raise OSError("locked")
            return super().apply(command)

    async with disk_group(machine=lambda host: Locked()) as members:
        _, host, _ = await members.roles()
        host.node.machine.is_locked = True
        await members.write(1)
        await until(lambda: host.error)
        host.is_up = True  # its transport still delivers frames
        await members.write(2)
        assert host.node.machine.commands == []


@pytest.mark.virtual_time
async def test_concurrent_proposals_share_writes_of_a_limited_size(monkeypatch):
    monkeypatch.setattr("pyswarm.raftnode.node.FLUSH_THRESHOLD_ENTRIES", 4)
    disk = SlowDisk()
    async with run_raft(alone_on(disk)) as node, trio.open_nursery() as nursery:
        await node.propose(b"first")
        await trio.testing.wait_all_tasks_blocked()
        disk.is_held = True
        for _ in range(7):
            nursery.start_soon(node.propose, b"x")
        await trio.testing.wait_all_tasks_blocked()
        assert [len(batch.entries) for batch, _ in disk.waiting] == [1, 4, 2]
        nursery.cancel_scope.cancel()


@pytest.mark.virtual_time
async def test_writes_that_waited_for_a_full_disk_follow_in_order():
    async with disk_group() as members:
        leader, host, _ = await members.roles()
        host.log.submit = lambda batch, done, prompt: members.later(0, lambda: done(DiskFull("")))
        for _ in range(2):
            await members.write(1)
        del host.log.submit
        await members.write(1)
        assert host.rows == leader.rows[:2]
        assert leader.node.replica.match_index(host.id) == host.log._log.last_index == 2
        host.write_seconds = 0.3
        await trio.sleep(1.1)
        await members.write(1)  # while the failed writes are repeated
        await trio.sleep(0.7)
        assert host.log.load().entries == leader.log.load().entries


@pytest.mark.virtual_time
async def test_a_lost_acknowledgement_is_repeated_without_another_write():
    async with disk_group(2) as members:
        leader, follower = await members.roles()
        healed_at = trio.current_time() + 0.01
        members.drop(lambda source, *_: source is follower and trio.current_time() < healed_at)
        await leader.node.propose(b"x", timeout=2)


@pytest.mark.virtual_time
async def test_entries_that_are_committed_with_a_write_are_applied_while_callers_wait():
    async with disk_group() as members:
        hosts = await members.roles()
        members.route = lambda *_: [0.001]

        async def client(node):
            for _ in range(3):
                await node.propose(b"x")

        async with trio.open_nursery() as nursery:
            for host in hosts * 2:
                nursery.start_soon(client, host.node)
        await trio.sleep(0.01)
        assert [len(host.rows) for host in hosts] == [18] * 3


@pytest.mark.virtual_time
async def test_an_outdated_disk_records_its_refusal():
    disk = MemoryStorage()
    with pytest.raises(DiskLost):
        async with run_raft(alone_on(disk)) as node:
            await node.propose(b"x")
            node.replica.refuse_disk()
            await trio.sleep(1)
    await disk.aclose()
    assert disk.load().hard_state.starts.refusal


@pytest.mark.virtual_time
async def test_an_unexpected_error_of_the_storage_is_raised_by_run_raft():
    disk = MemoryStorage()
    disk.submit = lambda *_, prompt: 1 / 0
    with pytest.raises(ZeroDivisionError):
        async with run_raft(alone_on(disk)) as node:
            await trio.sleep(1)
    assert node.failure is None


@pytest.mark.virtual_time
async def test_a_members_failure_does_not_hide_an_error_of_the_block():
    disk = FailingDisk()
    disk.error = WriteFailed("broken")
    with pytest.RaisesGroup(WriteFailed, KeyError):
        async with run_raft(alone_on(disk)):
            try:
                await trio.sleep(1)
            finally:
                raise KeyError


async def test_frames_from_another_thread_are_received_in_the_members_own():
    hub, threads = {}, []
    async with trio.open_nursery() as nursery:
        await nursery.start(MemoryTransport(hub, "a").run, lambda _: threads.append(get_ident()))
        await trio.to_thread.run_sync(hub["a"], [b"frame"])
        await until(lambda: threads)
        nursery.cancel_scope.cancel()
    assert threads == [get_ident()]


@pytest.mark.virtual_time
async def test_a_checkpoint_does_not_sync_the_machine_of_a_stopped_member():
    async with disk_group() as members:
        leader, host, _ = await members.roles()
        host.crash()
        await members.write(20)

        def stop_at_the_checkpoint(source, target, frame):
            if b"state on disk" in frame:
                target.node.end()
            return [0]

        host.rows, members.route = leader.rows, stop_at_the_checkpoint
        with pytest.raises(Unavailable, match="has stopped"):
            await (await host.start()).read()
        await trio.sleep(0.1)
        assert not host.calls["sync"]


@pytest.mark.virtual_time
async def test_a_snapshot_that_is_due_gives_way_to_the_leaders():
    async with disk_group(machine=lambda host: Log(), snapshot_entries=5) as members:
        leader, host, _ = await members.roles()
        host.crash()
        await members.write(20)
        node = await host.start()
        step = node.replica.step

        def become_due(message):
            step(message)
            if node.status().snapshot_index > node.status().applied_index:
                node._snapshots._due_at = 0

        node.replica.step = become_due
        await node.read()
        assert node.machine.commands == leader.node.machine.commands
