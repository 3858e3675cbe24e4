"""Keeps secrets out of pytest's tracebacks.

pytest prints the arguments of the frame that raised, and with some options those and the locals of
every frame. Within pyswarm, they can hold a swarm's secret, a token or a password. pytest loads
this hook through :mod:`pyswarm.testing.plugin`.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

PACKAGE = Path(__file__).resolve().parents[1]
STANDARD_LIBRARY = Path(os.__file__).resolve().parent
CARRIERS = ("trio", "outcome", "attr")  # the libraries through which pyswarm passes its arguments


@pytest.hookimpl(wrapper=True, specname="pytest_runtest_makereport")
def pytest_runtest_makereport_without_secrets(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Remove the values from pyswarm's frames in a failure, unless ``--full-trace`` is given."""
    report = yield
    if not item.config.getoption("fulltrace", False):
        for traceback, *_ in getattr(report.longrepr, "chain", ()):
            _remove_values(traceback.reprentries)
    return report


def _remove_values(entries: list[Any]) -> None:
    is_called_by_pyswarm = False
    for entry in entries:
        if (location := getattr(entry, "reprfileloc", None)) is None:
            continue
        path = Path(location.path).resolve()
        is_generated = path.name.startswith("<attrs generated") and " pyswarm." in path.name
        is_own = is_generated or path.is_relative_to(PACKAGE)
        is_called_by_pyswarm |= is_own
        is_carrier = path.is_relative_to(STANDARD_LIBRARY) or not {*CARRIERS}.isdisjoint(path.parts)
        if is_own or (is_called_by_pyswarm and is_carrier):
            entry.reprfuncargs = entry.reprlocals = None
