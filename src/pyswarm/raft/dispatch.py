"""Dispatches messages. The rules for all roles are applied first, and then the handler for the
current role.

:data:`HANDLERS` lists every role with every message. Before it calls a handler, :func:`step` checks
the message's receiver, its sender's membership and its term (Ongaro's Raft dissertation, 3.3).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, TypeAlias

from pyswarm.raft import early_commit, election, follower, leadership, reads, replication, starts
from pyswarm.raft.message import (
    AppendEntries,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    LeaderSynced,
    Message,
    ReadReply,
    ReadRequest,
    Removed,
    SnapshotReply,
    Started,
    StartReply,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from pyswarm.raft.role import Role
from pyswarm.raft.state import State

Handler: TypeAlias = Callable[[State, Any], bool | None]
"""A function that handles a message. It returns True if the message leaves no work for the driver,
so that no Ready is needed."""


def ignore(s: State, m: Message) -> None:
    """Drop a message that this role has no use for."""


def on_heartbeat_reply(s: State, m: HeartbeatReply) -> None:
    """Count a follower's reply for reads and leases, and send again what was lost."""
    reads.on_heartbeat_reply(s, m)
    replication.resend_if_stalled(s, m)


START_HANDLERS: dict[type[Message], Handler] = {
    Started: starts.on_started,
    StartReply: starts.on_start_reply,
}
"""The messages of :mod:`~pyswarm.raft.starts`, which are handled alike in all roles and terms."""
FOLLOWER_HANDLERS: dict[type[Message], Handler] = {
    **START_HANDLERS,
    AppendEntries: follower.on_append,
    Heartbeat: follower.on_heartbeat,
    InstallSnapshot: follower.on_install_snapshot,
    LeaderSynced: early_commit.on_leader_synced,
    VoteRequest: election.on_vote_request,
    VoteReply: ignore,
    AppendReply: ignore,
    HeartbeatReply: ignore,
    SnapshotReply: ignore,
    TimeoutNow: election.on_timeout_now,
    ReadRequest: ignore,
    ReadReply: reads.on_read_reply,
}
"""A follower's handlers. In the other roles, too, a message of this term's leader makes the member
its follower."""
CANDIDATE_HANDLERS: dict[type[Message], Handler] = {
    **FOLLOWER_HANDLERS,
    VoteReply: election.on_vote_reply,
    TimeoutNow: ignore,
}
LEADER_HANDLERS: dict[type[Message], Handler] = {
    **FOLLOWER_HANDLERS,
    AppendReply: replication.on_append_reply,
    HeartbeatReply: on_heartbeat_reply,
    SnapshotReply: replication.on_snapshot_reply,
    ReadRequest: reads.on_read_request,
    ReadReply: ignore,
    TimeoutNow: ignore,
}
HANDLERS: dict[Role, dict[type[Message], Handler]] = {
    Role.FOLLOWER: FOLLOWER_HANDLERS,
    Role.PRE_CANDIDATE: CANDIDATE_HANDLERS,
    Role.CANDIDATE: CANDIDATE_HANDLERS,
    Role.LEADER: LEADER_HANDLERS,
}
"""Each role's handlers for messages of its own term."""
FROM_LEADER = (AppendEntries, Heartbeat, InstallSnapshot, LeaderSynced)
"""Messages that only the leader of their term sends."""


def step(s: State, message: Message) -> bool | None:
    """Handle a received message. Return True if it leaves no work for the driver. This function
    never raises because of a message from another member."""
    if message.epoch != s.epoch or message.to != s.id or message.from_ == s.id:
        s.dropped += 1
        return True
    if type(message) is Removed:
        on_removed(s, message)
        return False
    if message.from_ not in s.members and is_from_removed(s, message):
        return False
    if s.is_sole_voter and starts.commits_without_sole_voter(s, message):
        starts.refuse_disk(s)
        return False
    if message.term != s.term and not apply_term_rules(s, message):
        return False
    return HANDLERS[s.role][type(message)](s, message)


def is_from_removed(s: State, message: Message) -> bool:
    """Return True if the sender is a removed member, and tell it so.

    An id that was never assigned belongs to a new member, which this member does not know yet.
    ``TimeoutNow`` is accepted from a removed member: a leader sends it to its successor after
    committing its own removal.
    """
    if isinstance(message, TimeoutNow):
        return False
    removed = s.log.committed_configuration.was_removed(message.from_)
    if removed:
        leadership.notify_removed(s, message.from_)
    return removed


def on_removed(s: State, message: Removed) -> None:
    """Note that the group has removed this member. That is final, since ids are never reused."""
    if s.id >= message.next_member_id:
        return
    if s.configuration.voters == (s.id,):
        # Nothing is committed without the only voter, so this disk is an old copy. It may hold
        # writes that no other member has, and a removal would delete them.
        starts.refuse_disk(s)
    else:
        s.note_removal()
        s.step_down()


def apply_term_rules(s: State, message: Message) -> bool:
    """Apply the rules about terms (3.3). Return True if the message must be passed on to the role's
    handler."""
    if message.term < s.term:
        if (handle := START_HANDLERS.get(type(message))) is not None:
            handle(s, message)
        else:
            reject_stale(s, message)
        return False
    if isinstance(message, VoteRequest):
        if s.has_leader_contact() and not message.transfer:
            return False  # only the candidate lost contact: do not disturb the leader (4.2.3)
        if not message.pre:
            s.become_follower(message.term, None)
        return True
    if isinstance(message, VoteReply) and message.pre and message.granted:
        return True  # the term of a pre-vote, which no member has entered yet
    leader = message.from_ if isinstance(message, FROM_LEADER) else None
    s.become_follower(message.term, leader)
    return True


def reject_stale(s: State, message: Message) -> None:
    """Send the new term to an outdated leader or candidate, and drop other outdated messages."""
    if isinstance(message, FROM_LEADER):
        s.send(AppendReply(message.from_, s.id, s.term, s.epoch, 0, True))
    elif isinstance(message, VoteRequest):
        s.send(VoteReply(message.from_, s.id, s.term, s.epoch, False, message.pre))
