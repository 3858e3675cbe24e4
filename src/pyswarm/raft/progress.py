"""A leader's view of one follower: its replication state, and what to send next.

Section numbers refer to Ongaro's Raft dissertation; see 3.5 and 10.2 there.

======== ======================================================== ==============================
state    what is sent                                             leaves it when
======== ======================================================== ==============================
PROBE    one append at a time, to find where the logs agree       it is accepted: REPLICATE;
                                                                  that part is compacted: SNAPSHOT
REPLICATE appends one after the other without waiting, up to a    one is rejected, or nothing is
         window                                                   heard for long: PROBE
SNAPSHOT chunks of a snapshot, a few ahead of the answers         it is installed: REPLICATE;
                                                                  nothing is heard for long: PROBE
======== ======================================================== ==============================

Heartbeats are sent in every state.

Silence does not tell a lost message from one that waits for a slow link. So the leader repeats
large data only after the answer to an empty message, which travels behind it, has shown the loss.
"""

from __future__ import annotations

import zlib
from collections import deque
from enum import Enum

import attrs

from pyswarm.raft.entry import MemberID
from pyswarm.raft.snapshot import Snapshot

REPEAT_BYTES_MAX = 1024  # so little data fits into one packet, and is repeated without asking


class ProgressState(Enum):
    """How a leader sends entries to a follower; see the module's docstring."""

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Reachability(Enum):
    """Whether a leader can reach a member, judged by recent messages."""

    UNKNOWN = "unknown"
    """The member is a learner, or the leader has not heard from it yet."""
    REACHABLE = "reachable"
    UNREACHABLE = "unreachable"
    """The member was silent for an election timeout."""


@attrs.define(eq=False)
class SnapshotSender:
    """The transfer of a snapshot to one follower."""

    snapshot: Snapshot
    window: int
    """How many chunks may be unanswered: one after a loss, then one more with each answer."""
    window_max: int
    moved_tick: int  # the tick at which ``acked`` last changed
    acked: int = 0  # the number of chunks that have arrived
    next: int = 0  # the chunk to send next
    running: list[int] = attrs.Factory(list)
    """The running checksums: for each chunk sent, the CRC-32 of all chunks up to it."""
    sizes: list[int] = attrs.Factory(list)  # of the chunks sent, which may be costly to read again
    sent: int = 0  # the number of messages, including repeated and empty chunks
    answered: int = 0  # at least this many of them have arrived or were lost
    positions: dict[int, int] = attrs.Factory(dict)
    """The value of ``sent`` for the latest copy of each chunk. Every message is answered, in order,
    so a chunk is lost if it is still missing after that many answers."""

    @property
    def unanswered_bytes(self) -> int:
        return sum(self.sizes[self.acked : self.next])

    @property
    def chunks(self) -> tuple[bytes, ...]:
        """The chunks to send. An empty snapshot is sent as one empty chunk."""
        return self.snapshot.chunks or (b"",)

    def chunk(self, number: int) -> tuple[bytes, int]:
        """Return a chunk and the running checksum up to it."""
        for at in range(min(number, len(self.running)), number + 1):
            data = self.chunks[at]
            if at == len(self.running):
                self.running.append(zlib.crc32(data, self.running[-1] if self.running else 0))
                self.sizes.append(len(data))
        return data, self.running[number]

    def acknowledge(self, next_chunk: int, now: int) -> None:
        """Note that the follower expects ``next_chunk`` next. 0 means that it has started over."""
        self.answered = min(self.answered + 1, self.sent)
        if next_chunk == 0 and self.acked:
            self.acked = self.next = 0
            self.moved_tick = now
        elif self.acked < next_chunk <= len(self.chunks):
            if next_chunk == self.acked + 1:
                self.answered = max(self.answered, self.positions.get(self.acked, 0))
            self.acked = next_chunk
            self.next = max(self.next, next_chunk)
            self.window = min(self.window + 1, self.window_max)
            self.moved_tick = now
        elif (
            self.unanswered_bytes > REPEAT_BYTES_MAX and self.answered >= self.positions[self.acked]
        ):
            self.resume(now)

    def resume(self, now: int) -> None:
        """Send the unanswered chunks again, because they were lost or arrived out of order."""
        self.next = self.acked
        self.window = 1
        self.moved_tick = now


@attrs.define(eq=False)
class Progress:
    """A leader's view of one follower.

    ``match`` is below ``next``: the entries between them have been sent, or are assumed to be
    there, but are not confirmed. ``inflight`` is empty except in the state REPLICATE, and there is
    a ``sender`` only in SNAPSHOT.
    """

    id: MemberID
    next: int  # nextIndex: the next entry to send
    heard_tick: int  # when it last answered; initially the start of the term
    match: int = 0  # matchIndex: the last index known to be on the follower's disk (figure 3.1)
    state: ProgressState = ProgressState.PROBE
    paused: bool = False  # PROBE: wait for the answer to an append or heartbeat
    inflight: deque[int] = attrs.Factory(deque)
    """REPLICATE: the last index of each unanswered append."""
    sender: SnapshotSender | None = None
    known: bool = False  # whether it has answered in this term
    round: int = 0  # the highest heartbeat round that the follower has answered
    match_at_heartbeat: int = 0
    """``match`` at the last heartbeat reply. If it is the same at the next reply, a message was
    lost."""
    commit_sent: int = 0  # the commit index it should know by now, if nothing was lost
    # A catch-up round is unrelated to heartbeat rounds; see :meth:`note_catching_up`.
    round_target: int = attrs.field(init=False)  # the index at which that round ends
    round_start: int = attrs.field(init=False)  # the tick at which it began
    caught_up: bool = False  # whether the last catch-up round was short enough
    # With ``RaftConfig.batch_learners``, a learner gets entries once per heartbeat interval.
    batch_tick: int = -1  # the first tick of the interval in which it last got entries
    unbatched_until: int = 0  # before this tick, it gets entries without that delay

    def __attrs_post_init__(self) -> None:
        self.round_target, self.round_start = self.next - 1, self.heard_tick

    def _enter(self, state: ProgressState, sender: SnapshotSender | None = None) -> None:
        self.state = state
        self.sender = sender
        self.paused = False
        self.inflight.clear()

    def probe(self) -> None:
        """Search again for the point where the logs agree."""
        self._enter(ProgressState.PROBE)
        self.next = self.match + 1

    def mark_unreachable(self, last_index: int, now: int, *, keep_transfer: bool = False) -> None:
        """Note that the follower was silent for an election timeout, so it must catch up again."""
        if self.state is not ProgressState.PROBE and not keep_transfer:
            self.probe()
        self.caught_up = False
        self.round_target, self.round_start = last_index, now

    def replicate(self) -> None:
        """Send entries without waiting for answers, since the logs agree up to ``match``."""
        self._enter(ProgressState.REPLICATE)
        self.next = self.match + 1

    def send_snapshot(self, snapshot: Snapshot, window: int, now: int) -> None:
        """Send a snapshot, since the entries that the follower needs are compacted."""
        self._enter(ProgressState.SNAPSHOT, SnapshotSender(snapshot, window, window, now))

    def accepted(self, index: int) -> bool:
        """Note that all entries up to ``index`` are on the follower's disk. Return True if
        ``match`` has advanced."""
        inflight = self.inflight
        while inflight and inflight[0] <= index:
            inflight.popleft()
        if index <= self.match:
            return False
        self.match = index
        if self.next <= index:
            self.next = index + 1
        return True

    def rejected(self, index: int, candidate: int) -> bool:
        """Note that the logs disagree at ``index``; they may agree up to ``candidate``.

        Return False if the message is out of date.
        """
        if self.state is ProgressState.REPLICATE:
            if index <= self.match:
                return False
            self.probe()
            return True
        if self.state is ProgressState.SNAPSHOT or index != self.next - 1:
            return False
        if index <= self.match:  # the follower lost acknowledged entries, or the message is old
            return False  # no other probe is sent until it answers a heartbeat
        self.next = max(self.match + 1, min(index, candidate + 1))
        self.paused = False
        return True

    def note_catching_up(self, last_index: int, now: int, timeout: int) -> None:
        """Finish the current catch-up round if the follower has reached its target (4.2.1).

        In each round the follower receives what the log held at the round's beginning. If a round
        takes less than an election timeout, the next round will too, and the member may vote: it
        would delay commits no longer than an election does.
        """
        if self.match < self.round_target:
            return
        self.caught_up = now - self.round_start <= timeout
        self.round_target, self.round_start = last_index, now
