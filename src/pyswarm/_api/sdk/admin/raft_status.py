"""The types that describe the state of a manager's Raft log, its followers and its disk."""

from __future__ import annotations

import attrs

from pyswarm._base.durations import Histogram
from pyswarm._base.exports import exported_by
from pyswarm.model.encoding.serializable import Serializable


@exported_by("pyswarm")
@attrs.frozen
class Follower(Serializable):
    """Another manager, as the leader sees it."""

    node_id: str
    """The manager's node id."""
    addr: str
    """Its advertised address."""
    is_voter: bool
    """Whether it counts towards the quorum."""
    state: str
    """``probe``, ``replicate`` or ``snapshot``: how it is being brought up to date."""
    lag: int
    """The number of log entries that it lacks."""
    reachability: str
    """Whether it answers the leader."""
    heard_ago_s: float | None
    """Seconds since it last answered, or None if it has not answered in this term."""


@exported_by("pyswarm")
@attrs.frozen(kw_only=True)
class LogStatus(Serializable):
    """The state of one manager's Raft log. An index is the number of a log entry."""

    member_id: int
    """This manager's id in the Raft group."""
    epoch: int
    """The identity of the Raft group. It changes after a restore or ``force_new_cluster``."""
    role: str
    """``leader``, ``follower``, ``candidate`` …"""
    term: int
    """The current Raft term."""
    elections: int
    """The number of elections that this member has started since its own start."""
    voters: int
    """The number of members that vote."""
    learners: int
    """The number of members that receive the log without voting."""
    first_index: int
    """The first entry in memory. Earlier entries are in the snapshot."""
    last_index: int
    """The last entry in this manager's log."""
    stable_index: int
    """The last entry on this member's disk."""
    commit_index: int
    """The last entry that it knows to be committed."""
    applied_index: int
    """The last entry that it has applied to its store."""
    snapshot_index: int
    """The last entry that the latest snapshot includes."""
    snapshots: int
    """Snapshots that this member has taken since it started."""
    followers: tuple[Follower, ...]
    """The followers; empty unless this member is the leader."""
    disk: Histogram | None
    """How long each batch of writes took, including its sync, since this member started. It is None
    if the state is kept in memory."""
    disk_error: str
    """Why this member cannot write to its disk, or "" if it can. While it cannot, it neither leads
    nor votes."""
