"""Known mistakes of Raft implementations, each as one small change of the product."""

from __future__ import annotations

from typing import Any

import attrs

from campaigns.planted.raft_groups import Group, handovers, scenario
from campaigns.planted.swarms import search
from campaigns.planted.table import Patch, planted
from pyswarm.raft import (
    RemoveMember,
    Replica,
    Role,
    dispatch,
    leadership,
    reads,
    replication,
    starts,
)
from pyswarm.raft.log import RaftLog
from pyswarm.raft.message import AppendEntries, Started, VoteReply, VoteRequest
from pyswarm.raft.state import State
from pyswarm.raft.storedlog import StoredLog

LACKS_AN_ENTRY = "leader .* lacks entry"
NOT_LINEARIZABLE = "the clients' history is not linearizable"


@scenario
def three_leaders_follow_each_other(group: Group) -> None:
    first = group.elect()
    group.cut_off(first)
    group.write(first, 20)
    committed = first.replica.commit_index
    group.isolates_new_leaders = True
    second = group.elect()
    group.isolates_new_leaders = False
    group.cut_off(second)
    group.wait_for(lambda: first.replica.commit_index > committed)
    group.cut_off(first)
    group.elect()


@planted(three_leaders_follow_each_other, finds=LACKS_AN_ENTRY)
def commits_entries_of_older_terms(patch: Patch) -> None:
    """A leader counts copies of an earlier term's entry, and calls it committed (figure 3.7)."""
    advance = leadership.advance_commit

    def careless(s: State) -> None:
        noop, s.noop_index = s.noop_index, 0
        try:
            advance(s)
        finally:
            s.noop_index = noop

    patch.setattr(leadership, "advance_commit", careless)
    patch.setattr(replication, "advance_commit", careless)


@planted(search("mixed"), finds="promises are on disk")
def forgets_its_vote(patch: Patch) -> None:
    """The disk keeps the term, but not for whom the member voted."""
    write = StoredLog.write

    def careless(self: StoredLog, snapshot: Any, hard_state: Any, entries: Any) -> None:
        if hard_state is not None:
            hard_state = attrs.evolve(hard_state, vote=None)
        write(self, snapshot, hard_state, entries)

    patch.setattr(StoredLog, "write", careless)


@scenario
def all_crash_before_the_followers_sync(group: Group) -> None:
    leader = group.elect()
    for host in group.others(leader):
        host.disk.is_full = True
    group.write(leader)
    group.wait(100)
    for host in group.hosts.values():
        group.crash(host)
    group.free_disk_space()
    for host in group.others(leader):
        group.start(host)
    group.elect()


@planted(all_crash_before_the_followers_sync, finds=LACKS_AN_ENTRY)
def acknowledges_before_the_sync(patch: Patch) -> None:
    """Votes and acknowledgements leave at once, though a crash may still undo them."""
    send_after_sync = State.send_after_sync

    def careless(self: State, message: Any) -> None:
        if isinstance(message, Started):
            send_after_sync(self, message)
        else:
            self.send(message)

    patch.setattr(State, "send_after_sync", careless)


@scenario
def a_member_that_is_behind_campaigns(group: Group) -> None:
    leader = group.elect()
    behind, current = group.others(leader)
    group.cut_off(behind)
    group.write(leader)
    group.wait(100)
    group.cut_off(leader)
    group.holds = lambda message: type(message) is VoteRequest and message.from_ == current.id
    group.wait(3000)


@planted(a_member_that_is_behind_campaigns, finds=LACKS_AN_ENTRY)
def elects_a_member_that_lacks_entries(patch: Patch) -> None:
    """A vote does not depend on the candidate's log (3.6.1)."""
    patch.setattr(RaftLog, "is_up_to_date", lambda *_: True)


@scenario
def two_candidates_ask_one_voter(group: Group) -> None:
    voter = group.hosts[3]
    group.network.partition(["1"], ["2"])
    group.holds = lambda message: (
        type(message) is VoteRequest and (message.from_ == voter.id or not message.pre)
    )
    group.wait_for(lambda: all(host.role is Role.CANDIDATE for host in group.others(voter)))
    group.release()


@planted(two_candidates_ask_one_voter, finds="members .* both lead")
def grants_every_vote(patch: Patch) -> None:
    """A voter grants its vote to each candidate of a term, not to the first one only."""
    send = State.send_after_sync

    def careless(self: State, message: Any) -> None:
        send(self, message)
        if isinstance(message, VoteReply) and not message.pre:
            self.vote = None

    patch.setattr(State, "send_after_sync", careless)


@scenario
def a_leader_is_isolated_among_clients(group: Group) -> None:
    leader = group.elect()
    leader.tick_ms = 5000  # it does not notice in time that it has lost its followers
    group.wait(100)
    group.cut_off(leader)
    group.elect()
    for client in range(20):
        group.next_turn(client)
    group.wait(500)


@planted(a_leader_is_isolated_among_clients, finds=NOT_LINEARIZABLE)
def answers_reads_without_proof(patch: Patch) -> None:
    """A leader answers reads without asking whether another one leads by now (6.4)."""

    def register(s: State, read: Any) -> None:
        read.index = s.log.commit_index
        reads.resolve(s, read)

    patch.setattr(reads, "register", register)


@planted(handovers, finds=NOT_LINEARIZABLE)
def keeps_its_lease_in_a_handover(patch: Patch) -> None:
    """A leader answers reads by its lease after it has asked another member to lead (6.4.1)."""

    def holds_lease(s: State) -> bool:
        fresh = s.confirmed_tick >= 0 and s.now - s.confirmed_tick < s.config.lease_ticks
        return s.config.lease_reads and fresh

    patch.setattr(reads, "holds_lease", holds_lease)


@scenario
def a_follower_needs_a_snapshot(group: Group) -> None:
    leader = group.elect()
    group.cut_off(group.others(leader)[0])
    group.write(leader, 2 * group.faults.compact_entries)
    group.wait(500)


@planted(a_follower_needs_a_snapshot, finds="member .* does not agree")
def drops_the_last_entry_of_a_snapshot(patch: Patch) -> None:
    """A snapshot claims an index whose entry it does not contain."""
    snapshot_at = Replica.snapshot_at

    def careless(self: Replica, index: int, chunks: Any) -> Any:
        whole = b"".join(chunks).rpartition(b"\n")[0]
        return snapshot_at(self, index, (whole,) if whole else ())

    patch.setattr(Replica, "snapshot_at", careless)


@scenario
def an_append_arrives_again(group: Group) -> None:
    leader = group.elect()
    group.holds = lambda message: message.from_ == leader.id
    group.write(leader, 2)
    appends = [message for message in group.held if type(message) is AppendEntries]
    for message in appends:
        group.hand_over(message)
    group.wait(100)
    for message in appends[:2]:
        group.hand_over(message)
    group.elect()


@planted(an_append_arrives_again, finds=LACKS_AN_ENTRY)
def cuts_the_log_for_a_repeated_message(patch: Patch) -> None:
    """An append that arrives a second time removes the entries that came after it."""

    def careless(self: RaftLog, prev_index: int, entries: Any) -> Any:
        keep = max(prev_index, self.commit_index)
        if keep < self.last_index:
            self.truncate_after(keep)
        return [entry for entry in entries if entry.index > keep]

    patch.setattr(RaftLog, "missing_suffix", careless)


@planted(handovers, finds="member .* applies .* after")
def applies_an_entry_twice(patch: Patch) -> None:
    """After a batch of committed entries, the next one begins with the last of them again."""
    take = RaftLog.take_committed

    def careless(self: RaftLog) -> Any:
        taken = take(self)
        if len(taken) > 2:
            self.applied_index -= 1
        return taken

    patch.setattr(RaftLog, "take_committed", careless)


@scenario
def an_absent_member_is_removed(group: Group) -> None:
    leader = group.elect()
    absent = group.others(leader)[0]
    group.cut_off(absent)
    group.change(leader, RemoveMember(absent.id))


@planted(an_absent_member_is_removed, finds="member .* does not know that it was removed")
def listens_to_a_removed_member(patch: Patch) -> None:
    """Members do not tell a removed one that it was removed, and go on answering it."""
    patch.setattr(dispatch, "is_from_removed", lambda *_: False)
    patch.setattr(leadership, "notify_removed", lambda *_: None)


@scenario
def a_group_with_an_older_disk_shrinks(group: Group) -> None:
    """The operator removes a member that has refused its disk before any healthy one."""
    leader = group.elect()
    restored, healthy = group.others(leader)
    copy = restored.disk.stored.copy()
    group.restart(restored)
    group.crash(restored)
    group.copies.put_back(restored, copy, group.now)
    group.start(restored)
    group.wait(1000)
    if restored.replica is None:
        group.change(leader, RemoveMember(restored.id))
    group.change(leader, RemoveMember(healthy.id))
    group.restart(leader)


@planted(a_group_with_an_older_disk_shrinks, finds="0 leaders")
def goes_on_with_an_older_disk(patch: Patch) -> None:
    """A member whose disk was put back to an older copy is not told what it has forgotten."""
    patch.setattr(starts, "refuse_disk", lambda *_: None)
