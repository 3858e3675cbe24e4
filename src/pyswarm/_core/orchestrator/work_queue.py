"""Decides which object a controller works on next.

An object is in the queue at most once, however often it has changed, and is never given to two
workers. An object that changes during its *call* (a run of the controller's function for that
object) is queued again when the call is done.

After a failed call, the object waits with back-off. A change to something *related*, which the
object owns or watches, shortens that wait. The failing call may itself have caused that change,
though. So each source of changes has a back-off of its own, which grows whenever that source causes
an early call. A source that changes after every call soon waits as long as the object does, whereas
a source that has been quiet triggers a call at once.
"""

from __future__ import annotations

from collections import OrderedDict

import attrs

from pyswarm._base.backoff import backoff
from pyswarm._base.deadlines import Deadlines

RETRY_FIRST_S, RETRY_MAX_S = 0.1, 300.0
"""The delay after an object's first failure, and the limit up to which it doubles with each further
failure."""


@attrs.define
class _Failures:
    """The consecutive failures of one object."""

    count: int = 0
    last_at: float = 0.0
    retries: dict[str, int] = attrs.Factory(dict)
    """For each source, the number of recent calls after which that source changed."""
    sources: dict[str, None] = attrs.Factory(dict)
    """The sources that have changed since the last call began."""

    @property
    def due_at(self) -> float:
        return self._after(min([self.count - 1, *(self.retries.get(s, 0) for s in self.sources)]))

    def note_retry(self, now: float) -> None:
        """Count a call that begins now."""
        counted = {source: self.retries.get(source, 0) + 1 for source in self.sources}
        # Only a source that stayed quiet for a whole back-off is known not to be triggered by the
        # calls.
        is_early = now < self._after(self.count - 1)
        self.retries = {**self.retries, **counted} if is_early else counted

    def _after(self, retries: int) -> float:
        return self.last_at + backoff(RETRY_FIRST_S, RETRY_MAX_S, retries)


class WorkQueue:
    """The ids of objects that need a call, now or later."""

    def __init__(self) -> None:
        self._ready: OrderedDict[str, float] = OrderedDict()  # id → since when
        self._busy: dict[str, dict[str, None]] = {}  # id → the sources that changed during its call
        self._failures: dict[str, _Failures] = {}
        self._later: Deadlines[str] = Deadlines()

    def __len__(self) -> int:
        """Return the number of objects that wait only for a worker."""
        return len(self._ready)

    def oldest_age(self, now: float) -> float:
        """Return for how long the first object has been waiting for a worker; 0 if no object is
        waiting."""
        return now - next(iter(self._ready.values()), now)

    def changed(self, id: str, now: float) -> None:
        """Schedule a call because the object has changed. This ends its back-off, because the
        change may be the fix."""
        self._failures.pop(id, None)
        self._add(id, now)

    def related_changed(self, id: str, source: str, now: float) -> None:
        """Schedule a call because something that the object owns or watches has changed. ``source``
        names the kind of change."""
        if id in self._busy or (failures := self._failures.get(id)) is None:
            self._add(id, now, source)
            return
        failures.sources[source] = None
        if id not in self._ready:
            self._later.set(id, failures.due_at)

    def forget(self, id: str) -> None:
        """Drop everything about a removed object."""
        self._ready.pop(id, None)
        self._busy.pop(id, None)
        self._failures.pop(id, None)
        self._later.discard(id)

    def advance(self, now: float) -> None:
        """Queue the objects whose delay has passed."""
        for id in self._later.pop_due(now):
            self._add(id, now)

    def take(self, now: float) -> str | None:
        """Return an object to work on, which is busy until :meth:`succeeded` or :meth:`failed`."""
        if not self._ready:
            return None
        id, _ = self._ready.popitem(last=False)
        self._later.discard(id)
        self._busy[id] = {}
        if (failures := self._failures.get(id)) is not None:
            failures.note_retry(now)
        return id

    def put_back(self, id: str, now: float) -> None:
        """Requeue an object that was taken but got no call, unless it has been removed."""
        if self._busy.pop(id, None) is not None:
            self._add(id, now)

    def succeeded(self, id: str, now: float, again_at: float | None = None) -> None:
        """End a call. The object gets another call at ``again_at`` at the latest."""
        self._failures.pop(id, None)
        if (sources := self._busy.pop(id, None)) is None:
            return
        if sources:
            self._add(id, now)
        elif again_at is not None:
            self._later.set(id, again_at)

    def failed(self, id: str, now: float, *, is_outdated: bool = False) -> None:
        """End a call that raised. An object with a newer generation is tried again at once."""
        if (sources := self._busy.pop(id, None)) is None:
            return
        if is_outdated:
            self._add(id, now)
            return
        failures = self._failures.setdefault(id, _Failures())
        failures.count, failures.last_at, failures.sources = failures.count + 1, now, sources
        self._later.set(id, failures.due_at)

    def wake_at(self) -> float | None:
        """Return when :meth:`advance` has something to do."""
        return self._later.next()

    def _add(self, id: str, now: float, source: str = "object") -> None:
        if id in self._busy:
            self._busy[id][source] = None
        else:
            self._ready.setdefault(id, now)
