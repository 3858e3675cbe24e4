"""A clock for trio that, unlike trio's own, keeps running under freezegun."""

from __future__ import annotations

import sys
from importlib import import_module

import trio

from pyswarm.ioutil.clock import unfrozen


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
    """Replace the default clock of the current loop, if the program uses freezegun. trio has no
    public way to do that."""
    clock = trio.lowlevel.current_clock()
    if "freezegun" in sys.modules and type(clock).__name__ == "SystemClock":
        runner = import_module("trio._core._run").GLOBAL_RUN_CONTEXT.runner
        runner.clock = RealTrioClock(clock.current_time())
