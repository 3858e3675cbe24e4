"""A task that fails repeatedly is restarted with a growing delay, which is reported."""

from __future__ import annotations

from pyswarm._base.machine import Reason
from pyswarm._base.steps import finish
from pyswarm._core.docker_api.convert.tasks import show_task
from pyswarm._core.node.queries.explain import explain_task
from pyswarm._core.orchestrator.event_messages import describe_change
from pyswarm.model.defaults import RESTART_DELAYS
from pyswarm.model.rules.backoff import STEADY_S, retry_note
from pyswarm.model.specs import RestartPolicy
from pyswarm.model.states import RestartCondition, TaskState
from support.reconciler_harness import Program, ReconcilerHarness, make_spec

CRASH = Program(prepare=0.0, start=0.0, ends_after=1.0, exit_code=1)


def pauses(world: ReconcilerHarness) -> list[int]:
    """The seconds between the end of a task and the start of the next one."""
    ends = [float(line.split()[0]) for line in world.log if "failed/" in line]
    starts = [float(line.split()[0]) for line in world.log if line.endswith(" running/running")]
    return [round(start - end) for end, start in zip(ends, starts[1:], strict=False)]


def test_restart_delay_grows_across_leader_changes() -> None:
    world = ReconcilerHarness(2)
    world.programs["app:1"] = CRASH
    world.create(make_spec())
    for _ in range(60):
        world.run(25)
        world.rebuild()
    expected = [*RESTART_DELAYS, RESTART_DELAYS[-1]]
    assert pauses(world)[: len(expected)] == expected
    assert expected == sorted(expected)


def test_explicit_restart_delay_does_not_grow() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = CRASH
    world.create(make_spec(restart=RestartPolicy(delay=2.0)))
    world.run(30)
    assert set(pauses(world)) == {2}


def test_successful_exit_causes_no_back_off() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = Program(prepare=0.0, start=0.0, ends_after=1.0)
    world.create(make_spec(restart=RestartPolicy(RestartCondition.ANY)))
    world.run(61)
    starts = [line for line in world.log if line.endswith(" running/running")]
    assert len(starts) == 11  # every 6 s


def test_stable_task_or_new_spec_resets_the_back_off() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = CRASH
    service_id = world.create(make_spec())
    world.run(60)
    assert world.tasks(service_id)[-1].failed_before > 3
    world.change(service_id, image="app:2")
    world.run(60)
    (task,) = world.live(service_id)
    assert task.failed_before == 0
    world.report(task, TaskState.FAILED)
    world.run(STEADY_S + 10)
    (task,) = world.live(service_id)
    assert task.failed_before == 1
    world.report(task, TaskState.FAILED)
    assert world.tasks(service_id)[-1].failed_before == 1


def test_back_off_is_shown_in_notes_and_explanations() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = CRASH
    service_id = world.create(make_spec())
    while world.tasks(service_id)[-1].failed_before < 7:
        world.run(1)
    task = world.tasks(service_id)[-1]
    note = "failed 7 times, next try in 40 s"
    assert retry_note(task) == note
    assert show_task(task)["Status"]["Err"] == note  # `docker service ps`
    assert describe_change(None, task, Reason("retry", (7, 40)), {}) == f"web.1 {note}"
    later = task.created_at + 30
    explained = finish(explain_task(world.store, task, now=later))
    why = "the program ended with exit code 1"
    assert explained.note == f"failed 7 times, next try in 10 s: {why}"
    assert explained.note in str(explained)
    world.run(41)
    assert retry_note(world.tasks(service_id)[-1]) != note
