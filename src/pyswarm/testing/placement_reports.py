"""The pytest hooks that count the simulated passes of fleets, and show the whole plan of a failure
with ``-v``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator
from typing import Any

import pytest

from pyswarm.testing.failure_reports import adding_to
from pyswarm.testing.verdicts import FULL_REPORT, take_passes


class PlacementReports:
    """Adds to pytest's output. It is registered as a plug-in of its own, so that it exists once
    even if a ``conftest.py`` imports the other hooks."""

    def __init__(self) -> None:
        self._passes: Counter[str] = Counter()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(
        self, item: pytest.Item, call: pytest.CallInfo[None]
    ) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if passes := take_passes():
            vars(report)["placement_passes"] = passes  # pytest-xdist sends this to its main process
        if call.excinfo is not None:
            with adding_to(report):
                # `getattr` would run the `__getattr__` of another project's exception.
                details = vars(call.excinfo.value).get(FULL_REPORT)
                if details and item.config.getoption("verbose") > 0:
                    report.sections.append(("every node and task of the fleet", details))
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._passes.update(getattr(report, "placement_passes", {}))

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if simulated := self._passes["simulated"]:
            proved = self._passes["proved"]
            line = f"placement assertions: {proved} proved, {simulated} simulated without a proof"
            terminalreporter.write_line(line, yellow=True)
