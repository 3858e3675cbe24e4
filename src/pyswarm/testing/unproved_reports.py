"""pytest hooks that report the results of fleets.

They keep a test from passing if it relies on an unproved result, count the simulated passes, and
show the whole plan of a failure with ``-v``.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from pyswarm.testing.failure_reports import adding_to
from pyswarm.testing.unproved import FULL_REPORT, Unproved, record_unproved, take_passes

_OWN = pytest.StashKey[list[Unproved]]()
"""The unproved results of a test, or of the import of a test module."""
_OF_FIXTURES = pytest.StashKey["dict[pytest.FixtureDef[Any], list[Unproved]]"]()
"""The unproved results of the fixtures that have this test or collector as their scope."""
_REPORTED = pytest.StashKey[int]()
"""How many of a test's own results were known when its call was reported."""


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, object, object]:
    """Collect the unproved results of importing a test module."""
    with record_unproved() as collector.stash[_OWN]:
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Collect the unproved results of a test and its teardown."""
    with record_unproved() as item.stash[_OWN]:
        return (yield)


@pytest.hookimpl(wrapper=True)
def pytest_fixture_setup(
    fixturedef: pytest.FixtureDef[Any], request: pytest.FixtureRequest
) -> Generator[None, object, object]:
    """Collect the unproved results of a fixture, which later tests may share."""
    with record_unproved() as results, _inheriting(request, results):
        value = yield
    request.node.stash.setdefault(_OF_FIXTURES, {})[fixturedef] = results
    return value


@contextmanager
def _inheriting(request: pytest.FixtureRequest, results: list[Unproved]) -> Iterator[None]:
    """Add the results of the cached fixtures that a fixture asks for to its ``results``."""
    chain = request.node.listchain()
    if not any(any(node.stash.get(_OF_FIXTURES, {}).values()) for node in chain):
        yield
        return
    get_value = request.getfixturevalue

    def get_and_inherit(argname: str) -> Any:
        __tracebackhide__ = True
        value = get_value(argname)
        results.extend(_results_of_fixture(request.node, argname))
        return value

    with pytest.MonkeyPatch.context() as patch:  # pytest has no hook for using a cached fixture
        patch.setattr(request, "getfixturevalue", get_and_inherit)
        yield


def _results_of_fixture(user: pytest.Item | pytest.Collector, name: str) -> Iterator[Unproved]:
    """Yield the unproved results of the fixture that ``user`` knows as ``name``."""
    for node in reversed(user.listchain()):
        fixtures = node.stash.get(_OF_FIXTURES, {})
        named = [results for fixture, results in fixtures.items() if fixture.argname == name]
        for results in named:
            yield from results
        if named and isinstance(node, pytest.Item):
            return  # the test's own fixture overrides the shared fixtures of that name


@pytest.hookimpl(wrapper=True, specname="pytest_runtest_makereport")
def pytest_runtest_makereport_if_unproved(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Skip a test or its teardown if it would pass, but has an unproved result.

    The warning filters of this test decide, also about results that it shares with other tests.
    """
    report = yield
    own = item.stash.get(_OWN, [])
    if report.when == "call":
        results, item.stash[_REPORTED] = list(_results_of_test(item)), len(own)
    elif report.when == "teardown":
        results = own[item.stash.get(_REPORTED, len(own)) :]
    else:
        return report
    result = next((result for result in results if result.action() != "ignore"), None)
    if result is not None and report.passed:
        if result.action() == "error":
            report.outcome, report.longrepr = "failed", f"UnprovedWarning: {result.text}"
        else:
            line = (item.location[1] or 0) + 1
            report.outcome, report.longrepr = "skipped", (str(item.path), line, result.text)
    return report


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


def _results_of_test(item: pytest.Item) -> Iterator[Unproved]:
    """Yield the unproved results of a test, its module and its fixtures."""
    for node in reversed(item.listchain()):
        yield from node.stash.get(_OWN, ())
    # Only the request knows the fixtures that were asked for with `getfixturevalue`.
    request = getattr(item, "funcargs", {}).get("request", item)
    for name in getattr(request, "fixturenames", ()):
        yield from _results_of_fixture(item, name)
