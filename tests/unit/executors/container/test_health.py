"""What engines say of a container's health, for people."""

from __future__ import annotations

import pytest

from pyswarm.executors.container.healthchecks import note_of


@pytest.mark.parametrize(
    ("status", "code", "note"),
    [
        ("unhealthy", 7, "its health check failed 2 times: exit code 7: no"),
        ("starting", 7, "waits for its health check, 2 of 3 failed: exit code 7: no"),
        ("starting", -1, "waits for its health check, 2 of 3 failed: no"),  # it took too long
        ("stopped", 7, "waits for its health check, 2 of 3 failed: exit code 7: no"),  # Podman's
        ("healthy", 0, ""),
    ],
)
def test_the_log_of_checks(status: str, code: int, note: str) -> None:
    log = [{"ExitCode": 0, "Output": "yes"}, {"ExitCode": code, "Output": "no\n"}]
    found = {"State": {"Health": {"Status": status, "FailingStreak": 2, "Log": log}}}
    assert note_of(found) == note


def test_a_container_without_a_check() -> None:
    assert note_of({"State": {"Health": None}}) == ""
