"""When a machine in memory takes its snapshots, and which of them it can restore."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.raft import Configuration, Snapshot
from pyswarm.raftnode.snapshots import Checkpoints, MemberSnapshots
from pyswarm.raftnode.statemachine import SLICED, restore_snapshot
from support.disk_machines import disk_group


class Sliced(list):
    apply = list.append

    def snapshot_slices(self):
        yield from self.copy()

    def restore_slices(self, slices):
        self.clear()
        for data in slices:
            self.append(data)
            yield


def snapshots_of(machine, id=5, keep=10**9):
    """Return snapshots that are due every 10 entries, and the list of their pending saves."""
    saves = []
    replica = Mock(id=id, applied_index=0, log_size=lambda after, until: 0)
    replica.snapshot_at = lambda index, chunks: Snapshot(index, 1, Configuration(), chunks)
    storage = Mock(save_snapshot=lambda *save: saves.append(save))
    return MemberSnapshots(machine, replica, storage, 10, keep, Mock()), saves


@pytest.mark.parametrize(
    ("id", "size", "keep", "expected"),
    [
        (5, 0, 999, [10, 20, 30]),
        (1, 0, 999, [6, 16, 26]),
        (2, 0, 999, [2, 12, 22]),
        (5, 3000, 999, [10, 25]),
        (5, 0, 175, [7, 10, 17, 20, 27, 30]),
    ],
)
def test_snapshots_are_due_by_member_entries_and_bytes(id, size, keep, expected):
    machine = SimpleNamespace(snapshot=lambda: bytes(size), restore=None)
    (snapshots, saves), taken = snapshots_of(machine, id, keep), []
    for index in range(1, 31):
        snapshots.applied(1, 72)
        snapshots.take_if_due(index)
        if saves:
            saves.pop()[1](None)
            taken.append(index)
    assert (taken, snapshots.taken) == (expected, len(expected))


@pytest.mark.parametrize("error", [None, OSError()])
def test_one_snapshot_is_taken_at_a_time_and_counts_only_once_it_is_saved(error):
    snapshots, saves = snapshots_of(machine := Sliced([b"a", b"b"]))
    for index in range(10, 20):
        snapshots.applied(1, 0)
        snapshots.take_if_due(index)
        machine.apply(b"later")
        snapshots.step()
    ((snapshot, done),) = saves
    done(error)
    assert snapshots._replica.compact.called == snapshots._on_compacted.called == (error is None)
    snapshots.take_if_due(20)
    snapshots.restore(Snapshot(35, 1, Configuration(), snapshot.chunks))
    assert [snapshots.step() for _ in range(3)] == [None, None, 35]
    snapshots.applied(1, 0)
    snapshots.take_if_due(39)
    assert (machine, snapshots.installed, snapshots.is_busy) == ([b"a", b"b"], 1, False)


@pytest.mark.parametrize(
    ("chunks", "method"), [((), "restore"), ((b"x",), "restore"), ((SLICED,), "restore_slices")]
)
def test_a_snapshot_needs_the_method_for_its_kind(chunks, method):
    with pytest.raises(InvalidArgument, match=rf"needs {method}\("):
        list(restore_snapshot(object(), chunks))


@pytest.mark.virtual_time
async def test_slices_reach_a_member_that_lags_and_survive_its_restart():
    async with disk_group(machine=lambda host: Sliced(), snapshot_entries=5) as group:
        leader, host, _ = await group.roles()
        host.crash()
        await group.write(20)
        for installed in (1, 0):
            await (await host.start()).read()
            assert host.node.machine == leader.node.machine
            assert host.node.metrics().snapshots_installed == installed
            await group.write(1)
            host.crash()


def test_checkpoints_are_saved_one_at_a_time_and_only_move_forward():
    replica, storage = Mock(id=5, applied_index=0, log_size=lambda *_: 0), Mock()
    replica.status().snapshot_index = 10
    disk = Mock(index=0, full_index=0)  # every command was refused
    checkpoints = Checkpoints(None, replica, storage, 10, 1, Mock(), disk=disk)
    for index, saved in ((10, 0), (19, 0), (20, 1), (30, 1)):
        checkpoints.take_if_due(index)
        assert storage.save_snapshot.call_count == saved


def test_a_leaders_checkpoint_advances_the_applied_index():
    checkpoints = Checkpoints(None, Mock(id=5, applied_index=0), Mock(), 10, 1, Mock(), disk=Mock())
    checkpoints.restore(Mock(index=35))
    assert (checkpoints.step(), checkpoints.installed) == (35, 1)
