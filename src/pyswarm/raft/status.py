"""The status of a replica, as immutable records for display, metrics and tests."""

from __future__ import annotations

import attrs

from pyswarm.raft.configuration import Configuration
from pyswarm.raft.entry import MemberID
from pyswarm.raft.leadership import is_active
from pyswarm.raft.progress import Progress, ProgressState, Reachability
from pyswarm.raft.role import Role
from pyswarm.raft.state import State


@attrs.frozen
class FollowerStatus:
    """A leader's view of one other member."""

    id: MemberID
    voter: bool
    state: ProgressState
    match: int
    """The last index known to be on the member's disk."""
    next: int
    """The next index to be sent."""
    lag: int
    """The number of entries that the member lacks."""
    inflight: int
    """The number of unanswered appends or snapshot chunks."""
    paused: bool
    """True while the leader waits for the answer to a probe."""
    heard_ticks_ago: int | None
    """None if the member has not answered in this term."""
    reachability: Reachability
    """Learners, and members that have not answered yet, are ``unknown``."""
    caught_up: bool
    """For a learner, whether it has caught up and may be promoted."""


@attrs.frozen
class Status:
    """The status of one member at one moment."""

    id: MemberID
    epoch: int
    term: int
    vote: MemberID | None
    role: Role
    leader: MemberID | None
    first_index: int
    """The index of the first entry in memory; the snapshot covers all earlier entries."""
    last_index: int
    stable_index: int
    """The index of the last entry on this member's disk."""
    commit_index: int
    applied_index: int
    snapshot_index: int
    configuration: Configuration
    configuration_index: int
    uncommitted_bytes: int
    pending_reads: int
    transferee: MemberID | None
    elections: int
    """The number of elections that this member has started."""
    dropped: int
    """How many messages were dropped because of their epoch or address."""
    removed: bool
    followers: tuple[FollowerStatus, ...]
    """In order of id; empty unless this member leads."""


def status_of(s: State) -> Status:
    """Return the status of the member with the state ``s``."""
    log = s.log
    return Status(
        id=s.id,
        epoch=s.epoch,
        term=s.term,
        vote=s.vote,
        role=s.role,
        leader=s.leader,
        first_index=log.base_index + 1,
        last_index=log.last_index,
        stable_index=log.stable_index,
        commit_index=log.commit_index,
        applied_index=log.applied_index,
        snapshot_index=s.snapshot.index if s.snapshot else 0,
        configuration=log.configuration,
        configuration_index=log.configuration_index,
        uncommitted_bytes=log.uncommitted_bytes,
        pending_reads=len(s.unproved_reads) + len(s.forwarded_reads) + len(s.proved_reads),
        transferee=s.transferee,
        elections=s.elections,
        dropped=s.dropped,
        removed=s.removed,
        followers=tuple(follower_status(s, s.progress[id]) for id in sorted(s.progress)),
    )


def follower_status(s: State, p: Progress) -> FollowerStatus:
    """Return the leader's view of one follower."""
    sender = p.sender
    return FollowerStatus(
        id=p.id,
        voter=p.id in s.configuration.voters,
        state=p.state,
        match=p.match,
        next=p.next,
        lag=s.log.last_index - p.match,
        inflight=sender.next - sender.acked if sender else len(p.inflight),
        paused=p.paused,
        heard_ticks_ago=s.now - p.heard_tick if p.known else None,
        reachability=reachability(s, p),
        caught_up=p.caught_up,
    )


def reachability(s: State, p: Progress) -> Reachability:
    """Judge a voter's reachability by its recent messages; learners are always ``UNKNOWN``."""
    if p.id not in s.configuration.voters:
        return Reachability.UNKNOWN
    if not is_active(s, p):
        return Reachability.UNREACHABLE
    return Reachability.REACHABLE if p.known else Reachability.UNKNOWN
