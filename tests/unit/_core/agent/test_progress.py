"""The agent's next step for every combination of a task's state and desired state."""

from __future__ import annotations

import attrs
import pytest

from pyswarm._core.agent import (
    Exited,
    Operation,
    SavedTask,
    Started,
    TaskFailed,
    TaskGone,
    TaskProgress,
    TaskRejected,
    TemporaryFailure,
    Tick,
)
from pyswarm._core.agent.events import SaveTask
from pyswarm._core.agent.progress import next_step
from pyswarm.errors import Internal, SwarmError
from pyswarm.model import EndCause
from pyswarm.model.objects import TaskStatus
from pyswarm.model.states import TaskState
from support.agent_harness import DESIRED_STATES, AgentHarness, make_task, performed, reports, saved

S, Op = TaskState, Operation

# Each row has a state's next step for desired READY, RUNNING, COMPLETE, SHUTDOWN and REMOVE.
TABLE = {
    S.NEW: "accepted accepted accepted shutdown shutdown",
    S.PENDING: "accepted accepted accepted shutdown shutdown",
    S.ASSIGNED: "accepted accepted accepted shutdown shutdown",
    S.ACCEPTED: "preparing preparing preparing shutdown shutdown",
    S.PREPARING: "ready ready ready shutdown shutdown",
    S.READY: "- starting starting shutdown shutdown",
    S.STARTING: "- running running shutdown shutdown",
    S.RUNNING: "- complete complete shutdown shutdown",
    S.COMPLETE: "- - - - -",
    S.SHUTDOWN: "- - - - -",
    S.FAILED: "- - - - -",
    S.REJECTED: "- - - - -",
    S.REMOVE: "- - - - -",
    S.ORPHANED: "- - - - -",
}


def test_the_table_has_every_state() -> None:
    assert list(TABLE) == list(TaskState)


@pytest.mark.parametrize(("state", "desired"), [(s, d) for s in TaskState for d in DESIRED_STATES])
def test_next_step_follows_the_transition_table(state: TaskState, desired: TaskState) -> None:
    step = next_step(state, desired)
    expected = TABLE[state].split()[DESIRED_STATES.index(desired)]
    assert (str(step.to) if step else "-") == expected
    assert step is None or step.to > state


def run_to(world: AgentHarness, state: TaskState) -> None:
    """Drive task t1, desired RUNNING, to ``state`` by good answers."""
    if state >= S.READY:
        world.done(Op.PREPARE)
    if state >= S.RUNNING:
        world.done(Op.START, Started("c1", 77))


def test_task_is_prepared_started_and_reported_as_running() -> None:
    world = AgentHarness()
    world.open()
    assert performed(world.assign(make_task())) == [Op.PREPARE]
    assert world.state() is S.PREPARING
    assert performed(world.done(Op.PREPARE)) == [Op.START]
    assert world.state() is S.STARTING
    assert performed(world.done(Op.START, Started("c1", 77))) == [Op.WAIT]
    assert world.agent.status("t1") == TaskStatus(S.RUNNING, "started", container_id="c1", pid=77)
    assert performed(world.done(Op.WAIT, Exited(0))) == []
    status = world.agent.status("t1")
    assert status is not None
    assert (status.state, status.message, status.err) == (S.COMPLETE, "finished", "")
    assert saved(world.effects)["t1"].status == status


def test_reported_status_omits_the_assignment_timestamp() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task(status_at=12.0))
    run_to(world, S.RUNNING)
    world.done(Op.WAIT, Exited(1))
    told = [status.at for report in reports(world.effects) for _, status in report.statuses]
    assert told
    assert not any(told)


def test_desired_ready_pauses_at_ready() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task(desired=S.READY))
    assert performed(world.done(Op.PREPARE)) == []
    assert world.state() is S.READY
    assert performed(world.assign(make_task(desired=S.RUNNING))) == [Op.START]


def test_a_lower_desired_state_is_ignored() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task(desired=S.RUNNING))
    run_to(world, S.RUNNING)
    assert world.assign(make_task(desired=S.READY)) == []
    task = world.agent.task("t1")
    assert task is not None
    assert task.desired_state is S.RUNNING


def test_a_known_task_keeps_its_local_status() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    run_to(world, S.RUNNING)
    world.assign(make_task(state=S.ASSIGNED), full=True)
    assert world.state() is S.RUNNING


FAILURES = [
    (Op.PREPARE, TaskRejected("No such image: x"), S.REJECTED, "preparing", "No such image: x"),
    (Op.PREPARE, TaskFailed("boom"), S.REJECTED, "preparing", "boom"),
    (Op.START, TaskFailed("starting: no", exit_code=127), S.FAILED, "starting", "starting: no"),
    (Op.START, TaskRejected("starting: no"), S.FAILED, "starting", "starting: no"),
    (Op.WAIT, Internal("lost"), S.FAILED, "started", "lost"),
    (Op.WAIT, TaskGone("No such container: x"), S.FAILED, "started", "No such container: x"),
]


@pytest.mark.parametrize(("operation", "error", "state", "message", "err"), FAILURES)
def test_permanent_error_puts_the_task_in_a_terminal_state(
    operation: Operation, error: SwarmError, state: TaskState, message: str, err: str
) -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    run_to(world, {Op.PREPARE: S.PREPARING, Op.START: S.STARTING, Op.WAIT: S.RUNNING}[operation])
    assert performed(world.done(operation, error=error)) == []
    status = world.agent.status("t1")
    assert status is not None
    assert (status.state, status.message, status.err) == (state, message, err)
    assert status.exit_code == getattr(error, "exit_code", 0)


@pytest.mark.parametrize(
    ("exited", "err"),
    [
        (Exited(1), "task: non-zero exit (1)"),
        (Exited(137), "task: non-zero exit (137)"),
        (Exited(137, "unhealthy"), "task: non-zero exit (137): unhealthy"),
    ],
)
def test_nonzero_exit_fails_the_task(exited: Exited, err: str) -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    run_to(world, S.RUNNING)
    world.done(Op.WAIT, exited)
    status = world.agent.status("t1")
    assert status is not None
    assert (status.state, status.message, status.err) == (S.FAILED, "started", err)
    assert status.exit_code == exited.code


@pytest.mark.parametrize("operation", [Op.PREPARE, Op.START, Op.WAIT])
def test_a_temporary_failure_is_tried_again_after_a_second(operation: Operation) -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    run_to(world, {Op.PREPARE: S.PREPARING, Op.START: S.STARTING, Op.WAIT: S.RUNNING}[operation])
    before = world.state()
    assert performed(world.done(operation, error=TemporaryFailure("busy"))) == []
    assert world.state() is before
    world.now += 0.9
    assert performed(world.step(Tick())) == []
    world.now += 0.1
    assert performed(world.step(Tick())) == [operation]


def test_status_shows_the_wait_reason_until_the_task_proceeds() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())

    def said() -> tuple[str, str]:
        status = world.agent.status("t1")
        assert status is not None
        return status.message, status.err

    world.step(TaskProgress("t1", "pulling web:1"))
    assert said() == ("preparing: pulling web:1", "")
    world.done(Op.PREPARE, error=TemporaryFailure("the engine is away"))
    assert said() == ("preparing: pulling web:1", "the engine is away")
    world.step(TaskProgress("t1", "too late"))
    assert said() == ("preparing: pulling web:1", "the engine is away")
    world.now += 1
    world.step(Tick())
    assert saved(world.effects)["t1"].status.message == "preparing", "not worth a write"
    world.done(Op.PREPARE)
    assert said() == ("starting", "")


def test_rejected_task_keeps_the_message_of_its_last_step() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    world.step(TaskProgress("t1", "pulling web:1"))
    world.done(Op.PREPARE, error=TaskRejected("No such image: web:1"))
    status = world.agent.status("t1")
    assert status is not None
    assert (status.message, status.err) == ("preparing", "No such image: web:1")


@pytest.mark.parametrize("at", [S.PREPARING, S.STARTING, S.RUNNING])
def test_desired_shutdown_stops_the_task(at: TaskState) -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    run_to(world, at)
    assert performed(world.assign(make_task(desired=S.SHUTDOWN))) == [Op.SHUTDOWN]
    # The operation in progress may still finish, but its result is ignored.
    late = {S.PREPARING: Op.PREPARE, S.STARTING: Op.START, S.RUNNING: Op.WAIT}[at]
    assert performed(world.done(late, Exited(143) if at is S.RUNNING else None)) == []
    assert performed(world.assign(make_task(desired=S.REMOVE))) == []
    world.done(Op.SHUTDOWN)
    status = world.agent.status("t1")
    assert status is not None
    assert (status.state, status.message) == (S.SHUTDOWN, "shutdown")
    assert status.exit_code == (143 if at is S.RUNNING else 0)


def test_exit_code_is_recorded_when_it_arrives_with_the_shutdown() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    run_to(world, S.RUNNING)
    world.assign(make_task(desired=S.SHUTDOWN))
    world.done(Op.SHUTDOWN, Exited(143))
    assert world.agent.status("t1") == TaskStatus(S.SHUTDOWN, "shutdown", "", 0.0, "c1", 77, 143)


def test_exit_code_is_recorded_when_it_arrives_after_the_shutdown() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    run_to(world, S.RUNNING)
    world.assign(make_task(desired=S.SHUTDOWN))
    world.done(Op.SHUTDOWN)
    world.done(Op.WAIT, Exited(137))
    assert world.agent.status("t1") == TaskStatus(S.SHUTDOWN, "shutdown", "", 0.0, "c1", 77, 137)


def test_a_task_that_never_came_to_the_executor_is_shut_down_at_once() -> None:
    world = AgentHarness()
    world.open()
    assert performed(world.assign(make_task(desired=S.SHUTDOWN))) == []
    assert world.state() is S.SHUTDOWN


def test_task_that_does_not_stop_is_killed_repeatedly() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    run_to(world, S.RUNNING)
    world.assign(make_task(desired=S.SHUTDOWN))
    for _ in range(3):
        world.done(performed(world.effects)[-1], error=Internal("does not listen"))
        assert world.state() is S.RUNNING
        world.now += 1
        assert performed(world.step(Tick())) == [Op.TERMINATE]
    world.done(Op.TERMINATE)
    assert world.state() is S.SHUTDOWN


def test_shutdown_of_a_missing_task_succeeds() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    run_to(world, S.RUNNING)
    world.assign(make_task(desired=S.SHUTDOWN))
    world.done(Op.SHUTDOWN, error=TaskGone("no such task"))
    assert world.state() is S.SHUTDOWN


def test_unassigned_task_is_removed() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task("t1"), make_task("t2"))
    assert performed(world.assign(removed=("t1",))) == [Op.REMOVE]
    assert world.agent.status("t1") is None
    kept = saved(world.effects)["t1"]  # a restarted node must finish the removal
    assert kept.task.desired_state is S.REMOVE
    world.done(Op.PREPARE)  # too late
    world.done(Op.REMOVE)
    assert list(saved(world.effects)) == ["t2"]
    assert performed(world.assign(full=True)) == [Op.REMOVE]
    world.done(Op.REMOVE, error=TemporaryFailure("busy"), task_id="t2")
    world.now += 1
    assert performed(world.step(Tick())) == [Op.REMOVE]
    world.done(Op.REMOVE, task_id="t2")
    assert world.agent.tasks() == []


def test_task_reassigned_during_removal_starts_again() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    world.assign(full=True)
    assert performed(world.assign(make_task(), full=True)) == []
    assert performed(world.done(Op.REMOVE)) == [Op.PREPARE]
    assert world.state() is S.PREPARING


# -- a node that starts again ----------------------------------------------------------------------

RESUMED = [
    (S.ASSIGNED, S.RUNNING, Op.PREPARE),
    (S.PREPARING, S.RUNNING, Op.PREPARE),
    (S.READY, S.RUNNING, Op.PREPARE),
    (S.STARTING, S.RUNNING, Op.START),
    (S.RUNNING, S.RUNNING, Op.WAIT),
    (S.RUNNING, S.SHUTDOWN, Op.SHUTDOWN),
    (S.READY, S.READY, None),
    (S.COMPLETE, S.RUNNING, None),
    (S.FAILED, S.SHUTDOWN, None),
]


@pytest.mark.parametrize(("state", "desired", "operation"), RESUMED)
def test_saved_tasks_resume_after_a_restart(
    state: TaskState, desired: TaskState, operation: Operation | None
) -> None:
    world = AgentHarness({"t1": SavedTask(make_task(desired=desired), TaskStatus(state, "m"))})
    assert world.agent.wake_at() == 0.0
    assert performed(world.step(Tick())) == ([operation] if operation else [])
    assert world.state() >= state


@pytest.mark.parametrize("state", [S.STARTING, S.RUNNING])
def test_resumed_task_fails_unless_proven_alive(state: TaskState) -> None:
    world = AgentHarness({"t1": SavedTask(make_task(), TaskStatus(state, "started"))})
    asked = performed(world.step(Tick()))
    world.done(asked[0], error=TaskGone("No such container: web.1.t1"))
    status = world.agent.status("t1")
    assert status is not None
    assert (status.state, status.err, status.cause) == (S.FAILED, "node restarted", EndCause.LOST)
    world.open()  # this leader has not stated format 13, so it may not know the cause
    assert reports(world.effects)[0].statuses == (
        ("t1", attrs.evolve(status, cause=EndCause.NONE)),
    )
    saved = [effect.status for effect in world.effects if isinstance(effect, SaveTask)]
    assert all(one.cause is EndCause.NONE for one in saved)


def test_prepared_task_is_prepared_again_and_started_after_a_restart() -> None:
    world = AgentHarness(
        {"t1": SavedTask(make_task(desired=S.READY), TaskStatus(S.READY, "prepared"))}
    )
    assert performed(world.step(Tick())) == []
    world.open()
    assert performed(world.assign(make_task(desired=S.RUNNING))) == [Op.PREPARE]
    assert world.state() is S.READY
    assert performed(world.done(Op.PREPARE)) == [Op.START]
    assert world.state() is S.STARTING


def test_interrupted_removal_completes_after_a_restart() -> None:
    world = AgentHarness()
    world.open()
    world.assign(make_task())
    run_to(world, S.RUNNING)
    world.assign(full=True)
    again = AgentHarness(saved(world.effects))
    assert performed(again.step(Tick())) == [Op.SHUTDOWN]
    again.done(Op.SHUTDOWN, error=TaskGone("no such task"))
    again.open()
    assert performed(again.assign(full=True)) == [Op.REMOVE]
    again.done(Op.REMOVE)
    assert saved(world.effects + again.effects) == {}


def test_a_task_this_node_forgot_counts_as_resumed() -> None:
    world = AgentHarness()
    world.open()
    assert performed(world.assign(make_task(state=S.RUNNING))) == [Op.WAIT]
    world.done(Op.WAIT, error=TaskGone("no such task"))
    status = world.agent.status("t1")
    assert status is not None
    assert status.err == "node restarted"
