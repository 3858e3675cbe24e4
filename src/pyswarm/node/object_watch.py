"""The two halves of a watch on the objects of one kind.

An :class:`ObjectCursor` runs next to a store. It turns the store's history into *updates*, and
starts again with a complete list whenever that history has a gap. An :class:`ObjectMirror` runs
next to the application, possibly in another process. It remembers what the application has seen,
and turns updates into changes, so that a new list repeats nothing and omits no removal.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Literal

from pyswarm.errors import Compacted
from pyswarm.model import Resource
from pyswarm.node.objects import objects_of
from pyswarm.store import Change, Store, Watch
from pyswarm.store.indexes import OWNABLE_KINDS

Action = Literal["create", "update", "remove"]

Update = tuple[str, Any]
"""One of these pairs, which are plain data so that they can cross the control socket:

- ``("list", ids)``: exactly these objects exist; a ``put`` follows for each.
- ``("put", resource)``: an object was created or changed.
- ``("remove", resource)``: an object was removed.
- ``("owned", id)``: something that belongs to the object with this id has changed.
"""


class ObjectCursor:
    """A position in the history of one kind. With ``owned``, it also follows what objects own."""

    def __init__(self, kind: str, *, owned: bool = False) -> None:
        self._kind = kind
        self._owned = owned
        self._store: Store | None = None
        self._watch: Watch | None = None

    def take(self, store: Store) -> list[Update]:
        """Return the next updates, or none if there are none yet. ``store`` may be another one than
        before, as after a snapshot."""
        if self._watch is None:
            return self._list(store)
        try:
            if store is not self._store:
                if store.version < self._watch.version:
                    return []
                self._open(store, self._watch.version)
            updates: list[Update] = []
            reached = None
            while not updates and reached != self._watch.version:
                reached = self._watch.version
                for commit in self._watch.take():
                    updates += (one for it in commit.changes for one in self._updates(store, it))
            return updates
        except Compacted:
            return self._list(store)

    def close(self) -> None:
        """Release the position in the store."""
        if self._watch is not None:
            self._watch.close()

    def _open(self, store: Store, after: int) -> None:
        self.close()
        kinds = (*OWNABLE_KINDS, "task") if self._owned else ("resource",)
        self._store, self._watch = store, store.watch(after, kinds)

    def _list(self, store: Store) -> list[Update]:
        self._open(store, store.version)
        present = objects_of(store, self._kind)
        return [("list", tuple([one.id for one in present])), *[("put", one) for one in present]]

    def _updates(self, store: Store, change: Change) -> Iterator[Update]:
        subject = change.old if change.new is None else change.new
        if change.kind == "resource" and subject.spec.kind == self._kind:
            yield "remove" if change.new is None else "put", subject
        if self._owned:
            if change.kind == "task":
                subject = store.service(subject.service_id)
            if subject is not None and subject.owner:
                yield "owned", subject.owner


class ObjectMirror:
    """The objects as the application last saw them, by id."""

    def __init__(self) -> None:
        self.objects: dict[str, Resource] = {}

    def apply(self, update: Update) -> list[tuple[Action, Resource]]:
        """Apply an update, and return the changes that are new to the application."""
        verb, content = update
        if verb == "list":
            listed = frozenset(content)
            gone = [id for id in self.objects if id not in listed]
            return [("remove", self.objects.pop(id)) for id in gone]
        if verb == "remove":
            return [("remove", content)] if self.objects.pop(content.id, None) else []
        if verb != "put" or (known := self.objects.get(content.id)) == content:
            return []
        self.objects[content.id] = content
        return [("create" if known is None else "update", content)]
