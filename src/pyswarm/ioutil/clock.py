"""The operating system's clocks, which only the driver reads."""

from __future__ import annotations

import time
from collections.abc import Callable

import attrs


class SystemClock:
    """The operating system's clocks."""

    def monotonic(self) -> float:
        return time.monotonic()

    def realtime(self) -> float:
        return time.time()


LAG_QUIET_S = 10.0
"""The pause between two warnings about a late loop."""

LAG_TIMES = 3
"""A leader whose loop is late this often within :data:`LAG_QUIET_S` transfers its leadership: late
heartbeats would end it anyway. One late wake may only mean that the computer slept."""


BUSY = (
    "other work is delaying the node: move it to another process, or, if the node shares your "
    "trio loop, use own_thread=True"
)


@attrs.define
class LagMonitor:
    """Calls ``warn`` with the fields of an event if a wake is more than ``max_s`` late."""

    max_s: float
    warn: Callable[[dict[str, object]], None]
    _quiet_until: float = float("-inf")
    _late_wakes: int = 0

    def note(self, late_s: float, now: float) -> bool:
        """Count a wake; return whether a leader should transfer its leadership now."""
        if late_s <= self.max_s:
            return False
        self._late_wakes += 1
        if now >= self._quiet_until:
            self._quiet_until, self._late_wakes = now + LAG_QUIET_S, 1
            self.warn({"late_s": round(late_s, 3), "hint": BUSY})
        return self._late_wakes == LAG_TIMES
