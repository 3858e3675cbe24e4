"""How a member announces its starts and judges those of its peers, message by message."""

import pytest

from pyswarm.raft import HardState, RaftConfig, Replica, Rng, Role, Start, Starts
from pyswarm.raft.message import (
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    Started,
    StartReply,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from pyswarm.raft.starts import RENEW_TICKS
from support.lone_replica import (
    EPOCH,
    HEARTBEAT,
    STRANGER,
    TERM,
    THREE,
    TIMEOUT,
    LoneReplica,
    append,
    by,
    follower,
    group,
    leader,
    membership,
    only,
    to,
)

KNOWN = (Start(2, 4, 40), Start(3, 4, 40))
LEADER = by(2, Heartbeat, 0)


def restarted(members=THREE, known=KNOWN, **options):
    return follower("1", members, starts=Starts(own=1, known=known), **options)


def accept(member, *peers):
    for peer in peers:
        mark = only(Started, member.so_far("messages_after_sync"), peer)[-1].mark
        member.receive(by(peer, StartReply, mark, True, term=0))
    return member


def announcements(member, ticks, peer=3):
    """Return the number of each start that a follower announces, by its tick."""
    sent = [only(Started, member.wait(1, LEADER), peer) for _ in range(ticks)]
    return {tick: ones[0].number for tick, ones in enumerate(sent, 1) if ones}


VOTES = {
    "all peers have accepted": (KNOWN, [2, 3], 0, [VoteReply]),
    "another peer may still object": (KNOWN, [2], TIMEOUT - 1, []),
    "the other peer is silent": (KNOWN, [2], TIMEOUT, [VoteReply]),
    "the candidate has not accepted": (KNOWN, [3], TIMEOUT, [Started]),
    "the candidate does not count starts": ((), [], TIMEOUT, [VoteReply]),
}


@pytest.mark.parametrize(("known", "accepting", "ticks", "sent"), VOTES.values(), ids=VOTES)
def test_a_member_votes_only_once_its_start_is_accepted(known, accepting, ticks, sent):
    member = accept(restarted(known=known), *accepting)
    member.wait(ticks)
    assert [type(one) for one in member.receive(by(2, VoteRequest, 1, 1))] == sent


def test_an_unknown_candidate_gets_time_to_object():
    member, request = accept(restarted(), 2, 3), by(STRANGER, VoteRequest, 1, 1)
    assert [type(one) for one in member.receive(request)] == [Started]
    assert accept(member, STRANGER).receive(request) == [to(STRANGER, VoteReply, True)]


def test_a_disk_without_a_count_gets_one():
    member = follower(starts=Starts(known=KNOWN))
    assert member.readies[0].hard_state.starts.own == 1


def test_a_disk_without_a_count_votes_without_waiting():
    member = follower(starts=Starts(known=KNOWN))
    member.receive(by(2, Started, 5, 50, term=0))
    assert member.wait(1, by(2, VoteRequest, 1, 1)) == [to(2, VoteReply, True)]


def candidate_with_an_early_vote():
    """Return a candidate with the vote of member 3, which has not accepted its start."""
    member = accept(restarted(term=TERM - 1, check_quorum=False), 2)
    member.wait(TIMEOUT, by(2, Heartbeat, 0, term=TERM - 1))
    member.receive(by(2, TimeoutNow, term=TERM - 1), by(3, VoteReply, True))
    return member


def test_the_vote_of_a_peer_that_has_not_accepted_the_start_does_not_count():
    assert candidate_with_an_early_vote().role is Role.CANDIDATE


def test_a_peer_that_has_not_accepted_the_start_gets_announcements_instead_of_entries():
    member = candidate_with_an_early_vote()
    assert [one.to for one in member.receive(by(2, VoteReply, True))] == [2]
    assert [type(one) for one in member.receive(by(3, HeartbeatReply, 0))] == [Started]
    assert only(Started, member.wait(TIMEOUT), 3)


def test_a_candidate_goes_on_announcing_its_start():
    member = restarted()
    member.wait(2 * TIMEOUT)
    assert member.role is Role.PRE_CANDIDATE and only(Started, member.wait(4 * TIMEOUT))


def test_announcements_to_a_silent_peer_back_off_after_an_election_timeout(monkeypatch):
    monkeypatch.setattr("pyswarm.raft.starts.ASK_TICKS_MAX", 20)
    assert list(announcements(restarted(), 70)) == [3, 6, 9, 12, 18, 30, 50, 70]


@pytest.mark.parametrize(
    ("update", "peers"),
    [
        (by(3, Started, 5, 50, term=0), [3]),
        (by(2, Started, 5, 50, term=0), []),
        (append(1, 1, [membership(2, group("1234"))]), [3, 4]),
    ],
)
def test_a_peer_that_appears_is_asked_with_the_next_tick(update, peers):
    member = accept(restarted(), 2)
    member.receive(update)
    assert member.quiet_ticks() == (0 if peers else HEARTBEAT - 1)
    assert [one.to for one in member.wait(1)] == peers


def test_a_voter_renews_its_start_at_intervals_while_its_log_grows():
    member = accept(restarted(), 2, 3)
    assert announcements(member, RENEW_TICKS) == {RENEW_TICKS: 3}
    member.receive(append(1, 1, "5"))
    assert announcements(member, 2 * RENEW_TICKS) == {RENEW_TICKS: 4}


@pytest.mark.parametrize(("members", "accepting"), [(THREE, []), (group("23", "1"), [2, 3])])
def test_learners_and_members_that_nobody_has_accepted_do_not_renew(members, accepting):
    member = accept(restarted(members), *accepting)
    member.wait(RENEW_TICKS, LEADER)
    assert member.restart_counters.own == 2


def test_a_driver_that_skips_quiet_ticks_renews_on_time():
    member, now = accept(restarted(election_timeout_ticks=2 * RENEW_TICKS), 2, 3), 0
    while member.restart_counters.own == 2 and now < 2 * RENEW_TICKS:
        member.skip_ticks(quiet := member.quiet_ticks())
        member.wait(1)
        now += quiet + 1
    assert now == RENEW_TICKS


@pytest.mark.parametrize(
    ("number", "mark", "is_latest", "is_written"),
    [(5, 50, True, True), (4, 40, True, False), (4, 41, False, False), (3, 30, False, False)],
)
def test_a_peer_accepts_only_the_latest_start(number, mark, is_latest, is_written):
    member = restarted()
    answers = member.receive(by(2, Started, number, mark, term=0))
    assert answers == [to(2, StartReply, mark, is_latest, term=0)]
    assert member.readies[-1].must_sync == is_written


def test_the_starts_of_removed_members_are_forgotten():
    member = restarted(group("124"), commit=1)
    member.receive(by(2, Started, 5, 50, term=0))
    assert member.restart_counters.known == (Start(2, 5, 50),)


def test_a_joining_member_writes_nothing_before_it_has_a_term():
    member = Replica(
        RaftConfig(id=1), Rng(1), hard_state=HardState(epoch=EPOCH), counts_starts=True
    )
    member.step(by(2, Started, 5, 50, term=0))
    assert member.ready() is None


def test_a_stranger_can_neither_refuse_a_disk_nor_report_one():
    member = restarted()
    member.receive(by(STRANGER, StartReply, 1, False, term=0), by(STRANGER, Started, 0, 1, term=0))
    assert member.so_far("lost_disks") == []


def test_a_peers_outdated_disk_is_reported_once_and_holds_up_nothing():
    member = restarted()
    member.step(by(3, Started, 0, 1, term=0))
    sent = member.receive(append(1, 1, "5"), append(2, 5, "5"))
    assert sent == [to(2, AppendReply, 2), to(2, AppendReply, 3)]
    assert member.so_far("lost_disks") == [3]


@pytest.mark.parametrize(("reason", "told"), [("outdated", [2, 3]), ("forked", [])])
def test_a_leader_that_refuses_its_disk_withdraws(reason, told):
    member = leader()
    member.refuse_disk(reason)
    assert member.flush() == [to(id, Started, 0, 0, term=0) for id in told]
    assert member.role is Role.FOLLOWER


@pytest.mark.parametrize("reason", ["outdated", "forked"])
def test_the_refusal_of_a_disk_outlasts_a_restart(reason):
    member = leader()
    member.refuse_disk(reason)
    member.flush()
    again = LoneReplica(member.config, Rng(2), hard_state=member.readies[-1].hard_state)
    assert again.has_outdated_disk
    assert again.disk_refusal == reason


@pytest.mark.parametrize("reason", ["outdated", "forked"])
def test_a_member_that_has_refused_its_disk_ignores_the_next_leader(reason):
    member = leader()
    member.refuse_disk(reason)
    member.flush()
    assert member.receive(append(2, 5, "6", 3, term=6), by(2, Heartbeat, 0, 1, term=6)) == []
    assert member.so_far("entries")[-1].index == 2
    assert member.so_far("committed")[-1].index == 2
