"""Membership changes, one member at a time (Ongaro's Raft dissertation, chapter 4).

A change is an entry with the whole new configuration, which takes effect on each member as soon as
it is in that member's log. A change is refused

- until an entry of the leader's own term is committed: without that rule, two changes under
  different leaders could be committed by majorities without a common member (the flaw of
  single-server changes that Ongaro reported in 2015);
- while an earlier change is uncommitted;
- if it promotes a learner that has not caught up, or if the reachable voters would not be a
  majority after it.

A member counts as reachable for an election timeout after its last answer, so that last rule misses
a crash that has only just happened. Drivers therefore probe the members before they change the
voters (:class:`Probe`).
"""

from __future__ import annotations

import attrs

from pyswarm.errors import FailedPrecondition, Unavailable
from pyswarm.raft.configuration import (
    AddMember,
    DemoteMember,
    MembershipChange,
    PromoteMember,
    RemoveMember,
    apply_change,
    encode_configuration,
)
from pyswarm.raft.entry import EntryKind, MemberID
from pyswarm.raft.leadership import active_members, append, not_leader_error
from pyswarm.raft.progress import Progress
from pyswarm.raft.reads import start_round
from pyswarm.raft.role import Role
from pyswarm.raft.state import State


@attrs.frozen
class Probe:
    """A round of heartbeats by which a leader finds out which members work at this moment."""

    term: int
    """The leader's term."""
    round: int
    """The number of the round."""
    index: int
    """The commit index when the round began."""
    tick: int
    """The tick at which it began."""


def begin_probe(s: State) -> Probe:
    """Send a round of heartbeats; see ``Replica.probe_members``."""
    if s.role is not Role.LEADER:
        raise not_leader_error(s)
    start_round(s)
    for id in s.batched:
        s.expedite(id)
    return Probe(s.term, s.round, s.log.commit_index, s.now)


def is_confirmed(s: State, change: MembershipChange, probe: Probe) -> bool:
    """Return whether the probe shows that ``change`` is safe; see ``Replica.is_confirmed``."""
    if s.role is not Role.LEADER or s.term != probe.term:
        raise not_leader_error(s)
    after = apply_change(s.configuration, change)
    is_forced = isinstance(change, RemoveMember) and change.force
    if is_forced or isinstance(change, AddMember) or after.voters == s.configuration.voters:
        return True
    working = [
        p.id for p in s.progress.values() if p.round >= probe.round and p.match >= probe.index
    ]
    age, timeout = s.now - probe.tick, s.config.election_timeout_ticks
    if after.has_quorum([s.id, *working]) and age < 2 * timeout:  # old answers prove nothing
        return True
    if age < timeout:
        return False
    raise FailedPrecondition(
        "raft: too few voters answer, so the change may result in loss of quorum",
        hint="bring another manager back first",
    )


def propose_membership(s: State, change: MembershipChange) -> int:
    """Append the entry of a change; see ``Replica.propose_membership``."""
    check_change_allowed(s)
    if isinstance(change, DemoteMember) or (isinstance(change, RemoveMember) and not change.force):
        check_quorum_without(s, change)
    if isinstance(change, AddMember) and change.voter:
        check_quorum_with_new_voter(s)
    if isinstance(change, PromoteMember):
        check_caught_up(s, change.id)
    configuration = apply_change(s.configuration, change)
    index = append(s, EntryKind.MEMBERSHIP, encode_configuration(configuration))
    s.refresh_members()
    refresh_progress(s)
    return index


def check_change_allowed(s: State) -> None:
    """Raise an error unless a change may begin now."""
    if s.role is not Role.LEADER:
        raise not_leader_error(s)
    if s.transferee is not None:
        raise Unavailable("raft: leadership is being transferred", hint="retry")
    if s.log.commit_index < s.noop_index:
        raise Unavailable("raft: the new leader is not ready yet", hint="retry")
    if s.log.configuration_index > s.log.commit_index:
        raise FailedPrecondition(
            "raft: another membership change is in progress", hint="retry when it is committed"
        )


def check_quorum_without(s: State, change: RemoveMember | DemoteMember) -> None:
    """Raise an error if no majority of the voters would be reachable after the change."""
    id = change.id
    member = s.configuration.get(id)
    if member is None or not member.voter or s.configuration.voters == (id,):
        return
    if not s.configuration.keeps_quorum_without(id, active_members(s)):
        stem = "remov" if isinstance(change, RemoveMember) else "demot"
        raise FailedPrecondition(
            f"raft: member cannot be {stem}ed, because {stem}ing it may result in loss of quorum",
            hint="bring another manager back first",
        )


def check_quorum_with_new_voter(s: State) -> None:
    """Raise an error if adding a voter would block all commits until it has started and caught up.
    A cluster with a single voter cannot avoid that, so it may always add a voter."""
    voters = s.configuration.voters
    active = [id for id in active_members(s) if id in voters]
    if len(voters) > 1 and len(active) < (len(voters) + 1) // 2 + 1:
        raise FailedPrecondition(
            "raft: a voter cannot be added, because adding it may result in loss of quorum",
            hint="add it as a learner, and promote it when it has caught up",
        )


def check_caught_up(s: State, id: MemberID) -> None:
    """Raise an error if a learner has not caught up: as a voter it would delay every commit
    (4.2.1)."""
    progress = s.progress.get(id)
    member = s.configuration.get(id)
    if progress is None or member is None or member.voter:
        return
    if not progress.caught_up:
        raise FailedPrecondition(
            f"raft: member {id} has not caught up with the log yet", hint="retry"
        )


def refresh_progress(s: State) -> None:
    """Begin to replicate to new members, and stop replicating to removed members."""
    for id in [id for id in s.progress if id not in s.configuration]:
        del s.progress[id]
    for id in s.configuration.ids:
        if id != s.id and id not in s.progress:
            s.progress[id] = Progress(id, s.log.last_index, s.now)
