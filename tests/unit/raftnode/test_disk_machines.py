"""A ``DiskMachine`` and its log agree after every kind of start."""

import msgpack
import pytest
import trio

from pyswarm.errors import FailedPrecondition, InvalidArgument, Unavailable
from pyswarm.raftnode import MemoryTransport, RaftNode, run_raft
from pyswarm.raftnode.diskmachine import required_by_snapshot
from pyswarm.raftnode.diskstate import Holdings, is_lost
from pyswarm.raftnode.peers import Frame
from pyswarm.storage import FileDirectory, Identity, MemoryStorage
from support.disk_machines import Host, Refused, Rows, disk_group, until
from support.raft_nodes import Log

virtual_time = pytest.mark.virtual_time


@virtual_time
@pytest.mark.parametrize("lost", [0, 3])
async def test_a_restart_applies_only_what_the_machine_lacks(lost):
    async with disk_group() as group:
        await group.write(20)
        leader, host, _ = await group.roles()
        host.crash()
        host.rows = host.rows[: 20 - lost]
        await group.write(2)
        await (await host.start()).read()
        assert host.rows == leader.rows
        assert (host.calls["apply"], host.calls["restore"]) == (2 + lost, 0)


@virtual_time
async def test_a_checkpoint_is_synced_and_lags_by_the_kept_bytes():
    async with disk_group(1) as group:
        (host,) = await group.roles()
        await group.write(20, size=72)
        lags = set()
        host.calls.clear()
        for _ in range(9):
            await group.write(1, size=72)  # an entry of 200 bytes
            checkpoint = host.log.load().snapshot
            assert required_by_snapshot(checkpoint) == checkpoint.index <= host.synced[-1][0]
            lags.add(len(host.node.replica.entries()))
        assert (lags, host.calls["sync"]) == ({5, 6, 7}, 3)


@virtual_time
async def test_snapshot_entries_makes_checkpoints_more_frequent():
    async with disk_group(1, snapshot_entries=2) as group:
        (host,) = await group.roles()
        await group.write(20)
        host.calls.clear()
        for _ in range(8):
            await group.write(1)
        assert host.calls["sync"] == 4


@virtual_time
async def test_a_checkpoint_after_refused_commands_requires_only_the_machines_index():
    async with disk_group(1) as group:
        await group.write(1)
        (host,) = await group.roles()
        for _ in range(20):
            with pytest.raises(Refused):
                await host.node.propose(b"!")
        host.crash()
        await (await host.start()).propose(b"2")
        assert host.commands == [b"1", b"2"]


@virtual_time
async def test_the_machine_waits_for_the_logs_first_write():
    async with disk_group(1) as group:
        (leader,) = await group.roles()
        host = group.add(await leader.node.add_member("new"), "new")
        host.write_seconds = 3
        await host.start()
        await group.write(1)
        await trio.sleep(2.9)
        assert not host.rows
        await until(lambda: host.rows)


@virtual_time
async def test_a_member_alone_refuses_a_state_and_a_log_that_do_not_fit():
    async with disk_group(1) as group:
        await group.write(20)
        (host,) = await group.roles()
        rows = host.rows
        host.lose_files()
        with pytest.raises(FailedPrecondition, match="no other member has that state"):
            await host.start()
        with pytest.raises(InvalidArgument, match="written for a DiskMachine"):
            await host.start(lambda host: Log())
        host.rows, host.log = rows, MemoryStorage()
        with pytest.raises(FailedPrecondition, match="at index 22, but the log is empty"):
            await host.start()


@virtual_time
@pytest.mark.parametrize("size", [1, 3])
async def test_a_state_beyond_the_groups_log_stops_its_member(size):
    async with disk_group(size) as group:
        await group.write(1)
        *_, host = await group.roles()
        host.crash()
        host.rows = ((99, b"foreign"),)
        await host.start()
        await until(lambda: host.error)
        assert host.error is host.node.failure
        assert "the group's log ends" in str(host.error)


@virtual_time
@pytest.mark.parametrize(
    ("index", "writes"),
    [
        (lambda n: 0, 1),
        (lambda n: min(n, 5), 20),
        (lambda n: n and float(n), 1),
        (lambda n: n and n + 1, 1),  # the next command would be skipped
        (lambda n: n + (n > 5), 20),
    ],
)
async def test_a_machine_that_does_not_store_its_index_stops(index, writes):
    class Forgetful(Rows):
        def applied_index(self):
            return index(super().applied_index())

    async with disk_group(1, machine=Forgetful) as group:
        with pytest.raises(Unavailable, match=r"applied_index\(\) returned"):
            await group.write(writes)
        await until(lambda: group.hosts[1].error)


@virtual_time
@pytest.mark.parametrize("ahead", [-2, 0, 3])
async def test_a_forced_recovery_keeps_the_machine_and_the_rest_of_the_log(ahead):
    async with disk_group() as group:
        await group.write(4)
        leader, host, _ = await group.roles()
        host.crash()
        await group.write(max(ahead, 0))
        host.rows = leader.rows[: 4 + ahead]
        index = host.rows[-1][0]
        await (await host.start(force_new_cluster=True)).propose(b"new")
        host.crash()
        assert required_by_snapshot(host.log.load().snapshot) == index
        host.rows = host.synced
        await (await host.start()).read()
        assert host.commands == [*leader.commands, b"new"]


@virtual_time
async def test_a_forced_recovery_needs_the_state():
    async with disk_group() as group:
        await group.write(20)
        group.hosts[1].lose_files()
        with pytest.raises(FailedPrecondition, match="no other member has that state"):
            await group.hosts[1].start(force_new_cluster=True)


@pytest.mark.parametrize(
    ("members", "lost"),
    [
        ([(0, 50, 90), (0, 50, 90), (0, 50, 90)], True),
        ([(0, 50, 90), (0, 50, 90)], False),  # the third has not answered
        ([(0, 50, 90), (0, 50, 90), (50, 0, 0)], False),
        ([(0, 50, 90), (0, 50, 90), (10, 10, 49)], True),
        ([(0, 50, 90), (0, 50, 90), (10, 10, 50)], False),  # the third can replay its log
        ([(0, 50, 90), (0, 30, 90), (10, 10, 30)], False),  # the second can continue the third
        ([(0, 50, 90), (0, 31, 90), (10, 10, 30)], True),
    ],
)
def test_a_state_is_lost_only_if_no_machines_and_logs_lead_to_it(members, lost):
    holdings = {id: Holdings(*held, (1, 2, 3)) for id, held in enumerate(members, 1)}
    assert is_lost(50, holdings) == lost


async def test_a_log_on_disk_gets_small_segments_and_loses_the_copies_of_a_crash(tmp_path):
    directory = FileDirectory.open(tmp_path)
    (tmp_path / "raft-transfer/raft-copy-left").mkdir(parents=True)
    parts = Rows(Host(None, 1, "a")), directory.log(Identity("g", "1")), MemoryTransport({}, "a")
    async with run_raft(RaftNode(*parts, id=1, founders={1: "a"}, tick_seconds=0.001)) as node:
        await node.propose(b"x", timeout=60)
        assert max(file.stat().st_size for file in tmp_path.glob("raft/*")) == 4 * 1024**2
        assert not (tmp_path / "raft-transfer/raft-copy-left").exists()
    await directory.aclose()


# -- from a plain machine to a machine on disk


class Plain(list):
    def __init__(self, host):
        self.apply = self.append

    def snapshot(self):
        return msgpack.packb(self)

    def restore(self, data):
        self[:] = msgpack.unpackb(data)


class Converted(Rows):
    def restore(self, data):
        index = self.applied_index()  # a plain snapshot has none, so the old one stays
        self.host.rows = tuple((index, command) for command in msgpack.unpackb(data))


@virtual_time
async def test_a_group_is_converted_member_by_member(caplog):
    async with disk_group(machine=Plain, snapshot_entries=5) as group:
        await group.write(20)
        leader, follower, late = await group.roles()
        late.crash()
        for host in (follower, follower, leader):
            host.crash()
            await (await host.start(Converted)).read()
            await group.write(5)
        await group.write(20)
        with pytest.raises(Unavailable):
            await (await late.start()).read(timeout=3)
        assert late.is_up and caplog.text.count("state.withheld") == 1
        late.crash()
        await (await late.start(Converted)).read()
        assert late.commands == leader.commands == [b"%d" % n for n in range(1, 56)]


@virtual_time
async def test_a_plain_leaders_snapshot_is_restored_only_after_the_log_has_it():
    async with disk_group(machine=Plain, snapshot_entries=5) as group:
        await group.write(1)
        leader, host, _ = await group.roles()
        host.crash()
        await (await host.start(Converted)).read()
        group.drop(lambda source, target, kind: target is host and kind == Frame.MESSAGE)
        await group.write(30)
        host.write_seconds = 2
        group.drop(lambda *_: False)
        await until(lambda: host.node.status().snapshot_index)
        await trio.sleep(1)
        assert host.commands == [b"1"]
        await host.node.read()
        assert host.commands == leader.node.machine


@virtual_time
async def test_a_full_snapshot_stays_until_the_machine_has_an_index():
    async with disk_group(1, machine=Plain, snapshot_entries=1) as group:
        await group.write(1)
        (host,) = await group.roles()
        host.crash()
        await host.start(Converted)
        for _ in range(20):
            with pytest.raises(Refused):
                await host.node.propose(b"!")
        host.lose_files()
        await (await host.start(Converted)).read()
        assert host.commands == [b"1"]


@virtual_time
async def test_a_copy_never_replaces_a_later_full_snapshot():
    async with disk_group(machine=Plain, snapshot_entries=1) as group:
        plain, supplier, host = await group.roles()
        host.crash()
        supplier.crash()
        await (await supplier.start(Converted)).read()
        await trio.sleep(1)  # a member does not campaign right after its start
        await plain.node.transfer_leadership(supplier.id)
        await group.write(20)
        group.thread_seconds = 0.5
        await host.start(Converted)
        await until(lambda: supplier.calls["snapshot"])
        await group.write(3)
        await supplier.node.transfer_leadership(plain.id)
        await trio.sleep(4)
        assert (host.commands, host.calls["restore"]) == (plain.node.machine, 0)
