"""The leader's side of log replication and of snapshots (Ongaro's Raft dissertation, 3.5, 5.3,
10.2).

A proposal alone sends nothing. When a Ready is taken, :func:`pump` sends each follower the entries
that it lacks. So all proposals since the last Ready share an append. Appends follow each other
without waiting for answers, up to a limit (``max_inflight_appends``).
"""

from __future__ import annotations

import zlib

from pyswarm.errors import DamagedRecords, ReadFailed
from pyswarm.raft.leadership import advance_commit, push_transfer
from pyswarm.raft.message import (
    AppendEntries,
    AppendReply,
    Heartbeat,
    HeartbeatReply,
    InstallSnapshot,
    SnapshotReply,
)
from pyswarm.raft.progress import REPEAT_BYTES_MAX, Progress, ProgressState
from pyswarm.raft.role import LEADER
from pyswarm.raft.starts import awaits_answer, is_accepted_by
from pyswarm.raft.state import State

REPLICATE = ProgressState.REPLICATE


def pump(s: State) -> None:
    """Send each follower the entries or snapshot chunks that it lacks, as far as its window
    allows."""
    last, commit = s.log.last_index, s.log.commit_index
    s.has_commit_notice = False
    batched, now = s.batched, s.now
    for p in s.progress.values():
        if p.state is REPLICATE:
            if batched and p.id in batched and now >= p.unbatched_until:
                if p.commit_sent >= commit or p.batch_tick == now - s.heartbeat_elapsed:
                    continue
                p.batch_tick = now - s.heartbeat_elapsed
            while p.next <= last and len(p.inflight) < s.config.max_inflight_appends:
                if not send_append(s, p):
                    break
            if p.commit_sent >= commit or p.commit_sent >= p.match:
                continue
            commit_for_follower = p.match if p.match < commit else commit
            if s.holds_commit_notices and p.id != s.always_notified:
                s.has_commit_notice = True
            else:
                p.commit_sent = commit_for_follower
                s.send(Heartbeat(p.id, s.id, s.term, s.epoch, commit_for_follower))
        elif p.state is ProgressState.SNAPSHOT:
            send_chunks(s, p)
        elif not p.paused and not awaits_answer(s, p.id):
            send_append(s, p)


def send_append(s: State, p: Progress, *, empty: bool = False) -> bool:
    """Send an append from ``p.next`` on. If that entry is compacted away, send a snapshot and
    return False."""
    log = s.log
    prev = p.next - 1
    prev_term = log.term_at(prev)
    if prev_term is None:
        assert s.snapshot is not None and prev < s.snapshot.index
        p.send_snapshot(s.snapshot, s.config.max_inflight_chunks, s.now)
        send_chunks(s, p)
        return False
    entries = () if empty else log.slice(p.next, s.config.max_append_bytes)
    if p.state is not REPLICATE and log.size_between(prev, prev + len(entries)) > REPEAT_BYTES_MAX:
        entries = ()  # a probe may be rejected, and is repeated after every heartbeat
    commit = log.commit_index
    s.send(AppendEntries(p.id, s.id, s.term, s.epoch, prev, prev_term, entries, commit))
    last = prev + len(entries)
    if p.state is not REPLICATE:
        p.paused = True
    elif entries:
        p.next = last + 1
        p.inflight.append(last)
        if p.commit_sent < commit:
            p.commit_sent = commit if commit < last else last
    return True


def on_append_reply(s: State, m: AppendReply) -> bool:
    """Handle a follower's answer to an append. Return True if it leaves no work for the driver: the
    follower has been sent everything, and nothing new is committed."""
    p, log = s.progress.get(m.from_), s.log
    if p is None or m.index > log.last_index:
        return True
    p.heard_tick, p.known = s.now, True
    if m.rejected:
        p.rejected(m.index, log.last_with_term(m.hint_index, m.hint_term))
        return False
    advanced = p.accepted(m.index)
    if p.state is not REPLICATE:
        update_progress_state(p)
    if advanced:
        if p.match > s.acked:
            s.acked = p.match
        if not p.caught_up:
            measure_round(s, p)
        if m.index > log.commit_index:
            advance_commit(s)
        if s.role is LEADER and s.transferee == p.id:
            push_transfer(s)
    if log.commit_index > log.applied_index or p.next <= log.last_index or s.messages:
        return False
    is_held = s.has_commit_notice and p.id != s.always_notified
    return p.state is REPLICATE and (is_held or p.commit_sent >= log.commit_index)


def measure_round(s: State, p: Progress) -> None:
    """Update the catch-up round of a follower that has not caught up yet."""
    p.note_catching_up(s.log.last_index, s.now, s.config.election_timeout_ticks)


def update_progress_state(p: Progress) -> None:
    """Change to REPLICATE if an accepted append shows where the logs agree."""
    if p.sender is not None:
        if p.match >= p.sender.snapshot.index:
            p.replicate()
    elif p.match >= p.next - 1:
        p.replicate()


def resend_if_stalled(s: State, m: HeartbeatReply) -> None:
    """Look for a lost message if a follower made no progress since its last heartbeat reply.

    An empty append asks whether all sent entries have arrived; a rejection shows where to resume.
    An empty chunk does the same for a snapshot. Its wrong checksum keeps it from being stored.
    """
    p = s.progress.get(m.from_)
    if p is None or not is_accepted_by(s, p.id):
        return
    if not p.caught_up:
        measure_round(s, p)
    stalled, p.match_at_heartbeat = p.match_at_heartbeat == p.match, p.match
    if not stalled or p.match >= s.log.last_index:
        return
    if p.state is REPLICATE:
        send_append(s, p, empty=True)
    elif (sender := p.sender) and s.now - sender.moved_tick >= s.config.election_timeout_ticks:
        if sender.unanswered_bytes <= REPEAT_BYTES_MAX:
            sender.resume(s.now)
        else:
            sender.moved_tick = s.now
            send_chunk(s, p, sender.acked, b"", checksum=1, running=0)


# -- snapshots


def send_chunks(s: State, p: Progress) -> None:
    """Send the next chunks, as many as the window allows."""
    sender = p.sender
    assert sender is not None
    end = min(len(sender.chunks), sender.acked + sender.window)
    while sender.next < end:
        try:
            data, running = sender.chunk(sender.next)
        except DamagedRecords, ReadFailed:
            # The driver learns of this from its `StoredChunks`, and takes a new snapshot.
            p.probe()
            p.paused = True
            return
        send_chunk(s, p, sender.next, data, checksum=zlib.crc32(data), running=running)
        sender.positions[sender.next] = sender.sent
        sender.next += 1


def send_chunk(
    s: State, p: Progress, number: int, data: bytes, *, checksum: int, running: int
) -> None:
    """Send one chunk of the follower's snapshot."""
    assert p.sender is not None
    p.sender.sent += 1
    snapshot, count = p.sender.snapshot, len(p.sender.chunks)
    head = p.id, s.id, s.term, s.epoch, snapshot.index, snapshot.term, snapshot.configuration
    s.send(InstallSnapshot(*head, number, count, data, checksum, running))


def on_snapshot_reply(s: State, m: SnapshotReply) -> None:
    """Handle a follower's answer to snapshot chunks."""
    p = s.progress.get(m.from_)
    if p is None:
        return
    p.heard_tick, p.known = s.now, True
    if p.sender is not None and p.sender.snapshot.index == m.index:
        p.sender.acknowledge(m.next_chunk, s.now)


def report_unreachable(s: State, id: int) -> None:
    """Probe a member that the transport could not reach: messages in flight are probably lost."""
    p = s.progress.get(id)
    if p is not None and p.state is REPLICATE:
        p.probe()
        p.paused = True
