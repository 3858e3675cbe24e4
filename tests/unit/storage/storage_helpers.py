"""Drives a log storage without an event loop, waiting for the result of every write."""

from __future__ import annotations

import threading
from contextlib import contextmanager
from pathlib import Path

import trio
from storage_crash_files import QuietFiles

from pyswarm._base.env import Rng
from pyswarm.raft import Configuration, Entry, EntryKind, HardState, Member, Snapshot
from pyswarm.storage import Batch, DiskThread, FileStorage, Identity, KeyRing, LogStorage, Recovered
from pyswarm.storage.files import Files

IDENTITY = Identity("swarm1", "node1")


def entry(index: int, term: int = 1, data: bytes | None = None) -> Entry:
    return Entry(index, term, EntryKind.NORMAL, data if data is not None else b"e%d" % index)


def entries(first: int, last: int, term: int = 1) -> tuple[Entry, ...]:
    return tuple(entry(index, term) for index in range(first, last + 1))


def snapshot(index: int, term: int = 1, chunks: tuple[bytes, ...] = (b"state",)) -> Snapshot:
    return Snapshot(index, term, Configuration((Member(1),), 2), chunks)


def batch(*log: Entry, term: int | None = None, snap: Snapshot | None = None) -> Batch:
    return Batch(HardState(term) if term else None, log, snap)


class Log:
    """A :class:`FileStorage` whose writes are done on the calling thread."""

    def __init__(
        self,
        directory: Path,
        *,
        sealed: bool = True,
        files: Files | None = None,
        segment_bytes: int = 64 * 1024,
        identity: Identity = IDENTITY,
        seed: int = 1,
    ) -> None:
        # No power loss is simulated here, so a sync would only cost time.
        files = files or QuietFiles()
        ring = None
        if sealed:
            keys, entropy = directory / "keys", Rng(seed).bytes
            if keys.exists():
                ring = KeyRing.load(keys, files, entropy=Rng(f"{seed} again").bytes)
            else:
                files.make_directory(directory)
                ring = KeyRing.create(keys, files, entropy=entropy)
        self.ring = ring
        self.storage = FileStorage(
            directory / "raft",
            identity,
            ring,
            DiskThread(lambda job: job()),
            files=files,
            segment_bytes=segment_bytes,
        )
        self.recovered: Recovered = self.storage.load()

    def write(self, *batches: Batch) -> BaseException | None:
        """Write the batches as one group."""
        error = self.storage.write(list(batches))
        self.storage.tidy()
        return error

    def put(self, *batches: Batch) -> None:
        error = self.write(*batches)
        assert error is None, error

    def close(self) -> None:
        self.storage.disk.close()
        self.storage.close_blocking()


class Answers:
    """Collects ``done`` calls made on the disk's thread."""

    def __init__(self) -> None:
        self.errors: list[BaseException | None] = []
        self.changed = threading.Condition()

    def __call__(self, error: BaseException | None) -> None:
        with self.changed:
            self.errors.append(error)
            self.changed.notify_all()

    def wait(self, count: int) -> list[BaseException | None]:
        with self.changed:
            assert self.changed.wait_for(lambda: len(self.errors) >= count, timeout=60)
        return self.errors


class Model:
    """What a log should hold, naively."""

    def __init__(self) -> None:
        self.hard_state = HardState()
        self.snapshot: Snapshot | None = None
        self.log: dict[int, Entry] = {}

    def apply(self, item: Batch) -> None:
        if item.snapshot not in (None, self.snapshot):
            held = self.log.get(item.snapshot.index)
            keeps = held is not None and held.term == item.snapshot.term
            self.log = {i: e for i, e in self.log.items() if keeps and i > item.snapshot.index}
            self.snapshot = item.snapshot
        if item.hard_state is not None:
            self.hard_state = item.hard_state
        for new in item.entries:
            self.log = {i: e for i, e in self.log.items() if i < new.index}
            self.log[new.index] = new

    def matches(self, found: Recovered) -> bool:
        mine = (self.hard_state, self.snapshot, tuple(self.log.values()))
        return mine == (found.hard_state, found.snapshot, found.entries)


async def put(log: LogStorage, *batches: Batch) -> None:
    ended = trio.Event()
    errors: list[BaseException] = []

    def done(error: BaseException | None) -> None:
        if error is not None:
            errors.append(error)
        ended.set()

    for item in batches[:-1]:
        log.submit(item, lambda error: None)
    log.submit(batches[-1], done)
    await ended.wait()
    assert not errors


@contextmanager
def blocked(disk: DiskThread):
    """Keep the disk's thread busy, so that everything that the block submits waits together."""
    is_busy, may_continue = threading.Event(), threading.Event()
    disk.run(lambda: (is_busy.set(), may_continue.wait()))
    try:
        assert is_busy.wait(60)
        yield
    finally:
        may_continue.set()
