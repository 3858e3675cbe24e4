"""Arriving bytes delay elections and nothing else, and large data is repeated only after a loss."""

import pytest

from pyswarm.raft import ProgressState, Role
from pyswarm.raft.message import (
    AppendEntries,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    SnapshotReply,
)
from pyswarm.raft.progress import REPEAT_BYTES_MAX
from support.local_raft import LocalRaft
from support.lone_replica import HEARTBEAT, TERM, append, by, chunk, follower, leader, only, to

LARGE = bytes(2000)
TIMEOUT = 12


def run_with_only_bytes(group, ticks):
    """Let member 2 receive bytes from its leader, but no whole message."""
    for _ in range(ticks):
        group[2].report_receiving(1)
        for id in (1, 2):
            group.tick(id)
            group.settle(id)
        group.drop(2, 3)
        group.deliver(1)


def elected(**settings):
    group = LocalRaft(3, **settings)
    group.elect(1)
    group.tick_all(3)
    return group


def test_bytes_keep_a_leader_but_confirm_no_read_and_acknowledge_no_entry():
    group = elected(lease_reads=True)
    index = group[1].propose(LARGE)
    run_with_only_bytes(group, 3 * TIMEOUT)
    group[1].read_index("read")
    group[1].report_receiving(2)
    run_with_only_bytes(group, 3 * TIMEOUT)
    assert group[1].leader == group[2].leader == 1
    assert group.nodes[1].reads == []
    assert group[1].commit_index < index


def test_bytes_delay_an_election_only_for_a_limited_time():
    group = elected()
    run_with_only_bytes(group, 10 * TIMEOUT + 1)
    assert group[2].role is Role.PRE_CANDIDATE


@pytest.mark.parametrize("uptime", [1, 10 * TIMEOUT])
def test_bytes_are_answered_at_once_but_only_when_a_heartbeat_is_overdue(uptime):
    member, answers = follower(), []
    member.wait(uptime, by(2, Heartbeat, 0))
    for ticks in (HEARTBEAT, 1, 1):
        member.wait(ticks)
        member.report_receiving(2)
        answers.append(member.flush())
    assert answers == [[], [to(2, HeartbeatReply, 0)], []]


def test_bytes_of_another_member_delay_no_election():
    group = elected()
    for _ in range(2 * TIMEOUT):
        group[2].report_receiving(3)
        group.tick(2)
    assert group[2].role is Role.PRE_CANDIDATE


def test_leader_stays_while_the_answers_of_a_follower_wait_behind_its_upload():
    group = elected()
    for _ in range(3 * TIMEOUT):
        group[1].report_receiving(2)
        group.tick(1)
    assert group[1].role is Role.LEADER


def is_data(message):
    return isinstance(message, AppendEntries | InstallSnapshot)


def size_of(message):
    parts = message.entries if isinstance(message, AppendEntries) else [message]
    return sum(len(part.data) for part in parts)


def held_for_member_3(group, ticks):
    """Deliver everything except the entries and chunks for member 3, and return those."""
    held = []
    for _ in range(ticks):
        for id in (1, 2, 3):
            group.tick(id)
            group.settle(id)
        held += group.drop(3, choose=is_data)
        group.deliver()
    return held


def with_data_for_member_3(kind):
    group = elected()
    if kind == "snapshot":
        group.isolate(3)
        group.propose(1, b"missed")
        group[1].compact(group[1].snapshot_at(group[1].applied_index, [LARGE] * 3), 0)
        group[1].report_unreachable(3)
        group.heal()
    else:
        group[1].propose(3 * LARGE)
    return group


@pytest.mark.parametrize("kind", ["entries", "snapshot"])
def test_data_that_is_still_queued_is_not_repeated_even_after_a_silence(kind):
    group = with_data_for_member_3(kind)
    held = held_for_member_3(group, 3 * TIMEOUT)
    state = group[1].status().followers[1].state
    group.isolate(3)
    held += held_for_member_3(group, 3 * TIMEOUT)
    assert group[1].status().followers[1].state is state
    group.heal()
    held += held_for_member_3(group, 3 * TIMEOUT)
    assert sum(map(size_of, held)) == 3 * len(LARGE)


@pytest.mark.parametrize("kind", ["entries", "snapshot"])
def test_data_that_was_lost_is_repeated(kind):
    group = with_data_for_member_3(kind)
    held_for_member_3(group, 3 * TIMEOUT)
    group.tick_all(2 * TIMEOUT)
    assert group[3].commit_index == group[1].last_index


@pytest.mark.parametrize("kind", ["entries", "snapshot"])
def test_transfer_to_a_dead_member_is_given_up_and_not_started_again(kind):
    group = with_data_for_member_3(kind)
    held_for_member_3(group, TIMEOUT)
    group.isolate(3)
    assert sum(map(size_of, held_for_member_3(group, 23 * TIMEOUT))) == 0
    assert group[1].status().followers[1].state is ProgressState.PROBE


def test_question_about_a_lost_chunk_keeps_the_chunks_that_have_arrived():
    group = with_data_for_member_3("snapshot")
    first, *_ = filter(size_of, held_for_member_3(group, TIMEOUT))
    group[3].step(first)
    for question in held_for_member_3(group, 2 * TIMEOUT):
        group[3].step(question)
    assert [one.chunk for one in held_for_member_3(group, 2) if one.data] == [1]


def test_answers_to_what_was_queued_behind_a_lost_chunk_cause_no_further_copies():
    group = with_data_for_member_3("snapshot")
    queue = held_for_member_3(group, 3 * TIMEOUT)
    queue.remove(next(filter(size_of, queue)))
    repeated = []
    while group[3].commit_index < group[1].last_index:
        group[3].step(queue.pop(0))
        sent = held_for_member_3(group, 2 * TIMEOUT)
        repeated += [one.chunk for one in filter(size_of, sent)]
        assert repeated == sorted(set(repeated))
        queue += sent
    assert repeated == [0, 1, 2]


def test_probes_carry_no_large_entries():
    group = with_data_for_member_3("entries")
    group[1].report_unreachable(3)
    assert set(map(size_of, held_for_member_3(group, TIMEOUT))) == {0}


def commit_without_member_3(member, command):
    member.propose(command)
    member.flush()
    member.receive(by(2, AppendReply, member.last_index))


def wait_with_member_2(member, ticks):
    return member.wait(ticks, by(2, HeartbeatReply, 0))


@pytest.mark.parametrize(("size", "copies"), [(REPEAT_BYTES_MAX, 1), (REPEAT_BYTES_MAX + 1, 0)])
def test_only_small_entries_are_repeated_to_a_silent_member(size, copies):
    member = leader()
    member.compact(member.snapshot_at(member.applied_index, [LARGE]), 0)
    commit_without_member_3(member, bytes(size))
    sent = only(AppendEntries, wait_with_member_2(member, 2 * TIMEOUT), 3)
    assert sum(map(size_of, sent)) == copies * size


def test_no_snapshot_is_queued_behind_entries_that_were_compacted_on_their_way():
    member = leader()
    commit_without_member_3(member, LARGE)
    member.compact(member.snapshot_at(member.applied_index, [LARGE]), 0)
    assert only(InstallSnapshot, wait_with_member_2(member, 2 * TIMEOUT)) == []


def sending_snapshot(chunks):
    """Return a leader that has sent all these chunks to member 3."""
    member = leader(acks=[2], max_inflight_chunks=len(chunks))
    member.compact(member.snapshot_at(member.applied_index, chunks), 0)
    assert len(only(InstallSnapshot, member.receive(by(3, HeartbeatReply, 0)))) == len(chunks)
    return member


@pytest.mark.parametrize(
    ("size", "sent_size"), [(REPEAT_BYTES_MAX, REPEAT_BYTES_MAX), (REPEAT_BYTES_MAX + 1, 0)]
)
def test_a_stalled_chunk_is_repeated_or_asked_about_once_in_a_timeout(size, sent_size):
    sent = sending_snapshot([bytes(size)]).wait(2 * TIMEOUT, by(3, HeartbeatReply, 0))
    assert [size_of(one) for one in only(InstallSnapshot, sent)] == [sent_size] * 2


def test_a_small_snapshot_starts_again_after_each_silence():
    member = sending_snapshot([b"small"])
    wait_with_member_2(member, 21 * TIMEOUT)
    assert only(InstallSnapshot, wait_with_member_2(member, TIMEOUT))


def chunks_after(member, *expected_chunks):
    """Return the chunks that are sent after each of these answers of member 3."""
    answers = (by(3, SnapshotReply, member.applied_index, number) for number in expected_chunks)
    return [[one.chunk for one in only(InstallSnapshot, member.receive(a))] for a in answers]


def test_a_second_loss_is_noticed_although_the_first_left_chunks_unanswered():
    member = sending_snapshot([LARGE] * 4)
    assert chunks_after(member, 0, 1, 1) == [[0], [1, 2], [1]]


def test_late_chunks_that_overtake_a_copy_do_not_make_other_copies_look_lost():
    member = sending_snapshot([LARGE] * 4)
    assert chunks_after(member, 0, 2, 2) == [[0], [2, 3], []]


@pytest.mark.parametrize(
    "message",
    [by(3, Heartbeat, 0, term=TERM + 1), append(1, 1, "55", commit=3), chunk(1, b"ab", index=3)],
    ids=["another leader", "entries instead", "last chunk"],
)
def test_a_member_is_receiving_a_snapshot_only_while_it_expects_the_rest(message):
    member = follower()
    member.receive(chunk(0, b"ab", index=3))
    assert member.is_receiving_snapshot
    member.receive(message)
    assert not member.is_receiving_snapshot
