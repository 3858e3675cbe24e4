"""Takes and restores snapshots of the store in *slices*, small parts that are encoded separately.

The store encodes at most 500 objects in a slice, so that no turn waits long.

A member's snapshot has three stages: it is *taken*, one slice in each step; the disk *saves* it,
between the log's writes; then it *takes effect*: the log in memory is compacted, and Raft's next
write (a ``Ready``) marks the saved snapshot as valid on disk, which is a small write. If the driver
provides ``StoredChunks``, the chunks go to their file as they are taken or received, and saving
only completes that file.

A snapshot from the leader is decoded in the same way, one slice in each step. Meanwhile the member
answers its peers, and keeps its former store.
"""

from collections.abc import Iterable, Sequence
from math import inf

from pyswarm._core.node.base.config import RecoveredLog
from pyswarm._core.node.base.effects import ReleaseMemory, SaveSnapshot
from pyswarm._core.node.base.outbox import Outbox
from pyswarm._core.store import SnapshotReader, Store
from pyswarm.raft import EntryKind, Replica, Snapshot
from pyswarm.raft.snapshot import BeginSnapshot, SlicePacker, StoredChunks, unpack_slices

STEP_BYTES = 32 * 1024
"""Small slices share a step, up to this size. They are common, because each kind of object has its
own slices."""

LOG_BYTES_MAX = 4 * 1024 * 1024
"""A snapshot is also due after this many bytes of entries, since the log is held in memory. If the
last snapshot was larger, its size is the threshold instead, so that writing snapshots costs no more
than writing the log."""

# The maximum size of the entries before a snapshot that are kept for slow followers.
KEPT_BYTES_MAX = 8 * 1024 * 1024

REMOVED_BYTES_MIN = 8 * 1024 * 1024
"""A snapshot is also due once this much has been removed, and a third of the state, because the log
still holds the removed data in memory."""

RELEASE_DELAY_S = 5.0  # the time that watches get to read a large removal before it is forgotten
SAVE_RETRY_S = 10.0  # the delay before a retry if saving failed, as on a full disk
DISK_POLL_S = 0.005  # how often a paused snapshot checks whether the disk has caught up


class SnapshotTaker:
    """A snapshot in progress: call :meth:`step` until it is done."""

    def __init__(self, store: Store, index: int, stored: StoredChunks | None = None) -> None:
        self.stored = stored
        self.index = index  # the last log index that the snapshot covers
        self._slices = iter(store.snapshot().chunks())
        self._packer = SlicePacker()

    def step(self) -> bool:
        """Encode one slice, or several small slices. Return True once all slices are encoded."""
        size, packer = 0, self._packer
        for slice_ in self._slices:
            packer.add(slice_)
            size += len(slice_)
            if size >= STEP_BYTES:
                break
        is_done = size < STEP_BYTES
        if self.stored is not None:
            for chunk in packer.chunks() if is_done else packer._take_full_chunks():
                self.stored.append(chunk)
        return is_done

    @property
    def chunks(self) -> tuple[bytes, ...]:
        """All chunks, once the snapshot is complete, unless they are ``stored``."""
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

    def __init__(
        self, replica: Replica, out: Outbox, latest: Snapshot | None, begin: BeginSnapshot | None
    ) -> None:
        self.index: int = 0  # the last log index that the latest snapshot covers
        self.count: int = 0  # snapshots taken since the start
        self.taker: SnapshotTaker | None = None  # set while a slice is waiting to be encoded
        self._replica = replica
        self._out = out
        self._saving: Snapshot | None = None
        self._required_index: int | None = None
        self._not_before = -inf
        self._checked_index = -1
        self._keep_entries = 0
        self._size = 0  # the size of the last snapshot that this member took
        self._peak_state_bytes = 0  # the largest size of the store since the last snapshot began
        self._follows_removal = False  # whether the next compaction frees removed data
        self._release_at = inf
        self._begin = begin
        self._stored: StoredChunks | None = None  # the latest snapshot's, until a read fails
        replica._receive_snapshots_into(begin)
        if latest is not None:
            self._set_latest(latest)

    @property
    def waits_for_disk(self) -> bool:
        """Whether the snapshot in progress pauses, because its chunks are not written yet."""
        stored = None if self.taker is None else self.taker.stored
        return stored is not None and stored.is_behind

    def require_at(self, index: int) -> None:
        """Take a snapshot as soon as ``index`` is applied."""
        self._required_index = max(index, self._required_index or 0)
        self._checked_index = -1

    def work(self, store: Store, now: float) -> None:
        """Begin a snapshot if one is due, or encode the next slice."""
        taker = self.taker
        if now >= self._release_at:
            self._release_at = inf
            store.drop_oversized_history()
            self._out.add(ReleaseMemory())
        if self._stored is not None and self._stored.read_error:
            error, self._stored = self._stored.read_error, None
            self._out.observe("snapshot.failed", "error", index=self.index, error=error)
            self.require_at(self.index + 1)
        if taker is None:
            applied = self._replica.applied_index
            is_new = applied != self._checked_index
            if is_new and self._saving is None and self._is_due(store, applied, now):
                self._begin_taking(store, applied)
        elif self._replica.entry(taker.index) is None:  # the leader's snapshot has just arrived
            self.taker = None
        elif not self.waits_for_disk and taker.step():
            self.taker = None
            if taker.stored is None:
                self._saving = self._replica.snapshot_at(taker.index, taker.chunks)
            else:
                self._saving = taker.stored.as_snapshot(self._replica.snapshot_at(taker.index, ()))
            settings = store.swarm.spec.raft
            self._keep_entries = settings.log_entries_for_slow_followers
            keep_old = settings.keep_old_snapshots
            self._out.add(SaveSnapshot(self._saving, self._replica.id, keep_old))

    def _begin_taking(self, store: Store, index: int) -> None:
        head = self._replica.snapshot_at(index, ())
        self.taker = SnapshotTaker(store, index, None if self._begin is None else self._begin(head))
        self._follows_removal |= self._has_shrunk(store)
        self._peak_state_bytes = store.state_bytes

    def _is_due(self, store: Store, applied: int, now: float) -> bool:
        if now < self._not_before or not store.has_swarm:
            return False
        self._checked_index = applied  # only a new entry can make a snapshot due
        if store.state_bytes > self._peak_state_bytes:
            self._peak_state_bytes = store.state_bytes
        if applied <= self.index:
            return False
        if self._required_index is not None and applied >= self._required_index:
            return True
        interval = store.swarm.spec.raft.snapshot_interval
        if not interval:
            return False
        is_large = self._replica.log_size(self.index, applied) > max(LOG_BYTES_MAX, self._size)
        was_large = self._peak_state_bytes > REMOVED_BYTES_MIN  # saves a call for each entry
        has_shrunk = self._follows_removal or (was_large and self._has_shrunk(store))
        return is_large or has_shrunk or applied >= self.index + interval

    def _has_shrunk(self, store: Store) -> bool:
        removed_bytes = self._peak_state_bytes - store.state_bytes
        return removed_bytes > REMOVED_BYTES_MIN and removed_bytes > store.state_bytes // 2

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
        self._set_latest(snapshot)
        self.count += 1
        self._out.observe("log.compacted", index=index, size_bytes=snapshot.size)
        if self._follows_removal:
            self._follows_removal = False
            self._release_at = now + RELEASE_DELAY_S

    def on_restore(self, snapshot: Snapshot) -> None:
        """Note that the leader's snapshot replaces the whole store."""
        self.taker = self._saving = None
        self._set_latest(snapshot)

    def _set_latest(self, snapshot: Snapshot) -> None:
        chunks: Sequence[bytes] = snapshot.chunks
        self.index = snapshot.index
        self._stored = chunks if isinstance(chunks, StoredChunks) else None
        if self._required_index is not None and self.index >= self._required_index:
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
