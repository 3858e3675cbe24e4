"""Finds the times that a backup can restore, and the state of one of them. A running swarm may add
and expire states meanwhile."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from itertools import pairwise
from typing import TypeVar

import attrs

from pyswarm._core.backups import founding, layout
from pyswarm._core.backups.founding import Restored
from pyswarm._core.backups.layout import Codec, Record
from pyswarm._core.backups.reader import Expired, Reader
from pyswarm._core.backups.requests import Get, SansIOCoroutine
from pyswarm._core.backups.revocations import Access
from pyswarm.errors import DamagedBackup, Locked, NotFound, WrongSecret

T = TypeVar("T")

EXPIRED_ATTEMPTS = 3  # a download that keeps taking longer than `keep` would never end

UNKNOWN_REVOCATIONS = (
    "the latest state is damaged, so it is unknown which credentials, tokens and nodes were "
    "revoked after the restored time; revoke them again before you rely on this swarm"
)


@attrs.frozen
class Found:
    """The state for a requested time."""

    restored: Restored
    gap: str
    """Why the state may lack writes from before that time, or ""."""
    revived: str = ""
    """A warning that later revocations could not be carried over, or ""."""


def span(reader: Reader, location: str) -> SansIOCoroutine[tuple[Record, Record]]:
    """Return the first and the last record that have a state. Raises ``NotFound``, and the errors
    of the reader."""
    while True:
        head = yield from _head(reader, location)
        earliest = yield from reader.earliest(head)
        stateless = yield from reader.last_where(head, lambda record: not record.snapshot)
        first = max(earliest, stateless.sequence + 1 if stateless else 0)
        try:
            return (yield from reader.read(first)).record, head
        except DamagedBackup:
            if (yield from reader.earliest_now()) <= first:
                raise


def verify(reader: Reader, location: str) -> SansIOCoroutine[tuple[Record, Record, int]]:
    """Return the results of :func:`span` and of :meth:`.Reader.verify`."""

    def attempt() -> SansIOCoroutine[tuple[Record, Record, int]]:
        first, head = yield from span(reader, location)
        return first, head, (yield from reader.verify(head))

    return _despite_expiry(attempt)


def restore_at(
    reader: Reader, location: str, time: float | None, *, keeps_revocations: bool = False
) -> SansIOCoroutine[Found]:
    """Download the last state that was uploaded by ``time``, or else the latest one. To keep later
    revocations, the latest state is downloaded too. Raises ``NotFound``, and the errors of the
    reader."""
    return _despite_expiry(lambda: _restore_at(reader, location, time, keeps_revocations))


def _despite_expiry(attempt: Callable[[], SansIOCoroutine[T]]) -> SansIOCoroutine[T]:
    for _ in range(EXPIRED_ATTEMPTS - 1):
        with suppress(Expired):
            return (yield from attempt())
    return (yield from attempt())


def _restore_at(
    reader: Reader, location: str, time: float | None, keeps_revocations: bool
) -> SansIOCoroutine[Found]:
    if time is None:
        record = head = yield from _head(reader, location)
        gap = ""
    else:
        intact = yield from reader.newest_intact()
        head = intact if intact and intact.snapshot else (yield from _head(reader, location))
        record, gap = yield from _record_at(reader, head, time)
    if record.complete_time is not None:
        gap = gap or "the backup was lagging behind its swarm"
    is_earlier = keeps_revocations and (record.owner, record.index) != (head.owner, head.index)
    # The latest state comes first, so that only one is in memory at a time.
    latest = (yield from _latest_access(reader, head)) if is_earlier else None
    restored = yield from founding.restored(reader, record, head)
    if latest is not None:
        latest.limit(restored)
    return Found(restored, gap, UNKNOWN_REVOCATIONS if is_earlier and latest is None else "")


def _latest_access(reader: Reader, head: Record) -> SansIOCoroutine[Access | None]:
    """Return None for a damaged state, which must not prevent the restore of an intact one."""
    try:
        return Access.of((yield from reader.load(head)).replay())
    except DamagedBackup:
        return None
    except Locked:
        raise Locked(
            "the backup's latest state is locked, and a restore reads it in order to keep later "
            "revocations in force",
            hint="pass the latest unlock key, and the one of the restored time if it differs; "
            "without the latest key, restore a clone",
        ) from None


def _record_at(reader: Reader, head: Record, time: float) -> SansIOCoroutine[tuple[Record, str]]:
    """Return the record for a time, and why it may not be exact. Times grow only between the
    head's ``rewinds``, so each of those stretches is searched by itself."""
    starts = [head.oldest, *(sequence for sequence in head.rewinds if sequence > head.oldest)]
    found: list[Record] = []
    for start, end in pairwise([*starts, head.sequence + 1]):
        record = yield from reader.last_where(head, lambda one: one.time <= time, range(start, end))
        if record is not None and record.snapshot is not None:
            found.append(record)
    if not found:
        raise NotFound(
            "the backup has no state as early as that time",
            hint="`pyswarm backups` shows the times that can be restored",
        )
    current = []  # the records that were the head while the clock showed that time
    for record in found if len(found) > 1 else ():
        if time < (yield from _replaced_at(reader, record)):
            current.append(record)
    if current:  # the present clock is trusted, so the one that differs least from it is right
        record = min(reversed(current), key=lambda one: abs(one.steps_until(head.clock_steps)))
    else:
        record = max(found, key=lambda one: (one == head, one.time))
    if len(current) > 1 or (head in found and record != head):
        return record, "the swarm's clock was set back, which makes that time ambiguous"
    return record, (yield from _gap_after(reader, record, head, time))


def _replaced_at(reader: Reader, record: Record) -> SansIOCoroutine[float]:
    """Return the time of the next record, by the clock of ``record``."""
    try:
        following = (yield from reader.read(record.sequence + 1)).record
    except DamagedBackup:
        return record.time + founding.SILENCE_S
    return following.time - record.steps_until(following.clock_steps)


def has_used(reader: Reader, codec: Codec) -> SansIOCoroutine[bool]:
    """Return whether a secret of ``codec`` opens a part of the history that the backup still has.
    The key changes with the secrets, so one record under each key is enough."""
    head = yield from reader.newest_intact()
    if head is None:
        return False
    ends = [last for last, _ in head.earlier_keys if last >= head.oldest]
    sequences = sorted({head.oldest, *ends, head.sequence})
    records = yield Get([layout.record_name(sequence) for sequence in sequences])
    for sequence, data in zip(sequences, records, strict=True):
        with suppress(DamagedBackup, WrongSecret):
            codec.decode(sequence, data)
            return True
    return False


def _head(reader: Reader, location: str) -> SansIOCoroutine[Record]:
    head = yield from reader.checked_head()
    if head is None or head.snapshot is None:
        raise NotFound(f"there is no backup at {location}")
    return head


def _gap_after(reader: Reader, record: Record, head: Record, time: float) -> SansIOCoroutine[str]:
    """Return why writes between ``record`` and ``time`` may be missing, or ""."""
    if record == head and (yield from reader.newest_sequence()) <= head.sequence:
        return ""
    try:
        following = (yield from reader.read(record.sequence + 1)).record
    except DamagedBackup:
        return f"{layout.record_name(record.sequence + 1)} is missing or damaged in the backup"
    if (step := record.steps_until(following.clock_steps)) and time >= following.time - step:
        return "the swarm's clock was wrong, and never showed that time"
    is_same_state = following.index == record.index and following.complete_time is None
    if is_same_state or record.is_closed or time < record.time + founding.SILENCE_S:
        return ""
    with suppress(DamagedBackup):  # a claim repeats the time of the record before it
        before = (yield from reader.read(max(record.sequence - 1, 1))).record
        if before.is_closed and before.time == record.time:
            return ""
    return "the backup was not being written at that time"
