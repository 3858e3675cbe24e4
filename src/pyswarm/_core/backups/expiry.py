"""Finds and deletes the objects that no state within ``keep`` needs."""

from collections.abc import Sequence
from enum import Enum, auto

from pyswarm._core.backups import layout
from pyswarm._core.backups.layout import Record
from pyswarm._core.backups.reader import Reader, numbered
from pyswarm._core.backups.requests import SansIOCoroutine, delete

STUCK_S = 5.0
"""If no record can be written for this long, the store may be full. Expired objects are then
deleted before a record has announced it."""


class Step(Enum):
    """What a writer does about the objects that have expired."""

    DELETE = auto()
    WAIT = auto()  # for a record that announces the expiry
    SEARCH_AGAIN = auto()  # more must expire before a deletion can free space


def floor_of(kept: Record) -> int:
    """Return the sequence number below which the state of ``kept`` needs no object, or 0."""
    return kept.snapshot.sequence if kept.snapshot is not None else 0


def next_step(head: Record, oldest: int, floor: int, failing_s: float | None) -> Step:
    """Decide about the objects below ``floor``, which only the states before ``oldest`` need.
    ``failing_s`` is how long no record could be written, or None if the last one was.

    Without an announcement, a reader tells an expiry from damage only if two records are gone.
    """
    if head.oldest >= oldest:
        return Step.DELETE
    if failing_s is None:
        return Step.WAIT
    if floor <= head.oldest + 1:
        return Step.SEARCH_AGAIN
    return Step.DELETE if failing_s > STUCK_S else Step.WAIT


def first_kept(reader: Reader, head: Record, cutoff: float) -> SansIOCoroutine[Record | None]:
    """Return the record that was the head at the age ``cutoff``, or a later one if that has expired
    already. Return None if nothing has ever expired."""
    if cutoff <= 0 and head.oldest == 1:
        return None
    earliest = yield from reader.earliest(head)
    return (
        yield from reader.last_where(
            head, lambda record: record.age <= cutoff or record.sequence <= earliest
        )
    )


def delete_below(
    reader: Reader, floor: int, temporary: Sequence[str]
) -> SansIOCoroutine[list[str]]:
    """Delete the records and snapshots before sequence number ``floor``, in the order that
    :meth:`.Reader.earliest` relies on.

    Return the temporary files that were seen. Those that are still there at the next call, which is
    given them as ``temporary``, were left by a killed process and are deleted too.
    """
    seen: list[str] = []
    for folder, after in (layout.LOG, layout.record_name(floor)), (layout.SNAPSHOTS, ""):
        names = yield from reader.names(folder, after)
        own = yield from numbered(names)
        seen += (
            name for name in names if name not in own and layout.TEMPORARY_NAME.fullmatch(name)
        )
        expired = sorted((sequence, name) for name, sequence in own.items() if sequence < floor)
        yield from delete([name for _, name in expired])
    yield from delete([name for name in seen if name in temporary])
    return seen


def delete_unfinished(reader: Reader, head: Record, own: str) -> SansIOCoroutine[None]:
    """Delete the parts of the snapshots that were begun after that of ``head``, except for the one
    named ``own``. No record up to ``head`` refers to them, and the caller must know that no later
    one will."""
    last = head.snapshot.sequence if head.snapshot is not None else 0
    names = yield from reader.names(layout.SNAPSHOTS, head.snapshot.name if head.snapshot else "")
    yield from delete(
        [
            name
            for name in names
            if (layout.sequence_of(name) or 0) > last and name.rpartition("-")[0] != own
        ]
    )
