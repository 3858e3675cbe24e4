"""What a member makes of its disk: snapshots beside entries, known commits, and new epochs."""

import pytest

from pyswarm.raft import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Member,
    RaftConfig,
    Replica,
    Rng,
    Snapshot,
    force_new_cluster,
    latest_configuration,
    new_epoch,
)
from pyswarm.raft.configuration import FORCED_ID_STEP
from pyswarm.raft.disaster import GENERATIONS_APART_MAX, succeeds, successor_epoch
from pyswarm.raft.message import Heartbeat
from pyswarm.raft.storedlog import StoredLog
from support.lone_replica import (
    EPOCH,
    FIVE,
    TERM,
    THREE,
    LoneReplica,
    append,
    by,
    entries,
    follower,
    group,
    leader,
    membership,
)

SNAPSHOT = Snapshot(3, 2, THREE)


def started(log, snapshot=SNAPSHOT):
    disk = {"hard_state": HardState(TERM, None, EPOCH), "snapshot": snapshot, "entries": log}
    return LoneReplica(RaftConfig(id=1), Rng(1), **disk)


LOGS = {
    "entries follow the snapshot": (entries("33", 4), 5),
    "entries begin with its last one": (entries("233", 3), 5),
    "entries surround its last one": (entries("11233"), 5),
    "entries end with its last one": (entries("112"), 3),
    "entries end before it": (entries("12"), 3),
    "entries conflict with it": (entries("11111"), 3),
    "entries leave a gap": (entries("22", 5), 3),
}


@pytest.mark.parametrize(("log", "last_index"), LOGS.values(), ids=LOGS)
def test_entries_survive_only_if_they_continue_the_snapshot(log, last_index):
    member = started(log)
    assert (member.commit_index, member.last_index) == (3, last_index)
    forced = force_new_cluster(1, HardState(TERM), SNAPSHOT, log, epoch=1)
    assert forced.entries[0].index == last_index + 1


@pytest.mark.parametrize(
    ("before", "written", "after"),
    [("11233", (), "33"), ("11111", (), ""), ("1", (), ""), ("1", entries("123", 2), "3")],
)
def test_the_model_of_a_disk_keeps_the_same_entries(before, written, after):
    disk = StoredLog(entries=list(entries(before)))
    disk.write(SNAPSHOT, None, written)
    disk.write(SNAPSHOT, None, ())
    assert disk.entries == list(entries(after, 4))


def test_the_configuration_of_a_snapshot_prevails_over_the_entries_that_it_covers():
    log = (*entries("1"), membership(2, FIVE, 1), membership(3, FIVE, 2))
    assert started(log).configuration == latest_configuration(SNAPSHOT, log) == THREE


def compacted_up_to_3():
    """Entries 2 and 6 change the members. Each entry between has as many bytes as its index."""
    member = follower()
    commands = [Entry(index, TERM, EntryKind.NORMAL, bytes(index)) for index in (3, 4, 5)]
    log = [membership(2, group("1234")), *commands, membership(6, FIVE)]
    member.receive(append(1, 1, log, commit=5))
    member.compact(member.snapshot_at(3, [b"s"]), 0)
    return member


def test_a_compacted_log_has_only_its_remaining_entries():
    member = compacted_up_to_3()
    assert member.entry(3) is None
    assert member.entry(4) == Entry(4, TERM, EntryKind.NORMAL, bytes(4))
    assert member.entry(7) is None


def test_compacted_entries_do_not_count_in_the_size_of_the_log():
    member = compacted_up_to_3()
    assert member.log_size(0, 2) == 0
    assert member.log_size(0, 5) == 4 + 5
    assert member.log_size(4, 5) == 5


def test_a_compacted_log_knows_the_configuration_at_each_index():
    member = compacted_up_to_3()
    member.receive(by(2, Heartbeat, 6))
    assert member.snapshot_at(5, []).configuration == group("1234")
    assert member.committed_configuration == FIVE


@pytest.mark.parametrize(
    ("position", "applied"),
    [((EPOCH, 2, 3), 2), ((EPOCH + 1, 2, 3), 0), ((EPOCH, 2, 2), 0), ((EPOCH, 4, 3), 0)],
)
def test_a_known_commit_is_restored_only_if_the_log_has_that_entry(position, applied):
    member = follower("133")
    member.restore_committed(*position)
    member.flush()
    assert member.applied_index == applied


def test_a_leader_commits_only_by_counting():
    member = leader(acks=[])
    member.restore_committed(EPOCH, 2, TERM)
    assert member.commit_index == 0


def test_the_committed_position_is_both_committed_and_on_this_disk():
    member = follower("13", commit=1)
    assert member.committed_position == (EPOCH, 1, 1)
    member.step(append(2, 3, "5", commit=3))
    assert member.committed_position == (EPOCH, 2, 3)


@pytest.mark.parametrize(
    "disk", [{"hard_state": HardState(1)}, {"snapshot": SNAPSHOT}, {"entries": entries("1")}]
)
def test_a_used_disk_cannot_found_a_group(disk):
    with pytest.raises(AssertionError, match="only a new member"):
        Replica(RaftConfig(id=1), Rng(1), bootstrap=THREE, **disk)


@pytest.mark.parametrize(("id", "context"), [(1, b"address"), (2 * FORCED_ID_STEP, b"")])
def test_a_forced_cluster_keeps_its_members_context_and_reuses_no_id(id, context):
    snapshot = Snapshot(3, 2, Configuration((Member(1, False, b"address"),), 2))
    forced = force_new_cluster(id, HardState(TERM), snapshot, (), epoch=1).configuration
    assert forced.members == (Member(id, True, context),)
    assert forced.next_member_id > id + FORCED_ID_STEP


def test_a_new_epoch_is_neither_the_old_one_nor_zero():
    old = new_epoch(0, lambda size: b"a" * size)
    draws = iter([b"\0", b"a", b"b"])
    assert new_epoch(old, lambda size: next(draws) * size) not in (0, old)


@pytest.mark.parametrize("first", [EPOCH, 2**63 - 1])
def test_an_epoch_succeeds_its_recent_ancestors_only(first):
    entropy, epochs = Rng(1).bytes, [first]
    for _ in range(GENERATIONS_APART_MAX + 1):
        epochs.append(successor_epoch(epochs[-1], entropy))
    assert [epoch for epoch in [0, *epochs] if succeeds(epoch, first)] == epochs[1:-1]
    assert not succeeds(first, epochs[1])
    assert not succeeds(successor_epoch(first, entropy), epochs[1])
