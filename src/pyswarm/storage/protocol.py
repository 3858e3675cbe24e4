"""The interface between a replica's driver and its disk.

``submit`` never raises and does not wait for a slow disk: the answer comes through ``done``, on the
loop that the storage was opened for, in the order of submission. ``done(None)`` means that this
batch *and all before it* are on disk. After ``done(error)`` nothing of that batch counts as
written, and nothing else is accepted until that same batch is submitted again: batches that were
submitted before the driver learned of the error, or out of order, fail with the same error. So the
driver keeps the failed batches and submits all of them again, in order (``DiskFull``: when there is
space), or stops (``WriteFailed``).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol, runtime_checkable

import attrs

from pyswarm._base.durations import Durations
from pyswarm._base.machine import frozen
from pyswarm.raft.entry import Entry, HardState
from pyswarm.raft.snapshot import Snapshot

Done = Callable[[BaseException | None], None]
"""Called with None once a write is on disk, or with its error."""


class SyncTimes(Durations):
    """The durations of the disk's groups of writes, and their number."""

    __slots__ = ("groups", "items")

    def __init__(self) -> None:
        super().__init__()
        self.groups: int = 0
        self.items: int = 0

    def add(self, seconds: float, items: int = 1) -> None:
        """Count one group of ``items`` writes."""
        Durations.add(self, seconds)
        self.groups += 1
        self.items += items


@attrs.frozen
class Identity:
    """The owner of a log: a node of a swarm."""

    cluster: str
    member: str

    def __str__(self) -> str:
        return f"node {self.member} of swarm {self.cluster}"


@frozen
class Batch:
    """The writes of one Ready, in this order: snapshot, hard state, entries.

    The entries replace all entries in the log from their first index on.
    """

    hard_state: HardState | None = None
    entries: Sequence[Entry] = ()
    snapshot: Snapshot | None = None


@attrs.frozen
class Recovered:
    """The log of a restarted member. ``entries`` follow the snapshot without a gap."""

    hard_state: HardState = HardState()
    snapshot: Snapshot | None = None
    entries: tuple[Entry, ...] = ()
    notes: tuple[str, ...] = ()
    """The repairs that were made to the log's files: what was truncated or removed."""

    @property
    def is_empty(self) -> bool:
        """Whether nothing was ever written."""
        return self == Recovered(notes=self.notes)


class LogStorage(Protocol):
    """Hard state, entries and the latest snapshot of one member."""

    def load(self) -> Recovered:
        """Return the whole log. Blocking; called once, before the first ``submit``."""
        ...

    def start_empty(self) -> None:
        """Start an empty log instead of ``load``, whatever an earlier run left."""
        ...

    def submit(self, batch: Batch, done: Done, *, prompt: bool = False) -> None:
        """Write ``batch`` after all before it. With ``prompt``, ``done`` may be called before this
        returns: a storage may find that writing at once is quicker than handing over."""
        ...

    def save_snapshot(self, snapshot: Snapshot, done: Done, *, keep_old: int = 0) -> None:
        """Write a snapshot in advance. It is written in slices between batches, so that no batch
        waits for it.

        A later batch with the same snapshot only has to mark it as current. From then on, the
        ``keep_old`` snapshots before it are kept, together with the log entries since the oldest
        kept snapshot.
        """
        ...

    async def aclose(self) -> None:
        """Finish the queued writes, and stop."""
        ...


@runtime_checkable
class HasSyncTimes(Protocol):
    """A storage that measures its disk."""

    @property
    def sync_times(self) -> SyncTimes:
        """A histogram; see :class:`SyncTimes`."""
        ...


@runtime_checkable
class PolledStorage(Protocol):
    """A storage that need not wake the loop for each answer."""

    notifies: bool
    """Whether each completed write wakes the loop. The caller sets it to False while it has no use
    for a result, and ``done(None)`` then waits for ``poll``. Errors are always delivered at once.
    Call ``poll`` after setting it to True."""

    def poll(self) -> None:
        """Deliver the available answers."""
        ...


INSTANCE_BYTES = 16
"""The length of a storage's random id: long enough never to repeat."""


@runtime_checkable
class HasStorageId(Protocol):
    """A storage with an id that distinguishes it from other storages of the same member."""

    @property
    def instance(self) -> bytes:
        """The random id of this storage, which lasts as long as its contents."""
        ...


FORMAT_RECORD = "format"
"""The name in a :class:`BlobStorage` of the storage format that the node's data needs. While it is
stored, pyswarm 0.5.0 and earlier releases refuse the whole directory with ``NewerFormat``."""


class BlobStorage(Protocol):
    """A node's small key-value state: its identity and its agent's tasks.

    A name without a slash holds a fact about the node itself. Its value is on disk before anything
    that is submitted to the directory afterwards, the log included: a node that votes and then
    forgets its member id would be given the same id again, and vote again. Names with a slash
    (``task/<id>``) have no such ordering: later log batches may reach the disk first, because the
    log writes all waiting batches as one group.
    """

    def load(self, name: str) -> bytes | None:
        """Return the latest blob saved under ``name``, on disk or not yet."""
        ...

    def names(self, prefix: str = "") -> list[str]:
        """Return the names that begin with ``prefix``, in order."""
        ...

    def save(self, name: str, data: bytes, done: Done | None = None) -> None:
        """Save ``data`` under ``name``."""
        ...

    def delete(self, name: str, done: Done | None = None) -> None:
        """Delete ``name``, if it exists."""
        ...

    async def flush(self) -> None:
        """Wait until everything saved before is on disk. Raises the disk's error."""
        ...
