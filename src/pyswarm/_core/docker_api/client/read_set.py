"""Records which parts of a swarm a query reads, so that only these are fetched again.

A query is a function of a store. It first runs on the cached state, with a reader that records what
is read. Those parts are fetched from the engine, and the query runs again, until everything that it
reads was fetched after it began. So an answer is never out of date, and a query for one service of
a thousand fetches one service.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Any, NamedTuple

from pyswarm._core.store import Reader, Store, Transaction

# The most parts of one kind that are fetched one by one; for more, the whole list is cheaper.
PARTS_MAX = 8
ALL_KINDS = ("swarm", "node", "service", "network", "secret", "config", "task")


class SwarmPart(NamedTuple):
    """A part of a swarm: all objects of a kind, the one with an ``id``, or the tasks of a
    ``service`` or ``node``."""

    kind: str
    by: str = ""
    key: str = ""


EVERYTHING = tuple(map(SwarmPart, ALL_KINDS))
_ALL_TASKS = SwarmPart("task")  # almost all of a swarm


class NeedsWholeSwarm(Exception):
    """The query reads the whole swarm, so there is no point in recording its reads any further."""


class RecordingReader(Reader):
    """A reader of a store that records in ``looks``, in order, what is read."""

    __slots__ = ("_store", "looks")

    def __init__(self, store: Store) -> None:
        self._store = store
        self.looks: dict[SwarmPart, None] = {}

    @property
    def version(self) -> int:  # type: ignore[override]
        """The version of the underlying store."""
        return self._store.version

    @property
    def stamp(self) -> float:
        """The time stamp of the underlying store."""
        return self._store.stamp

    @property
    def as_of(self) -> tuple[float, int]:
        return self._store.as_of

    def fork(self, now: float) -> Transaction:
        """Raise ``NeedsWholeSwarm``: a dry run may read anything."""
        raise NeedsWholeSwarm

    def get(self, kind: str, id: str) -> Any:
        obj = self._store.get(kind, id)
        self._record(SwarmPart(kind, "id", id) if obj is not None else SwarmPart(kind))
        return obj

    def all(self, kind: str) -> Iterator[Any]:
        self._record(SwarmPart(kind))
        return self._store.all(kind)

    def count(self, kind: str) -> int:
        self._record(SwarmPart(kind))
        return self._store.count(kind)

    def ids_with_prefix(self, kind: str, prefix: str) -> list[str]:
        self._record(SwarmPart(kind))
        return self._store.ids_with_prefix(kind, prefix)

    def select(self, kind: str, index: str, key: Any) -> list[Any]:
        if kind == "task" and index in ("service", "node"):
            self._record(SwarmPart(kind, index, key))
        elif kind == "task" and index == "slot":
            self._record(SwarmPart(kind, "service", key[0]))
        else:
            self._record(SwarmPart(kind))
        return self._store.select(kind, index, key)

    def _record(self, part: SwarmPart) -> None:
        if part == _ALL_TASKS:
            raise NeedsWholeSwarm
        if part.kind in ALL_KINDS:  # an engine reports no other kind
            self.looks[part] = None


def parts_to_fetch(
    looks: Iterable[SwarmPart], known: Collection[SwarmPart]
) -> tuple[SwarmPart, ...]:
    """Return the parts that must still be fetched, as few as possible."""
    missing = [part for part in looks if part not in known and SwarmPart(part.kind) not in known]
    parts: dict[SwarmPart, None] = {}
    for part in missing:
        same_kind = [other for other in missing if other.kind == part.kind]
        whole_kind = SwarmPart(part.kind)
        parts[whole_kind if whole_kind in same_kind or len(same_kind) > PARTS_MAX else part] = None
    return tuple(parts)
