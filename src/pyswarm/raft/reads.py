"""Linearizable reads, and the rounds of heartbeats that they need (Ongaro's Raft dissertation,
6.4).

The leader notes its commit index as the *read index*, then proves that it still leads: a majority
must answer a round of heartbeats. The member that was asked answers the read once it has applied
that index. A follower gets the read index from the leader, so any member can serve reads. With
``lease_reads`` a recent round is proof enough (6.4.1).

A follower's request counts as its answer to a round: it was sent in the leader's term, after the
read began. Where the two are a majority, the read therefore needs no round.

Many reads share a round: reads that arrive during a round wait for the next round.
"""

from __future__ import annotations

from typing import Any

from pyswarm.errors import ResourceExhausted, Unavailable
from pyswarm.raft.message import Heartbeat, HeartbeatReply, ReadReply, ReadRequest
from pyswarm.raft.role import LEADER
from pyswarm.raft.state import PendingRead, State

ROUNDS_OPEN_MAX = 256
"""The maximum number of rounds whose sending time is remembered; earlier rounds are too old for any
lease."""


# -- reads


def read_index(s: State, ctx: Any) -> None:
    """Begin a read for a local caller."""
    if s.leader is None:
        raise Unavailable("raft: no elected cluster leader", hint="retry after the election")
    if len(s.unproved_reads) + len(s.forwarded_reads) >= s.config.max_pending_reads:
        raise ResourceExhausted(f"raft: {s.config.max_pending_reads} reads are waiting already")
    if len(s.proved_reads) >= s.config.max_pending_reads:  # their index may never be applied
        s.aborted_reads.append(s.proved_reads.pop(0)[0])
    if s.role is LEADER:
        register(s, PendingRead(ctx, None))
        return
    request = s.next_request
    s.next_request += 1
    s.forwarded_reads[request] = ctx
    s.send(ReadRequest(s.leader, s.id, s.term, s.epoch, request))


def register(s: State, read: PendingRead) -> None:
    """Queue a read until leadership is proved, or answer it at once if it needs no round."""
    if s.log.commit_index < s.noop_index:
        s.unproved_reads.append(read)  # the true commit index is not known yet (6.4, step 1)
        return
    read.index = last_visible_index(s)
    if is_proved_by_request(s, read) or holds_lease(s):
        resolve(s, read)
        return
    idle = s.confirmed_round == s.round
    read.round = s.round + 1
    s.unproved_reads.append(read)
    if idle:
        start_round(s, for_reads=True)


def last_visible_index(s: State) -> int:
    """Return the last entry that any member may have applied. A follower may have committed what
    this leader has announced (:mod:`~pyswarm.raft.early_commit`)."""
    return max(s.log.commit_index, s.announced_index)


def is_proved_by_request(s: State, read: PendingRead) -> bool:
    """Return True if this leader and the member that asks are a majority. Both were in this term
    after the read began, so no later term had a leader by then."""
    return s.log.configuration.has_quorum((s.id,) if read.reader is None else (s.id, read.reader))


def register_waiting_reads(s: State) -> None:
    """Give earlier reads their index, now that the no-op of this term is committed."""
    assert s.log.commit_index >= s.noop_index
    waiting, s.unproved_reads = s.unproved_reads, []
    for read in waiting:
        register(s, read)


def prove_reads(s: State) -> bool:
    """Answer the reads whose round is confirmed. Return True if the remaining reads need a new
    round now."""
    if not s.unproved_reads:
        return False
    proved = [r for r in s.unproved_reads if 0 < r.round <= s.confirmed_round]
    if proved:
        s.unproved_reads = [r for r in s.unproved_reads if not 0 < r.round <= s.confirmed_round]
        for read in proved:
            resolve(s, read)
    idle = s.confirmed_round == s.round
    return idle and any(read.round > s.round for read in s.unproved_reads)


def resolve(s: State, read: PendingRead) -> None:
    """Give the read index of a proved read to the local caller, or to the follower that asked."""
    if read.reader is None:
        s.proved_reads.append((read.ctx, read.index))
    else:
        s.send(ReadReply(read.reader, s.id, s.term, s.epoch, read.ctx, read.index))


def on_read_request(s: State, m: ReadRequest) -> None:
    """Begin a read for a follower, even if the request is a duplicate. The request is dropped if
    too many reads are waiting."""
    if len(s.unproved_reads) < s.config.max_pending_reads:
        s.expedite(m.from_)
        register(s, PendingRead(m.request, m.from_))


def on_read_reply(s: State, m: ReadReply) -> None:
    """Take the leader's answer to a forwarded read."""
    if m.request in s.forwarded_reads:
        s.proved_reads.append((s.forwarded_reads.pop(m.request), m.index))


def resend_reads(s: State) -> None:
    """Repeat unanswered requests, since they or their replies may be lost."""
    if s.leader is not None:
        for request in s.forwarded_reads:
            s.send(ReadRequest(s.leader, s.id, s.term, s.epoch, request))


def take_reads(s: State) -> tuple[tuple[Any, int], ...]:
    """Return the reads that may be answered, as their index is applied with this Ready."""
    applied = s.log.applied_index
    done = tuple(read for read in s.proved_reads if read[1] <= applied)
    if done:
        s.proved_reads = [read for read in s.proved_reads if read[1] > applied]
    return done


# -- rounds of heartbeats


def start_round(s: State, *, for_reads: bool = False) -> None:
    """Begin a new round: send heartbeats with its number to all members. A round ``for_reads``
    omits batched learners, whose answers prove nothing."""
    s.round += 1
    s.round_ticks[s.round] = s.now
    if len(s.round_ticks) > ROUNDS_OPEN_MAX:
        del s.round_ticks[next(iter(s.round_ticks))]
    commit = s.log.commit_index
    for id, progress in s.progress.items():
        if for_reads and id in s.batched:
            continue
        follower_commit = min(progress.match, commit)
        s.send(Heartbeat(id, s.id, s.term, s.epoch, follower_commit, s.round))
        progress.commit_sent = follower_commit
    confirm_rounds(s)


def on_heartbeat_reply(s: State, m: HeartbeatReply) -> None:
    """Count a follower's answer for the round."""
    progress = s.progress.get(m.from_)
    if progress is None or m.round > s.round:
        return
    progress.heard_tick, progress.known = s.now, True
    progress.round = max(progress.round, m.round)
    progress.paused = False
    confirm_rounds(s)


def confirm_rounds(s: State) -> None:
    """Find the latest round that a majority answered. It proves leadership as of the time it was
    sent."""
    if s.confirmed_round == s.round:
        return
    configuration = s.log.configuration
    rounds = [s.round if id == s.id else s.progress[id].round for id in configuration.voters]
    rounds.sort()
    confirmed = rounds[-configuration.quorum]
    if confirmed <= s.confirmed_round:
        return
    s.confirmed_round = confirmed
    for number in [number for number in s.round_ticks if number <= confirmed]:
        s.confirmed_tick = max(s.confirmed_tick, s.round_ticks.pop(number))
    if prove_reads(s):
        start_round(s, for_reads=True)


def holds_lease(s: State) -> bool:
    """Return True if a majority has promised, recently enough, to elect no other leader (6.4.1).

    In a leadership transfer, the leader itself asks the voters to elect another leader, so the
    lease ends.
    """
    fresh = s.confirmed_tick >= 0 and s.now - s.confirmed_tick < s.config.lease_ticks
    return s.config.lease_reads and fresh and not s.is_lease_void
