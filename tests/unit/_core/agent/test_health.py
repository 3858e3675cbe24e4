"""Docker's health check state machine, tested probe by probe without a clock."""

from __future__ import annotations

import pytest

from pyswarm._core.agent.executor import Exited
from pyswarm._core.agent.health import (
    Health,
    HealthState,
    healthcheck_of,
    probe_command,
    probe_failure,
)
from pyswarm._core.agent.progress import STEPS, after_operation, mark_unhealthy
from pyswarm.model.objects import Task, TaskStatus
from pyswarm.model.specs import ContainerSpec, Healthcheck, TaskSpec
from pyswarm.model.states import TaskState

TEST = ("CMD", "true")


def played(check: Healthcheck, codes: str, took: float = 0.0) -> list[tuple[float, str]]:
    """Return each probe's start time and the state after it. ``.`` succeeds and ``x`` fails."""
    health = Health(check, 0.0)
    seen = []
    for code in codes:
        began = health.due
        state = health.probed(began + took, 0 if code == "." else 1)
        seen.append((began, state.value))
    return seen


@pytest.mark.parametrize(
    ("check", "codes", "expected"),
    [
        pytest.param(
            Healthcheck(TEST),
            "...",
            [(30, "healthy"), (60, "healthy"), (90, "healthy")],
            id="thirty seconds where nothing is said",
        ),
        pytest.param(
            Healthcheck(TEST, interval=2),
            "xxx",
            [(2, "starting"), (4, "starting"), (6, "unhealthy")],
            id="three failures where nothing is said",
        ),
        pytest.param(
            Healthcheck(TEST, interval=1, retries=1), "x", [(1, "unhealthy")], id="one is enough"
        ),
        pytest.param(
            Healthcheck(TEST, interval=1, retries=2),
            ".x.xx",
            [(1, "healthy"), (2, "healthy"), (3, "healthy"), (4, "healthy"), (5, "unhealthy")],
            id="failures in a row",
        ),
        pytest.param(
            Healthcheck(TEST, interval=10, retries=1, start_period=12),
            "xxxx",
            [(5, "starting"), (10, "starting"), (15, "unhealthy"), (25, "unhealthy")],
            id="five seconds between probes of the start period, which do not count",
        ),
        pytest.param(
            Healthcheck(TEST, interval=10, retries=1, start_period=30, start_interval=2),
            "x.x",
            [(2, "starting"), (4, "healthy"), (14, "unhealthy")],
            id="the first success ends the start period",
        ),
    ],
)
def test_probe_results_determine_the_health_state(
    check: Healthcheck, codes: str, expected: list[tuple[float, str]]
) -> None:
    assert played(check, codes) == expected


def test_the_interval_begins_when_a_probe_has_answered() -> None:
    assert played(Healthcheck(TEST, interval=5), "..", took=3)[1][0] == 5 + 3 + 5


def test_a_task_that_was_healthy_before_has_no_start_period() -> None:
    health = Health(Healthcheck(TEST, interval=1, retries=1, start_period=99), 0.0, healthy=True)
    assert (health.state, health.due) == (HealthState.HEALTHY, 1.0)
    assert health.probed(1.0, 1) is HealthState.UNHEALTHY


@pytest.mark.parametrize(
    ("output", "said"),
    [
        ("", ""),
        (" \r\n", ""),
        ("  0  0\r  0  0\rcurl: (7) Failed to connect\n\n", ": curl: (7) Failed to connect"),
        ("\x1b[31mno\x1b[0m \x07<b>$HOME</b> {{x}}", ": no  <b>$HOME</b> {{x}}"),
        ("x" * 5000, f": {'x' * 200}…"),
    ],
)
def test_probe_failure_reports_the_last_output_line(output: str, said: str) -> None:
    assert probe_failure(7, output) == f"exit code 7{said}"


def test_probe_failures_are_described_in_the_task_notes() -> None:
    health = Health(Healthcheck(TEST, interval=10, retries=2, start_period=9), 0.0)
    notes = []
    for now, code in ((5, 1), (10, 1), (20, 0), (30, 1), (40, 1)):
        health.probed(now, code, "exit code 1")
        notes.append(health.note)
    assert notes == [
        "waits for its health check: exit code 1",
        "waits for its health check, 1 of 2 failed: exit code 1",
        "",
        "",
        "its health check failed 2 times: exit code 1",
    ]


@pytest.mark.parametrize("test", [(), ("NONE",)])
def test_disabled_or_missing_health_check_is_none(test: tuple[str, ...]) -> None:
    assert healthcheck_of(ContainerSpec("host", healthcheck=Healthcheck(test))) is None
    assert healthcheck_of(ContainerSpec("host")) is None


def test_cmd_and_cmd_shell_become_probe_commands() -> None:
    assert probe_command(Healthcheck(("CMD", "curl", "-f", "x y"))) == ("curl", "-f", "x y")
    assert probe_command(Healthcheck(("CMD-SHELL", "a | b"))) == ("/bin/sh", "-c", "a | b")


def test_unhealthy_task_takes_no_traffic_and_fails_with_dockers_message() -> None:
    running = TaskStatus(TaskState.RUNNING, "started")
    told = mark_unhealthy(running)
    task = Task("t", "s", TaskSpec(), state=told.state, message=told.message)
    assert not task.takes_traffic
    assert Task("t", "s", TaskSpec(), state=TaskState.RUNNING, message="started").takes_traffic
    ended = after_operation(
        told, STEPS[TaskState.RUNNING], Exited(137, "dockerexec: unhealthy container")
    )
    assert (ended.state, ended.message) == (TaskState.FAILED, "started")
    assert ended.err == "task: non-zero exit (137): dockerexec: unhealthy container"
