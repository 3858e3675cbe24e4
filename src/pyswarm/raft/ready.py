"""The instructions of a replica to its driver, in batches called Ready.

Raft's safety depends on this order:

1. ``messages`` may be sent at once, before anything below is done (a leader sends its entries to
   the followers while its own disk writes them: Ongaro's Raft dissertation, 10.2.1).
2. Write to disk, in this order: ``snapshot``, ``hard_state``, ``entries``. Entries overwrite: the
   first entry's index may be at or below the last index on disk; everything from there on is
   replaced. If the log on disk has the snapshot's last entry (same index and term), later entries
   stay; otherwise the snapshot replaces the whole log. Then sync.
3. Send ``messages_after_sync`` once this Ready *and all before it* are on disk: votes and
   acknowledgements are promises, and a promise that a crash erases can cost committed data.
4. Call ``Replica.advance(ready)``, in the order in which the Readys were taken.

Independently of the disk: load ``restore`` if given, apply ``committed`` in order, then answer
``reads``. Committed entries need not wait for this member's own disk, since a majority has them on
disk. Any number of Readys may be outstanding.
"""

from __future__ import annotations

from pyswarm._base.machine import frozen
from pyswarm.raft.entry import Entry, HardState, MemberID
from pyswarm.raft.message import Message
from pyswarm.raft.snapshot import Snapshot


@frozen
class Ready:
    """One batch of instructions. The module's docstring gives their order."""

    number: int
    """The number of this Ready, counted from 1 for each replica."""
    hard_state: HardState | None = None
    """The hard state to write; None if it did not change."""
    entries: tuple[Entry, ...] = ()
    """Entries to write to the log on disk, in place of all entries from the first new entry's index
    on."""
    snapshot: Snapshot | None = None
    """A snapshot to save: either received from a leader, or passed to ``compact`` by the
    application."""
    restore: Snapshot | None = None
    """The same snapshot, if it came from a leader: load it into the state machine before applying
    ``committed``."""
    messages: tuple[Message, ...] = ()
    """Messages that may be sent at once."""
    messages_after_sync: tuple[Message, ...] = ()
    """Messages that may be sent once this Ready and all before it are on disk."""
    committed: tuple[Entry, ...] = ()
    """Entries to apply, in order; they follow the entries of the previous Ready, or the snapshot in
    ``restore``."""
    reads: tuple[tuple[object, int], ...] = ()
    """The ``(ctx, index)`` of each read that may be answered after applying ``committed``. The
    index is the commit index at which the read is linearizable."""
    aborted_reads: tuple[object, ...] = ()
    """The ``ctx`` of each read that gets no answer because leadership changed. The caller may ask
    again."""
    removed: bool = False
    """True in one Ready: this member has learned that it was removed from the group."""
    lost_disks: tuple[MemberID, ...] = ()
    """Members that have found their disk to be an older copy. If this member is among them, it has
    lost votes or acknowledgements: its driver must send ``messages``, then stop it."""

    @property
    def must_sync(self) -> bool:
        """True if there is something to write."""
        return self.hard_state is not None or bool(self.entries) or self.snapshot is not None
