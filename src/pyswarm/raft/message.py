"""The messages between members, one class for each.

The names and section numbers are from Ongaro's Raft dissertation. Requests and replies are separate
messages, because no member blocks until an answer comes. All have the sender's term and the
cluster's epoch: a message of another epoch is dropped. Messages may be lost, repeated, delayed and
reordered, but their content must not change (the transport's checksums and encryption ensure that).
"""

from __future__ import annotations

import attrs

from pyswarm._base.machine import frozen
from pyswarm.raft.configuration import Configuration
from pyswarm.raft.entry import Entry, MemberID


@frozen
class Message:
    """The fields of all messages."""

    to: MemberID
    from_: MemberID
    term: int
    """The sender's current term. Pre-votes differ, see :class:`VoteRequest`."""
    epoch: int
    """The cluster's epoch."""


@frozen
class VoteRequest(Message):
    """RequestVote (3.4); with ``pre``, a pre-vote: it asks whether an election could succeed
    (9.6)."""

    last_index: int
    """Index of the candidate's last entry."""
    last_term: int
    """Term of that entry. Index and term show how up to date the candidate's log is (3.6.1)."""
    pre: bool = False
    """A pre-vote: ``term`` is the term that the candidate *would* enter; no member adopts it."""
    transfer: bool = False
    """The leader asked for this election, so members vote although they still hear from it
    (3.10)."""


@frozen
class VoteReply(Message):
    """Answer to :class:`VoteRequest`. A granted pre-vote has the requested term, and any other
    reply has the sender's current term."""

    granted: bool
    pre: bool = False


@frozen
class AppendEntries(Message):
    """AppendEntries (3.5): entries that follow (``prev_index``, ``prev_term``)."""

    prev_index: int
    prev_term: int
    entries: tuple[Entry, ...]
    """May be empty: then the message only asks whether the logs agree up to ``prev_index``."""
    commit: int
    """The leader's commit index."""


@frozen
class AppendReply(Message):
    """Answer to :class:`AppendEntries`, and to the last chunk of a snapshot."""

    index: int
    """If accepted: the last index up to which the log agrees with the leader's and is on this
    member's disk. If rejected: the ``prev_index`` at which the logs disagree."""
    rejected: bool = False
    hint_index: int = 0
    """If rejected: the last index at which the logs may agree, namely the last index of this log
    whose term is not above ``prev_term``. With it, the leader skips a whole conflicting term at
    once (3.5, end)."""
    hint_term: int = 0
    """The term of the entry at ``hint_index``."""


@frozen
class Heartbeat(Message):
    """The leader's heartbeat, with its commit index."""

    commit: int
    """The commit index, but never above what the follower is known to have."""
    round: int = 0
    """The number of the round of heartbeats: replies from a majority prove that the sender still
    led when the round began (6.4). 0: the message only announces ``commit``, and is not answered.
    """


@frozen
class HeartbeatReply(Message):
    """Answer to :class:`Heartbeat`."""

    round: int


@frozen
class LeaderSynced(Message):
    """The leader's disk has its log up to ``index``, and the leader and the receiver are a
    majority; see :mod:`pyswarm.raft.early_commit`."""

    index: int


@frozen
class InstallSnapshot(Message):
    """InstallSnapshot (5.3): one chunk. Chunks are sent in order, a few of them before the first is
    answered."""

    index: int
    """The snapshot's last index."""
    index_term: int
    """The term of that entry."""
    configuration: Configuration
    """The configuration at ``index``."""
    chunk: int
    """This chunk's number, from 0."""
    chunks: int
    """How many chunks there are (at least 1: an empty state is one empty chunk)."""
    data: bytes = attrs.field(repr=lambda data: f"<{len(data)} bytes>")
    checksum: int
    """CRC-32 of ``data``."""
    running: int
    """The running checksum: the CRC-32 of all chunks up to and including this chunk. In the last
    chunk, it covers the whole snapshot."""


@frozen
class SnapshotReply(Message):
    """Answer to :class:`InstallSnapshot` while chunks are missing."""

    index: int
    """The last index of the snapshot."""
    next_chunk: int
    """The chunk expected next. All chunks before it have arrived with correct checksums."""


@frozen
class TimeoutNow(Message):
    """The leader's request to campaign at once, for a leadership transfer (3.10)."""


@frozen
class ReadRequest(Message):
    """A follower's request for a read index, on behalf of its own client (6.4)."""

    request: int
    """The follower's number for the request."""


@frozen
class ReadReply(Message):
    """Answer to :class:`ReadRequest`, once leadership has been proved."""

    request: int
    index: int
    """The read index: the follower may answer its client once it has applied this index."""


@frozen
class Started(Message):
    """The announcement that the sender has started; see :mod:`pyswarm.raft.starts`. The term has no
    meaning in messages about starts."""

    number: int
    """The number of this start, from 1. 0: the sender has found that its disk is an older copy, and
    sends nothing else."""
    mark: int
    """The random nonce of this start. A renewal adds one to both ``number`` and ``mark``."""

    @property
    def run(self) -> int:
        """A value that changes when the sender restarts, but not when it renews its start."""
        return self.mark - self.number


@frozen
class StartReply(Message):
    """Answer to :class:`Started`."""

    mark: int
    """The nonce (``mark``) of the start that is answered."""
    latest: bool
    """True if no later start is known; the sender has stored this start on disk. False if there was
    a later start, or another start with the same number: then the started member runs on an older
    copy of its disk."""


@frozen
class Removed(Message):
    """The answer to any message of a removed member, which may not know of its removal because it
    was partitioned."""

    next_member_id: MemberID
    """The sender's committed ``next_member_id``; it proves that the receiver's id was once
    assigned."""
