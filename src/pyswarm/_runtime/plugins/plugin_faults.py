"""Remembers which plug-ins of a node are failing, for ``cluster.health()``.

The code that calls a plug-in notes the outcome of each call here. A timeout and a wrong answer are
failures too. :mod:`..self_check` reports the lasting ones to the leader, with the code ``plugin``.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

import attrs

from pyswarm.model.rules.limits import truncated

REPORT_AFTER_S = 10.0
"""How long a failure must go without a success to be reported. After a timeout of 15 s, the report
still reaches the other managers within 30 s."""

FORGET_AFTER_S = 90.0
"""A failure that has not recurred for this long is forgotten, since nothing needs the plug-in any
more. Callers that still need it retry sooner."""

REWORD_AFTER_S = 10.0
"""A reported error is replaced no more often than this. Each change is written to the log, and some
errors differ in every call."""

ERROR_CHARACTERS_MAX = 160  # so that the errors of several plug-ins fit into one label


@attrs.frozen
class _Failure:
    error: str
    first_at: float
    last_at: float


class PluginFaults:
    """The failing plug-ins of one node. Use it only in the node's loop.

    ``plugin`` is a name as users read it, such as ``IPAM driver netbox``. If a plug-in can fail for
    one ``subject``, such as a peer, while it works for others, only a success for the same subject
    ends the failure.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self.now = now
        self._failures: dict[tuple[str, str], _Failure] = {}  # the latest is last
        self._reported: dict[str, tuple[str, float]] = {}  # each error, and when it was chosen
        self._calls: dict[object, tuple[str, str, float]] = {}  # plug-in, call and deadline

    def note_failure(self, plugin: str, error: str, subject: str = "") -> bool:
        """Note a failed call, and return whether it is the first in a row. The error is stored and
        shown to operators, so it must not contain a secret."""
        now, earlier = self.now(), self._failures.pop((plugin, subject), None)
        self._failures[plugin, subject] = _Failure(error, earlier.first_at if earlier else now, now)
        return earlier is None

    def clear(self, plugin: str, subject: str = "") -> None:
        """Note that a call has succeeded, or that this node no longer needs its result."""
        if self._failures:
            self._failures.pop((plugin, subject), None)

    @contextmanager
    def watch_call(self, plugin: str, call: str, limit_s: float) -> Iterator[None]:
        """Report a call that has no timeout for as long as it runs beyond ``limit_s``."""
        self._calls[key := object()] = plugin, call, self.now() + limit_s
        try:
            yield
        finally:
            del self._calls[key]

    def problems(self) -> list[str]:
        """Return the messages of :meth:`failing`."""
        return list(self.failing().values())

    def failing(self) -> dict[str, str]:
        """Return a message for each plug-in whose failure lasts. Call this regularly."""
        now, reported = self.now(), {}
        for (plugin, subject), failure in list(self._failures.items()):
            if now - failure.last_at >= FORGET_AFTER_S:
                del self._failures[plugin, subject]
            elif now - failure.first_at >= REPORT_AFTER_S:
                latest = (truncated(failure.error, ERROR_CHARACTERS_MAX), now)
                earlier = self._reported.get(plugin, latest)
                reported[plugin] = earlier if now - earlier[1] < REWORD_AFTER_S else latest
        for plugin, call, deadline in self._calls.values():
            if now >= deadline:
                reported.setdefault(plugin, (f"{call} hangs", now))
        self._reported = reported
        return {name: f"{name} is failing: {error}" for name, (error, _) in reported.items()}
