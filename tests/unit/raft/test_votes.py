"""Who gets a member's vote, which votes a candidate counts, and when a member campaigns."""

import pytest

from pyswarm.raft import HardState, RaftConfig, Rng, Role
from pyswarm.raft.message import Heartbeat, Removed, TimeoutNow, VoteReply, VoteRequest
from support.lone_replica import (
    EPOCH,
    TERM,
    TIMEOUT,
    LoneReplica,
    by,
    chunk,
    follower,
    group,
    leader,
    only,
)


def request(last_index=2, last_term=3, *, peer=3, **options):
    return by(peer, VoteRequest, last_index, last_term, **options)


def ticks_until_request(member):
    return next(n for n in range(1, 100) if only(VoteRequest, member.wait(1)))


LEADER = by(2, Heartbeat, 0)

# The log is 1 3. The answer to the last message is a grant, a refusal or none.
REQUESTS = {
    "an equal log": ([request()], True),
    "a shorter log of a later term": ([request(1, 4)], True),
    "a longer log of an earlier term": ([request(9, 2)], False),
    "a shorter log": ([request(1, 3)], False),
    "the same candidate again": ([request(), request()], True),
    "a second candidate": ([request(peer=2), request()], False),
    "a second candidate in a later term": ([request(peer=2), request(term=6)], True),
    "a term that has a leader": ([LEADER, request()], False),
    "a later term while the leader is heard": ([LEADER, request(term=6)], None),
    "a transfer": ([LEADER, request(term=6, transfer=True)], True),
    "an earlier term": ([request(term=4)], False),
    "a pre-vote for the next term": ([request(term=6, pre=True)], True),
    "a pre-vote for this term": ([request(pre=True)], False),
    "an old reply is not answered": ([by(3, VoteReply, True, term=4)], None),
}


@pytest.mark.parametrize(("messages", "granted"), REQUESTS.values(), ids=REQUESTS)
def test_a_member_answers_a_vote_request(messages, granted):
    member = follower("13")
    member.receive(*messages[:-1])
    answers = [answer.granted for answer in member.receive(messages[-1])]
    assert answers == ([] if granted is None else [granted])


def test_a_vote_in_the_current_term_is_stored_before_it_is_sent():
    member = follower("13")
    member.step(request())
    ready = member.ready()
    assert ready.hard_state == HardState(TERM, 3, EPOCH) and not ready.messages


def test_a_leader_ignores_candidates():
    member = leader()
    assert member.receive(request(9, TERM, term=6)) == [] and member.role is Role.LEADER


PRE, REAL = Role.PRE_CANDIDATE, Role.CANDIDATE
REPLIES = {
    "a pre-vote": (PRE, by(2, VoteReply, True, True, term=6), REAL, 6),
    "a pre-vote of an earlier election": (PRE, by(2, VoteReply, True, True), PRE, 5),
    "a vote is no pre-vote": (PRE, by(2, VoteReply, True), PRE, 5),
    "a refusal from a later term": (PRE, by(2, VoteReply, False, True, term=6), Role.FOLLOWER, 6),
    "a vote": (REAL, by(2, VoteReply, True), Role.LEADER, 5),
    "a pre-vote is no vote": (REAL, by(2, VoteReply, True, True, term=6), REAL, 5),
    "a vote of an earlier term": (REAL, by(2, VoteReply, True, term=4), REAL, 5),
    "a vote of a later term": (REAL, by(2, VoteReply, True, term=6), Role.FOLLOWER, 6),
    "a learner's vote": (REAL, by(4, VoteReply, True), REAL, 5),
}


@pytest.mark.parametrize(("role", "reply", "new_role", "term"), REPLIES.values(), ids=REPLIES)
def test_a_candidate_counts_only_the_votes_of_its_election(role, reply, new_role, term):
    member = follower("1", group("123", "4"), term=TERM - (role is REAL), pre_vote=role is PRE)
    member.campaign()
    assert [one.to for one in member.flush()] == ([2, 3, 4] if role is PRE else [2, 3])
    member.receive(reply)
    assert (member.role, member.term) == (new_role, term)


def test_a_stored_vote_of_an_earlier_term_does_not_count_for_the_next():
    member, writes = follower(pre_vote=False), []
    for _ in range(2):
        member.campaign()
        writes.append(member.ready())
    member.step(by(2, VoteReply, True, term=TERM + 2))
    member.advance(writes[0])
    assert member.role is Role.CANDIDATE
    member.advance(writes[1])
    assert member.role is Role.LEADER and member.status().elections == 2


def test_a_follower_that_steps_down_keeps_its_leader():
    member = follower()
    member.receive(LEADER)
    member.step_down()
    assert member.leader == 2


def test_a_candidate_forgets_its_leader():
    member = follower()
    member.receive(LEADER, by(2, TimeoutNow))
    assert member.leader is None


def test_a_member_does_not_campaign_before_it_has_handed_out_a_received_snapshot():
    member = follower()
    member.step(chunk())
    member.campaign()
    assert member.role is Role.FOLLOWER


def test_a_leader_does_not_campaign():
    member = leader()
    member.campaign()
    assert member.flush() == [] and member.role is Role.LEADER


def test_a_sole_voter_is_elected_without_asking_or_waiting_for_a_lease():
    member = follower("1", group("1", "2"), lease_reads=True)
    member.campaign()
    assert only(VoteRequest, member.flush()) == [] and member.role is Role.LEADER


@pytest.mark.parametrize("is_refused", [False, True])
def test_a_failed_election_is_repeated_within_the_shortest_timeout(is_refused):
    member = follower(pre_vote=False)
    ticks_until_request(member)
    for _ in range(10):
        if is_refused:
            member.receive(*(by(id, VoteReply, False, term=member.term) for id in (2, 3)))
        assert TIMEOUT // 2 <= ticks_until_request(member) <= TIMEOUT


def test_a_candidate_that_finds_a_leader_gives_it_a_whole_timeout():
    member = follower()
    ticks_until_request(member)
    member.wait(3)
    member.receive(LEADER)
    assert ticks_until_request(member) >= TIMEOUT


def test_a_learner_without_a_leader_only_asks_whether_it_was_removed():
    member = follower("1", group("23", "1"))
    member.receive(LEADER)
    member.suspect_leader()
    assert min(ticks_until_request(member) for _ in range(3)) >= TIMEOUT
    assert member.leader is None and member.so_far("messages_after_sync") == []
    member.receive(by(2, Removed, 4))
    assert member.wait(2 * TIMEOUT) == []


def test_a_member_without_a_leader_has_nobody_to_suspect():
    member = follower()
    member.suspect_leader()
    assert ticks_until_request(member) >= TIMEOUT


@pytest.mark.parametrize(
    ("timeout", "ticks"), [(9, [1, 3, 5, 7, 9, 9]), (24, [1, 5, 9, 13, 17, 21])]
)
def test_the_successors_of_a_dead_leader_campaign_one_after_another(timeout, ticks):
    for id, expected in enumerate(ticks, 1):
        config = RaftConfig(id=id, election_timeout_ticks=timeout)
        member = LoneReplica(config, Rng(id), bootstrap=group("1234567"))
        member.receive(Heartbeat(id, 7, TERM, EPOCH, 0))
        member.suspect_leader()
        assert ticks_until_request(member) == expected


def test_a_suspicion_leaves_a_timer_alone_that_has_reached_the_shortest_timeout():
    suspicious, patient = follower(), follower()
    for _ in range(5):  # each election draws another timeout
        for member in suspicious, patient:
            member.receive(LEADER)
            member.wait(TIMEOUT)
        suspicious.suspect_leader()
        assert ticks_until_request(suspicious) == ticks_until_request(patient)
