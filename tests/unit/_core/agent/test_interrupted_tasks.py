"""A task that its node stops in order to shut down has not completed."""

from __future__ import annotations

import pytest

from pyswarm._core.agent import Exited, Operation, Started, Stop, Tick
from pyswarm.model.states import TaskState
from support.agent_harness import AgentHarness, make_task, performed, saved


def restarted(stop: Stop, *, has_started: bool = True) -> AgentHarness:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    world.done(Operation.PREPARE)
    if has_started:
        world.done(Operation.START, Started("c", 1))
    world.step(stop)
    world.done(Operation.WAIT, Exited(0))
    return AgentHarness(saved(world.effects))


@pytest.mark.parametrize("has_started", [True, False])
def test_interrupted_task_fails_after_restart_despite_exit_code_zero(has_started: bool) -> None:
    world = restarted(Stop(), has_started=has_started)
    assert performed(world.step(Tick())) == [Operation.SHUTDOWN]
    world.done(Operation.SHUTDOWN)
    status = world.agent.status("t1")
    assert (status.state, status.err) == (TaskState.FAILED, "node restarted")


def test_a_task_that_was_left_running_may_complete() -> None:
    world = restarted(Stop(keep_tasks=True))
    assert performed(world.step(Tick())) == [Operation.WAIT]
    world.done(Operation.WAIT, Exited(0))
    assert world.state() is TaskState.COMPLETE
