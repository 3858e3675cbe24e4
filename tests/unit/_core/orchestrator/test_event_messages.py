"""Event messages are readable without knowledge of Docker."""

from __future__ import annotations

import attrs
import pytest

from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator.diagnosis import diagnose_tasks
from pyswarm._core.orchestrator.event_messages import (
    describe_change,
    describe_error,
    describe_event,
    describe_problem,
)
from pyswarm.model import Node, NodeState, Replicated, ServiceSpec, TaskSpec, TaskState
from pyswarm.model.objects import NodeDescription, Service, Task
from pyswarm.model.specs import ContainerSpec, Healthcheck

NODES = {"n1": "node-1"}
SERVICE = Service("s", ServiceSpec("web", TaskSpec(), mode=Replicated(2)), 1)


@pytest.mark.parametrize(
    ("error", "plain"),
    [
        ("task: non-zero exit (3)", "the program ended with exit code 3"),
        (
            "task: non-zero exit (1): RuntimeError: a\nb",
            "the program ended with exit code 1: RuntimeError: a\nb",
        ),
        (
            "task: non-zero exit (137)",
            "the program ended with exit code 137 (killed, perhaps for lack of memory)",
        ),
        (
            "task: non-zero exit (137): dockerexec: unhealthy container",
            "its health check failed, so it was ended",
        ),
        ("starting container failed: no room", "the program could not be started: no room"),
        (
            'starting container failed: exec: "app": executable file not found in $PATH',
            "its program app was not found",
        ),
        (
            "update paused due to failure or early termination of task 5ojc",
            "update paused, since a task failed",
        ),
        ("no suitable node", "no suitable node"),
        ("", ""),
    ],
)
def test_errors_are_described_in_plain_language(error: str, plain: str) -> None:
    assert describe_error(error) == plain


UNHEALTHY = "task: non-zero exit (137): dockerexec: unhealthy container"
CHECKED = ContainerSpec("web", healthcheck=Healthcheck(("CMD", "look")))
UNCHECKED = ContainerSpec("web", healthcheck=Healthcheck(("NONE",)))


@pytest.mark.parametrize(
    ("state", "message", "err", "words"),
    [
        (
            TaskState.FAILED,
            "started: its health check failed 3 times: exit code 7: curl: (7) Failed to connect",
            UNHEALTHY,
            "its health check failed 3 times: exit code 7: curl: (7) Failed to connect",
        ),
        (TaskState.FAILED, "started", UNHEALTHY, "its health check failed, so it was ended"),
        (
            TaskState.STARTING,
            "starting: waits for its health check, 2 of 3 failed: exit code 1",
            "",
            "waits for its health check, 2 of 3 failed: exit code 1",
        ),
        (TaskState.STARTING, "starting", "", "waits for its health check"),
        (TaskState.STARTING, "starting", "no room", "no room"),
        (TaskState.RUNNING, "started", "", ""),
        (TaskState.PREPARING, "preparing: 30 %", "", ""),
    ],
)
def test_task_problems_are_described(state: TaskState, message: str, err: str, words: str) -> None:
    task = Task("t", "s", TaskSpec(CHECKED), state=state, message=message, err=err)
    assert describe_problem(task) == words
    if state is TaskState.FAILED:
        assert str(diagnose_tasks([task], 0)) == words
        assert describe_change(None, task, Reason("x"), NODES).endswith(f": {words}")
    elif message == "starting" and not err:
        for container in (UNCHECKED, None):
            assert describe_problem(attrs.evolve(task, spec=TaskSpec(container))) == ""


def _task(**fields) -> Task:
    return Task("t", "s", TaskSpec(), 1, slot=2, service_name="web", node_id="n1", **fields)


def test_task_state_changes_are_described() -> None:
    new = _task(state=TaskState.ASSIGNED, desired_state=TaskState.RUNNING)
    starting = attrs.evolve(new, state=TaskState.STARTING)
    running = attrs.evolve(new, state=TaskState.RUNNING)
    ending = attrs.evolve(running, desired_state=TaskState.SHUTDOWN)
    failed = attrs.evolve(ending, state=TaskState.FAILED, err="task: non-zero exit (1)")
    waiting = attrs.evolve(new, state=TaskState.PENDING, node_id="", err="no suitable node")
    status, lost = Reason("status"), Reason("node-lost", ("n1",))
    why = "its node (node-1) is down, drained or gone"
    for old, after, reason, text in (
        (None, new, Reason("replica-missing", (2,)), "web.2 was assigned to node-1"),
        (None, new, Reason("restart", ("t0",)), "web.2 will start again on node-1"),
        (None, waiting, status, "web.2 waits for a node: no suitable node"),
        (new, starting, status, ""),
        (starting, running, status, "web.2 runs on node-1"),
        (
            running,
            ending,
            lost,
            f"web.2 is being stopped: {why}",
        ),
        # The failure and its consequence are often one change.
        (running, failed, status, "web.2 failed on node-1: the program ended with exit code 1"),
        (failed, None, Reason("history", (5,)), ""),
    ):
        assert describe_change(old, after, reason, NODES) == text


def test_service_and_node_changes_are_described() -> None:
    scaled = attrs.evolve(SERVICE, spec=attrs.evolve(SERVICE.spec, mode=Replicated(5)))
    node = Node("n1", state=NodeState.READY, description=NodeDescription("node-1"))
    down = attrs.evolve(node, state=NodeState.DOWN, message="heartbeat failure")
    for old, new, text in (
        (None, SERVICE, "web was created"),
        (SERVICE, scaled, "web was scaled from 2 to 5 replicas"),
        (SERVICE, attrs.evolve(SERVICE, version=2), ""),
        (SERVICE, None, "web was removed"),
        (node, down, "node-1 is down (heartbeat failure)"),
        (down, attrs.evolve(down, version=2), ""),
    ):
        assert describe_change(old, new, Reason("request"), {}) == text
    because = Reason("scaled", (2, 5, "the queue is long"))
    assert describe_change(SERVICE, scaled, because, {}).endswith("5 replicas: the queue is long")


def test_an_event_shows_no_id_and_no_plural_for_one() -> None:
    for reason, text in (
        (Reason("node-lost", ("n1",)), "its node is down, drained or gone"),
        (Reason("update-paused", ("t0",)), "a task failed or ended early"),
        (Reason("scale-down", (1,)), "the service should have only one replica"),
        (Reason("scale-down", (2,)), "the service has more than its 2 replicas"),
    ):
        described = describe_event("task", "web.2.t", _task(), _task(), reason)
        assert described == f"task web.2 was updated: {text}"


def test_event_shows_no_code_of_a_reason_that_has_no_sentence() -> None:
    described = describe_event("secret", "key", None, object(), Reason("create-secret", ("key",)))
    assert described == "secret key was created"
