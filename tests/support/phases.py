"""A pytest plug-in that runs tests in two phases, and reports the slowest files.

Simulations, property tests and type checkers use all the CPU time that they can get. Beside them, a
test in real time can miss its deadlines although nothing is wrong. The files that compute therefore
come first, and no worker starts a file in real time until all workers have finished them.
"""

from __future__ import annotations

import inspect
import os
import time
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import IO

import pytest

try:
    import fcntl
except ImportError:
    fcntl = None

REAL_TIME_FOLDERS = ("e2e", "released", "recorded")
COMPUTING_FOLDERS = ("sim", "properties", "typing_checks")
SLOW_FOLDERS = ("sim", "properties", "released", "recorded", "e2e")
"""Within a phase, these go first, so that no worker runs alone at the end."""

FILES_SHOWN = 15


def folder_of(item: pytest.Item) -> str:
    return item.nodeid.partition("/")[2].partition("/")[0]


def is_in_real_time(item: pytest.Item) -> bool:
    """Return whether a test waits for a real clock. The markers ``real_time`` and ``computes``
    overrule the guess from its folder and its kind."""
    if item.get_closest_marker("real_time"):
        return True
    if item.get_closest_marker("computes") or folder_of(item) in COMPUTING_FOLDERS:
        return False
    is_async = inspect.iscoroutinefunction(getattr(item, "obj", None))
    has_real_clock = is_async and item.get_closest_marker("virtual_time") is None
    return has_real_clock or folder_of(item) in REAL_TIME_FOLDERS


class Phases:
    """Orders the tests, and holds a worker back until the first phase has ended everywhere."""

    def __init__(self, config: pytest.Config) -> None:
        self._real_time_files: set[Path] = set()
        self._lock: IO[str] | None = None
        self._config = config

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, items: list[pytest.Item]) -> None:
        self._real_time_files = {item.path for item in items if is_in_real_time(item)}
        ranks = {folder: rank for rank, folder in enumerate(SLOW_FOLDERS)}
        items.sort(
            key=lambda item: (
                item.path in self._real_time_files,
                ranks.get(folder_of(item), len(ranks)),
            )
        )
        if fcntl is not None and hasattr(self._config, "workerinput"):
            # A worker holds a shared lock during the first phase. No test starts until all workers
            # have collected, so all hold it by then.
            self._lock = Path(self._config.option.basetemp).with_name("phase.lock").open("w")
            fcntl.flock(self._lock, fcntl.LOCK_SH)

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_runtest_protocol(self, item: pytest.Item) -> Iterator[None]:
        if self._lock is not None and item.path in self._real_time_files:
            fcntl.flock(self._lock, fcntl.LOCK_UN)
            fcntl.flock(self._lock, fcntl.LOCK_EX)
            self._release()
        return (yield)

    def pytest_sessionfinish(self) -> None:
        self._release()

    def _release(self) -> None:
        if self._lock is not None:
            fcntl.flock(self._lock, fcntl.LOCK_UN)  # a forked child may still have the file open
            self._lock.close()
            self._lock = None


class FileTimes:
    """Adds up the elapsed time of each file, and the CPU time that includes its child processes."""

    def __init__(self, shown: int) -> None:
        self._shown = shown
        self._files: dict[str, list[float]] = defaultdict(lambda: [0.0, 0.0])
        self._cpu_before = 0.0

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_setup(self) -> None:
        self._cpu_before = _cpu_seconds()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, call: pytest.CallInfo) -> Iterator[None]:
        report = yield
        report.cpu_s = _cpu_seconds() - self._cpu_before if call.when == "teardown" else 0.0
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        times = self._files[report.nodeid.partition("::")[0]]
        times[0] += report.duration
        times[1] += getattr(report, "cpu_s", 0.0)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if len(self._files) < FILES_SHOWN:
            return
        slowest = sorted(self._files.items(), key=lambda pair: -pair[1][0])[: self._shown]
        total = [sum(column) for column in zip(*self._files.values(), strict=True)]
        terminalreporter.section("slowest files")
        for name, (elapsed, cpu) in (*slowest, (f"all {len(self._files)} files", total)):
            terminalreporter.line(f"{elapsed:7.1f} s {cpu:7.1f} s of CPU  {name}")


def _cpu_seconds() -> float:
    times = os.times()
    return time.process_time() + times.children_user + times.children_system
