"""A clock for trio that, unlike trio's own, keeps running under freezegun."""

import sys

import trio

from pyswarm._io import internals
from pyswarm._io.clock import simulated_clock, unfrozen


class RealTrioClock(trio.abc.Clock):
    """Real time, beginning at ``now``. As in trio, the default is far from any system clock."""

    def __init__(self, now: float = 100_000.0) -> None:
        self._read = unfrozen("perf_counter")
        self._offset = now - self._read()

    def start_clock(self) -> None:
        """Do nothing."""

    def current_time(self) -> float:
        return self._offset + self._read()

    def deadline_to_sleep_time(self, deadline: float) -> float:
        return deadline - self.current_time()


def keep_clock_running() -> None:
    """Replace the default clock of the current loop, if the program uses freezegun."""
    clock = trio.lowlevel.current_clock()
    is_default = type(clock).__module__.startswith("trio.") and simulated_clock() is None
    if is_default and "freezegun" in sys.modules:
        internals.require(internals.FREEZEGUN)
        internals.replace_clock(RealTrioClock(clock.current_time()))
