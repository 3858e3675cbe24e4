"""The leader: its first entry, the quorum check, commits, leadership transfer, stepping down.

A new leader has all committed entries, but does not know which of its entries are committed: it may
commit an entry by counting replicas only if the entry is from its own term (Ongaro's Raft
dissertation, 3.6.2 and figure 3.7). So it appends a no-op at once. Until that is committed, it
starts no membership change and answers no read.
"""

from __future__ import annotations

from pyswarm.errors import FailedPrecondition, NotFound, Unavailable
from pyswarm.raft.configuration import Configuration
from pyswarm.raft.entry import Entry, EntryKind, MemberID
from pyswarm.raft.message import Heartbeat, Removed, TimeoutNow
from pyswarm.raft.progress import REPEAT_BYTES_MAX, Progress
from pyswarm.raft.reads import register_waiting_reads, start_round
from pyswarm.raft.role import LEADER, Role
from pyswarm.raft.state import State

TRANSFER_TIMEOUTS = 20
"""After this many election timeouts of silence, a transfer to a follower is given up."""


def become_leader(s: State) -> None:
    """Begin to lead, and append the no-op of this term."""
    assert s.vote == s.id
    s.change_role(Role.LEADER)
    s.set_leader(s.id)
    s.round = s.confirmed_round = 0
    s.confirmed_tick = -1
    s.is_lease_void = False
    s.heartbeat_elapsed = 0
    last = s.log.last_index
    s.acked = 0
    s.progress = {id: Progress(id, last + 1, s.now) for id in s.configuration.ids if id != s.id}
    s.noop_index = last + 1
    append(s, EntryKind.NOOP, b"")


def append(s: State, kind: EntryKind, data: bytes) -> int:
    """Append an entry to the leader's log, and return its index. Followers get it with the next
    Ready."""
    assert s.role is LEADER
    index = s.log.last_index + 1
    s.log.extend([Entry(index, s.term, kind, data)])
    return index


def is_active(s: State, progress: Progress) -> bool:
    """Return True if the follower has answered within an election timeout."""
    return s.now - progress.heard_tick <= s.config.election_timeout_ticks


def active_members(s: State) -> list[MemberID]:
    """Return the members that have answered within an election timeout, including the leader
    itself."""
    return [s.id] + [id for id, progress in s.progress.items() if is_active(s, progress)]


# -- time


def tick_leader(s: State) -> None:
    """Count a tick; every ``heartbeat_ticks``, check the quorum and send heartbeats."""
    s.heartbeat_elapsed += 1
    if s.heartbeat_elapsed < s.config.heartbeat_ticks:
        return
    s.heartbeat_elapsed = 0
    if s.config.check_quorum and not s.configuration.has_quorum(active_members(s)):
        s.become_follower(s.term, None)  # another member may lead by now (6.2)
        return
    for progress in s.progress.values():
        if not is_active(s, progress):
            on_silence(s, progress)
    tick_transfer(s)
    start_round(s)


def on_silence(s: State, p: Progress) -> None:
    """Handle a silent follower. Large data for it may still be on its way, and is not repeated
    before the follower answers."""
    size = p.sender.unanswered_bytes if p.sender else s.log.size_between(p.match, p.next - 1)
    is_large = size > REPEAT_BYTES_MAX or bool(p.inflight and p.match < s.log.base_index)
    is_recent = s.now - p.heard_tick < TRANSFER_TIMEOUTS * s.config.election_timeout_ticks
    p.mark_unreachable(s.log.last_index, s.now, keep_transfer=is_large and is_recent)
    if is_large and not is_recent:
        p.paused = True


# -- commitment


def advance_commit(s: State) -> None:
    """Commit up to the last entry that a majority of the voters has on disk, if that entry is from
    this term (3.6.2).

    The leader counts itself only for entries on its own disk, and not at all if it is not a voter
    (it manages its own removal, 4.2.2).
    """
    log, matches = s.log, []
    for id in log.configuration.voters:
        matches.append(log.stable_index if id == s.id else s.progress[id].match)
    matches.sort()
    index = matches[-log.configuration.quorum]
    if index > log.commit_index and index >= s.noop_index:
        first = log.commit_index < s.noop_index
        before = log.committed_configuration
        log.commit_to(index)
        if first:
            register_waiting_reads(s)
        if log.committed_configuration is not before or first:
            after_membership_commit(s, before)


def after_membership_commit(s: State, before: Configuration) -> None:
    """After a configuration is committed in place of ``before``, tell the members that it removes,
    and step down if this leader has no vote in it."""
    for id in before.ids:
        if s.log.committed_configuration.was_removed(id) and id != s.id:
            notify_removed(s, id)
    if s.log.committed_configuration is s.log.configuration and not s.is_voter:
        resign_after_removal(s)


def resign_after_removal(s: State) -> None:
    """Tell the other members that this leader's removal or demotion is committed, then step
    down."""
    for id, progress in s.progress.items():
        commit = min(progress.match, s.log.commit_index)
        s.send(Heartbeat(id, s.id, s.term, s.epoch, commit))
    transferee = best_transferee(s)
    if transferee is not None and s.progress[transferee].match == s.log.last_index:
        s.send(TimeoutNow(transferee, s.id, s.term, s.epoch))
    if s.configuration.was_removed(s.id):
        s.note_removal()
    s.become_follower(s.term, None)


def notify_removed(s: State, id: MemberID) -> None:
    """Notify a member that its removal is committed."""
    next_member_id = s.log.committed_configuration.next_member_id
    s.send(Removed(id, s.id, s.term, s.epoch, next_member_id))


# -- leadership transfer (3.10)


def best_transferee(s: State) -> MemberID | None:
    """Return the voter that could take over soonest: the reachable voter with the longest log."""
    voters = [
        progress
        for id, progress in s.progress.items()
        if id in s.configuration.voters and progress.known and is_active(s, progress)
    ]
    return max(voters, key=lambda p: (p.match, -p.id)).id if voters else None


def not_leader_error(s: State) -> Unavailable:
    """Return the error of a member that is not the leader; it names the leader if it is known."""
    details = {"leader": s.leader}
    if s.leader is None:
        text = "raft: this member is not the leader, and knows of no leader"
        return Unavailable(text, hint="retry after the election", details=details)
    return Unavailable(
        f"raft: this member is not the leader: member {s.leader} is", details=details
    )


def transfer_leadership(s: State, to: MemberID | None) -> None:
    """Begin a leadership transfer; see ``Replica.transfer_leadership``."""
    if s.role is not LEADER:
        raise not_leader_error(s)
    to = best_transferee(s) if to is None else to
    if to is None:
        raise FailedPrecondition("raft: no other voting member is reachable")
    if to == s.id or to == s.transferee:
        return
    if to not in s.configuration:
        raise NotFound(f"raft: member {to} unknown", details={"member": to})
    if to not in s.configuration.voters:
        raise FailedPrecondition(f"raft: member {to} does not vote and cannot lead")
    s.transferee, s.transfer_started = to, s.now
    s.progress[to].paused = False
    push_transfer(s)


def push_transfer(s: State) -> None:
    """Tell the transferee to campaign, if it has the whole log."""
    if s.transferee is None:
        return
    if s.progress[s.transferee].match == s.log.last_index:
        s.is_lease_void = True
        s.send(TimeoutNow(s.transferee, s.id, s.term, s.epoch))


def tick_transfer(s: State) -> None:
    """Repeat the request to the transferee; cancel the transfer after an election timeout."""
    if s.transferee is None:
        return
    if s.now - s.transfer_started >= s.config.election_timeout_ticks:
        s.transferee = None
    else:
        push_transfer(s)
