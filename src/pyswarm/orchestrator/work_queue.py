"""Decides which object a controller works on next.

An object is in the queue at most once, however often it has changed, and is never given to two
workers. One that changes during its call is queued again when the call is done.
"""

from __future__ import annotations

from collections import OrderedDict

from pyswarm.backoff import backoff
from pyswarm.orchestrator.deadlines import Deadlines

RETRY_FIRST_S, RETRY_MAX_S = 0.1, 300.0
"""The pause after an object's first failure in a row, which doubles up to the second value."""


class WorkQueue:
    """The ids of objects that need a call, now or later."""

    def __init__(self) -> None:
        self._ready: OrderedDict[str, None] = OrderedDict()
        self._busy: dict[str, bool] = {}  # whether another call is needed after this one
        self._failures: dict[str, int] = {}
        self._later: Deadlines[str] = Deadlines()

    @property
    def has_ready(self) -> bool:
        """Whether an object waits only for a worker."""
        return bool(self._ready)

    def changed(self, id: str) -> None:
        """Ask for a call because the object has changed. This ends its back-off, because the change
        may be the fix."""
        self._failures.pop(id, None)
        self._add(id)

    def owned_changed(self, id: str) -> None:
        """Ask for a call because something that the object owns has changed. This does not end a
        back-off, because a failing call may itself cause such changes."""
        if id in self._busy:
            self._busy[id] = True
        elif id not in self._failures:
            self._add(id)

    def forget(self, id: str) -> None:
        """Drop everything about a removed object."""
        self._ready.pop(id, None)
        self._busy.pop(id, None)
        self._failures.pop(id, None)
        self._later.discard(id)

    def take(self, now: float) -> str | None:
        """Return an object to work on, which is busy until :meth:`succeeded` or :meth:`failed`."""
        for id in self._later.pop_due(now):
            self._add(id)
        if not self._ready:
            return None
        id, _ = self._ready.popitem(last=False)
        self._later.discard(id)
        self._busy[id] = False
        return id

    def succeeded(self, id: str, again_at: float | None = None) -> None:
        """End a call. The object gets another one at ``again_at`` at the latest."""
        self._failures.pop(id, None)
        if (is_changed := self._busy.pop(id, None)) is None:
            return
        if is_changed:
            self._add(id)
        elif again_at is not None:
            self._later.set(id, again_at)

    def failed(self, id: str, now: float, *, is_outdated: bool = False) -> None:
        """End a call that raised. An object with a newer generation is tried again at once."""
        if self._busy.pop(id, None) is None:
            return
        if is_outdated:
            self._add(id)
            return
        before = self._failures.get(id, 0)
        self._failures[id] = before + 1
        self._later.set(id, now + backoff(RETRY_FIRST_S, RETRY_MAX_S, before))

    def wake_at(self) -> float | None:
        """Return when the next delayed call is due."""
        return self._later.next()

    def _add(self, id: str) -> None:
        if id in self._busy:
            self._busy[id] = True
        else:
            self._ready[id] = None
