"""Reads a backup's newest record or its state at a given time, and verifies whole backups."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress

import attrs

from pyswarm.backups import layout
from pyswarm.backups.layout import Codec, OpenedRecord, Record, StateKey, damaged
from pyswarm.backups.requests import Get, List, Procedure
from pyswarm.errors import DamagedBackup, Locked
from pyswarm.node.snapshots import restore
from pyswarm.raft import Entry, EntryKind, Snapshot, records
from pyswarm.store import Store

READ_BATCH = 32  # the objects that are downloaded at once
HEAD_LISTING = 16  # more than one name, in case other files were put into the folder
PAGE_NAMES = 1000  # the most that S3 lists in one request


@attrs.define
class State:
    """The log that a record describes."""

    record: Record
    key: StateKey
    snapshot: Snapshot
    entries: list[Entry] = attrs.field(factory=list)

    @property
    def index(self) -> int:
        return self.snapshot.index + len(self.entries)

    def extend(self, opened: OpenedRecord) -> list[Entry]:
        """Append and return a record's new entries. Raises ``DamagedBackup`` for a gap."""
        new = [entry for entry in opened.entries(self.key) if entry.index > self.snapshot.index]
        if new and new[0].index != self.index + 1:
            raise damaged(layout.record_name(opened.record.sequence), "follows a gap")
        self.entries += new
        return new

    def check_reaches(self, record: Record) -> None:
        if self.index != record.index:
            raise damaged(layout.record_name(record.sequence), "follows a gap")

    def replay(self) -> Store:
        """Return the store that the log produces."""
        store = restore(self.snapshot.chunks)
        _apply(store, self.entries)
        return store


def _apply(store: Store, entries: Iterable[Entry]) -> None:
    for entry in entries:
        if entry.kind is EntryKind.NORMAL:
            store.apply(entry.index, entry.data)


class Reader:
    """Reads one location. Its procedures raise ``BackupUnavailable``, ``DamagedBackup``,
    ``NewerFormat`` and ``WrongSecret``."""

    def __init__(self, codec: Codec, key: bytes = b"", unlock_key: bytes = b"") -> None:
        self.codec = codec
        self.key: bytes = key
        """The backup key of the last head. It also opens the records of earlier secrets."""
        self._unlock_key = unlock_key

    def newest_sequence(self) -> Procedure[int]:
        """Return the sequence number of the head, or 0."""
        names = yield List(layout.LOG, HEAD_LISTING)
        return max(filter(None, map(layout.sequence_of, names)), default=0)

    def sequences(self, down_to: int) -> Procedure[set[int]]:
        """List the records from the head to at least ``down_to``."""
        found: set[int] = set()
        after = ""
        while True:
            names = yield List(layout.LOG, PAGE_NAMES, after)
            found.update(filter(None, map(layout.sequence_of, names)))
            if len(names) < PAGE_NAMES or min(found, default=down_to + 1) <= down_to:
                return found
            after = names[-1]

    def first_missing(self, head: Record, listed: set[int], down_to: int) -> Procedure[str]:
        """Return the name of a missing object of the head's state, or "". ``listed`` is the result
        of :meth:`sequences` for ``down_to``; older records are not checked."""
        assert head.snapshot is not None
        parts = yield List(layout.SNAPSHOTS, PAGE_NAMES, head.snapshot.name)
        unlisted = [name for name in head.snapshot.names if name not in parts]
        first = max(head.snapshot.sequence, min(listed | {down_to}))
        unlisted += [
            layout.record_name(sequence)
            for sequence in range(first, head.sequence)
            if sequence not in listed
        ]
        for name in unlisted:  # a listing may lag behind
            if (yield Get([name])) == [None]:
                return name
        return ""

    def has_snapshots(self) -> Procedure[bool]:
        return any(map(layout.sequence_of, (yield List(layout.SNAPSHOTS, HEAD_LISTING))))

    def head(self) -> Procedure[Record | None]:
        """Return the newest record, or None if there is none."""
        if not (sequence := (yield from self.newest_sequence())):
            return None
        while True:  # a listing may lag behind, or be out of order
            data, following = yield Get([layout.record_name(sequence + i) for i in (0, 1)])
            if following is None:
                opened = self.codec.decode(sequence, data, self.key)
                self.key = opened.key
                return opened.record
            sequence += 1

    def newest_intact(self) -> Procedure[Record | None]:
        """Return the head or, if that is damaged, one of the records shortly before it."""
        newest = yield from self.newest_sequence()
        for sequence in range(newest, max(newest - READ_BATCH, 0), -1):
            with suppress(DamagedBackup):
                opened = yield from self.read(sequence)
                self.key = opened.key
                return opened.record
        return None

    def check_empty(self) -> Procedure[None]:
        """Raise ``DamagedBackup`` if a location without records has snapshots."""
        if (yield from self.has_snapshots()):
            raise damaged(f"{layout.LOG}/", "is missing")

    def read(self, sequence: int) -> Procedure[OpenedRecord]:
        (data,) = yield Get([layout.record_name(sequence)])
        return self.codec.decode(sequence, data, self.key)

    def last_where(
        self, head: Record, is_early: Callable[[Record], bool]
    ) -> Procedure[Record | None]:
        """Return the newest intact record for which ``is_early`` is true.

        ``is_early`` must be true for all records up to some point, and false for all later ones.
        Damaged records are skipped, so that earlier states can still be restored.
        """
        found, low, high = None, head.oldest, head.sequence
        while low <= high:
            middle, record = (low + high) // 2, None
            for sequence in range(middle, high + 1):
                with suppress(DamagedBackup):
                    record = (yield from self.read(sequence)).record
                    break
            if record is not None and is_early(record):
                found, low = record, record.sequence + 1
            else:
                high = middle - 1
        return found

    def load(self, record: Record) -> Procedure[State]:
        """Download the state of a record that has one. Also raises ``Locked``."""
        assert record.snapshot is not None
        key = self._state_key((yield from self.read(record.sequence)))
        bodies: list[records.Record] = []
        yield from _each(
            record.snapshot.names,
            lambda name, data: bodies.extend(layout.decode_part(name, data, key)),
        )
        state = State(record, key, records.decode_snapshot(bodies, record.snapshot.name))
        yield from _each(
            [layout.record_name(sequence) for sequence in record.segment_sequences()],
            lambda name, data: state.extend(self._decode(name, data)),
        )
        state.check_reaches(record)
        return state

    def _decode(self, name: str, data: bytes | None) -> OpenedRecord:
        return self.codec.decode(layout.sequence_of(name) or 0, data, self.key)

    def _state_key(self, opened: OpenedRecord) -> StateKey:
        assert opened.record.snapshot is not None
        lock = opened.record.snapshot.lock
        key = StateKey.derive(opened.key, self._unlock_key if lock else b"")
        if key.lock != lock:
            raise Locked(
                "the backup was written with autolock, and "
                + ("this is not its unlock key" if self._unlock_key else "needs the unlock key"),
                hint="pass the unlock key that was valid at the time to be restored",
            )
        return key

    def verify(self, head: Record) -> Procedure[int]:
        """Rebuild every state that can be restored. Return the number of earlier records that were
        left out because they need another unlock key."""
        state: State | None = None
        store, locked = Store(), 0
        for start in range(head.oldest, head.sequence + 1, READ_BATCH):
            sequences = range(start, min(start + READ_BATCH, head.sequence + 1))
            names = [layout.record_name(sequence) for sequence in sequences]
            for opened in map(self._decode, names, (yield Get(names))):
                record = opened.record
                if record.snapshot is None:
                    continue
                if state is not None and state.record.snapshot == record.snapshot:
                    _apply(store, state.extend(opened))
                    state.check_reaches(record)
                    continue
                assert head.snapshot is not None
                try:
                    self._state_key(opened)
                except Locked:
                    if record.snapshot.lock == head.snapshot.lock:
                        raise
                    locked += 1
                    continue
                state = yield from self.load(record)
                store = state.replay()
        return locked


def _each(names: list[str], use: Callable[[str, bytes | None], object]) -> Procedure[None]:
    for start in range(0, len(names), READ_BATCH):
        batch = names[start : start + READ_BATCH]
        for name, data in zip(batch, (yield Get(batch)), strict=True):
            use(name, data)
