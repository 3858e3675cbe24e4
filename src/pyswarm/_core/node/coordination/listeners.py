"""Decides which of the callers that wait for a commit are woken by one.

Waking a task costs far more than a lookup. A caller therefore names its *topic*, so that the cost
of a commit does not grow with the callers that wait for something else.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from math import inf
from typing import Literal, NamedTuple

from pyswarm._core.node.coordination.locks import RENEWED
from pyswarm._core.store import Change, Commit, Store
from pyswarm._core.store.view import ViewTopic, view_topics_of

Topic = ViewTopic | tuple[Literal["queue", "kind", "name", "prefix"], str]
"""A topic of a view, the arrivals in the ``queue`` of a lock, or the changes of the resources of a
``kind``, with a stored ``name`` in lower case, or with a ``prefix`` of that name (see
:func:`prefix_topic`)."""

BOOKMARK_EVERY = 100
"""A watch reports its position after this many unrelated log entries. Otherwise the position of an
idle watch would drop out of the history, although it has missed nothing."""

ENTRIES_PER_REPORT = 10
"""With many listeners, their reports are spaced out to one in this many log entries on average, so
that idle watches do not slow writes down. A position is still reported when it ceases to be recent.
"""

Wake = Callable[[int], object]
"""Receives the version of the commit that wakes a listener, or 0 if it has another reason."""


class Interest(NamedTuple):
    """What a listener waits for. It may be woken by other commits too."""

    topic: Topic
    accepts: Callable[[Change], bool] | None = None
    """A further condition for the changes of the topic."""
    reported: float = inf
    """The position that a watch last reported. It is woken when the next report is due."""
    query: str = ""
    """Identifies the changes that a watch reports; see :meth:`Listeners.is_idle`."""
    handle: Callable[[int], Interest | None] | None = None
    """A function that gets the commit's version in place of the waiting task. It returns the
    interest, in the same topic, with which the wait continues, or None to end the wait."""
    others: tuple[ViewTopic, ...] = ()
    """Further topics, whose changes also wake the listener."""


def interest_in(topics: Iterable[ViewTopic], reported: float = inf) -> Interest:
    """Return the interest in any of these distinct topics."""
    first, *others = tuple(topics) or (("table", "swarm"),)
    return Interest(first, reported=reported, others=tuple(others))


def interest_in_kinds(kinds: Iterable[str], reported: int) -> Interest:
    """Return the interest of a watch of some kinds, which has read up to version ``reported``."""
    return interest_in([("table", kind) for kind in dict.fromkeys(kinds)], reported)


def prefix_topic(prefix: str) -> Topic:
    """Return the topic of the resources whose stored names begin with ``prefix``, in any case."""
    return "prefix", prefix.casefold()  # unlike `lower`, this ignores the following letters


def is_report_due(reported: float, version: int, recent: int, every: int = BOOKMARK_EVERY) -> bool:
    """Return whether a watch at ``version`` must report its position; see ``Store.recent``."""
    return version >= reported + every or reported < min(recent, version)


class Listeners:
    """The callers that wait for a commit. Without an interest, any commit wakes them."""

    def __init__(self) -> None:
        self._by_topic: dict[Topic | None, dict[Wake, Interest | None]] = {}
        self._oldest_report = inf  # no listener has an older one
        self._count = 0
        self._woken: dict[Wake, None] = {}  # the listeners that have yet to read their commits
        self._version = 0  # of the last commit that was announced
        self._prefix_lengths: Counter[int] = Counter()  # of the topics that have listeners

    def add(self, wake: Wake, interest: Interest | None) -> None:
        """Add a listener, or replace its interest by another one in the same topic."""
        topic = interest.topic if interest else None
        if (listeners := self._by_topic.get(topic)) is None:
            listeners = self._by_topic[topic] = {}
            self._count_prefix(topic, 1)
        self._count += wake not in listeners
        listeners[wake] = interest
        self._woken.pop(wake, None)
        if interest is not None:
            self._oldest_report = min(self._oldest_report, interest.reported)
            for other in interest.others:
                self._by_topic.setdefault(other, {})[wake] = interest

    def remove(self, wake: Wake, interest: Interest | None) -> None:
        listeners = self._by_topic[topic := interest.topic if interest else None]
        del listeners[wake]
        self._woken.pop(wake, None)
        self._count -= 1
        if not listeners:
            del self._by_topic[topic]
            self._count_prefix(topic, -1)
        for other in interest.others if interest else ():
            del self._by_topic[other][wake]
            if not self._by_topic[other]:
                del self._by_topic[other]

    def _count_prefix(self, topic: Topic | None, step: int) -> None:
        if topic is not None and topic[0] == "prefix":
            self._prefix_lengths[length := len(topic[1])] += step
            if not self._prefix_lengths[length]:
                del self._prefix_lengths[length]

    def is_idle(self, interest: Interest, store: Store) -> bool:
        """Return True if a waiting watch proves that ``store`` has no change for this query after
        the position ``interest.reported``."""
        return self._version == store.version and any(
            other.reported <= interest.reported and wake not in self._woken
            for wake, other in self._by_topic.get(interest.topic, {}).items()
            if other is not None and other.query == interest.query
        )

    def wake_all(self) -> None:
        """Wake every listener, because the store was replaced or will not change again."""
        for listeners in self._by_topic.values():
            for wake in listeners:
                self._woken[wake] = None
                wake(0)

    def on_commit(self, commit: Commit, store: Store) -> None:
        """Wake the listeners that a commit of ``store`` concerns."""
        self._version = commit.version
        if not (by_topic := self._by_topic):
            return
        concerned: dict[Topic | None, list[Change]] = {None: []}
        has_topics = len(by_topic) > (None in by_topic)
        for change in commit.changes if has_topics else ():
            if change.kind == "swarm":  # it may have been recovered
                self.wake_all()
                return
            for topic in _topics_of(change, self._prefix_lengths):
                if topic in by_topic:
                    concerned.setdefault(topic, []).append(change)
        for key, changes in concerned.items():
            for wake, interest in by_topic.get(key, {}).items():
                if not (interest and interest.accepts) or any(map(interest.accepts, changes)):
                    self._woken[wake] = None
                    wake(commit.version)
        every = max(BOOKMARK_EVERY, ENTRIES_PER_REPORT * self._count)
        if is_report_due(self._oldest_report, commit.version, recent := store.recent, every):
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


def _topics_of(change: Change, prefix_lengths: Iterable[int]) -> Iterator[Topic]:
    kind, old, new, because = change
    yield from view_topics_of(change)
    if kind == "lock":
        if old is None:
            yield "queue", new.name
    elif kind == "resource":
        resource = new or old
        if because.code != RENEWED:
            yield "kind", resource.spec.kind
            yield "name", resource.spec.name.lower()
            name = resource.spec.name.casefold()
            for length in prefix_lengths:
                if length <= len(name):
                    yield "prefix", name[:length]
