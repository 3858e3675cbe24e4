"""Views: one version of a store, for a query that pauses while the store goes on changing.

A view shares the store's tables, so opening one copies nothing. Only if a commit changes a table
while a view is open does the store copy that table, and continue with the copy.

A view also notes the *topics* that its reader has looked at. A caller that waits for a different
result then needs to be woken only by the changes of those topics.
"""

from collections.abc import Iterator
from typing import Any, Literal, Self

from pyswarm._base.steps import SERVICE_COST
from pyswarm._core.store.change import Change
from pyswarm._core.store.reader import Reader
from pyswarm._core.store.store import Store
from pyswarm._core.store.table import Table

ViewTopic = tuple[Literal["table", "id", "service", "node"], str]
"""The changes of all objects in a ``table``, by its kind; of the object with an ``id``; of a
``service`` and its tasks, by its id or its name in lower case; or of the tasks on a ``node``."""


def view_topics_of(change: Change) -> list[ViewTopic]:
    """Return the topics to which a change belongs."""
    kind, old, new, _ = change
    obj = new or old
    topics: list[ViewTopic] = [("table", kind), ("id", obj.id)]
    if kind == "service":
        topics += ("service", obj.id), ("service", obj.spec.name.lower())
    elif kind == "task":
        topics += ("service", obj.service_id), ("service", obj.service_name.lower())
        topics += ("node", obj.node_id), ("node", (old or new).node_id)
    return topics


def workload_size(view: Reader) -> int:
    """Return the cost in objects of a query that reads all nodes, services and tasks."""
    return SERVICE_COST * (view.count("node") + view.count("service")) + view.count("task")


class _NotedTables(dict[str, Table]):
    """Any query without a narrower topic is taken to depend on its whole table."""

    __slots__ = ("topics",)
    topics: dict[ViewTopic, None]

    def __getitem__(self, kind: str) -> Table:
        self.topics["table", kind] = None
        return dict.__getitem__(self, kind)


class View(Store):
    """A store as it is now, until the end of a ``with`` block. It is only for reading. The records
    of requests and the history are the live store's."""

    __slots__ = ("_shared", "_source", "topics")

    def __init__(self, store: Store) -> None:
        for name in Store.__slots__:
            setattr(self, name, getattr(store, name))
        self._source = store
        self._shared = dict(store._tables)
        self._tables = tables = _NotedTables(self._shared)
        self.topics: dict[ViewTopic, None] = {}
        """What the queries so far depend on, besides the swarm object."""
        tables.topics = self.topics
        for kind, table in self._shared.items():
            if kind != "request":  # every commit would have to copy it
                table.readers.add(id(self))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for table in self._shared.values():
            table.readers.discard(id(self))
        # A reader that has kept the view now sees the live store, and keeps no old table in memory.
        self._tables = self._shared = self._source._tables

    def is_outdated(self, store: Store | None = None) -> bool:
        """Return whether a later commit may have changed the result of a query so far, or whether
        ``store`` has replaced the view's own."""
        if store is not None and store is not self._source:
            return True
        if self._source.version == self.version:
            return False
        return self.version < self.recent or any(
            change.kind == "swarm" or not self.topics.keys().isdisjoint(view_topics_of(change))
            for change in self._later_changes()
        )

    def _later_changes(self) -> Iterator[Change]:
        for commit in self._history.after(self.version):
            yield from commit.changes

    def get(self, kind: str, id: str) -> Any:
        self.topics["id", id] = None
        return self._shared[kind].rows.get(id)

    def select(self, kind: str, index: str, key: Any) -> list[Any]:
        match kind, index:
            case ("task", "service") | ("service", "name"):
                self.topics["service", key] = None
            case "task", "slot":
                self.topics["service", key[0]] = None
            case "task", "node":
                self.topics["node", key] = None
            case _:
                self.topics["table", kind] = None
        table = self._shared[kind]
        rows = table.rows
        return [rows[id] for id in table.index(index).ids(key)]
