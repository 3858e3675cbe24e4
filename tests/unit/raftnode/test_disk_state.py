"""How the index of a machine on disk follows commands, copies, snapshots and a forced recovery."""

from unittest.mock import Mock

import pytest

from pyswarm.raft import Configuration, Entry, EntryKind, HardState, Member, Snapshot
from pyswarm.raftnode.diskmachine import checkpoint_chunks, required_by_snapshot
from pyswarm.raftnode.diskstate import DiskState, Holdings, is_lost
from pyswarm.raftnode.statemachine import SLICED, Refusals
from pyswarm.storage.protocol import Recovered

MEMBERS = Configuration((Member(1, True, b"a"), Member(2, True, b"b")), 3)
ENTRIES = tuple(Entry(index, index, EntryKind.NORMAL, b"") for index in (5, 6, 7))
LOG = Recovered(HardState(9), Snapshot(4, 1, MEMBERS, checkpoint_chunks(3)), ENTRIES)


def state_at(index):
    machine = Mock(index=index, applied_index=lambda: machine.index)
    disk = DiskState(machine, Refusals(machine, KeyError), 1, LOG)
    disk.on_command, disk.on_replaced = Mock(), Mock()
    return disk, machine


@pytest.mark.parametrize("stored", [4, 5])
def test_a_refused_command_may_store_its_index_and_is_passed_on(stored):
    disk, machine = state_at(4)
    machine.index, machine.apply.side_effect = stored, KeyError
    disk.apply(b"x", 5)
    assert disk.index == stored
    disk.on_command.assert_called_once_with(5, b"x")


@pytest.mark.parametrize("index", [2, 7])
def test_a_full_snapshot_voids_the_index_of_an_older_state(index):
    disk, machine = state_at(index)
    disk.restore(Snapshot(8, 1, MEMBERS, (b"state",)))
    disk.sync()
    assert machine.restore.called and disk.on_replaced.called
    assert disk.index == 0
    assert not disk.is_missing


def test_a_full_snapshot_leaves_a_state_alone_that_has_its_index():
    disk, machine = state_at(8)
    disk.restore(Snapshot(8, 1, MEMBERS, (b"state",)))
    disk.sync()
    assert not machine.restore.called and not disk.on_replaced.called
    assert disk.index == 8
    assert not disk.is_missing


def restored_from_a_copy():
    disk, machine = state_at(0)
    disk.full_index, machine.index = 5, 9
    disk.restore_from(None, 8)
    return disk, machine


def test_a_restored_copy_brings_its_index():
    disk, _ = restored_from_a_copy()
    assert (disk.index, disk.full_index) == (9, 0)


def test_a_restored_copy_is_synced():
    _, machine = restored_from_a_copy()
    assert machine.sync.called


def test_a_restored_copy_ends_outgoing_transfers():
    disk, _ = restored_from_a_copy()
    assert disk.on_replaced.called


@pytest.mark.parametrize(
    ("index", "checkpoint", "kept"),
    [(3, (4, 1), 3), (4, (4, 1), 3), (6, (6, 6), 1), (8, (8, 9), 0)],
)
def test_a_forced_checkpoint_fits_the_entries_that_follow_it(index, checkpoint, kept):
    log = state_at(index)[0].rebase(LOG)
    assert ((log.snapshot.index, log.snapshot.term), len(log.entries)) == (checkpoint, kept)


@pytest.mark.parametrize("chunks", [(), checkpoint_chunks(3)[1:], (SLICED, b"a slice")])
def test_a_state_is_not_mistaken_for_a_checkpoint(chunks):
    assert required_by_snapshot(Snapshot(4, 1, MEMBERS, chunks)) is None


def test_a_log_that_ends_at_the_wanted_index_suffices():
    assert not is_lost(5, {1: Holdings(0, 0, 5, (1,))})
