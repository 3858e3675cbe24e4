"""Keeps secrets out of pytest's tracebacks.

pytest prints the arguments of the frame that raised, and with some options those and the locals of
every frame. Within pyswarm, they can hold a swarm's secret, a token or a password. pytest loads
this hook through :mod:`pyswarm.testing.plugin`.

A report is made while the test's patches are still active, in every project that has pyswarm
installed. Frames are therefore recognized by their modules, without access to the file system.
"""

from __future__ import annotations

import sys
from collections.abc import Generator, Iterator
from contextlib import contextmanager
from typing import Any

import pytest

CARRIERS = {"trio", "outcome", "attr", *sys.stdlib_module_names}
"""The libraries through which pyswarm passes its arguments."""

Location = tuple[str, int]  # a file's base name, since pytest shortens paths, and a line


@contextmanager
def adding_to(report: pytest.TestReport) -> Iterator[None]:
    """Note an error of the block in the report, since an error of a hook would end the session."""
    try:
        yield
    except Exception as error:
        text = f"pyswarm could not complete this report, because of {type(error).__name__}"
        report.sections.append(("pyswarm", text))


@pytest.hookimpl(wrapper=True, specname="pytest_runtest_makereport")
def pytest_runtest_makereport_without_secrets(
    item: pytest.Item, call: pytest.CallInfo[None]
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Remove the values from pyswarm's frames in a failure, unless ``--full-trace`` is given."""
    report = yield
    if call.excinfo is None or item.config.getoption("fulltrace", False):
        return report
    packages: dict[Location, str] | None = None
    with adding_to(report):
        packages = _packages_of_frames(call.excinfo.value)
    with adding_to(report):
        for traceback, *_ in getattr(report.longrepr, "chain", ()):
            _remove_values(traceback.reprentries, packages)
    return report


def _location(path: str, line: int) -> Location:
    return path.replace("\\", "/").rpartition("/")[2], line


def _packages_of_frames(error: BaseException) -> dict[Location, str]:
    """Return the top-level package of each frame of an error and its causes."""
    packages: dict[Location, str] = {}
    errors = [error]
    for each in errors:
        traceback = each.__traceback__
        while traceback is not None:
            frame = traceback.tb_frame
            location = _location(frame.f_code.co_filename, traceback.tb_lineno)
            if packages.get(location) != "pyswarm":
                packages[location] = str(frame.f_globals.get("__name__")).partition(".")[0]
            traceback = traceback.tb_next
        for cause in each.__cause__, each.__context__:
            if cause is not None and not any(cause is known for known in errors):
                errors.append(cause)
    return packages


def _remove_values(entries: list[Any], packages: dict[Location, str] | None) -> None:
    """Without ``packages``, any frame may be pyswarm's."""
    is_called_by_pyswarm = False
    for entry in entries:
        if (shown := getattr(entry, "reprfileloc", None)) is None:
            continue
        name, _ = location = _location(shown.path, shown.lineno)
        package = "pyswarm" if packages is None else packages.get(location)
        is_generated = name.startswith("<attrs generated") and " pyswarm." in name
        is_own = is_generated or package == "pyswarm"
        is_called_by_pyswarm |= is_own
        if is_own or (is_called_by_pyswarm and package in CARRIERS):
            entry.reprfuncargs = entry.reprlocals = None
