"""What a follower stores, commits and answers, message by message."""

import attrs
import pytest

from pyswarm.raft import Snapshot
from pyswarm.raft.message import AppendReply, Heartbeat, LeaderSynced, Removed
from support.lone_replica import (
    EPOCH,
    FIVE,
    TERM,
    THREE,
    append,
    by,
    chunk,
    entries,
    follower,
    group,
    membership,
    to,
)


def accepted(index):
    return [to(2, AppendReply, index)]


def rejected(index, hint_index, hint_term):
    return [to(2, AppendReply, index, True, hint_index, hint_term)]


# The log is 1 2 3 3, committed up to index 2. Each row has the log and commit index afterwards.
APPENDS = {
    "new entries": (append(4, 3, "55", 5), "123355", 5, accepted(6)),
    "entries that overlap": (append(2, 2, "335"), "12335", 2, accepted(5)),
    "a delayed append shortens nothing": (append(2, 2, "3"), "1233", 2, accepted(3)),
    "a conflict removes all later entries": (append(2, 2, "5"), "125", 2, accepted(3)),
    "a conflict after a match": (append(1, 1, "235"), "1235", 2, accepted(4)),
    "only what has matched is committed": (append(2, 2, "3", 4), "1233", 3, accepted(3)),
    "an empty append commits what it matched": (append(3, 3, "", 9), "1233", 3, accepted(3)),
    "the commit index never goes back": (append(4, 3, "", 1), "1233", 2, accepted(4)),
    "committed entries are acknowledged": (append(1, 1), "1233", 2, accepted(2)),
    "a gap": (append(5, 3, "5", 6), "1233", 2, rejected(5, 4, 3)),
    "a predecessor of a later term": (append(3, 4, "5", 4), "1233", 2, rejected(3, 3, 3)),
    "the hint skips a whole term": (append(4, 2, "5", 4), "1233", 2, rejected(4, 2, 2)),
    "the hint stops at the commit index": (append(4, 1), "1233", 2, rejected(4, 2, 2)),
    "another predecessor than the committed one": (append(2, 1, "5", 3), "1233", 2, []),
    "another entry than the committed one": (append(1, 1, "55", 3), "1233", 2, []),
    "another entry after a common one": (append(0, 0, "115", 3), "1233", 2, []),
    "an earlier term": (append(4, 3, "4", 5, term=4), "1233", 2, rejected(0, 0, 0)),
}


@pytest.mark.parametrize(("message", "log", "commit", "answer"), APPENDS.values(), ids=APPENDS)
def test_a_follower_handles_an_append(message, log, commit, answer):
    member = follower("1233", commit=2)
    assert member.receive(message) == answer
    assert (member.terms, member.commit_index, member.stable_index) == (log, commit, len(log))
    assert member.status().uncommitted_bytes == len(log) - commit
    assert member.status().dropped == (not answer)


@pytest.mark.parametrize(
    ("message", "log", "index"),
    [(append(1, 1, "1"), "3", 3), (append(1, 1, "1235"), "35", 5), (append(3, 2, "2"), "2", 4)],
)
def test_an_append_may_begin_within_the_snapshot(message, log, index):
    member = follower("1123", compacted=3)
    assert member.receive(message) == accepted(index) and member.terms == log


@pytest.mark.parametrize(
    "message",
    [append(2, 5, "5", 3, peer=3), by(3, Heartbeat, 2, 1), by(3, LeaderSynced, 2), chunk(peer=3)],
)
def test_a_second_leader_of_the_same_term_is_ignored(message):
    member = follower("15")
    member.receive(by(2, Heartbeat, 0))
    assert member.receive(message) == [] and member.status().dropped == 1
    assert (member.leader, member.terms, member.commit_index) == (2, "15", 0)


@pytest.mark.parametrize("fields", [{"to": 3}, {"from_": 1}, {"epoch": EPOCH + 1}])
def test_a_misdirected_message_is_ignored(fields):
    member = follower()
    assert member.receive(attrs.evolve(append(1, 1, "6", term=6), **fields)) == []
    assert (member.term, member.terms) == (TERM, "1")


def test_a_replaced_entry_no_longer_counts_as_synced():
    member = follower("133")
    member.step(append(2, 3, "5"))
    assert member.stable_index == 2


def test_a_conflict_does_not_make_earlier_entries_count_as_written():
    member = follower()
    member.step(append(1, 1, "5"))
    first = member.ready()
    member.step(append(2, 5, "55"))
    member.step(append(3, 5, "6", peer=3, term=6))
    assert member.stable_index == 1 and member.ready().entries == entries("56", 3)
    member.advance(first)
    assert member.stable_index == 2


def test_a_snapshot_counts_as_synced_only_once_it_is_written():
    member = follower("133", commit=1)
    member.step(chunk())
    ready = member.ready()
    assert member.stable_index == 1 and not ready.messages and ready.must_sync
    member.advance(ready)
    assert member.stable_index == 9 and member.status().uncommitted_bytes == 0


def test_entries_that_follow_a_snapshot_are_written_although_the_old_log_was_longer():
    member = follower("13333")
    member.step(chunk(index=3))
    member.step(append(3, 5, "55"))
    assert member.ready().entries == entries("55", 4)


def test_a_configuration_lasts_as_long_as_its_entry_and_is_committed_with_it():
    member, four = follower(), group("1234")
    member.receive(append(1, 1, [membership(2, four), membership(3, FIVE)], commit=1))
    assert (member.configuration, member.committed_configuration) == (FIVE, THREE)
    member.receive(append(2, 5, "6", commit=2, peer=3, term=6))
    assert member.configuration == member.committed_configuration == four


REMOVALS = {
    "an uncommitted entry": (append(1, 1, [membership(2, group("23"))], 1), False),
    "a committed entry": (append(1, 1, [membership(2, group("23"))], 2), True),
    "a snapshot": (chunk(members=group("23")), True),
    "a peer's notice": (by(2, Removed, 2), True),
    "a peer that has never known this id": (by(2, Removed, 1), False),
}


@pytest.mark.parametrize(("message", "is_removed"), REMOVALS.values(), ids=REMOVALS)
def test_a_member_reports_its_removal_once_it_is_certain(message, is_removed):
    member = follower()
    member.receive(message, message)
    assert sum(ready.removed for ready in member.readies) == is_removed


def test_a_member_that_a_snapshot_removes_is_told_so():
    member = follower()
    member.receive(chunk(members=group("124")))
    assert member.receive(by(3, Heartbeat, 0, term=9)) == [to(3, Removed, 5)]


A, B, C = (chunk(number, b"abc") for number in range(3))
CHUNKS = {
    "in order": ([A, B, C], [1, 2]),
    "a duplicate": ([A, A, B, C], [1, 1, 2]),
    "a gap": ([A, C, B, C], [1, 1, 2]),
    "a damaged chunk": ([A, attrs.evolve(B, data=b"?"), B, C], [1, 1, 2]),
    "other content at the same index": ([chunk(0, b"xyz"), B, A, B, C], [1, 0, 1, 2]),
    "another snapshot": ([chunk(0, b"xyz", index=8), A, B, C], [1, 1, 2]),
}


@pytest.mark.parametrize(("messages", "expected_next"), CHUNKS.values(), ids=CHUNKS)
def test_a_snapshot_is_assembled_from_its_own_chunks_in_order(messages, expected_next):
    member = follower()
    *answers, last = member.receive(*messages)
    assert [answer.next_chunk for answer in answers] == expected_next and [last] == accepted(9)
    assert member.readies[-1].restore == Snapshot(9, TERM, THREE, (b"a", b"b", b"c"))


@pytest.mark.parametrize("index", [2, 3])
def test_a_snapshot_of_committed_entries_is_acknowledged_without_its_transfer(index):
    assert follower("1555", commit=3).receive(chunk(0, b"abc", index=index)) == accepted(3)


def synced(index, peer=2, term=TERM):
    return by(peer, LeaderSynced, index, term=term)


EARLY_COMMITS = {
    "both disks have it": ([append(2, 3, "5"), synced(3)], 3),
    "the leader's disk has less": ([append(2, 3, "55"), synced(3)], 3),
    "this disk has less": ([synced(4), append(2, 3, "5")], 3),
    "announcements out of order": ([synced(4), synced(3), append(2, 3, "55")], 4),
    "an entry of an earlier term": ([synced(2)], 0),
    "an announcement of an earlier term": ([synced(3), append(2, 3, "6", peer=3, term=6)], 0),
}


@pytest.mark.parametrize(("messages", "commit"), EARLY_COMMITS.values(), ids=EARLY_COMMITS)
def test_a_follower_commits_early_only_what_both_disks_have_in_this_term(messages, commit):
    member = follower("13")
    member.receive(*messages)
    assert member.commit_index == member.applied_index == commit


@pytest.mark.parametrize(("commit", "is_kept"), [(2, True), (3, False), (4, False)])
def test_a_partial_snapshot_is_discarded_once_entries_make_it_unnecessary(commit, is_kept):
    member = follower()
    member.receive(chunk(0, b"ab", index=3), append(1, 1, "555", commit))
    assert member.commit_index == commit
    assert (member._s.receiver is not None) == is_kept
