"""Storage in memory: for swarms without a disk, and for tests that restart a node.

A write takes effect in the next pass of the loop, when ``done`` is called; a node that "crashes"
before that loses it, as it would with a disk. To restart a node, keep the storage object and pass
it to the new node.

These classes refuse what a directory on disk refuses, so that a test does not pass wrongly.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import attrs
import trio

from pyswarm._base.env import system_entropy
from pyswarm._io.loops import run_under_trio
from pyswarm.errors import (
    ContractViolation,
    DirectoryInUse,
    OtherNode,
    StorageLocked,
    WrongUnlockKey,
)
from pyswarm.raft.snapshot import Snapshot
from pyswarm.raft.storedlog import StoredLog
from pyswarm.secretstore import UnlockKey
from pyswarm.storage.protocol import INSTANCE_BYTES, Batch, Done, Identity, Recovered
from pyswarm.storage.usage import usage_of
from pyswarm.storage.writer import Deliver, asyncio_loop, no_loop_error


class Flusher:
    """Runs queued jobs in the next pass of the loop, with one wake-up for all."""

    def __init__(self, deliver: Deliver | None = None) -> None:
        self._deliver = deliver
        self._queue: list[Callable[[], None]] = []
        self.is_closed: bool = False

    def add(self, job: Callable[[], None]) -> None:
        """Run ``job`` soon, after those added before."""
        if self.is_closed:
            raise ContractViolation(
                "the disk is closed, so nothing more can be written",
                hint="close a directory only after its member has stopped, or open it again",
            )
        queue = self._queue
        deliver = None if queue else self._deliver or _deliver_here()
        queue.append(job)
        if deliver is not None:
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


def _deliver_here() -> Deliver:
    """Return the function that runs others in the next pass of the caller's loop."""
    if not trio.lowlevel.in_trio_task() and (loop := asyncio_loop()) is not None:
        return loop.soon
    if not trio.lowlevel.in_trio_run():
        raise no_loop_error()
    return trio.lowlevel.current_trio_token().run_sync_soon


class MemoryStorage:
    """A :class:`~.protocol.LogStorage` that survives as long as this object."""

    _is_loaded = False
    _writes = 0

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
        if usage_of(self).running is None:  # a running member waits for its writes
            self._flusher.drop()
        self._is_loaded, log = True, self._log
        return Recovered(log.hard_state, log.snapshot, tuple(log.entries))

    def start_empty(self) -> None:
        """See :class:`~.protocol.LogStorage`."""
        self._flusher.drop()
        self._is_loaded, self._log = True, StoredLog()
        self._writes += 1

    def submit(self, batch: Batch, done: Done, *, prompt: bool = False) -> None:
        """See :class:`~.protocol.LogStorage`."""
        if not self._is_loaded:
            raise ContractViolation("load() comes first: this log was written before it was read")

        def write() -> None:
            self._writes += 1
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
    _needed_key: UnlockKey | None = attrs.field(default=None, init=False, repr=False, eq=False)
    _is_closed: bool = attrs.field(default=False, init=False, repr=False, eq=False)

    def open(self) -> MemoryDirectory:
        """Open the directory for a restarted node. Writes that the last run had not finished are
        lost."""
        if self.is_open:
            raise DirectoryInUse("this MemoryDirectory", in_this_process=True)
        self.state.crash()
        self._set_open(True)
        return self

    def _check_unlock_key(self, given: UnlockKey | None) -> None:
        """Refuse a start that autolock would prevent on a disk."""
        if self._needed_key is not None and given != self._needed_key:
            raise StorageLocked() if given is None else WrongUnlockKey()

    def _set_open(self, is_open: bool) -> None:
        self.is_open, self._is_closed = is_open, not is_open
        for flusher in (self.state._flusher, *(log._flusher for log in self._logs.values())):
            flusher.is_closed = not is_open

    def log(self, identity: Identity) -> MemoryStorage:
        """Return the log of ``identity``, the same one in each run."""
        if identity not in self._logs:
            if (found := next(iter(self._logs), None)) is not None:
                raise OtherNode("the log in this MemoryDirectory", str(found), str(identity))
            self._logs[identity] = MemoryStorage()
            self._logs[identity]._flusher.is_closed = self._is_closed
        return self._logs[identity]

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
        """Only remember the key: nothing is on disk, so nothing is wrapped."""
        self._needed_key = unlock_key
        await run_under_trio(trio.lowlevel.checkpoint)
        return False

    async def aclose(self) -> None:
        """Finish the queued writes. The directory can be opened again."""
        await self.state.flush()
        self._set_open(False)
