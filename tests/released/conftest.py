"""These tests use fixed ports from the releases, so they run in a private network namespace."""

from __future__ import annotations

from support.private_namespaces import take_leave

# The examples are recordings; tests/e2e/docs runs those that have changed.
collect_ignore_glob = ["*/examples/*"]


def pytest_configure() -> None:
    """Enter the namespaces before any thread starts, because existing threads would not follow."""
    take_leave()
