"""These tests use the ports of the recording or the release, in a network of their own."""

from __future__ import annotations

from e2e.apart import take_leave

collect_ignore_glob = ["*/examples/*"]  # they are recordings; tests/e2e runs those that have changed


def pytest_configure() -> None:
    """Before any test has started a thread: that would stay in the network of the host."""
    take_leave()
