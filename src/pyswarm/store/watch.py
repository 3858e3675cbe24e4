"""Watches: the commits after a given version, one log entry at a time.

There are no queues. The store keeps one bounded history of its last commits, and a watch is a
position in it. So a thousand watches need no more memory than one, and the changes of an entry
arrive together. A watch that falls behind the start of the history raises
:class:`~pyswarm.errors.Compacted`; its owner then lists the objects and watches again.
"""

from __future__ import annotations

from bisect import bisect_right
from collections import deque
from collections.abc import Callable, Collection
from operator import attrgetter

from pyswarm.errors import Compacted, ResourceExhausted
from pyswarm.store.change import Change, Commit
from pyswarm.store.sizes import retained_size

HISTORY_CHANGES_MAX = 100_000
"""The most changes that the history keeps. They take about 10 MB beyond the objects themselves."""

HISTORY_BYTES_MAX = 16 * 1024 * 1024
"""The most bytes of replaced and removed objects that the history keeps in memory, not counting its
newest commit."""

WATCHES_MAX = 10_000
"""The maximum number of open watches. Each commit wakes all of them, so this limits the duration of
a commit."""


class CommitHistory:
    """The last commits, oldest first, and the watches on them."""

    def __init__(self, compacted: int, changes_max: int = HISTORY_CHANGES_MAX) -> None:
        self.compacted: int = compacted  # the version of the newest commit that was dropped
        self.changes_max: int = changes_max
        self._commits: list[Commit] = []
        self._first = 0  # the index of the oldest commit kept; older ones are removed in bulk
        self._dropped = 0  # commits removed so far: index + dropped is a watch's cursor
        self._size = 0
        self._bytes = 0  # the size of all commits except the newest
        self._bytes_of: deque[int] = deque()  # the size of each commit that is kept
        self._watches: dict[Watch, None] = {}

    def append(self, commit: Commit) -> None:
        """Add a commit, drop old ones and wake the watches."""
        self._commits.append(commit)
        self._size += len(commit.changes)
        if self._bytes_of:
            self._bytes += self._bytes_of[-1]
        self._bytes_of.append(retained_size(commit.changes))
        if self._size > self.changes_max or self._bytes > HISTORY_BYTES_MAX:
            self._trim()
        for watch in tuple(self._watches):
            if watch.wake is not None:
                watch.wake()

    def _trim(self) -> None:
        commits = self._commits
        while self._size > self.changes_max or self._bytes > HISTORY_BYTES_MAX:
            oldest = commits[self._first]
            commits[self._first] = oldest._replace(changes=())  # frees its objects at once
            size = self._bytes_of.popleft()
            self._bytes -= size if self._bytes_of else 0
            self._size -= len(oldest.changes)
            self.compacted = oldest.version
            self._first += 1
        if self._first > len(commits) // 2:
            del commits[: self._first]
            self._dropped += self._first
            self._first = 0

    def open(self, watch: Watch, after: int | None, version: int) -> int:
        """Register a watch and return its cursor; see :meth:`Store.watch`."""
        if len(self._watches) >= WATCHES_MAX:
            raise ResourceExhausted(f"more than {WATCHES_MAX} watches")
        if after is None:
            after = version
        if after < self.compacted:
            raise self.compacted_error(after)
        self._watches[watch] = None
        return self._dropped + bisect_right(self._commits, after, key=attrgetter("version"))

    def close(self, watch: Watch) -> None:
        self._watches.pop(watch, None)

    def since(self, cursor: int, count: int) -> list[Commit] | None:
        """Return at most ``count`` commits from ``cursor`` on; None if some were dropped."""
        position = cursor - self._dropped
        if position < self._first:
            return None
        return self._commits[position : position + count]

    def after(self, version: int) -> list[Commit]:
        """Return the commits after ``version`` that are still kept, oldest first."""
        first = bisect_right(self._commits, version, self._first, key=attrgetter("version"))
        return self._commits[first:]

    def compacted_error(self, after: int) -> Compacted:
        """Return the error for a watch that starts at a version before the history."""
        return Compacted(
            f"changes after version {after} are gone: the history begins after {self.compacted}",
            hint="list the objects and watch from the version of that list",
            details={"after": after, "compacted": self.compacted},
        )


class Watch:
    """A position in the history. ``version`` is the version of the last commit taken, from which a
    new watch can resume.

    ``wake`` is called without arguments after each commit, and must not touch the store.
    """

    __slots__ = ("_cursor", "_ended", "_history", "kinds", "version", "wake")

    def __init__(
        self,
        history: CommitHistory,
        *,
        after: int | None,
        version: int,
        kinds: Collection[str] | None,
        wake: Callable[[], None] | None,
    ) -> None:
        self._history = history
        self.kinds: frozenset[str] | None = None if kinds is None else frozenset(kinds)
        self.wake: Callable[[], None] | None = wake
        self.version: int = version if after is None else after
        self._cursor = history.open(self, after, version)
        self._ended = False

    def take(self, count: int = 1000) -> list[Commit]:
        """Return the commits since the last call, at most ``count``, oldest first. The result
        is empty only if none is left.

        With ``kinds``, other changes are left out, and so are commits that have no change of these
        kinds. Raises :class:`~pyswarm.errors.Compacted`, and closes the watch, if it has fallen too
        far behind.
        """
        while True:
            commits = None if self._ended else self._history.since(self._cursor, count)
            if commits is None:
                self.close()
                raise self._history.compacted_error(self.version)
            if not commits:
                return []
            self._cursor += len(commits)
            if (taken := self._selected(commits)) or len(commits) < count:
                return taken

    def _selected(self, commits: list[Commit]) -> list[Commit]:
        if commits[0].version <= self.version:  # the watch began at a version in the future
            commits = [commit for commit in commits if commit.version > self.version]
            if not commits:
                return []
        self.version = commits[-1].version
        if self.kinds is None:
            return commits
        taken = [c._replace(changes=self._matching(c)) for c in commits]
        return [commit for commit in taken if commit.changes]

    def _matching(self, commit: Commit) -> tuple[Change, ...]:
        kinds = self.kinds
        assert kinds is not None
        return tuple(change for change in commit.changes if change.kind in kinds)

    def close(self) -> None:
        self._ended = True
        self._history.close(self)
