"""The simulated disk of one replica's log. Synced data survives a crash, and other data may be
lost.

A write takes time; until it ends, it is neither confirmed nor durable. A crash keeps all confirmed
writes and a random prefix of the unconfirmed writes (the disk may have written more than it has
reported), perhaps with a part of the next write.

A full disk refuses a write, and then every later write, until the first refused write is repeated
and finds space.
"""

from __future__ import annotations

from collections import deque
from enum import Enum

import attrs

from pyswarm._base.env import Rng
from pyswarm.raft import HardState, Ready
from pyswarm.raft.storedlog import StoredLog

ANSWER_GAP_S = 1e-6  # the interval between the answers to two writes, so that they come in order


@attrs.frozen(kw_only=True)
class DiskFaults:
    """The duration of writes, and the probability that a crash tears a write."""

    sync_min_s: float = 0.0005
    sync_max_s: float = 0.003
    stall: float = 0.0
    """Chance that a write takes up to ``stall_max_s``."""
    stall_max_s: float = 0.5
    torn: float = 0.0
    """Chance that a crash leaves a part of the first write that it loses."""


class WriteOutcome(Enum):
    """The outcome of a write."""

    SAFE = "safe"
    FULL = "no space left on device"
    DROPPED = "its log was dropped meanwhile"


class LogDisk:
    """One replica's disk; it outlives the replica's crashes."""

    def __init__(self, faults: DiskFaults, rng: Rng) -> None:
        self.faults = faults
        self.is_full = False  # nothing can be written until there is space again
        self.stored: StoredLog = StoredLog()
        self.pending: deque[Ready] = deque()  # the writes in progress
        self._rng = rng
        self._refused: int | None = None
        self._dropped: list[Ready] = []
        self._last_done = 0.0

    def write(self, now: float, ready: Ready) -> float:
        """Begin a write; return the time at which it ends (after all earlier writes)."""
        self.pending.append(ready)
        faults, rng = self.faults, self._rng
        if faults.stall and rng.chance(faults.stall):
            delay = rng.uniform(faults.sync_min_s, faults.stall_max_s)
        else:
            delay = rng.uniform(faults.sync_min_s, faults.sync_max_s)
        self._last_done = max(self._last_done + ANSWER_GAP_S, now + delay)
        return self._last_done

    def done(self, ready: Ready) -> WriteOutcome:
        """End the oldest write in progress; return its outcome."""
        for place, dropped in enumerate(self._dropped):
            if dropped is ready:
                del self._dropped[place]
                return WriteOutcome.DROPPED
        assert self.pending[0] is ready, "writes are done in order"
        self.pending.popleft()
        if self._refused not in (None, ready.number):
            return WriteOutcome.FULL
        self._refused = ready.number if self.is_full else None
        if self.is_full:
            return WriteOutcome.FULL
        self._store(ready)
        return WriteOutcome.SAFE

    def crash(self) -> None:
        """Simulate a power loss. A prefix of the writes in progress survives."""
        survive = self._rng.below(len(self.pending) + 1)
        if self.is_full or self._refused is not None:
            survive = 0
        for _ in range(survive):
            self._store(self.pending.popleft())
        torn = self.faults.torn and self.pending and self._rng.chance(self.faults.torn)
        if torn and self._refused is None and self.pending[0].snapshot is None:
            ready = self.pending[0]
            self._store(ready, self._rng.below(len(ready.entries) + 1))
        self.pending.clear()
        self._refused = None
        self._dropped.clear()
        self._last_done = 0.0

    def close(self) -> None:
        """Finish the writes in progress, as a node does when it halts. Nobody waits for their
        outcomes any more."""
        while self.pending:
            self.done(self.pending[0])
        self._refused = None
        self._dropped.clear()

    def _store(self, ready: Ready, entries_max: int | None = None) -> None:
        self.stored.write(ready.snapshot, ready.hard_state, ready.entries[:entries_max])

    def drop_log(self) -> None:
        """Delete the log of a member that left permanently, and drop the writes in progress."""
        self._dropped.extend(self.pending)
        self.pending.clear()
        self._refused = None
        self.stored = StoredLog()

    @property
    def last_index(self) -> int:
        """The last index that is durable on disk."""
        return self.stored.last_index

    @property
    def hard_state(self) -> HardState:
        """The term and vote that are durable on disk."""
        return self.stored.hard_state
