"""The follower: how it handles entries, heartbeats and snapshots (Ongaro's Raft dissertation,
figure 3.1, 5.3).

An acknowledgement promises that entries are on disk, so it is sent after the sync. Rejections and
heartbeat replies are sent at once, so that a member with a slow disk does not look dead.
"""

from __future__ import annotations

import zlib

from pyswarm.raft.message import (
    AppendEntries,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    Message,
    SnapshotReply,
)
from pyswarm.raft.role import FOLLOWER
from pyswarm.raft.snapshot import Snapshot
from pyswarm.raft.starts import refuse_disk
from pyswarm.raft.state import SnapshotReceiver, State

PATIENCE_TIMEOUTS = 8
"""For how many election timeouts a leader's bytes stand in for its heartbeats. A member that has
stepped down may still be sending."""


def on_leader_message(s: State, m: Message) -> bool:
    """Record a message from this term's leader, and follow it.

    Return False if the term has another leader. One of the two then runs from an old copy of its
    disk, and :mod:`~pyswarm.raft.starts` finds out which.
    """
    if s.leader is not None and s.leader != m.from_:
        s.dropped += 1
        return False
    s.renew_promise()
    s.leader_heard_tick = s.now
    if s.role is FOLLOWER and s.leader == m.from_:
        s.election_elapsed = 0
    else:
        s.become_follower(s.term, m.from_)
    return True


def on_leader_bytes(s: State) -> None:
    """Postpone the election, because the leader's heartbeats may wait behind the data that is
    arriving. The reply keeps the leader from stepping down, but its round 0 confirms no read."""
    if s.now - s.leader_heard_tick > PATIENCE_TIMEOUTS * s.config.election_timeout_ticks:
        return
    if s.leader is not None and s.election_elapsed > s.config.heartbeat_ticks:
        s.restart_election_timer()
        s.send(HeartbeatReply(s.leader, s.id, s.term, s.epoch, 0))


def on_append(s: State, m: AppendEntries) -> None:
    """Store the entries if the log has their predecessor; otherwise tell the leader where the logs
    may agree."""
    if not on_leader_message(s, m):
        return
    log = s.log
    if m.prev_index > log.commit_index and not log.matches(m.prev_index, m.prev_term):
        hint = max(log.last_with_term(m.prev_index, m.prev_term), log.commit_index)
        hint_term = log.term_at(hint)
        assert hint_term is not None
        reply = AppendReply(m.from_, s.id, s.term, s.epoch, m.prev_index, True, hint, hint_term)
        s.send(reply)
        return
    if m.prev_index <= log.commit_index and contradicts_commit(s, m):
        s.dropped += 1
        return
    agreed = log.accept(m.prev_index, m.entries)
    after_log_change(s)
    follow_commit(s, min(m.commit, agreed))
    s.send_after_sync(AppendReply(m.from_, s.id, s.term, s.epoch, agreed))


def contradicts_commit(s: State, m: AppendEntries) -> bool:
    """Return True if the leader has another entry in the place of a committed one. Only old copies
    of disks can elect such a leader, and its entries must not be mixed with this log."""
    count = min(len(m.entries), s.log.commit_index - m.prev_index)
    term = m.entries[count - 1].term if count else m.prev_term
    return s.log.term_at(m.prev_index + count) not in (None, term)


def on_heartbeat(s: State, m: Heartbeat) -> None:
    """Note that the leader is alive, and how far the log is committed. The leader never sends a
    ``commit`` above what this member has acknowledged: if it is above the log, entries are lost."""
    if not on_leader_message(s, m):
        return
    if m.commit > s.log.last_index:
        refuse_disk(s)
        return
    # An old copy of the disk may have other entries than those that were acknowledged. Only an
    # entry of the leader's term proves that the logs match.
    if m.commit > s.log.commit_index and s.log.matches(m.commit, s.term):
        follow_commit(s, m.commit)
    if m.round:
        s.send(HeartbeatReply(m.from_, s.id, s.term, s.epoch, m.round))


def follow_commit(s: State, index: int) -> None:
    """Raise the commit index, and note if this member's removal is committed now."""
    if s.log.commit_to(index) and s.log.committed_configuration.was_removed(s.id):
        s.note_removal()
    if s.receiver is not None and s.receiver.key[1] <= index:
        s.receiver = None  # another leader's entries have made this snapshot unnecessary


def after_log_change(s: State) -> None:
    """Update the members if another configuration is in effect after the log changed."""
    if s.log.configuration is not s.seen_configuration:
        s.refresh_members()


# -- snapshots


def on_install_snapshot(s: State, m: InstallSnapshot) -> None:
    """Collect the chunks in order, and install the snapshot once the last chunk has arrived."""
    if not on_leader_message(s, m):
        return
    if m.index <= s.log.commit_index:
        s.receiver = None
        s.send_after_sync(AppendReply(m.from_, s.id, s.term, s.epoch, s.log.commit_index))
        return
    receiver, key = s.receiver, (m.from_, m.index, m.index_term, m.chunks)
    if receiver is None or receiver.key != key:
        head = Snapshot(m.index, m.index_term, m.configuration)
        stored = None if s.begin_snapshot is None else s.begin_snapshot(head)
        receiver = s.receiver = SnapshotReceiver(key, [] if stored is None else stored)
    if m.chunk == len(receiver.chunks) and zlib.crc32(m.data) == m.checksum:
        running_checksum = zlib.crc32(m.data, receiver.running)
        if running_checksum != m.running:
            s.receiver = None  # earlier chunks differ from those sent: start over
            s.send(SnapshotReply(m.from_, s.id, s.term, s.epoch, m.index, 0))
            return
        receiver.chunks.append(m.data)
        receiver.running = running_checksum
        if len(receiver.chunks) == m.chunks:
            install(s, m, receiver)
            return
    expected = len(receiver.chunks)
    s.send(SnapshotReply(m.from_, s.id, s.term, s.epoch, m.index, expected))


def install(s: State, m: InstallSnapshot, receiver: SnapshotReceiver) -> None:
    """Install a snapshot whose chunks have all arrived.

    If the log has the snapshot's last entry, it already contains the snapshot's state and is kept
    (5.3). Otherwise the snapshot replaces the whole log.
    """
    s.receiver = None
    if s.log.matches(m.index, m.index_term):
        follow_commit(s, m.index)
    else:
        if isinstance(receiver.chunks, list):
            chunks = tuple(chunk for chunk in receiver.chunks if chunk)
            snapshot = Snapshot(m.index, m.index_term, m.configuration, chunks)
        else:
            snapshot = receiver.chunks.as_snapshot(Snapshot(m.index, m.index_term, m.configuration))
        s.log.restore(snapshot)
        s.snapshot = s.snapshot_to_save = s.restore = snapshot
        after_log_change(s)
        if snapshot.configuration.was_removed(s.id):
            s.note_removal()
    s.send_after_sync(AppendReply(m.from_, s.id, s.term, s.epoch, m.index))
