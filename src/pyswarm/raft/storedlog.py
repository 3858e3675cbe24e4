"""An in-memory model of a member's disk, used by ``MemoryStorage`` and by simulated disks.

It applies writes as :mod:`~pyswarm.raft.ready` requires of real storage: new entries overwrite the
log from their first index on, and a snapshot replaces the entries that it covers.
"""

from __future__ import annotations

from collections.abc import Sequence

import attrs

from pyswarm.raft.entry import Entry, HardState
from pyswarm.raft.snapshot import Snapshot


@attrs.define
class StoredLog:
    """A replica's hard state, its snapshot, and the entries that follow it without a gap."""

    hard_state: HardState = attrs.field(factory=HardState)
    snapshot: Snapshot | None = None
    entries: list[Entry] = attrs.field(factory=list)

    def copy(self) -> StoredLog:
        """Return a copy that later writes do not change."""
        return StoredLog(self.hard_state, self.snapshot, list(self.entries))

    def write(
        self, snapshot: Snapshot | None, hard_state: HardState | None, entries: Sequence[Entry]
    ) -> None:
        """Store the snapshot, hard state and entries of one :class:`~pyswarm.raft.Ready` batch."""
        base = self._base
        if snapshot is not None:
            if (covered := snapshot.index - base) > 0:
                # Later entries survive only if the log contains the snapshot's last entry.
                log = self.entries
                has_last_entry = covered <= len(log) and log[covered - 1].term == snapshot.term
                self.entries = log[covered:] if has_last_entry else []
            self.snapshot, base = snapshot, snapshot.index
        if hard_state is not None:
            self.hard_state = hard_state
        entries = [entry for entry in entries if entry.index > base]
        if entries:
            position = entries[0].index - base - 1
            assert position <= len(self.entries), "entries are missing"
            self.entries[position:] = entries

    @property
    def _base(self) -> int:
        return self.snapshot.index if self.snapshot is not None else 0

    @property
    def last_index(self) -> int:
        """The index of the last entry, or of the snapshot if no entry follows it."""
        return self._base + len(self.entries)
