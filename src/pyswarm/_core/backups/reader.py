"""Reads a backup's newest record or its state at a given time, and verifies whole backups."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from math import inf

import attrs

from pyswarm._core.backups import layout
from pyswarm._core.backups.layout import Codec, OpenedRecord, Record, StateKey, damaged
from pyswarm._core.backups.requests import (
    PAGE_NAMES,
    BackupUnavailable,
    Get,
    List,
    Pause,
    SansIOCoroutine,
)
from pyswarm._core.node.snapshots import restore
from pyswarm._core.store import Store
from pyswarm.errors import DamagedBackup, Locked, NotABackup, WrongSecret
from pyswarm.raft import Entry, EntryKind, Snapshot, records

RECORD_BATCH, PART_BATCH = 32, 4  # the objects that are downloaded at once

ORDERED_NAMES = 64
"""A listing that begins with this many consecutive records, newest first, counts as sorted. Any
other listing is read to its end."""

MISPLACED_RANGE = 1000  # how far the true name of a record that does not open is looked for

WALK_MAX = 16  # the records after the newest listed one that are read before listing again


class Expired(BackupUnavailable):
    """A state has expired while it was being read."""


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
    """Reads one location. Its coroutines raise ``BackupUnavailable``, ``DamagedBackup``,
    ``NewerFormat`` and ``WrongSecret``."""

    def __init__(self, codec: Codec, *, unlock_key: bytes = b"") -> None:
        self.codec = codec
        self.key: bytes = b""
        """The backup key of the last head."""
        self.likely_keys: Sequence[bytes] = ()
        """Other keys that the head may have, for a writer whose secrets have changed."""
        self._earlier_keys: dict[bytes, int] = {}  # each with the last record that it opens
        self.on_progress: Callable[[int, int, str], None] = lambda done, total, unit: None
        """Is told how far a download or a verification has come."""
        self.unlock_keys: Sequence[bytes] = [unlock_key] if unlock_key else []
        """The keys for states that were written with autolock."""
        self._is_sorted = False  # whether the last listing of the records was

    # -- listings

    def sequences(
        self, down_to: float = 0, *, may_guess: bool = False
    ) -> SansIOCoroutine[set[int]]:
        """List the records from the head to at least ``down_to``."""
        is_enough = partial(_counts_down, to=down_to)
        names = yield List(layout.LOG, is_enough=is_enough, may_guess=may_guess)
        self._is_sorted = _counts_down(names, to=inf)
        return set((yield from numbered(names)).values())

    def newest_sequence(self, *, may_guess: bool = False) -> SansIOCoroutine[int]:
        """Return the sequence number of the newest listed record, or 0."""
        return max((yield from self.sequences(inf, may_guess=may_guess)), default=0)

    def names(self, folder: str, after: str = "") -> SansIOCoroutine[list[str]]:
        """List at least the names in a folder that sort after ``after``."""
        return list((yield List(folder, after if self._is_sorted else "")))

    def snapshot_sequences(self) -> SansIOCoroutine[set[int]]:
        """List the sequence numbers of the snapshots, including those of incomplete uploads."""
        names = yield List(layout.SNAPSHOTS)
        return set((yield from numbered(names)).values())

    def first_missing(self, head: Record, listed: set[int], down_to: int) -> SansIOCoroutine[str]:
        """Return the name of a missing object of the head's state, or "". ``listed`` is the result
        of :meth:`sequences` for ``down_to``; older records are not checked."""
        assert head.snapshot is not None
        parts = set((yield from self.names(layout.SNAPSHOTS, head.snapshot.name)))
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

    # -- records

    def head(
        self, known: int = 0, *, is_recent: bool = False, may_guess: bool = False
    ) -> SansIOCoroutine[Record | None]:
        """Return the newest record, or None if there is none. While a swarm writes, the result is
        at least as new as the head at the time of the call.

        ``known`` is the number of a record that has existed. If it ``is_recent``, the one after it
        cannot have expired, so no listing is needed. For ``may_guess``, see :class:`.List`.
        """
        listed = (
            0 if known and is_recent else (yield from self.newest_sequence(may_guess=may_guess))
        )
        sequence, walked = max(known, listed), 0
        while True:  # a listing may lag behind
            data, following = yield Get([layout.record_name(sequence + i) for i in (0, 1)])
            if following is not None:
                sequence, walked = sequence + 1, walked + 1
                if walked != WALK_MAX:
                    continue
                newest = yield from self.newest_sequence()
                if not listed or newest <= listed:  # the listing only looked sorted
                    sequence = max({sequence, *(yield from self.sequences())})
                    continue
                sequence = max(sequence, newest)  # the writer is faster than this reader
                (data,) = yield Get([layout.record_name(sequence)])
            if data is None:
                if sequence:  # it may have expired since the listing
                    listed = yield from self.newest_sequence()
                if not listed:
                    return None
                if listed != sequence:
                    sequence, walked = listed, 0
                    continue
            opened = self._open(sequence, data)
            self.note_head(opened.record, opened.key)
            return opened.record

    def note_head(self, head: Record, key: bytes) -> None:
        """Use the keys of a head that was read or written."""
        self.key = key
        self._note_earlier_keys(head)

    def _note_earlier_keys(self, record: Record) -> None:
        for last, key in record.earlier_keys:
            self._earlier_keys[key] = max(last, self._earlier_keys.get(key, 0))

    def _open(self, sequence: int, data: bytes | None) -> OpenedRecord:
        # A replaced key may be known to others, so it must not open a later record.
        earlier = [key for key, last in self._earlier_keys.items() if sequence <= last]
        likely = [key for key in self.likely_keys if key not in self._earlier_keys]
        try:
            opened = self.codec.decode(sequence, data, self.key, *earlier, *likely)
        except WrongSecret:
            # A record's key is bound to its name, so a misplaced record also resists our secret.
            others = range(max(sequence - MISPLACED_RANGE, 1), sequence + MISPLACED_RANGE)
            if data is not None and (other := self.codec.find_sequence(data, others)):
                what = f"has the contents of {layout.record_name(other)}"
                raise damaged(layout.record_name(sequence), what) from None
            raise
        self._note_earlier_keys(opened.record)
        return opened

    def newest_intact(self) -> SansIOCoroutine[Record | None]:
        """Return the head or, if that is damaged, one of the records shortly before it."""
        with suppress(DamagedBackup):
            return (yield from self.head())
        newest = yield from self.newest_sequence()
        for sequence in range(newest, max(newest - RECORD_BATCH, 0), -1):
            with suppress(DamagedBackup):
                opened = yield from self.read(sequence)
                self.key = opened.key
                return opened.record
        return None

    def checked_head(self) -> SansIOCoroutine[Record | None]:
        """Return the head. If it has no state or does not exist, first make sure that the location
        holds no part of a state. Also raises ``NotABackup``."""
        head = yield from self.head()
        while head is None or head.snapshot is None:
            newest = max((yield from self.snapshot_sequences()), default=0)
            if not newest:
                break
            before, head = head, (yield from self.head())
            if head != before:  # a swarm is starting
                continue
            if head is None and newest == 1:
                raise NotABackup(
                    "the location holds a snapshot but no records: its first upload has not "
                    f"finished, or {layout.LOG}/ is missing",
                    hint="let the swarm finish that upload, or repeat the copy; to start empty "
                    "instead, use another location",
                )
            if head is None:
                raise damaged(f"{layout.LOG}/", "is missing")
            if newest > head.sequence + 1:
                raise damaged(layout.record_name(head.sequence + 1), "is missing")
            if head.sequence > 1 and (yield from self.read(head.sequence - 1)).record.snapshot:
                raise damaged(layout.record_name(head.sequence))
            break  # these parts are from a new swarm that never stored a state
        return head

    def read(self, sequence: int) -> SansIOCoroutine[OpenedRecord]:
        (data,) = yield Get([layout.record_name(sequence)])
        return self._open(sequence, data)

    def last_where(
        self, head: Record, is_early: Callable[[Record], bool], within: range | None = None
    ) -> SansIOCoroutine[Record | None]:
        """Return the newest intact record for which ``is_early`` is true, of those ``within`` a
        range or else of all that are kept.

        ``is_early`` must be true for all records up to some point, and false for all later ones.
        Damaged records are skipped, so that earlier states can still be restored.
        """
        found, is_listed = None, False
        rest: Sequence[int] = within or range(head.oldest, head.sequence + 1)
        while rest:
            middle = len(rest) // 2
            try:
                record = (yield from self.read(rest[middle])).record
            except DamagedBackup:
                bad, low, high = rest[middle], rest[0], rest[-1]
                if not is_listed:  # a long gap would otherwise cost a request for each record
                    rest, is_listed = sorted((yield from self.sequences(low))), True
                    rest = rest[bisect_left(rest, low) : bisect_right(rest, high)]
                rest = [sequence for sequence in rest if sequence != bad]
                continue
            if is_early(record):
                found, rest = record, rest[middle + 1 :]
            else:
                rest = rest[:middle]
        return found

    def earliest(self, head: Record) -> SansIOCoroutine[int]:
        """Return the number of the first record that has not expired.

        That is usually ``head.oldest``. A writer whose store is full cannot announce an expiry, and
        deletes the oldest records first. A history that lacks its first two is therefore shorter,
        not damaged.
        """
        front = [layout.record_name(head.oldest + i) for i in (0, 1)]
        if head.snapshot is None or (yield Get(front)) != [None, None]:
            return head.oldest
        listed = yield from self.sequences()
        first = min((number for number in listed if number > head.oldest), default=inf)
        if first == inf:
            return head.oldest
        snapshots = yield from self.snapshot_sequences()
        floor = min((number for number in snapshots if number >= first), default=inf)
        if floor > head.snapshot.sequence and first <= head.sequence:
            return head.oldest
        lost = yield from self.last_where(
            head, lambda record: record.snapshot is None or record.snapshot.sequence < floor
        )
        return int(first) if lost is None else lost.sequence + 1

    def earliest_now(self) -> SansIOCoroutine[int]:
        """Return :meth:`earliest` for the present head. This tells an expiry from damage."""
        with suppress(DamagedBackup):
            if (head := (yield from self.head())) is not None:
                return (yield from self.earliest(head))
        return 0

    # -- states

    def load(self, record: Record) -> SansIOCoroutine[State]:
        """Download the state of a record that has one. Also raises ``Locked`` and ``Expired``."""
        try:
            return (yield from self._load(record, self.on_progress))
        except DamagedBackup:
            if (yield from self.earliest_now()) <= record.sequence:
                raise
        raise Expired(
            "the state expired while it was being downloaded",
            hint="restore a later time, or give the running swarm a longer `keep`",
        )

    def _load(
        self, record: Record, on_progress: Callable[[int, int, str], None]
    ) -> SansIOCoroutine[State]:
        assert record.snapshot is not None
        key = self._state_key((yield from self.read(record.sequence)))
        parts = record.snapshot.names
        segments = [layout.record_name(sequence) for sequence in record.segment_sequences()]
        total, bodies = len(parts) + len(segments), list[records.Record]()
        for start in range(0, len(parts), PART_BATCH):
            on_progress(start, total, "objects")
            batch = parts[start : start + PART_BATCH]
            for name, data in zip(batch, (yield Get(batch)), strict=True):
                bodies += layout.decode_part(name, data, key)
        state = State(record, key, records.decode_snapshot(bodies, record.snapshot.name))
        for start in range(0, len(segments), RECORD_BATCH):
            on_progress(len(parts) + start, total, "objects")
            batch = segments[start : start + RECORD_BATCH]
            for opened in map(self._decode, batch, (yield Get(batch))):
                state.extend(opened)
        state.check_reaches(record)
        return state

    def _decode(self, name: str, data: bytes | None) -> OpenedRecord:
        return self._open(layout.sequence_of(name) or 0, data)

    def _state_key(self, opened: OpenedRecord) -> StateKey:
        assert opened.record.snapshot is not None
        lock = opened.record.snapshot.lock
        for unlock_key in self.unlock_keys if lock else [b""]:
            if (key := StateKey.derive(opened.snapshot_key, unlock_key)).lock == lock:
                return key
        raise Locked(
            "the backup was written with autolock, and "
            + ("this is not its unlock key" if self.unlock_keys else "needs the unlock key"),
            hint="pass the unlock key that was valid at the time to be restored",
        )

    def verify(self, head: Record) -> SansIOCoroutine[int]:
        """Rebuild every state that can be restored, except for those that expire meanwhile. Return
        the number of earlier records that were left out because they need another unlock key."""
        state: State | None = None
        store, locked, sequence = Store(), 0, head.oldest
        while sequence <= head.sequence:
            batch = range(sequence, min(sequence + RECORD_BATCH, head.sequence + 1))
            names = [layout.record_name(number) for number in batch]
            try:
                for opened in map(self._decode, names, (yield Get(names))):
                    self.on_progress(
                        sequence - head.oldest, head.sequence + 1 - head.oldest, "records"
                    )
                    record = opened.record
                    if state is not None and state.record.snapshot == record.snapshot:
                        _apply(store, state.extend(opened))
                        state.check_reaches(record)
                    elif record.snapshot is not None:
                        state, store = None, Store()  # to hold only one state in memory
                        if self._has_earlier_lock(opened, head):
                            locked += 1
                        else:
                            state = yield from self._load(record, lambda *progress: None)
                            store = state.replay()
                    sequence += 1
            except DamagedBackup:
                if (earliest := (yield from self.earliest_now())) <= sequence:
                    raise
                if earliest > head.sequence:
                    raise Expired(
                        "all states expired before they could be verified",
                        hint="give the running swarm a longer `keep`",
                    ) from None
                state, sequence = None, earliest
        return locked

    def _has_earlier_lock(self, opened: OpenedRecord, head: Record) -> bool:
        """Return whether a state needs another unlock key than ours and the head's."""
        assert opened.record.snapshot is not None and head.snapshot is not None
        try:
            self._state_key(opened)
        except Locked:
            if opened.record.snapshot.lock == head.snapshot.lock:
                raise
            return True
        return False


def numbered(names: Sequence[str]) -> SansIOCoroutine[dict[str, int]]:
    """Return the backup's own names in a listing, with their sequence numbers. This pauses between
    pages, because parsing a week of records at once would hold up the node and its uploads."""
    found: dict[str, int] = {}
    for start in range(0, len(names), PAGE_NAMES):
        if start:
            yield Pause(0.0)
        page = names[start : start + PAGE_NAMES]
        found |= {name: sequence for name in page if (sequence := layout.sequence_of(name))}
    return found


def _counts_down(names: Sequence[str], *, to: float) -> bool:
    """Return whether a listing is sorted, and has every record from its first down to ``to``."""
    first = 0
    for count, sequence in enumerate(filter(None, map(layout.sequence_of, names)) if to else ()):
        first = first or sequence
        if sequence != first - count:
            return False
        if count >= ORDERED_NAMES and sequence <= to:
            return True
    return False
