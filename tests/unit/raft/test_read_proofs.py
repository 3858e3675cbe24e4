"""What proves that a read is linearizable: a round of heartbeats, a request or a lease."""

import pytest

from pyswarm.raft import RaftConfig, RemoveMember
from pyswarm.raft.message import AppendReply, Heartbeat, HeartbeatReply, ReadReply, ReadRequest
from pyswarm.raft.reads import ROUNDS_OPEN_MAX
from support.lone_replica import FIVE, HEARTBEAT, TERM, append, by, follower, group, leader, only

LEASE = RaftConfig(id=1).lease_ticks


def answer(peer, round, term=TERM):
    return by(peer, HeartbeatReply, round, term=term)


def read(member, name="read"):
    member.read_index(name)
    return member.flush()


def answered(member):
    return [name for name, _ in member.so_far("reads")]


def has_lease(member):
    read(member, name := object())
    return name in answered(member)


# Round 1 began before the read, and round 2 after it.
ROUNDS = {
    "a majority": ([answer(4, 2), answer(5, 2)], True),
    "a minority": ([answer(3, 2), answer(3, 2)], False),
    "a round from before the read": ([answer(2, 2), answer(3, 1), answer(4, 1)], False),
    "a round that has not begun": ([answer(2, 3), answer(3, 3)], False),
    "a learner": ([answer(2, 2), answer(6, 2)], False),
    "answers out of order": ([answer(2, 2), answer(2, 1), answer(3, 2)], True),
}


@pytest.mark.parametrize(("answers", "is_proved"), ROUNDS.values(), ids=ROUNDS)
def test_a_read_needs_a_majority_to_answer_a_later_round(answers, is_proved):
    member = leader("1", group("12345", "6"))
    member.wait(HEARTBEAT)
    read(member)
    member.wait(HEARTBEAT)
    member.receive(*answers)
    assert bool(answered(member)) == is_proved


def test_no_round_proves_a_read_before_the_no_op_is_committed():
    member = leader(acks=[])
    read(member)
    member.wait(HEARTBEAT)
    member.receive(answer(2, 1), by(2, AppendReply, 2))
    assert answered(member) == []
    member.receive(answer(2, 2))
    assert member.so_far("reads") == [("read", 2)]


def test_a_commit_does_not_make_a_read_wait_for_another_round():
    member = leader()
    read(member)
    member.write()
    member.receive(by(2, AppendReply, 3), answer(2, 1))
    assert member.so_far("reads") == [("read", 2)]


def test_periodic_rounds_include_batched_learners():
    member = leader("1", group("123", "4"), batch_learners=True)
    assert [one.to for one in member.wait(2 * HEARTBEAT) if one.round] == [2, 3, 4] * 2


def test_a_read_waits_for_the_open_round():
    member = leader("1", group("123", "4"), batch_learners=True)
    member.wait(2 * HEARTBEAT)
    assert read(member) == []
    assert member.receive(answer(2, 1)) == []


def test_the_round_of_a_read_omits_batched_learners():
    member = leader("1", group("123", "4"), batch_learners=True)
    member.wait(2 * HEARTBEAT)
    read(member)
    assert [one.to for one in member.receive(answer(2, 2))] == [2, 3]


def test_a_leader_that_becomes_the_sole_voter_answers_its_waiting_reads():
    member = leader("1", group("12"))
    read(member)
    member.propose_membership(RemoveMember(2))
    member.wait(HEARTBEAT)
    assert answered(member) == ["read"]


def test_a_leader_drops_forwarded_reads_beyond_its_limit():
    member = leader("1", FIVE, max_pending_reads=2)
    member.receive(*(by(2, ReadRequest, number) for number in range(3)))
    assert member.status().pending_reads == 2


def test_a_leader_that_steps_down_aborts_its_own_reads_and_forgets_the_others():
    member = leader("1", FIVE)
    read(member)
    member.receive(by(2, ReadRequest, 1))
    member.step_down()
    member.flush()
    assert member.so_far("aborted_reads") == ["read"] and member.status().pending_reads == 0


def test_a_read_waits_for_committed_entries_that_do_not_fit_into_one_ready(monkeypatch):
    monkeypatch.setattr("pyswarm.raft.log.COMMITTED_ENTRIES_MAX", 1)
    member = follower("111", commit=1)
    member.receive(by(2, Heartbeat, 1))
    [request] = read(member)
    member.receive(by(2, ReadReply, request.request, 3), append(3, 1, commit=3))
    [ready] = [ready for ready in member.readies if ready.reads]
    assert [entry.index for entry in ready.committed] == [3]


def test_the_answer_to_one_forwarded_read_does_not_prove_a_later_one():
    member = follower(commit=1)
    member.receive(by(2, Heartbeat, 1))
    [first], _ = read(member, "first"), read(member, "second")
    member.receive(*[by(2, ReadReply, first.request, 1)] * 2)
    assert answered(member) == ["first"]


@pytest.mark.parametrize(("next_leader", "aborted"), [(2, []), (3, ["read"])])
def test_a_forwarded_read_is_aborted_only_if_another_member_takes_over(next_leader, aborted):
    member = follower()
    member.receive(by(2, Heartbeat, 0))
    read(member)
    member.receive(by(next_leader, Heartbeat, 0, term=TERM + 1))
    assert member.so_far("aborted_reads") == aborted


def test_a_forwarded_read_does_not_let_the_driver_sleep_through_an_election():
    member = follower()
    member.receive(by(2, Heartbeat, 0))
    read(member)
    member.suspect_leader()
    assert member.quiet_ticks() == 0


def test_a_new_term_aborts_only_the_reads_whose_index_is_not_committed():
    member = follower(commit=1)
    member.receive(by(2, Heartbeat, 1))
    for index, request in enumerate(read(member, "committed") + read(member, "announced"), 1):
        member.step(by(2, ReadReply, request.request, index))
    member.receive(append(1, 1, "6", commit=2, peer=3, term=6))
    assert (answered(member), member.so_far("aborted_reads")) == (["committed"], ["announced"])


@pytest.mark.parametrize(("age", "is_valid"), [(0, True), (LEASE - 1, True), (LEASE, False)])
def test_a_lease_counts_from_when_the_answered_round_was_sent(age, is_valid):
    member = leader(lease_reads=True)
    assert not has_lease(member)
    member.wait(age)
    member.receive(answer(2, 1))
    assert has_lease(member) == is_valid


def test_after_a_pause_only_a_new_round_gives_a_lease():
    member = leader(lease_reads=True)
    member.wait(2 * HEARTBEAT)
    member.receive(answer(2, 1))
    member.forget_lease()
    member.receive(answer(2, 2))
    assert not has_lease(member)
    member.receive(answer(2, 3))
    assert has_lease(member)


def test_neither_a_lease_nor_a_transfer_carries_over_to_the_next_term():
    member = leader(lease_reads=True)
    member.wait(HEARTBEAT)
    member.receive(answer(2, 1))
    member.transfer_leadership(2)
    member.step_down()
    member.win_election()
    assert member.transferee is None and not has_lease(member)
    member.receive(answer(2, 1, TERM + 1))
    assert has_lease(member)


def test_a_leader_remembers_only_its_latest_unanswered_rounds():
    member = leader(election_timeout_ticks=2 * ROUNDS_OPEN_MAX * HEARTBEAT)
    sent = member.wait((ROUNDS_OPEN_MAX + 5) * HEARTBEAT)
    rounds = [one.round for one in only(Heartbeat, sent, 2)]
    assert len(rounds) > ROUNDS_OPEN_MAX
    assert list(member._s.round_ticks) == rounds[-ROUNDS_OPEN_MAX:]
