"""An engine's health check log becomes a readable note."""

from __future__ import annotations

import pytest

from pyswarm.executors.container.healthchecks import failure_note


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
def test_health_log_is_summarized_as_a_note(status: str, code: int, note: str) -> None:
    log = [{"ExitCode": 0, "Output": "yes"}, {"ExitCode": code, "Output": "no\n"}]
    found = {"State": {"Health": {"Status": status, "FailingStreak": 2, "Log": log}}}
    assert failure_note(found) == note


def test_container_without_a_health_check_has_no_note() -> None:
    assert failure_note({"State": {"Health": None}}) == ""
