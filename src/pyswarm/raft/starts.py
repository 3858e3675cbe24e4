"""Detects members that start from an older copy of their disk.

Votes and acknowledgements are promises. A disk that was restored from an older copy has lost some
of them: its member might vote twice in a term, or drop an entry that was committed with its
acknowledgement. The member itself cannot detect that. Its peers can, because they remember *how
often* it has started:

- Each start from a disk has a number, one above the previous number, and a random nonce, its
  *mark*. The number is on disk before the member tells any peer.
- The member notifies all peers (:class:`~pyswarm.raft.message.Started`) until they have answered.
  They answer once they have stored the number on *their* disks, so they remember it after their own
  restarts.
- A peer that knows a later start, or another start with the same number, answers that this start is
  not the latest. The member checks the mark in the answer, so answers to an earlier start, or to a
  delayed message, have no effect.
- Until all peers have answered, or the shortest election timeout is over, the member neither votes
  nor campaigns: that gives the peers time to answer that this is not the latest start.

A leader also knows which entries the member acknowledged in this term. The commit index in its
heartbeats is never above these entries, so a log that ends before this index has lost entries,
however old the copy is.

A member with its latest disk is never refused. Its number is above every number that it announced
before, and its log has all entries that it acknowledged to the leader of this term, since no other
leader has truncated it meanwhile.
"""

from __future__ import annotations

import attrs

from pyswarm.env import Rng
from pyswarm.errors import FailedPrecondition
from pyswarm.raft.entry import MemberID, Start, Starts
from pyswarm.raft.message import Started, StartReply
from pyswarm.raft.ready import Ready
from pyswarm.raft.role import Role
from pyswarm.raft.state import NEVER, State

MARK_BITS = 63
"""The random bits of a mark: enough that no mark occurs twice, and few enough that it stays
positive as a signed 64-bit number."""
ASK_TICKS_MAX = 1200
"""The longest pause between two announcements to a peer that does not answer (a minute): it may be
down, or run a version without this check."""
NEW_MEMBER = "start it from the disk that it had, or remove it and add a new member"


class DiskLost(FailedPrecondition):
    """A member was started under its id without the disk that it had, or with an older copy."""

    def __init__(self, id: MemberID, *, is_copy: bool = False, hint: str = NEW_MEMBER) -> None:
        what = "has a different disk than its peers know, so it has lost its votes"
        if is_copy:
            what = (
                "was started from an older copy of its disk, so it has lost votes or "
                "acknowledgements"
            )
        super().__init__(f"raft: member {id} {what}", hint=hint, details={"member": str(id)})


def begin(s: State, rng: Rng, *, is_new: bool) -> None:
    """Count this start and announce it. If the disk has a log but no count, it was written by a
    version without this check, or the storage does not keep the number: then announce nothing."""
    if is_new or s.starts.own:
        s.mark = 1 + rng.getrandbits(MARK_BITS)
        if s.term:
            s.count_start()
            announce_start(s)
    else:
        s.set_starts(Starts(1, s.starts.known))


def announce_start(s: State) -> None:
    """Announce this start to peers that have not answered, with back-off once the member may
    vote."""
    if s.role is Role.FOLLOWER or s.role is Role.LEADER:  # older versions read it as a pre-vote
        for id in unanswered_peers(s):
            s.promise(Started(id, s.id, 0, s.epoch, s.starts.own, s.mark))
    is_late = s.now >= s.silent_until
    s.announce_every = (
        min(2 * s.announce_every, ASK_TICKS_MAX) if is_late else s.config.heartbeat_ticks
    )
    s.announce_at = s.now + s.announce_every


def unanswered_peers(s: State) -> list[MemberID]:
    """Return the other members that have not answered."""
    return [id for id in s.configuration.ids if id != s.id and id not in s.start_acked_by]


def on_started(s: State, m: Started) -> None:
    """Handle another member's announcement that it has started, or that its disk is an older copy
    (number 0)."""
    if m.from_ not in s.members:
        return  # this member does not know the sender yet; it will repeat the message
    if not m.number:
        s.lost_disks = (*s.lost_disks, m.from_)
        s.set_starts(s.starts)  # this forces a Ready
        return
    if s.mark and m.from_ not in s.start_acked_by:
        s.announce_at = s.now  # the sender is up: announce this start to it now
    known = next((start for start in s.starts.known if start.member == m.from_), None)
    start = Start(m.from_, m.number, m.mark)
    if known is not None and start != known and start.number <= known.number:
        s.send(StartReply(m.from_, s.id, 0, s.epoch, m.mark, False))
        return
    if start != known:
        was_removed = s.log.committed_configuration.was_removed
        others = [
            other
            for other in s.starts.known
            if other is not known and not was_removed(other.member)
        ]
        s.set_starts(Starts(s.starts.own, (*others, start)))
    s.promise(StartReply(m.from_, s.id, 0, s.epoch, m.mark, True))


def on_start_reply(s: State, m: StartReply) -> None:
    """Handle a peer's answer: it remembers this start, or knows a later start."""
    if m.mark != s.mark:
        return  # an answer to an earlier start of this member
    s.start_acked_by.add(m.from_)
    if not m.latest:
        mark_disk_outdated(s)
    elif not unanswered_peers(s):
        s.silent_until = s.now


def mark_disk_outdated(s: State) -> None:
    """Note that this disk is an older copy. The member tells its peers so, and sends nothing else
    from now on."""
    if s.has_outdated_disk:
        return
    if s.role is not Role.FOLLOWER:
        s.become_follower(s.term, None)
    s.has_outdated_disk, s.lost_disks, s.announce_at = True, (s.id,), NEVER
    s.set_starts(s.starts)  # this forces a Ready
    for id in s.configuration.ids:
        if id != s.id:
            s.send(Started(id, s.id, 0, s.epoch, 0, s.mark))


def report_lost_disks(s: State, ready: Ready) -> Ready:
    """Return ``ready`` with the members whose disks are older copies. If this member is one of
    them, leave out everything else."""
    if s.has_outdated_disk:
        announcements = [
            message for message in ready.messages if type(message) is Started and not message.number
        ]
        return Ready(ready.number, messages=tuple(announcements), lost_disks=s.lost_disks)
    lost, s.lost_disks = s.lost_disks, ()
    return attrs.evolve(ready, lost_disks=lost)
