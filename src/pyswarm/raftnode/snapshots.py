"""The snapshots of one member of a :class:`~pyswarm.raftnode.RaftNode` group.

A snapshot is taken only after the log has grown by the size of the previous snapshot (Ongaro,
*Consensus: Bridging Theory and Practice*, section 5.1.3), so that the cost of a commit does not
grow with the state. Each member takes it at a different time, so that the disks of a majority are
always free for commits.

The state machine makes or restores a snapshot one slice at a time; the storage then writes the
snapshot, also in slices.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Generator, Iterator
from math import inf

import attrs

from pyswarm.errors import InvalidArgument
from pyswarm.raft import Replica, Snapshot
from pyswarm.raft.replica import SLOW_FOLLOWER_ENTRIES
from pyswarm.raftnode.diskmachine import checkpoint_chunks
from pyswarm.raftnode.diskstate import DiskState
from pyswarm.raftnode.statemachine import AnyStateMachine, restore_snapshot, take_snapshot
from pyswarm.storage.protocol import LogStorage

ENTRY_BYTES = 128
"""The memory that an entry takes besides its command."""
SNAPSHOT_ENTRIES = 10_000
"""The number of entries applied between two snapshots."""
KEEP_LOG_BYTES = 8 * 1024 * 1024
"""How much of the applied log stays in memory, for members that lag."""
SNAPSHOT_GROWTH = 8
"""Large commands make a snapshot due early, at this multiple of ``keep_log_bytes``."""


def log_memory(replica: Replica, after: int, until: int) -> int:
    """Return the bytes of memory that the entries after index ``after`` take, up to ``until``."""
    return replica.log_size(after, until) + ENTRY_BYTES * (until - after)


@attrs.define(eq=False, repr=False)
class MemberSnapshots:
    """Takes and restores one member's snapshots. A snapshot is due every ``every`` entries.
    ``on_compacted`` is called when the replica has compacted its log up to a new snapshot."""

    _machine: AnyStateMachine
    _replica: Replica
    _storage: LogStorage
    _every: int
    _keep_bytes: int
    _on_compacted: Callable[[], None]
    _due_at: int = 0
    _due_bytes: float = inf
    _size: int = 0  # of the last snapshot
    _log_bytes: int = 0  # the size of the entries that were applied since
    _taking: tuple[int, Generator[None, None, tuple[bytes, ...]]] | None = None
    _is_saving: bool = False
    _restoring: tuple[int, Iterator[None]] | None = None
    taken: int = 0
    installed: int = 0
    """The number of snapshots received from a leader."""

    def __attrs_post_init__(self) -> None:
        if self._every < 1:
            raise InvalidArgument(f"snapshot_entries must be at least 1, not {self._every}")
        self._record_snapshot(self._replica.applied_index)
        # A program that has raised `every` relies on not being asked early.
        if self._every <= SNAPSHOT_ENTRIES:
            self._due_bytes = SNAPSHOT_GROWTH * self._keep_bytes

    @property
    def has_pending_slice(self) -> bool:
        """Whether there is a slice for :meth:`step`."""
        return self._taking is not None or self._restoring is not None

    def applied(self, entries: int, size: int) -> None:
        """Count applied entries, whose commands have ``size`` bytes in total."""
        self._log_bytes += size + ENTRY_BYTES * entries

    def take_if_due(self, index: int) -> None:
        """Start a snapshot if it is due. Everything up to ``index`` is applied, and no more."""
        is_due = index >= self._due_at or self._log_bytes >= self._due_bytes
        if is_due and self._log_bytes >= self._size and not self.is_busy:
            self._log_bytes = 0
            self._taking = (index, take_snapshot(self._machine))
            self._take_next_slice(*self._taking)

    @property
    def is_busy(self) -> bool:
        """Whether a snapshot is being taken, saved or restored."""
        return self._is_saving or self.has_pending_slice

    def _record_snapshot(self, index: int) -> None:
        """Record a snapshot at ``index``. The next snapshot is due at the next multiple of
        ``every``, shifted by this member's phase, so that members take turns."""
        phase = self._replica.id * self._every * 2 // 5
        due_at = index + self._every - (index + phase) % self._every
        self._due_at = max(self._due_at, due_at)

    def restore(self, snapshot: Snapshot) -> None:
        """Start to restore a leader's ``snapshot``; a local snapshot in progress is abandoned."""
        self._taking = None
        self._restoring = (snapshot.index, restore_snapshot(self._machine, snapshot.chunks))

    def step(self) -> int | None:
        """Do the next slice. Return the snapshot's index if this slice has completed the restore of
        a leader's snapshot, else None. Raises what the machine raises."""
        if self._restoring is not None:
            index, slices = self._restoring
            if next(slices, self) is not self:
                return None
            self._restoring = None
            self._record_snapshot(index)
            self.installed += 1
            return index
        if self._taking is not None:
            self._take_next_slice(*self._taking)
        return None

    def _take_next_slice(
        self, index: int, slices: Generator[None, None, tuple[bytes, ...]]
    ) -> None:
        try:
            next(slices)
        except StopIteration as end:
            self._taking = None
            self._save(self._replica.snapshot_at(index, end.value))

    def _save(self, snapshot: Snapshot) -> None:
        self._is_saving = True
        self._size = snapshot.size

        def saved(error: BaseException | None) -> None:
            self._is_saving = False
            self._record_snapshot(snapshot.index)
            if error is None:
                self.taken += 1
                self._compact(snapshot)
                self._on_compacted()

        self._storage.save_snapshot(snapshot, saved)

    def _compact(self, snapshot: Snapshot) -> None:
        kept = snapshot.index - self._kept_after(snapshot.index)
        self._replica.compact(snapshot, min(kept, SLOW_FOLLOWER_ENTRIES))

    def _kept_after(self, end: int) -> int:
        """Return the lowest index after which the entries up to ``end`` fit into the kept bytes."""

        def fits(index: int) -> bool:
            return log_memory(self._replica, index, end) <= self._keep_bytes

        return bisect_left(range(end), True, key=fits)


@attrs.define(eq=False, repr=False)
class Checkpoints(MemberSnapshots):
    """The snapshots of a machine on disk, which cost one sync whatever the size of the state. A
    checkpoint lags behind the machine by the kept part of the log, which thus survives restarts."""

    _disk: DiskState = attrs.field(kw_only=True)

    def take_if_due(self, index: int) -> None:
        """Write a checkpoint if the log has grown enough. Raises ``MachineFailed``."""
        if (2 * self._log_bytes < self._keep_bytes and index < self._due_at) or self.is_busy:
            return
        self._log_bytes = 0
        self._record_snapshot(index)
        disk, replica, at = self._disk, self._replica, self._kept_after(index)
        if at > replica.status().snapshot_index and disk.index >= disk.full_index:
            disk.sync()
            # The machine's index is lower than `at` if only refused commands have followed it.
            self._save(replica.snapshot_at(at, checkpoint_chunks(min(disk.index, at))))

    def _compact(self, snapshot: Snapshot) -> None:
        self._replica.compact(snapshot, 0, hold=False)  # a transfer brings its own commands

    def restore(self, snapshot: Snapshot) -> None:
        """Take over a leader's snapshot. For a checkpoint, the state has already been fetched."""
        self._disk.restore(snapshot)
        self._restoring = (snapshot.index, iter(()))
