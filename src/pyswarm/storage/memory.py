"""Storage in memory: for swarms without a disk, and for tests that restart a node.

A write takes effect in the next pass of the loop, when ``done`` is called; a node that "crashes"
before that loses it, as it would with a disk. To restart a node, keep the storage object and pass
it to the new node.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import attrs
import trio

from pyswarm._base.env import system_entropy
from pyswarm._io.ioutil.loops import run_under_trio
from pyswarm.raft.snapshot import Snapshot
from pyswarm.raft.storedlog import StoredLog
from pyswarm.secretstore import UnlockKey
from pyswarm.storage.protocol import INSTANCE_BYTES, Batch, Done, Identity, Recovered
from pyswarm.storage.writer import Deliver


class Flusher:
    """Runs queued jobs in the next pass of the loop, with one wake-up for all."""

    def __init__(self, deliver: Deliver | None = None) -> None:
        self._deliver = deliver
        self._queue: list[Callable[[], None]] = []

    def add(self, job: Callable[[], None]) -> None:
        """Run ``job`` soon, after those added before."""
        self._queue.append(job)
        if len(self._queue) == 1:
            deliver = self._deliver or trio.lowlevel.current_trio_token().run_sync_soon
            queue = self._queue
            deliver(lambda: self.flush(queue))

    def flush(self, queue: list[Callable[[], None]] | None = None) -> None:
        """Run the queued jobs now, unless ``queue`` was dropped since."""
        if queue is None or queue is self._queue:
            self._queue, jobs = [], self._queue
            for job in jobs:
                job()

    def drop(self) -> None:
        """Drop the queued jobs, as a crash does."""
        self._queue = []


class MemoryStorage:
    """A :class:`~.protocol.LogStorage` that survives as long as this object."""

    def __init__(self, deliver: Deliver | None = None) -> None:
        self.instance: bytes = system_entropy(INSTANCE_BYTES)
        self._flusher = Flusher(deliver)
        self._log = StoredLog()

    def __repr__(self) -> str:
        log = self._log
        base = log.snapshot.index if log.snapshot else 0
        return f"<MemoryStorage snapshot={base} entries={len(log.entries)}>"

    def load(self) -> Recovered:
        """Return the stored log. Writes that an earlier run had not finished are lost."""
        self._flusher.drop()
        log = self._log
        return Recovered(log.hard_state, log.snapshot, tuple(log.entries))

    def start_empty(self) -> None:
        """See :class:`~.protocol.LogStorage`."""
        self._flusher.drop()
        self._log = StoredLog()

    def submit(self, batch: Batch, done: Done, *, prompt: bool = False) -> None:
        """See :class:`~.protocol.LogStorage`."""

        def write() -> None:
            self._write(batch)
            done(None)

        self._flusher.add(write)

    def save_snapshot(self, snapshot: Snapshot, done: Done, *, keep_old: int = 0) -> None:
        """See :class:`~.protocol.LogStorage`. Memory needs no preparation."""
        self._flusher.add(lambda: done(None))

    async def aclose(self) -> None:
        """Finish the queued writes."""
        await run_under_trio(trio.lowlevel.checkpoint)
        self._flusher.flush()

    def _write(self, batch: Batch) -> None:
        self._log.write(batch.snapshot, batch.hard_state, batch.entries)


class MemoryState:
    """A :class:`~.protocol.BlobStorage` that survives as long as this object."""

    def __init__(self, deliver: Deliver | None = None) -> None:
        self._flusher = Flusher(deliver)
        self._blobs: dict[str, bytes] = {}
        self._durable: dict[str, bytes] = {}

    def load(self, name: str) -> bytes | None:
        """See :class:`~.protocol.BlobStorage`."""
        return self._blobs.get(name)

    def names(self, prefix: str = "") -> list[str]:
        """See :class:`~.protocol.BlobStorage`."""
        return sorted(name for name in self._blobs if name.startswith(prefix))

    def save(self, name: str, data: bytes, done: Done | None = None) -> None:
        """See :class:`~.protocol.BlobStorage`."""
        self.update({name: data}, done)

    def delete(self, name: str, done: Done | None = None) -> None:
        """See :class:`~.protocol.BlobStorage`."""
        self.update({name: None}, done)

    def update(self, changes: Mapping[str, bytes | None], done: Done | None = None) -> None:
        """Save and delete (None) several names at once."""
        changes = dict(changes)
        apply_changes(self._blobs, changes)

        def write() -> None:
            apply_changes(self._durable, changes)
            if done is not None:
                done(None)

        self._flusher.add(write)

    async def flush(self) -> None:
        """See :class:`~.protocol.BlobStorage`."""
        await run_under_trio(trio.lowlevel.checkpoint)
        self._flusher.flush()

    def crash(self) -> None:
        """Drop the unfinished writes, as a crash does."""
        self._flusher.drop()
        self._blobs = dict(self._durable)


def apply_changes(blobs: dict[str, bytes], changes: Mapping[str, bytes | None]) -> None:
    """Apply ``changes``; None deletes."""
    for name, data in changes.items():
        if data is None:
            blobs.pop(name, None)
        else:
            blobs[name] = data


@attrs.define
class MemoryDirectory:
    """A :class:`~.directory.StateDirectory` in memory. Keep it, and the node can restart from
    it."""

    state: MemoryState = attrs.Factory(MemoryState)
    is_open: bool = False
    _logs: dict[Identity, MemoryStorage] = attrs.Factory(dict)

    def open(self) -> MemoryDirectory:
        """Open the directory for a restarted node. Writes that the last run had not finished are
        lost."""
        self.state.crash()
        self.is_open = True
        return self

    def log(self, identity: Identity) -> MemoryStorage:
        """Return the log of ``identity``, the same one in each run."""
        return self._logs.setdefault(identity, MemoryStorage())

    def has_log(self) -> bool:
        """Return whether a log was ever written here."""
        return bool(self._logs)

    @property
    def notes(self) -> tuple[str, ...]:
        """Always empty: memory needs no repairs."""
        return ()

    def drop_log(self, done: Done | None = None) -> None:
        """Remove the log: this node is no longer a manager."""
        self._logs.clear()
        if done is not None:
            done(None)

    @property
    def unlock_key(self) -> UnlockKey | None:
        """Always None: nothing is on disk, so nothing is wrapped."""
        return None

    @property
    def unlock_key_version(self) -> int:
        """Always 0, since nothing is wrapped."""
        return 0

    async def rewrap(
        self, unlock_key: UnlockKey | None, version: int, *, keys_version: int = 0
    ) -> bool:
        """Do nothing: nothing is on disk, so nothing is wrapped."""
        await run_under_trio(trio.lowlevel.checkpoint)
        return False

    async def aclose(self) -> None:
        """Finish the queued writes. The directory can be opened again."""
        await self.state.flush()
        self.is_open = False
