"""These tests use the ports of the recording or the release, in a network of their own."""

from __future__ import annotations

from e2e.private_namespaces import take_leave

# The examples are recordings; tests/e2e runs those that have changed.
collect_ignore_glob = ["*/examples/*"]


def pytest_configure() -> None:
    """Before any test has started a thread: that would stay in the network of the host."""
    take_leave()
