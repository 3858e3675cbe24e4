"""Which membership changes a leader accepts, given who answers, and how it removes itself."""

import pytest

from pyswarm.errors import FailedPrecondition, Unavailable
from pyswarm.raft import AddMember, DemoteMember, PromoteMember, RemoveMember, Replica, UpdateMember
from pyswarm.raft.message import AppendEntries, AppendReply, Heartbeat, HeartbeatReply, TimeoutNow
from support.lone_replica import HEARTBEAT, STRANGER, THREE, TIMEOUT, by, group, leader, only


def with_only(reachable, members):
    """Return a leader that has heard only from ``reachable`` for an election timeout."""
    member = leader("1", members, check_quorum=False)
    member.wait(TIMEOUT + HEARTBEAT, *(by(id, HeartbeatReply, 0) for id in reachable))
    return member


CHANGES = {
    "removing the silent voter": (THREE, [2], RemoveMember(3), None),
    "removing a needed voter": (THREE, [2], RemoveMember(2), "cannot be removed"),
    "demoting a needed voter": (THREE, [2], DemoteMember(2), "cannot be demoted"),
    "a forced removal": (THREE, [2], RemoveMember(2, force=True), None),
    "removing a learner": (group("123", "4"), [], RemoveMember(4), None),
    "removing the last voter": (group("1", "2"), [2], RemoveMember(1), "last voting member"),
    "adding a learner": (THREE, [2], AddMember(), None),
    "adding a voter": (THREE, [2, 3], AddMember(voter=True), None),
    "learners are no majority": (group("123", "4"), [2, 4], AddMember(voter=True), "quorum"),
    "adding the second voter": (group("1"), [], AddMember(voter=True), None),
    "promoting a silent learner": (group("1", "2"), [], PromoteMember(2), "caught up"),
    "promoting a silent voter again": (THREE, [2], PromoteMember(3), None),
}


@pytest.mark.parametrize(("members", "reachable", "change", "error"), CHANGES.values(), ids=CHANGES)
def test_a_change_must_leave_a_reachable_majority(members, reachable, change, error):
    member = with_only(reachable, members)
    if error is None:
        assert member.propose_membership(change) == 3
    else:
        with pytest.raises(FailedPrecondition, match=error):
            member.propose_membership(change)
        assert member.configuration == members


def test_no_change_begins_during_a_leadership_transfer():
    member = leader()
    member.transfer_leadership(2)
    with pytest.raises(Unavailable, match="transferred"):
        member.propose_membership(RemoveMember(2))


def test_a_leader_whose_only_peer_is_removed_commits_alone():
    member = leader("1", group("12"))
    index = member.propose_membership(RemoveMember(2))
    member.flush()
    assert member.commit_index == index


@pytest.mark.parametrize(
    ("ticks", "index", "caught_up"), [(0, 2, ()), (TIMEOUT, 3, (2,)), (TIMEOUT + 1, 3, ())]
)
def test_a_learner_has_caught_up_if_it_gets_the_log_within_a_timeout(ticks, index, caught_up):
    member = leader("111", group("1", "2"), acks=[])
    member.wait(ticks)
    member.receive(by(2, AppendReply, index))
    assert member.caught_up() == caught_up
    member.step_down()
    assert member.caught_up() == ()


# Member 2 has all committed entries, and member 3 has none.
PROBES = {
    "the remaining voter answers": (RemoveMember(3), [2], 0, True),
    "nobody has answered yet": (RemoveMember(3), [], TIMEOUT - 1, False),
    "nobody answers in time": (RemoveMember(3), [], TIMEOUT, FailedPrecondition),
    "only the leaving voter answers": (DemoteMember(2), [2], 0, False),
    "the remaining voter lacks entries": (RemoveMember(2), [2, 3], 0, False),
    "a recent answer": (RemoveMember(3), [2], 2 * TIMEOUT - 1, True),
    "an old answer": (RemoveMember(3), [2], 2 * TIMEOUT, FailedPrecondition),
    "a forced removal": (RemoveMember(2, force=True), [], 0, True),
    "a new member cannot answer": (AddMember(voter=True), [], 0, True),
    "the voters stay the same": (UpdateMember(2, b"moved"), [], 0, True),
}


@pytest.mark.parametrize(("change", "answering", "age", "result"), PROBES.values(), ids=PROBES)
def test_a_probe_confirms_a_change_if_the_new_majority_works(change, answering, age, result):
    member = leader(acks=[2], check_quorum=False)
    probe = member.probe_members()
    rounds = {heartbeat.to: heartbeat.round for heartbeat in member.flush()}
    member.receive(*(by(id, HeartbeatReply, rounds[id]) for id in answering))
    member.wait(age)
    assert [id for id in (1, 2, 3, STRANGER) if member.has_answered(id, probe)] == [1, *answering]
    if result is FailedPrecondition:
        with pytest.raises(result):
            member.is_confirmed(change, probe)
    else:
        assert member.is_confirmed(change, probe) is result


def test_a_probe_is_valid_only_in_its_leaders_term():
    member = leader()
    probe = member.probe_members()
    member.step_down()
    with pytest.raises(Unavailable):
        member.probe_members()
    with pytest.raises(Unavailable):
        member.is_confirmed(RemoveMember(3), probe)
    member.win_election()
    with pytest.raises(Unavailable):
        member.is_confirmed(RemoveMember(3), probe)
    assert not member.has_answered(1, probe)


@pytest.mark.parametrize("hurry", [Replica.probe_members, lambda member: member.expedite(2)])
def test_a_batched_learner_gets_its_entries_at_once_when_they_are_awaited(hurry):
    member = leader("1", group("1", "2"), batch_learners=True)
    assert member.write() == []
    hurry(member)
    assert only(AppendEntries, member.flush(), 2)


def test_a_former_leader_expedites_nothing():
    member = leader("1", group("1", "2"), batch_learners=True)
    member.write()
    member.step_down()
    member.expedite(2)
    assert member.flush() == []


@pytest.mark.parametrize(("acknowledged", "successors"), [(5, [2]), (4, [])])
def test_a_removed_leader_reports_the_commit_and_names_a_complete_successor(
    acknowledged, successors
):
    member = leader("1", group("1234"))
    member.propose_membership(RemoveMember(1))
    member.write(2)
    sent = member.receive(by(2, AppendReply, acknowledged), by(3, AppendReply, 3))
    assert {one.to: one.commit for one in only(Heartbeat, sent)} == {2: 3, 3: 3, 4: 2}
    assert [one.to for one in only(TimeoutNow, sent)] == successors and member.removed
