"""Takes and restores snapshots of the store in *slices*, small parts that are encoded separately.

The store encodes at most 500 objects in a slice, so that no turn waits long.

A member's snapshot has three stages: it is *taken*, one slice in each step; the disk *saves* it,
between the log's writes; then it *takes effect*: the log in memory is compacted, and Raft's next
write (a ``Ready``) marks the saved snapshot as valid on disk, which is a small write.

A snapshot from the leader is decoded in the same way, one slice in each step. Meanwhile the member
answers its peers, and keeps its former store.
"""

from __future__ import annotations

from collections.abc import Iterable

from pyswarm._core.node.base.config import RecoveredLog
from pyswarm._core.node.base.effects import SaveSnapshot
from pyswarm._core.node.base.outbox import Outbox
from pyswarm._core.store import SnapshotReader, Store
from pyswarm.raft import EntryKind, Replica, SlicePacker, Snapshot, unpack_slices

STEP_BYTES = 32 * 1024
"""Small slices share a step, up to this size. They are common, because each kind of object has its
own slices."""

LOG_BYTES_MAX = 4 * 1024 * 1024
"""A snapshot is also due after this many bytes of entries, since the log is held in memory. If the
last snapshot was larger, its size is the threshold instead, so that writing snapshots costs no more
than writing the log."""

# The maximum size of the entries before a snapshot that are kept for slow followers.
KEPT_BYTES_MAX = 8 * 1024 * 1024

SAVE_RETRY_S = 10.0  # the delay before a retry if saving failed, as on a full disk


class SnapshotTaker:
    """A snapshot in progress: call :meth:`step` until it is done."""

    def __init__(self, store: Store, index: int) -> None:
        self.index = index  # the last log index that the snapshot covers
        self._slices = iter(store.snapshot().chunks())
        self._packer = SlicePacker()

    def step(self) -> bool:
        """Encode one slice, or several small slices. Return True once all slices are encoded."""
        size = 0
        for slice_ in self._slices:
            self._packer.add(slice_)
            size += len(slice_)
            if size >= STEP_BYTES:
                return False
        return True

    @property
    def chunks(self) -> tuple[bytes, ...]:
        """All chunks, once the snapshot is complete."""
        return self._packer.chunks()


class SnapshotRestorer:
    """Decodes a leader's snapshot: call :meth:`step` until it returns the store."""

    def __init__(self, snapshot: Snapshot) -> None:
        self._slices = unpack_slices(snapshot.chunks)
        self._reader = SnapshotReader()

    def step(self) -> Store | None:
        """Decode one slice, which takes a few milliseconds. Return the store once all slices are
        decoded."""
        slice_ = next(self._slices, None)
        if slice_ is None:
            return self._reader.finish()
        self._reader.feed(slice_)
        return None


class Snapshots:
    """Decides when a member takes a snapshot, and tracks the snapshot until it takes effect."""

    def __init__(self, replica: Replica, out: Outbox, index: int) -> None:
        self.index: int = index  # the last log index that the latest snapshot covers
        self.count: int = 0  # snapshots taken since the start
        self.taker: SnapshotTaker | None = None  # set while a slice is waiting to be encoded
        self._replica = replica
        self._out = out
        self._saving: Snapshot | None = None
        self._required_index: int | None = None
        self._not_before = float("-inf")
        self._checked_index = -1
        self._keep_entries = 0
        self._size = 0  # the size of the last snapshot that this member took

    def require_at(self, index: int) -> None:
        """Take a snapshot as soon as ``index`` is applied."""
        self._required_index = max(index, self._required_index or 0)
        self._checked_index = -1

    def work(self, store: Store, now: float) -> None:
        """Begin a snapshot if one is due, or encode the next slice."""
        taker = self.taker
        if taker is None:
            applied = self._replica.applied_index
            is_new = applied != self._checked_index
            if is_new and self._saving is None and self._is_due(store, applied, now):
                self.taker = SnapshotTaker(store, applied)
        elif self._replica.entry(taker.index) is None:  # the leader's snapshot has just arrived
            self.taker = None
        elif taker.step():
            self.taker = None
            self._saving = self._replica.snapshot_at(taker.index, taker.chunks)
            settings = store.swarm.spec.raft
            self._keep_entries = settings.log_entries_for_slow_followers
            keep_old = settings.keep_old_snapshots
            self._out.add(SaveSnapshot(self._saving, self._replica.id, keep_old))

    def _is_due(self, store: Store, applied: int, now: float) -> bool:
        if now < self._not_before or not store.has_swarm:
            return False
        self._checked_index = applied  # only a new entry can make a snapshot due
        if applied <= self.index:
            return False
        if self._required_index is not None and applied >= self._required_index:
            return True
        interval = store.swarm.spec.raft.snapshot_interval
        if not interval:
            return False
        is_large = self._replica.log_size(self.index, applied) > max(LOG_BYTES_MAX, self._size)
        return is_large or applied >= self.index + interval

    def on_saved(self, index: int, error: str | None, now: float) -> None:
        """Handle the result of saving the snapshot at ``index``. ``error`` is None on success."""
        snapshot = self._saving
        if snapshot is None or snapshot.index != index:
            return
        self._saving = None
        if error is not None:
            self._not_before = now + SAVE_RETRY_S
            self._checked_index = -1
            self._out.observe("snapshot.failed", "error", index=index, error=error)
            return
        keep = self._keep_entries
        # Limit the entries kept for slow followers: once they are larger than the snapshot, sending
        # the snapshot is faster.
        kept_bytes = min(KEPT_BYTES_MAX, max(LOG_BYTES_MAX // 4, snapshot.size))
        while self._replica.log_size(index - keep, index) > kept_bytes:
            keep //= 2
        self._replica.compact(snapshot, keep)
        self._size = snapshot.size
        self._set_index(index)
        self.count += 1
        self._out.observe("log.compacted", index=index, size_bytes=snapshot.size)

    def on_restore(self, index: int) -> None:
        """Note that the leader's snapshot at ``index`` replaces the whole store."""
        self.taker = self._saving = None
        self._set_index(index)

    def _set_index(self, index: int) -> None:
        self.index = index
        if self._required_index is not None and index >= self._required_index:
            self._required_index = None


def restore(chunks: Iterable[bytes]) -> Store:
    """Decode a whole snapshot at once; return its store."""
    return Store.restore(unpack_slices(chunks))


def replay_log(log: RecoveredLog) -> Store:
    """Return the store that a manager's disk describes. The last entries may not be committed."""
    store = restore(log.snapshot.chunks) if log.snapshot else Store()
    snapshot_index = log.snapshot.index if log.snapshot else 0
    for entry in log.entries:
        if entry.kind is EntryKind.NORMAL and entry.index > snapshot_index:
            store.apply(entry.index, entry.data)
    return store
