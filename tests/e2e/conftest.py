"""These tests start real processes with real mounts, in a private mount namespace."""

from __future__ import annotations

from e2e.private_namespaces import take_leave


def pytest_configure() -> None:
    """Before any test has started a thread: that would stay with the host."""
    take_leave()
