"""The log in memory: all entries since the last compaction, and the indexes that mark positions.

::

    base_index          applied_index   commit_index         handed_index   last_index
        |  compacted |  handed out to be   |  not yet  |                        |
        |  away      |  applied            |  committed|                        |
                                       stable_index: on this member's disk

``base_index <= applied_index <= commit_index <= last_index`` and ``stable_index <= handed_index <=
last_index`` always hold. ``commit_index`` may be above ``stable_index``: a majority of the other
members suffices (Ongaro's Raft dissertation, 10.2.1).

``handed_index`` is the last entry that was handed to the driver to be written, and ``stable_index``
is the last entry that the driver has reported as synced.

No operation copies or scans the whole log: terms never decrease along a log, so a search by term is
a bisection, and sizes are kept as running sums.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Sequence

import attrs

from pyswarm.raft.configuration import Configuration, decode_configuration
from pyswarm.raft.entry import Entry, EntryKind, MemberID, new_entry
from pyswarm.raft.snapshot import Snapshot

NORMAL = EntryKind.NORMAL
COMMITTED_ENTRIES_MAX = 4096
"""The maximum number of entries handed out at once to be applied: after a restart there may be very
many, and heartbeats must be sent in between."""


@attrs.define(eq=False)
class Write:
    """A Ready that is being written, with the facts that become true once it is on disk."""

    number: int
    last_index: int
    """The log will be on disk up to this index. It is lowered if a conflict truncates the log
    meanwhile."""
    term_voted: int  # the term in which this member voted for itself by then, or 0


def surviving_entries(snapshot: Snapshot | None, entries: Sequence[Entry]) -> Sequence[Entry]:
    """Return the entries on disk that are still valid beside ``snapshot``.

    All of them are valid if they contain the snapshot's last entry (same index and term) or follow
    it directly. Otherwise no entry is valid, because the snapshot came from a leader with a
    different log. The reader of a disk uses the same rule.
    """
    if not entries or snapshot is None:
        return entries
    position = snapshot.index - entries[0].index
    if position == -1:
        return entries
    has_last_entry = 0 <= position < len(entries) and entries[position].term == snapshot.term
    return entries if has_last_entry else ()


@attrs.define(init=False, eq=False, repr=False)
class RaftLog:
    """The entries after ``base_index``. The module's docstring explains the indexes."""

    entries: list[Entry]
    sums: list[int]
    """``sums[i]`` is the size of the commands before ``entries[i]`` in bytes, plus a constant."""
    uncommitted_bytes: int  # the size of the commands after ``commit_index``
    base_index: int
    base_term: int
    last_index: int
    last_term: int
    applied_index: int
    commit_index: int
    handed_index: int
    stable_index: int
    writes: deque[Write]
    configurations: list[tuple[int, Configuration]]
    """Each configuration with its index, in order."""
    configuration: Configuration
    """The configuration in effect: the latest in the log, committed or not."""
    committed_at: int  # the position of the latest committed item of ``configurations``
    committed_configuration: Configuration

    def __init__(self, snapshot: Snapshot | None, entries: Sequence[Entry]) -> None:
        """Build the log as read from disk: all of it is stable, and the snapshot is committed and
        applied."""
        self.writes = deque()
        self.reset(snapshot)
        entries = surviving_entries(snapshot, entries)
        if entries and entries[0].index <= self.base_index:
            # The disk also has entries before the snapshot's index: the first of them becomes the
            # base.
            self.base_index = self.last_index = entries[0].index
            self.base_term = self.last_term = entries[0].term
            entries = entries[1:]
        self.extend(entries)
        assert self.last_index >= self.commit_index
        self.handed_index = self.stable_index = self.last_index

    def reset(self, snapshot: Snapshot | None) -> None:
        """Replace everything by ``snapshot``."""
        index, term = (snapshot.index, snapshot.term) if snapshot else (0, 0)
        configuration = snapshot.configuration if snapshot else Configuration()
        self.entries = []
        self.sums = [0]
        self.base_index = self.last_index = index
        self.base_term = self.last_term = term
        self.applied_index = self.commit_index = index
        self.handed_index = self.stable_index = index
        self.uncommitted_bytes = 0
        self.configurations = [(index, configuration)]
        self.configuration = self.committed_configuration = configuration
        self.committed_at = 0

    # -- reading

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at ``index``; None if it is compacted away or beyond the
        log."""
        position = index - self.base_index - 1
        if position >= 0:
            return self.entries[position].term if index <= self.last_index else None
        return self.base_term if position == -1 else None

    def matches(self, index: int, term: int) -> bool:
        """Return True if the log holds the entry (``index``, ``term``)."""
        return self.term_at(index) == term

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Return True if a log that ends in (``last_index``, ``last_term``) is at least as up to
        date as this log (3.6.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def last_with_term(self, index: int, term: int) -> int:
        """Return the last index up to ``index`` whose term is not above ``term``.

        An index that is compacted away is returned unchanged.
        """
        index = min(index, self.last_index)
        count = index - self.base_index
        if count <= 0:
            return index
        return self.base_index + bisect_right(
            self.entries, term, hi=count, key=lambda entry: entry.term
        )

    def slice(self, first: int, bytes_max: int) -> tuple[Entry, ...]:
        """Return the entries from ``first`` on, up to ``bytes_max`` bytes, but at least one if
        there is any."""
        start = first - self.base_index - 1
        assert start >= 0
        sums = self.sums
        end = len(self.entries)
        if sums[end] - sums[start] > bytes_max:
            end = max(start + 1, bisect_right(sums, sums[start] + bytes_max) - 1)
        return tuple(self.entries[start:end])

    def range(self, first: int, last: int) -> tuple[Entry, ...]:
        """Return the entries from ``first`` to ``last``, both included."""
        base = self.base_index
        assert base < first and last <= self.last_index
        return tuple(self.entries[first - base - 1 : last - base])

    # -- writing

    def push_command(self, term: int, data: bytes, size: int) -> int:
        """Append a command of ``size`` bytes, faster than ``extend``; return its index."""
        assert term >= self.last_term
        index = self.last_index = self.last_index + 1
        self.last_term = term
        self.entries.append(new_entry(Entry, (index, term, NORMAL, data)))
        sums = self.sums
        sums.append(sums[-1] + size)
        self.uncommitted_bytes += size
        return index

    def accept(self, prev_index: int, entries: Sequence[Entry]) -> int:
        """Append a leader's ``entries``, after the entry at ``prev_index``, up to which the logs
        agree.

        Conflicting entries are removed first. Entries that are already there stay, because a
        delayed message must not shorten the log (3.5, figure 3.1: "if an existing entry
        conflicts"). Return the last index up to which the log now agrees with the leader's.
        """
        agreed = max(prev_index + len(entries), self.commit_index)
        if prev_index != self.last_index:
            entries = self.missing_suffix(prev_index, entries)
        self.extend(entries)
        return agreed

    def extend(self, entries: Sequence[Entry]) -> None:
        """Append entries, and put their configurations into effect, unless the snapshot covers
        them."""
        index, term, total = self.last_index, self.last_term, self.sums[-1]
        for entry in entries:
            index += 1
            entry_index, entry_term, kind, data = entry
            assert entry_index == index and entry_term >= term
            term = entry_term
            total += len(data)
            self.sums.append(total)
            if kind == EntryKind.MEMBERSHIP and index > self.commit_index:
                self.configuration = decode_configuration(data)
                self.configurations.append((index, self.configuration))
        self.entries += entries
        self.last_index, self.last_term = index, term
        self.note_uncommitted()

    def missing_suffix(self, prev_index: int, entries: Sequence[Entry]) -> Sequence[Entry]:
        """Return the part of ``entries`` that the log lacks, after removing a conflicting
        suffix."""
        skip = max(0, self.commit_index - prev_index)
        for position in range(skip, len(entries)):
            entry = entries[position]
            if entry.index > self.last_index:
                return entries[position:]
            if not self.matches(entry.index, entry.term):
                self.truncate_after(entry.index - 1)
                return entries[position:]
        return ()

    def truncate_after(self, index: int) -> None:
        """Remove the entries after ``index``, which were never committed."""
        assert index >= self.commit_index, "a committed entry never changes (state machine safety)"
        keep = index - self.base_index
        del self.entries[keep:]
        del self.sums[keep + 1 :]
        self.last_index = index
        self.last_term = self.entries[-1].term if keep else self.base_term
        while self.configurations[-1][0] > index:
            self.configurations.pop()
        self.configuration = self.configurations[-1][1]
        self.handed_index = min(self.handed_index, index)
        self.note_uncommitted()
        self.invalidate_writes_after(index)

    def invalidate_writes_after(self, index: int) -> None:
        """Note that entries after ``index`` are no longer valid on disk, nor in writes in
        progress."""
        self.stable_index = min(self.stable_index, index)
        for write in self.writes:
            write.last_index = min(write.last_index, index)

    def restore(self, snapshot: Snapshot) -> None:
        """Replace the log by a received snapshot that is ahead of ``commit_index``."""
        assert snapshot.index > self.commit_index
        self.invalidate_writes_after(self.commit_index)
        stable = self.stable_index
        self.reset(snapshot)
        self.stable_index = stable

    def size_between(self, after: int, until: int) -> int:
        """Return the bytes of the commands after index ``after``, up to index ``until``."""
        first, last = max(after - self.base_index, 0), max(until - self.base_index, 0)
        return self.sums[last] - self.sums[first]

    def compact(self, index: int) -> None:
        """Forget the entries up to ``index``, which a snapshot covers."""
        count = index - self.base_index
        if count <= 0:
            return
        assert index <= self.applied_index
        term = self.term_at(index)
        assert term is not None
        del self.entries[:count]
        del self.sums[:count]
        self.base_index, self.base_term = index, term

    # -- the indexes

    def commit_to(self, index: int) -> bool:
        """Raise ``commit_index`` to ``index``. Return True if it moved."""
        if index <= self.commit_index:
            return False
        assert index <= self.last_index, "cannot commit beyond the last entry"
        self.commit_index = index
        self.note_uncommitted()
        configurations = self.configurations
        while (
            self.committed_configuration is not self.configuration
            and configurations[self.committed_at + 1][0] <= index
        ):
            self.committed_at += 1
            self.committed_configuration = configurations[self.committed_at][1]
        return True

    def note_uncommitted(self) -> None:
        """Recompute the size of the commands after ``commit_index``."""
        self.uncommitted_bytes = self.sums[-1] - self.sums[self.commit_index - self.base_index]

    def take_entries(self) -> tuple[Entry, ...]:
        """Return the entries not yet handed out to be written, and count them as handed out."""
        first = self.handed_index + 1
        self.handed_index = self.last_index
        return tuple(self.entries[first - self.base_index - 1 :])

    def take_committed(self) -> tuple[Entry, ...]:
        """Return the next committed entries to apply, and count them as applied."""
        first = self.applied_index + 1
        last = min(self.commit_index, self.applied_index + COMMITTED_ENTRIES_MAX)
        self.applied_index = last
        return self.range(first, last)

    # -- configurations

    @property
    def configuration_index(self) -> int:
        """Index of the entry with the configuration in effect."""
        return self.configurations[-1][0]

    def configuration_at(self, index: int) -> Configuration:
        """Return the configuration that was in effect at ``index``."""
        position = bisect_right(self.configurations, index, key=lambda item: item[0])
        assert position > 0, "older than the log's snapshot"
        return self.configurations[position - 1][1]

    def may_be_voter(self, id: MemberID) -> bool:
        """Return True if ``id`` votes in the latest committed configuration or in any later
        configuration."""
        return any(id in item[1].voters for item in self.configurations[self.committed_at :])

    def forget_configurations(self, index: int) -> None:
        """Drop the configurations that precede the configuration in effect at ``index``."""
        position = bisect_right(self.configurations, index, key=lambda item: item[0]) - 1
        if position > 0:
            del self.configurations[:position]
            self.committed_at -= position
            assert self.committed_at >= 0
