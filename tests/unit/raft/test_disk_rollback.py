"""Detecting a disk that was restored to an older copy, without false alarms."""

from __future__ import annotations

from typing import Any

import pytest

from pyswarm._base.env import Rng
from pyswarm.raft import (
    AddMember,
    DemoteMember,
    HardState,
    PromoteMember,
    RaftConfig,
    RemoveMember,
    Replica,
    Role,
    decode,
    encode,
)
from pyswarm.raft.entry import Entry, EntryKind, Starts
from pyswarm.raft.message import (
    AppendEntries,
    Heartbeat,
    Removed,
    Started,
    StartReply,
    VoteReply,
    VoteRequest,
)
from pyswarm.raft.starts import RENEW_TICKS
from pyswarm.testing.raft.cluster import EPOCH
from support.local_raft import LocalRaft


def group(**settings: Any) -> LocalRaft:
    """Three members that have met, the first of them leading."""
    cluster = LocalRaft(3, counts_starts=True, **settings)
    cluster.stabilize()
    cluster.elect(1)
    cluster.propose(1, b"a")
    return cluster


def put_back(cluster: LocalRaft, id: int) -> None:
    """Copy a member's disk, let the member make progress, and then restore the old copy."""
    cluster.crash(id)
    copy = cluster.nodes[id].disk.copy()
    cluster.restart(id)
    cluster.stabilize()
    cluster.propose(1, b"b", b"c")
    cluster.crash(id)
    cluster.nodes[id].disk = copy


@pytest.mark.parametrize("changes_leader", [False, True])
def test_rolled_back_disk_is_detected_before_it_votes(changes_leader: bool) -> None:
    cluster = group()
    put_back(cluster, 3)
    if changes_leader:  # the new leader does not know what the member acknowledged
        cluster.elect(2)
    told: dict[int, tuple[int, ...]] = {}
    cluster.on_ready = lambda id, ready: told.update({id: ready.lost_disks or told.get(id, ())})
    cluster.restart(3)
    vote = VoteRequest(3, 1, 99, EPOCH, 99, 99, transfer=True)
    cluster[3].step(vote)
    cluster[3].campaign()
    cluster.settle(3)
    assert not [one for one in cluster.messages if isinstance(one, VoteReply | VoteRequest)]
    cluster.stabilize()
    assert cluster[3].has_outdated_disk
    assert told == {1: (3,), 2: (3,), 3: (3,)}
    cluster[3].step(vote)
    cluster.settle(3)
    assert not [one for one in cluster.messages if isinstance(one, VoteReply)], "nothing more"


def test_rollback_is_detected_even_after_the_peers_restart() -> None:
    cluster = group()
    put_back(cluster, 3)
    for id in (1, 2):
        cluster.crash(id)
        cluster.restart(id)
    cluster.restart(3)
    cluster.stabilize()
    assert [cluster[id].has_outdated_disk for id in (1, 2, 3)] == [False, False, True]


def test_log_missing_acknowledged_entries_is_detected() -> None:
    """The copy is from the current run, so the start count does not reveal the rollback."""
    cluster = group()
    copy = cluster.nodes[3].disk.copy()
    cluster.propose(1, b"b")
    cluster.crash(3)
    cluster.nodes[3].disk = copy
    cluster.restart(3)
    cluster.tick_all(3, ids=(1,))
    assert cluster[3].has_outdated_disk


@pytest.mark.parametrize("keeps_writes", [False, True])
def test_crash_is_not_mistaken_for_a_rollback(keeps_writes: bool) -> None:
    """Unsynced writes were never acknowledged, so losing them is normal, also during compaction."""
    cluster = group()
    for life in range(6):
        cluster[1].propose(b"%d" % life)
        cluster.settle(1)
        cluster.deliver(3)
        cluster.process_ready(3)  # the write is not synced yet
        if life % 2:
            cluster.compact(1)
        cluster.crash(3, keep_writes=keeps_writes)
        cluster.restart(3)
        cluster.tick_all(6)
        cluster.elect(2)
        cluster.elect(1)
    assert not any(cluster[id].has_outdated_disk for id in (1, 2, 3))
    assert cluster.nodes[3].commands[-1] == b"5"


def test_message_from_before_a_restart_does_not_signal_a_rollback() -> None:
    cluster = group()
    late = [Started(1, 3, 0, EPOCH, 1, 12345)]
    cluster.crash(3)
    cluster.restart(3)
    cluster.stabilize()
    cluster[1].step(late[0])
    cluster.stabilize()
    assert not cluster[3].has_outdated_disk


def test_group_restored_as_a_whole_keeps_working() -> None:
    cluster = group()
    copies = {}
    for id in (1, 2, 3):
        cluster.crash(id)
        copies[id] = cluster.nodes[id].disk.copy()
    for id in (1, 2, 3):
        cluster.restart(id)
    cluster.stabilize()
    for id in (1, 2, 3):
        cluster.crash(id)
        cluster.nodes[id].disk = copies[id]
        cluster.restart(id)
    cluster.stabilize()
    cluster.elect(2)
    assert not any(cluster[id].has_outdated_disk for id in (1, 2, 3))


def test_disk_without_a_start_count_is_not_reported_as_rolled_back() -> None:
    """Older versions and some storages keep only the term, the vote and the epoch."""
    cluster = group()
    for _ in range(3):
        cluster.crash(3)
        state = cluster.nodes[3].disk.hard_state
        cluster.nodes[3].disk.hard_state = HardState(state.term, state.vote, state.epoch)
        cluster.restart(3)
        cluster.tick_all(20)
        assert not cluster[3].has_outdated_disk


def test_member_waiting_to_join_writes_nothing() -> None:
    """The member can therefore still be given another epoch."""
    replica = Replica(RaftConfig(id=4), Rng(1), hard_state=HardState(epoch=5), counts_starts=True)
    for _ in range(50):
        replica.tick()
        assert replica.ready() is None
    replica.step(AppendEntries(4, 1, 2, 5, 0, 0, (), 0))
    ready = replica.ready()
    assert ready is not None
    assert ready.hard_state == HardState(2, None, 5, Starts(1))


def test_the_started_message_is_not_decoded_as_the_pre_vote_whose_code_it_has() -> None:
    started = Started(1, 3, 0, EPOCH, 4, 2**62)
    assert decode(encode(started)) == started


def test_reply_about_an_earlier_start_does_not_signal_a_rollback() -> None:
    cluster = group()
    cluster[3].step(StartReply(3, 1, 0, EPOCH, 12345, False))
    assert not cluster[3].has_outdated_disk


def start_alone(cluster: LocalRaft, id: int, times: int) -> None:
    """A supervisor restarts the member again and again while it reaches nobody."""
    for _ in range(times):
        cluster.restart(id)
        cluster.settle(id)
        cluster.messages.clear()
        cluster.crash(id)


def test_restarts_do_not_raise_a_copy_above_the_start_that_its_peers_know() -> None:
    cluster = group()
    put_back(cluster, 3)
    start_alone(cluster, 3, times=5)
    cluster.restart(3)
    cluster.stabilize()
    assert cluster[3].has_outdated_disk


def test_restarts_without_an_answer_are_not_mistaken_for_a_rollback() -> None:
    cluster = group()
    cluster.crash(3)
    start_alone(cluster, 3, times=5)
    cluster.restart(3)
    cluster.tick_all(20)
    cluster.elect(3)
    assert cluster[3].role is Role.LEADER


def test_refused_disk_stays_refused_when_no_peer_is_there_to_refuse_it() -> None:
    cluster = group()
    put_back(cluster, 3)
    cluster.restart(3)
    cluster.stabilize()
    for id in (1, 2, 3):
        cluster.crash(id)
    cluster.restart(3)
    assert cluster[3].disk_refusal == "outdated"
    cluster[3].campaign()
    cluster.tick_all(60, ids=(3,))
    assert cluster[3].role is Role.FOLLOWER


def test_copy_does_not_vote_for_a_peer_whose_answer_is_still_missing() -> None:
    cluster = group()
    put_back(cluster, 3)
    cluster.restart(3)
    for _ in range(20):  # the time in which it waits for all answers passes
        cluster[3].tick()
    cluster.settle(3)
    cluster.messages.clear()
    cluster[3].step(VoteRequest(3, 2, 99, EPOCH, 99, 99, transfer=True))
    cluster.settle(3)
    assert not [one for one in cluster.messages if isinstance(one, VoteReply)]


def test_copy_of_a_sole_voter_is_detected_by_later_commits() -> None:
    cluster = LocalRaft(1, counts_starts=True)
    cluster.elect(1)
    cluster[1].step(AppendEntries(1, 2, 1, EPOCH, 0, 0, (), commit=cluster[1].last_index + 1))
    assert cluster[1].has_outdated_disk


def test_snapshot_of_a_running_member_elects_no_leader_that_lacks_a_write() -> None:
    """The member has not restarted since the snapshot, and its leader is gone."""
    cluster = group()
    cluster.tick_all(20)
    snapshot = cluster.nodes[3].disk.copy()
    cluster.propose(1, b"b")
    cluster.tick_all(RENEW_TICKS)
    cluster.crash(2)
    cluster.propose(1, b"only on 1 and 3")
    cluster.crash(1)
    cluster.crash(3)
    cluster.nodes[3].disk = snapshot
    cluster.restart(2)
    cluster.restart(3)
    cluster.tick_all(100, ids=(2, 3))
    assert cluster[2].role is not Role.LEADER
    assert cluster[3].disk_refusal == "outdated"


def test_idle_members_do_not_renew_their_starts() -> None:
    cluster = group()
    cluster.tick_all(2 * RENEW_TICKS)
    stored = [node.disk.hard_state for node in cluster.nodes.values()]
    cluster.tick_all(3 * RENEW_TICKS)
    assert [node.disk.hard_state for node in cluster.nodes.values()] == stored


def test_announcement_that_a_renewal_overtook_does_not_signal_a_rollback() -> None:
    cluster = group()
    cluster.tick_all(20)
    first = next(
        one for one in cluster.nodes[3].disk.hard_state.starts.announced if one.member == 1
    )
    cluster.tick_all(RENEW_TICKS)
    assert cluster.nodes[3].disk.hard_state.starts.own > first.number
    cluster[1].step(Started(1, 3, 0, EPOCH, first.number, first.mark))
    cluster.stabilize()
    assert not cluster[3].has_outdated_disk


def test_copy_of_a_sole_voter_does_not_overwrite_the_log_of_a_learner() -> None:
    cluster = group()
    for id in (2, 3):
        cluster[1].propose_membership(DemoteMember(id))
        cluster.tick_all(20)
    snapshot = cluster.nodes[1].disk.copy()
    cluster.propose(1, b"acknowledged")
    cluster.tick_all(RENEW_TICKS)
    for id in (1, 2, 3):
        cluster.crash(id)
    cluster.nodes[1].disk = snapshot
    cluster.restart(1)
    cluster.tick_all(200, ids=(1,))
    cluster.restart(2)
    for _ in range(20):  # announcements wait for the disk, so other messages can overtake them
        cluster.tick(1)
        for id in (1, 2):
            cluster.settle(id)
        cluster.drop(choose=lambda message: isinstance(message, Started))
        cluster.deliver()
    assert cluster[2].entry(cluster[2].last_index).data == b"acknowledged"
    cluster.tick_all(10, ids=(1, 2))
    assert cluster[1].has_outdated_disk


@pytest.mark.parametrize("is_removed", [False, True])
def test_copy_of_a_sole_voter_keeps_its_writes_though_no_peer_knows_a_later_start(
    is_removed: bool,
) -> None:
    """Raft alone has no history ids, so only the rules about the only voter expose this copy."""
    cluster = LocalRaft(1, learners=2, counts_starts=True)
    cluster.stabilize()
    cluster.elect(1)
    copy = cluster.nodes[1].disk.copy()
    for id in (2, 3):
        cluster[1].propose_membership(PromoteMember(id))
        cluster.tick_all(5)
    cluster.crash(1)
    for id in (2, 3):
        cluster.elect(id)
        cluster.propose(id, b"real", b"real")
    if is_removed:
        cluster[3].propose_membership(RemoveMember(1))
        cluster.tick_all(5)
    cluster.compact(3)
    cluster.nodes[1].disk = copy
    cluster.isolate(1)
    cluster.restart(1)
    cluster.tick_all(60)
    cluster.propose(1, b"acknowledged")
    cluster.heal()
    cluster.tick_all(60)
    assert b"acknowledged" in [entry.data for entry in cluster.nodes[1].disk.entries]
    assert cluster[1].has_outdated_disk and not cluster[1].removed


def test_sole_voter_that_learns_of_its_removal_is_refused_and_keeps_its_log() -> None:
    cluster = LocalRaft(1, counts_starts=True)
    cluster.elect(1)
    cluster[1].step(Removed(1, 2, 1, EPOCH, 3))
    assert cluster[1].has_outdated_disk and not cluster[1].removed


@pytest.mark.parametrize("receiver", [1, 2])
def test_copy_that_leads_in_the_current_term_is_ignored(receiver: int) -> None:
    cluster = group()
    member = cluster[receiver]
    last, term = member.last_index, member.term
    forked = Entry(last + 1, term, EntryKind.NORMAL, b"forked")
    member.step(AppendEntries(receiver, 3, term, EPOCH, last, term, (forked,), commit=last + 1))
    member.step(Heartbeat(receiver, 3, term, EPOCH, last + 1))
    assert (member.leader, member.last_index, member.disk_refusal) == (1, last, "")


@pytest.mark.parametrize("knows_the_candidate", [False, True])
def test_copy_from_before_a_member_joined_asks_the_candidate_before_it_votes(knows_the_candidate):
    empty = HardState(epoch=EPOCH)
    member = Replica(RaftConfig(id=3), Rng(1), hard_state=empty, counts_starts=True)
    if knows_the_candidate:  # it then waits for the answer even after its silence has ended
        member.step(Heartbeat(3, 1, 4, EPOCH, 0))
        member.step(Started(3, 2, 0, EPOCH, 7, 7))
        for _ in range(100):
            member.tick()
    member.step(VoteRequest(3, 2, 5, EPOCH, 9, 4))
    sent = member.ready().messages_after_sync
    assert not any(isinstance(message, VoteReply) for message in sent)
    announcement = next(message for message in sent if isinstance(message, Started))
    member.step(StartReply(3, announcement.to, 0, EPOCH, announcement.mark, False))
    assert member.has_outdated_disk


def test_heartbeat_does_not_commit_the_abandoned_entries_of_an_old_copy() -> None:
    member = group()[3]
    last, term = member.last_index, member.term
    abandoned = Entry(last + 1, term, EntryKind.NORMAL, b"abandoned")
    member.step(AppendEntries(3, 1, term, EPOCH, last, term, (abandoned,), commit=last))
    # The next leader has replaced that entry on the member's latest disk.
    member.step(Heartbeat(3, 2, term + 1, EPOCH, last + 1))
    assert member.commit_index == last


def test_copy_does_not_elect_a_candidate_that_is_missing_from_its_log() -> None:
    cluster = LocalRaft(2, counts_starts=True)
    cluster.stabilize()
    cluster.elect(1)
    copy = cluster.nodes[2].disk.copy()
    cluster[1].propose_membership(AddMember())
    cluster.add(3)
    cluster.tick_all(20)
    cluster[1].propose_membership(PromoteMember(3))
    cluster.tick_all(RENEW_TICKS)
    cluster.isolate(3)
    cluster.propose(1, b"only on 1 and 2")
    cluster.crash(1)
    cluster.crash(2)
    cluster.nodes[2].disk = copy
    cluster.restart(2)
    cluster.tick_all(40)
    cluster.heal()
    cluster.tick_all(60)
    assert cluster[3].last_term == 2, "it lacks a committed entry, so it must never have led"
    assert cluster[2].has_outdated_disk


@pytest.mark.parametrize("answers", [False, True])
def test_member_elects_a_candidate_that_is_missing_from_its_log(answers: bool) -> None:
    """A candidate of an older version does not answer announcements."""
    cluster = group()
    cluster.tick_all(20)
    cluster.crash(1)
    cluster.tick(3, 100)
    for _ in range(2):
        cluster[3].step(VoteRequest(3, 4, 9, EPOCH, 99, 8))
        cluster.settle(3)
        sent = cluster.drop(4)
        if answers and isinstance(sent[0], Started):
            cluster[3].step(StartReply(3, 4, 0, EPOCH, sent[0].mark, True))
    assert VoteReply(4, 3, 9, EPOCH, True) in sent
