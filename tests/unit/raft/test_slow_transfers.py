"""Arriving bytes delay elections and nothing else, and large data is repeated only after a loss."""

import pytest

from pyswarm.raft import ProgressState, Role
from pyswarm.raft.message import AppendEntries, InstallSnapshot
from support.local_raft import LocalRaft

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
    assert [chunk.chunk for chunk in held_for_member_3(group, 2) if chunk.data] == [1]


def test_answers_to_what_was_queued_behind_a_lost_chunk_cause_no_further_copies():
    group = with_data_for_member_3("snapshot")
    queue = held_for_member_3(group, 3 * TIMEOUT)
    queue.remove(next(filter(size_of, queue)))
    repeated = []
    while group[3].commit_index < group[1].last_index:
        group[3].step(queue.pop(0))
        sent = held_for_member_3(group, 2 * TIMEOUT)
        repeated += [chunk.chunk for chunk in filter(size_of, sent)]
        assert repeated == sorted(set(repeated))
        queue += sent
    assert repeated == [0, 1, 2]


def test_probes_carry_no_large_entries():
    group = with_data_for_member_3("entries")
    group[1].report_unreachable(3)
    assert set(map(size_of, held_for_member_3(group, TIMEOUT))) == {0}
