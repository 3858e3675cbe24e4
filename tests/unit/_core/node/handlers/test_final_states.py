"""A later report does not rewrite how a task has ended."""

import pytest

from pyswarm import TaskState, service_spec
from pyswarm._core.node.handlers.nodes import record_status
from pyswarm.model import Task, TaskStatus
from pyswarm.model.rules.stored_texts import NODE_RESTARTED
from support.stored_state import State


@pytest.mark.parametrize(
    ("recorded", "error", "expected"),
    [
        (TaskState.COMPLETE, "the container is gone", TaskState.COMPLETE),
        (TaskState.SHUTDOWN, NODE_RESTARTED, TaskState.SHUTDOWN),
        (TaskState.SHUTDOWN, "task: non-zero exit (1)", TaskState.FAILED),
        (TaskState.RUNNING, NODE_RESTARTED, TaskState.FAILED),
    ],
)
def test_a_failure_is_recorded_unless_the_swarm_knows_better(recorded, error, expected):
    tx = State(Task("task", "job", service_spec("job").task, state=recorded)).begin()
    record_status(tx, tx.task("task"), TaskStatus(TaskState.FAILED, err=error), "manager")
    assert tx.task("task").state is expected
