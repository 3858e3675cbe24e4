"""Records which parts of a swarm a query reads, so that only these are fetched again.

A query is a function of a store. It first runs on the known state, with a reader that records what
is read; those parts are fetched from the engine, and the query runs again, until it reads nothing
that was fetched before it began. So an answer is never out of date, and a query for one service of
a thousand fetches one service.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Any, NamedTuple

from pyswarm.store import Reader, Store, Transaction

PARTS_MAX = 8  # parts of one kind that are fetched one by one; beyond, the whole list costs less
ALL_KINDS = ("swarm", "node", "service", "network", "secret", "config", "task")


class Look(NamedTuple):
    """A part of a swarm: all objects of a kind, the one with an ``id``, or the tasks of a
    ``service`` or ``node``."""

    kind: str
    by: str = ""
    key: str = ""


EVERYTHING = tuple(map(Look, ALL_KINDS))
_ALL_TASKS = Look("task")  # almost all of a swarm


class NeedsAll(Exception):
    """The query reads the whole swarm, so it is useless to continue with old data."""


class Watched(Reader):
    """A reader of a store that records in ``looks``, in order, what is read."""

    __slots__ = ("_store", "looks")

    def __init__(self, store: Store) -> None:
        self._store = store
        self.looks: dict[Look, None] = {}

    @property
    def version(self) -> int:  # type: ignore[override]
        """The store's own value."""
        return self._store.version

    @property
    def stamp(self) -> float:
        """The store's own value."""
        return self._store.stamp

    @property
    def as_of(self) -> tuple[float, int]:
        return self._store.as_of

    def fork(self, now: float) -> Transaction:
        """Raise ``NeedsAll``: a trial may read anything."""
        raise NeedsAll

    def get(self, kind: str, id: str) -> Any:
        found = self._store.get(kind, id)
        self._note(Look(kind, "id", id) if found is not None else Look(kind))
        return found

    def all(self, kind: str) -> Iterator[Any]:
        self._note(Look(kind))
        return self._store.all(kind)

    def count(self, kind: str) -> int:
        self._note(Look(kind))
        return self._store.count(kind)

    def ids_with_prefix(self, kind: str, prefix: str) -> list[str]:
        self._note(Look(kind))
        return self._store.ids_with_prefix(kind, prefix)

    def select(self, kind: str, index: str, key: Any) -> list[Any]:
        if kind == "task" and index in ("service", "node"):
            self._note(Look(kind, index, key))
        elif kind == "task" and index == "slot":
            self._note(Look(kind, "service", key[0]))
        else:
            self._note(Look(kind))
        return self._store.select(kind, index, key)

    def _note(self, look: Look) -> None:
        if look == _ALL_TASKS:
            raise NeedsAll
        if look.kind in ALL_KINDS:  # an engine reports no other kind
            self.looks[look] = None


def uncovered(looks: Iterable[Look], known: Collection[Look]) -> tuple[Look, ...]:
    """Return the parts that must still be fetched, as few as possible."""
    missing = [look for look in looks if look not in known and Look(look.kind) not in known]
    found: dict[Look, None] = {}
    for look in missing:
        same = [other for other in missing if other.kind == look.kind]
        whole = Look(look.kind)
        found[whole if whole in same or len(same) > PARTS_MAX else look] = None
    return tuple(found)
