"""What a leader commits and sends, answer by answer."""

import pytest

from pyswarm.errors import FailedPrecondition, ResourceExhausted
from pyswarm.raft import Role
from pyswarm.raft.config import ENTRY_BYTES_MAX
from pyswarm.raft.message import (
    AppendEntries,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    LeaderSynced,
    ReadReply,
    ReadRequest,
    SnapshotReply,
    TimeoutNow,
)
from support.lone_replica import (
    FIVE,
    HEARTBEAT,
    STRANGER,
    TERM,
    TIMEOUT,
    by,
    follower,
    group,
    leader,
    only,
    to,
)


def ack(index, peer=2):
    return by(peer, AppendReply, index)


def reject(index, hint_index=0, hint_term=1):
    return by(2, AppendReply, index, True, hint_index, hint_term)


def alive(peer=2):
    return by(peer, HeartbeatReply, 0)


def appends(messages):
    """Return the ``prev_index`` and the number of entries of each append to member 2."""
    return [(one.prev_index, len(one.entries)) for one in only(AppendEntries, messages, 2)]


@pytest.mark.parametrize(
    "message",
    [
        ack(3),
        by(2, HeartbeatReply, 9),
        ack(2, STRANGER),
        alive(STRANGER),
        by(STRANGER, SnapshotReply, 2, 1),
        by(2, SnapshotReply, 2, 1),
    ],
)
def test_an_answer_to_something_that_was_never_sent_has_no_effect(message):
    member = leader(acks=[])
    assert member.receive(message) == []
    assert member.commit_index == member.match_index(message.from_) == 0


# The log is 1 1 1 1 5, and the first probe has asked about index 4.
PROBES = {
    "a hint is followed": ([reject(4, 2)], [(2, 3)]),
    "a probe always goes back": ([reject(4, 4)], [(3, 2)]),
    "a repeated rejection": ([reject(4, 2), reject(4, 2)], []),
    "acknowledged entries are not probed": ([ack(2), reject(4, 0)], [(2, 3)]),
    "a rejection of an acknowledged entry": ([ack(2), reject(4, 2), reject(2, 0)], []),
    "an old acknowledgement": ([ack(3)], []),
    "a match ends the probing": ([ack(4)], [(4, 1)]),
}


@pytest.mark.parametrize(("answers", "sent"), PROBES.values(), ids=PROBES)
def test_a_leader_searches_for_the_last_common_entry(answers, sent):
    member = leader("1111", acks=[])
    member.receive(*answers[:-1])
    assert appends(member.receive(answers[-1])) == sent


# The follower has index 2. The entries 3 and 4 fill the window, and 5 to 7 wait.
WINDOWS = {
    "an answer frees one place": ([ack(3)], [(4, 1)]),
    "an answer covers earlier ones": ([ack(4)], [(4, 1), (5, 1)]),
    "a repeated answer frees nothing": ([ack(3), ack(3)], []),
    "the follower has the next entry": ([ack(5)], [(5, 1), (6, 1)]),
    "an old rejection": ([reject(2, 1)], []),
    "a lost append": ([reject(3, 2, TERM)], [(2, 1)]),
    "a loss empties the window": ([reject(3, 2, TERM), ack(3)], [(3, 1), (4, 1)]),
    "a stalled follower is asked without entries": ([alive(), alive()], [(4, 0)]),
}


@pytest.mark.parametrize(("answers", "sent"), WINDOWS.values(), ids=WINDOWS)
def test_a_leader_keeps_to_its_window_of_unanswered_appends(answers, sent):
    member = leader(max_inflight_appends=2, max_append_bytes=1)
    assert appends(member.write(5)) == [(2, 1), (3, 1)]
    member.receive(*answers[:-1])
    assert appends(member.receive(answers[-1])) == sent


def test_a_silent_follower_does_not_restart_the_search_from_the_first_entry():
    member = leader("1111", acks=[3])
    member.report_unreachable(2)
    member.report_unreachable(STRANGER)
    assert appends(member.wait(2 * TIMEOUT, alive(3))) == []
    assert [member.progress(id).heard_ticks_ago for id in (2, 3)] == [None, 0]
    assert appends(member.receive(alive())) == [(4, 1)]


def test_a_follower_is_told_of_commits_only_as_far_as_it_has_acknowledged():
    member = leader()
    member.write(2)
    member.receive(ack(4, 3))
    assert member.receive(ack(3)) == [to(2, Heartbeat, 3)]
    member.wait(HEARTBEAT)
    assert member.receive(ack(4)) == [to(2, Heartbeat, 4)]


def test_a_follower_that_is_ahead_of_the_majority_is_told_only_what_is_committed():
    member = leader("1", FIVE)
    member.write(2)
    assert member.receive(ack(4), ack(3, 3)) == [to(id, Heartbeat, 3) for id in (2, 3)]


def test_a_late_answer_of_a_slow_follower_does_not_hold_up_a_commit():
    member = leader(acks=[2])
    member.propose(b"x")
    ready = member.ready()
    assert not member.awaits_disk
    member.step(ack(3))
    member.step(ack(2, 3))
    assert member.awaits_disk and member.commit_index == 2
    member.advance(ready)
    assert member.commit_index == 3 and member.match_index(2) == 3


def test_a_follower_waits_for_its_disk():
    assert follower().awaits_disk


def test_a_sole_voter_waits_for_its_disk():
    assert leader("1", group("1")).awaits_disk


def test_an_early_commit_waits_for_the_leaders_disk():
    member = leader()
    member.propose(b"x")
    member.allow_early_commit(2)
    assert member.awaits_disk
    member.flush()
    assert not member.awaits_disk


def holding_commit_notices():
    """Return a leader with two new entries, which tells only member 3 of commits at once."""
    member = leader()
    member.holds_commit_notices = True
    member.always_notify(3)
    member.write(2)
    return member


def test_held_commit_notices_do_not_delay_the_leader():
    member = holding_commit_notices()
    assert member.receive(ack(3), ack(4)) == []
    assert member.applied_index == 4


def test_held_commit_notices_do_not_delay_the_exempt_follower():
    member = holding_commit_notices()
    member.receive(ack(3), ack(4))
    assert member.receive(ack(4, 3)) == [to(3, Heartbeat, 4)]


def test_a_leader_that_steps_down_drops_its_held_commit_notices():
    member = holding_commit_notices()
    member.receive(ack(3), ack(4), ack(4, 3))
    assert member.has_commit_notice
    member.step_down()
    assert not member.has_commit_notice


def test_a_leader_is_ready_from_its_no_op_until_it_steps_down():
    member = leader(acks=[])
    assert not member.is_leader_ready
    member.receive(ack(2))
    assert member.is_leader_ready
    member.step_down()
    assert not member.is_leader_ready and member.status().followers == ()


@pytest.mark.parametrize("check_quorum", [True, False])
def test_a_leader_without_answers_steps_down_only_with_check_quorum(check_quorum):
    member = leader(check_quorum=check_quorum)
    member.wait(TIMEOUT + HEARTBEAT)
    assert (member.role is Role.FOLLOWER) == check_quorum


def test_proposals_may_fill_their_limits_exactly():
    member = leader(max_uncommitted_bytes=ENTRY_BYTES_MAX + 1)
    member.propose(bytes(ENTRY_BYTES_MAX))
    member.propose(b"x")
    with pytest.raises(ResourceExhausted):
        member.propose(b"x")


# -- early commits


def test_an_entry_is_announced_only_once_the_leaders_disk_has_it():
    member, writes = leader(), []
    for _ in range(2):
        member.propose(b"x")
        writes.append(member.ready())
    member.allow_early_commit(2)
    member.advance(writes[0])
    assert member.ready() is None
    member.advance(writes[1])
    assert member.flush() == [to(2, LeaderSynced, 4)]


@pytest.mark.parametrize(
    ("peer", "options"),
    [
        (STRANGER, {}),
        (2, {"acks": [3]}),
        (2, {"max_inflight_appends": 1}),
        (2, {"members": FIVE}),
        (2, {"members": group("134", "2")}),
    ],
)
def test_an_entry_is_announced_only_to_a_follower_that_gets_it_and_makes_a_majority(peer, options):
    member = leader(**options)
    member.write()
    member.propose(b"x")
    member.allow_early_commit(peer)
    assert only(LeaderSynced, member.flush()) == [] and member.announced_index == 0


def test_the_read_index_covers_the_highest_announcement():
    member = leader()
    for peer in (2, 3, 2):
        member.propose(b"x")
        member.allow_early_commit(peer)
    member.flush()
    assert member.receive(by(3, ReadRequest, 1)) == [to(3, ReadReply, 1, 5)]


# -- snapshots


def sending_snapshot(**settings):
    """Return a leader that has sent member 2 the chunks 0 to 2 of nine, for index 3."""
    member = leader("11", acks=[3], max_inflight_chunks=3, **settings)
    member.compact(member.snapshot_at(3, [b"s"] * 9), 0)
    member.write()
    assert chunks(member.receive(reject(2, 1))) == [0, 1, 2]
    return member


def chunks(messages):
    return [one.chunk for one in only(InstallSnapshot, messages, 2)]


def wants(number, index=3):
    return by(2, SnapshotReply, index, number)


TRANSFERS = {
    "each answer frees one place": ([wants(1), wants(2)], [3, 4]),
    "answers out of order": ([wants(2), wants(1)], [3, 4]),
    "a follower that has more": ([wants(5)], [5, 6, 7]),
    "a follower that starts over": ([wants(1), wants(0)], [3, 0, 1, 2]),
    "the first chunk is late": ([wants(0)], []),
    "a chunk that does not exist": ([wants(10), wants(1)], [3]),
    "an answer about another snapshot": ([wants(1, index=2)], []),
    "an old acknowledgement": ([ack(2), wants(1)], [3]),
}


@pytest.mark.parametrize(("answers", "sent"), TRANSFERS.values(), ids=TRANSFERS)
def test_a_leader_keeps_to_its_window_of_unanswered_chunks(answers, sent):
    member = sending_snapshot()
    assert chunks(member.receive(*answers)) == sent and member.progress(2).inflight == 3
    assert appends(member.receive(ack(3))) == [(3, 1)]


@pytest.mark.parametrize("first", [0, 2])
def test_a_stalled_snapshot_resumes_after_a_timeout_and_speeds_up_gradually(first):
    member = sending_snapshot()
    member.receive(wants(1))
    member.wait(5, alive())
    member.receive(wants(first))
    for _ in range(2):
        assert chunks(member.wait(TIMEOUT - 1, alive(), wants(first))) == []
        assert chunks(member.wait(1, alive())) == [first]
    assert chunks(member.receive(wants(first + 1))) == [first + 1, first + 2]


def test_a_hint_before_the_compacted_log_starts_the_snapshot_without_further_probes():
    member = leader("11111", acks=[3], compacted=3)
    assert chunks(member.receive(reject(5, 1))) == [0]


def test_a_follower_that_falls_behind_a_compaction_gets_the_snapshot_once():
    member = leader(max_inflight_appends=1)
    member.write(3)
    member.receive(ack(5, 3))
    member.compact(member.snapshot_at(5, [b"s"]), 0)
    assert chunks(member.receive(ack(3))) == [0]


@pytest.mark.parametrize(("held_max", "first_index"), [(9, 3), (1, 4)])
def test_entries_are_kept_for_the_oldest_snapshot_in_transit(held_max, first_index, monkeypatch):
    monkeypatch.setattr("pyswarm.raft.replica.HELD_ENTRIES_MAX", held_max)
    member = leader("1", group("1", "234"), acks=[])
    for index in (2, 3, 4):
        assert member.compact(member.snapshot_at(index, [b"s"]), 0)
        [sent] = member.receive(alive(peer=index))
        assert sent.index == index
        member.write()
    assert member.status().first_index == first_index


# -- leadership transfer


def test_leadership_goes_only_to_a_voter_that_has_answered_recently():
    member = leader("1", group("123", "4"), acks=[4], check_quorum=False)
    with pytest.raises(FailedPrecondition):
        member.transfer_leadership()
    member.receive(ack(2))
    member.wait(TIMEOUT + 1, alive(3), alive(4))
    member.transfer_leadership()
    assert member.transferee == 3


def test_a_transfer_probes_its_target_at_once():
    member = leader(acks=[3])
    member.transfer_leadership(2)
    assert appends(member.flush()) == [(1, 1)]


def test_a_transfer_is_not_prolonged_by_asking_again():
    member = leader(acks=[3])
    member.transfer_leadership(2)
    member.wait(TIMEOUT - 1, alive(3))
    member.transfer_leadership(2)
    member.wait(1)
    assert member.transferee is None


def test_the_target_of_a_transfer_is_told_once_as_soon_as_it_has_the_log():
    member = leader("1", group("1234567"))
    member.write()
    member.transfer_leadership(2)
    assert member.flush() == []
    assert member.receive(ack(3)) == [to(2, TimeoutNow)]
    assert member.receive(ack(3), ack(3, 3)) == []
