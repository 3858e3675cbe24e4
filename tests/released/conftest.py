"""These tests use fixed ports from the releases, so they run in a private network namespace."""

from __future__ import annotations

import pytest

from released.releases import OLDER
from support.private_namespaces import take_leave

# The examples are recordings; tests/e2e runs those that have changed.
collect_ignore_glob = ["*/examples/*"]


def pytest_itemcollected(item: pytest.Item) -> None:
    """Leave the processes of older releases to ``.ci/run release``. Their stored state and their
    interfaces are checked in every run."""
    if "release" in item.fixturenames and any(commit in item.name for commit in OLDER):
        item.add_marker(pytest.mark.release)


def pytest_configure() -> None:
    """Enter the namespaces before any thread starts, because existing threads would not follow."""
    take_leave()
