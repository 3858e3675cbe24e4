"""Decides which of the callers that wait for a commit are woken by one.

Waking a task costs far more than a lookup. A caller therefore names its *topic*, so that the cost
of a commit does not grow with the callers that wait for something else.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from math import inf
from typing import Literal, NamedTuple

from pyswarm._core.node.locks import RENEWED
from pyswarm._core.store import Change, Commit, Store

Topic = tuple[Literal["id", "queue", "kind", "name"], str]
"""The changes of the lock or resource with an ``id``, the arrivals in the ``queue`` of a lock, or
the changes of the resources of a ``kind`` or with a stored ``name`` in lower case."""

BOOKMARK_EVERY = 100
"""A watch reports its position after this many unrelated log entries. Otherwise the position of an
idle watch would drop out of the history, although it has missed nothing."""

Wake = Callable[[int], object]
"""Receives the version of the commit that wakes a listener, or 0 if it has another reason."""


class Interest(NamedTuple):
    """What a listener waits for. It may be woken by other commits too."""

    topic: Topic
    accepts: Callable[[Change], bool] | None = None
    """A further condition for the changes of the topic."""
    reported: float = inf
    """The position that a watch last reported. It is woken when the next report is due."""


def is_report_due(reported: float, version: int, recent: int) -> bool:
    """Return whether a watch at ``version`` must report its position; see ``Store.recent``."""
    return version >= reported + BOOKMARK_EVERY or reported < min(recent, version)


class Listeners:
    """The callers that wait for a commit. Without an interest, any commit wakes them."""

    def __init__(self) -> None:
        self._by_topic: dict[Topic | None, dict[Wake, Interest | None]] = {}
        self._oldest_report = inf  # no listener has an older one

    def add(self, wake: Wake, interest: Interest | None) -> None:
        self._by_topic.setdefault(interest.topic if interest else None, {})[wake] = interest
        if interest is not None and interest.reported < self._oldest_report:
            self._oldest_report = interest.reported

    def remove(self, wake: Wake, interest: Interest | None) -> None:
        listeners = self._by_topic[topic := interest.topic if interest else None]
        del listeners[wake]
        if not listeners:
            del self._by_topic[topic]

    def wake_all(self) -> None:
        """Wake every listener, because the store was replaced or will not change again."""
        for listeners in self._by_topic.values():
            for wake in listeners:
                wake(0)

    def on_commit(self, commit: Commit, store: Store) -> None:
        """Wake the listeners that a commit of ``store`` concerns."""
        if not (by_topic := self._by_topic):
            return
        concerned: dict[Topic | None, list[Change]] = {None: []}
        for change in commit.changes:
            if change.kind == "swarm":  # it may have been recovered
                self.wake_all()
                return
            for topic in _topics_of(change):
                if topic in by_topic:
                    concerned.setdefault(topic, []).append(change)
        for key, changes in concerned.items():
            for wake, interest in by_topic.get(key, {}).items():
                if not (interest and interest.accepts) or any(map(interest.accepts, changes)):
                    wake(commit.version)
        if is_report_due(self._oldest_report, commit.version, recent := store.recent):
            self._wake_for_reports(commit.version, recent)

    def _wake_for_reports(self, version: int, recent: int) -> None:
        self._oldest_report = inf
        for listeners in self._by_topic.values():
            for wake, interest in listeners.items():
                reported = inf if interest is None else interest.reported
                if is_report_due(reported, version, recent):
                    wake(version)
                else:
                    self._oldest_report = min(self._oldest_report, reported)


def _topics_of(change: Change) -> Iterator[Topic]:
    kind, old, new, because = change
    if kind == "lock":
        yield "id", (new or old).id
        if old is None:
            yield "queue", new.name
    elif kind == "resource":
        resource = new or old
        yield "id", resource.id
        if because.code != RENEWED:
            yield "kind", resource.spec.kind
            yield "name", resource.spec.name.lower()
