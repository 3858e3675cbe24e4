"""The clocks that drivers read, and a monitor for a loop that wakes late.

A node sleeps by trio's clock, so it must also read the time from it. In a test that clock may be
trio's ``MockClock``, or the :class:`~.virtual_clock.VirtualClock` of a ``LocalSwarm``.

freezegun and time-machine stop the clocks of the ``time`` module. Timeouts would then never expire,
and certificates would not match the time by which OpenSSL checks them, so the functions here read
the real clocks.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, ClassVar, cast
from weakref import WeakKeyDictionary

import attrs

from pyswarm._base.env import system_entropy

if TYPE_CHECKING:
    from pyswarm._io.virtual.virtual_clock import VirtualClock

# Linux's CLOCK_MONOTONIC stands still during a suspend. That of macOS does not, but
# ``time.monotonic`` reads another clock there.
_BOOT_CLOCK: int | None = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))

_wall_offsets: WeakKeyDictionary[Any, float] = WeakKeyDictionary()
"""For each ``MockClock``, the Unix time at which it showed 0."""


def unfrozen(name: str) -> Callable[[], float]:
    """Return the function ``name`` of the ``time`` module, as it is without freezegun."""
    function: Callable[[], float] = getattr(time, name)
    if getattr(function, "__module__", "") == "freezegun.api":
        function = getattr(sys.modules["freezegun.api"], f"real_{name}")
    return function


def monotonic() -> float:
    """Return the real ``time.monotonic()``."""
    return unfrozen("monotonic")()


def perf_counter() -> float:
    """Return the real ``time.perf_counter()``."""
    return unfrozen("perf_counter")()


def wall_time() -> float:
    """Return the real ``time.time()``."""
    escape_hatch = getattr(sys.modules.get("time_machine"), "escape_hatch", None)
    if escape_hatch is not None and escape_hatch.is_travelling():
        with suppress(ValueError):  # another thread has just stopped time-machine
            return float(escape_hatch.time.time())
    return unfrozen("time")()


def simulated_clock() -> Any:
    """Return the clock of the current trio loop if that is not in real time, else None."""
    trio = sys.modules.get("trio")  # commands that start no loop do not import it
    if trio is None or not trio.lowlevel.in_trio_run():
        return None
    clock = trio.lowlevel.current_clock()
    return clock if hasattr(clock, "jump") or hasattr(clock, "call_at") else None


def virtual_clock() -> VirtualClock | None:
    """Return the clock of the current trio loop if a ``LocalSwarm`` runs it in virtual time."""
    clock = simulated_clock()
    return cast("VirtualClock", clock) if hasattr(clock, "call_at") else None


def loop_entropy(size: int) -> bytes:
    """Return random bytes, which are derived from the seed in virtual time. Never use them for
    keys."""
    clock = virtual_clock()
    return system_entropy(size) if clock is None else clock.rng.bytes(size)


def boot_time() -> float:
    """Return monotonic seconds that include the time in which the system was suspended."""
    if sys.platform == "win32" or _BOOT_CLOCK is None:
        return monotonic()
    return time.clock_gettime(_BOOT_CLOCK)


def lease_clock() -> Callable[[], float]:
    """Return the clock by which a lease ends: :func:`boot_time`, or the loop's simulated clock."""
    clock = simulated_clock()
    return boot_time if clock is None else cast("Callable[[], float]", clock.current_time)


class SystemClock:
    """The operating system's clocks, unless this is created in a loop with a simulated clock."""

    _simulated: Any = None

    def __init__(self) -> None:
        clock = self._simulated = simulated_clock()
        self._wall_offset: float = getattr(clock, "wall_offset", 0.0)
        if clock is None and type(self).monotonic is SystemClock.monotonic:
            vars(self)["monotonic"] = unfrozen("monotonic")  # a request reads it a dozen times
        if clock is not None and not self._wall_offset:
            self._wall_offset = _wall_offsets.setdefault(clock, wall_time() - clock.current_time())

    def monotonic(self) -> float:
        return monotonic() if self._simulated is None else self._simulated.current_time()

    def realtime(self) -> float:
        return wall_time() if self._simulated is None else self._wall_offset + self.monotonic()


LAG_WARNING_INTERVAL_S = 10.0
"""The pause between two warnings about a late loop."""

LATE_WAKES_MAX = 3
"""A leader whose loop is late this often within :data:`LAG_WARNING_INTERVAL_S` transfers its
leadership: late heartbeats would end it anyway. One late wake may only mean that the computer
slept."""


BUSY_HINT = (
    "this process or its host is busy; if your own code is the cause, pass own_process=True, or "
    "own_thread=True if it only blocks your trio loop"
)
OWN_PROCESS_HINT = (
    "the node has its own process: check whether the host lacks CPU or memory, and whether a "
    "plug-in or a task in that process blocks it"
)


@attrs.define
class LagMonitor:
    """Calls ``warn`` with the fields of an event if a wake is more than ``max_s`` late."""

    hint: ClassVar[str] = BUSY_HINT
    """The advice for all nodes of this process."""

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
            self._quiet_until, self._late_wakes = now + LAG_WARNING_INTERVAL_S, 1
            self.warn({"late_s": round(late_s, 3), "hint": self.hint})
        return self._late_wakes == LATE_WAKES_MAX
