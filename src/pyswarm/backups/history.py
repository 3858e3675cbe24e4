"""Finds the times that a backup can restore, and the state of one of them. A running swarm may add
and expire states meanwhile."""

from __future__ import annotations

from contextlib import suppress

import attrs

from pyswarm.backups import founding, layout
from pyswarm.backups.founding import Restored
from pyswarm.backups.layout import Codec, Record
from pyswarm.backups.reader import Expired, Reader
from pyswarm.backups.requests import Get, Procedure
from pyswarm.errors import DamagedBackup, NotFound, WrongSecret

EXPIRED_ATTEMPTS = 3  # a download that keeps taking longer than `keep` would never end


@attrs.frozen
class Found:
    """The state for a requested time."""

    restored: Restored
    gap: str
    """Why the state may lack writes from before that time, or ""."""


def span(reader: Reader, location: str) -> Procedure[tuple[Record, Record]]:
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


def restore_at(reader: Reader, location: str, time: float | None) -> Procedure[Found]:
    """Download the last state that was uploaded by ``time``, or else the latest one. Raises
    ``NotFound``, and the errors of the reader."""
    for _ in range(EXPIRED_ATTEMPTS - 1):
        with suppress(Expired):
            return (yield from _restore_at(reader, location, time))
    return (yield from _restore_at(reader, location, time))


def _restore_at(reader: Reader, location: str, time: float | None) -> Procedure[Found]:
    record: Record | None
    if time is None:
        record = head = yield from _head(reader, location)
        gap = ""
    else:
        intact = yield from reader.newest_intact()
        head = intact if intact and intact.snapshot else (yield from _head(reader, location))
        record = yield from reader.last_where(head, lambda record: record.time <= time)
        if record is None or record.snapshot is None:
            raise NotFound(
                "the backup has no state as early as that time",
                hint="`pyswarm backups` shows the times that can be restored",
            )
        gap = yield from _gap_after(reader, record, head, time)
    if record.complete_time is not None:
        gap = gap or "the backup was lagging behind its swarm"
    return Found((yield from founding.restored(reader, record, head)), gap)


def has_used(reader: Reader, codec: Codec) -> Procedure[bool]:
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


def _head(reader: Reader, location: str) -> Procedure[Record]:
    head = yield from reader.checked_head()
    if head is None or head.snapshot is None:
        raise NotFound(f"there is no backup at {location}")
    return head


def _gap_after(reader: Reader, record: Record, head: Record, time: float) -> Procedure[str]:
    """Return why writes between ``record`` and ``time`` may be missing, or ""."""
    if record == head and (yield from reader.newest_sequence()) <= head.sequence:
        return ""
    try:
        following = (yield from reader.read(record.sequence + 1)).record
    except DamagedBackup:
        return f"{layout.record_name(record.sequence + 1)} is missing or damaged in the backup"
    is_same_state = following.index == record.index and following.complete_time is None
    if is_same_state or record.is_closed or time < record.time + founding.SILENCE_S:
        return ""
    with suppress(DamagedBackup):  # a claim repeats the time of the record before it
        before = (yield from reader.read(max(record.sequence - 1, 1))).record
        if before.is_closed and before.time == record.time:
            return ""
    return "the backup was not being written at that time"
