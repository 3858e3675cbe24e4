"""Replicated and global jobs, including the recorded cases rjob, rjob-force and gjob."""

from __future__ import annotations

import attrs
import pytest
from pytest import MonkeyPatch

from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator.job_expiry import JobExpiry
from pyswarm._core.orchestrator.job_state import JobState, read_run_status
from pyswarm._core.orchestrator.jobs import Jobs
from pyswarm._core.orchestrator.restart import Restarts
from pyswarm._core.orchestrator.time_limits import timed_out_status
from pyswarm._core.store import Transaction
from pyswarm.model import TaskSpec, TaskStatus, replace
from pyswarm.model.objects import Task
from pyswarm.model.requests import CancelRun, UpdateService
from pyswarm.model.settings.label_settings import RETRY_EXIT_CODES, TIME_LIMIT
from pyswarm.model.specs import Placement, RestartPolicy
from pyswarm.model.states import Availability, NodeState, RestartCondition, TaskState
from support.reconciler_harness import (
    GlobalJob,
    Program,
    ReconcilerHarness,
    ReplicatedJob,
    make_spec,
)

DONE = Program(ends_after=1.0)


def job(world: ReconcilerHarness, mode: object, **fields: object) -> str:
    world.programs.setdefault("app:1", DONE)
    return world.create(make_spec("job", mode=mode, **fields))


def completed(world: ReconcilerHarness, service_id: str, iteration: int = 0) -> list[int]:
    return sorted(
        task.slot
        for task in world.tasks(service_id)
        if task.state is TaskState.COMPLETE and task.job_iteration == iteration
    )


def test_job_reaches_its_completions_within_the_concurrency_limit() -> None:
    world = ReconcilerHarness()
    service_id = job(world, ReplicatedJob(max_concurrent=2, total_completions=5))
    most = 0
    for _ in range(60):
        world.run(0.1)
        most = max(most, len(world.live(service_id)))
    assert most == 2
    assert completed(world, service_id) == [0, 1, 2, 3, 4]
    assert {task.desired_state for task in world.tasks(service_id)} == {TaskState.COMPLETE}
    world.rebuild()
    world.run(60)
    assert len(world.tasks(service_id)) == 5


def test_total_defaults_to_the_concurrency() -> None:
    world = ReconcilerHarness()
    service_id = job(world, ReplicatedJob(max_concurrent=3))
    world.run(5)
    assert completed(world, service_id) == [0, 1, 2]


def test_failed_job_tasks_are_restarted_in_their_slot() -> None:
    world = ReconcilerHarness()
    world.programs["app:1"] = Program(ends_after=1.0, exit_code=1)
    service_id = job(world, ReplicatedJob(2, 2), restart=RestartPolicy(delay=1.0))
    world.run(4.0)
    world.programs["app:1"] = DONE
    world.run(20)
    assert completed(world, service_id) == [0, 1]


def test_failed_job_task_is_not_retried_with_restart_none() -> None:
    world = ReconcilerHarness()
    world.programs["app:1"] = Program(ends_after=1.0, exit_code=1)
    policy = RestartPolicy(condition=RestartCondition.NONE)
    service_id = job(world, ReplicatedJob(1, 3), restart=policy)
    world.run(60)
    assert [task.state for task in world.tasks(service_id)] == [TaskState.FAILED] * 3


def test_every_update_is_a_new_run() -> None:
    world = ReconcilerHarness()
    service_id = job(world, ReplicatedJob(2, 2))
    world.run(5)
    world.change(service_id, force=True)
    world.run(0.5)
    world.change(service_id, force=True)
    world.run(10)
    assert completed(world, service_id) == completed(world, service_id, 2) == [0, 1]
    assert completed(world, service_id, 1) == []
    for _ in range(6):
        world.change(service_id, force=True)
        world.run(10)
    assert len(world.tasks(service_id)) == 10, "five runs are kept"


def test_node_lost_moves_a_replicated_jobs_task() -> None:
    world = ReconcilerHarness(2)
    world.programs["app:1"] = Program(ends_after=30.0)
    service_id = job(world, ReplicatedJob(2, 2))
    world.run(2)
    world.node("n1", state=NodeState.DOWN)
    world.run(60)
    assert completed(world, service_id) == [0, 1]


def test_a_drained_task_of_a_job_stops_before_its_successor_starts() -> None:
    world = ReconcilerHarness(2)
    world.programs["app:1"] = Program(ends_after=100.0, stop=8.0)
    service_id = job(world, ReplicatedJob(1, 1), restart=RestartPolicy(delay=0.0))
    world.run(1)
    world.node(world.live(service_id)[0].node_id, availability=Availability.DRAIN)
    world.run(7)
    assert [task.state for task in world.tasks(service_id)] == [TaskState.RUNNING, TaskState.READY]
    world.run(2)
    assert world.tasks(service_id)[-1].state is TaskState.RUNNING


@pytest.mark.parametrize(
    ("labels", "reported", "recorded"),
    [({}, 0, 124), ({}, 143, 143), ({RETRY_EXIT_CODES: "124"}, 143, 124)],
)
def test_a_timed_out_task_has_exit_code_124_if_it_has_no_other_or_codes_decide_its_retry(
    labels: dict[str, str], reported: int, recorded: int
) -> None:
    task = Task("t", "job", TaskSpec(), service_labels={TIME_LIMIT: "1s", **labels})
    status = timed_out_status(task, TaskStatus(TaskState.SHUTDOWN, exit_code=reported))
    assert (status.state, status.exit_code) == (TaskState.FAILED, recorded)


def test_removed_job_takes_its_finished_tasks_along() -> None:
    world = ReconcilerHarness()
    service_id = job(world, ReplicatedJob(2, 2))
    world.run(5)
    world.remove(service_id)
    assert world.tasks() == []


def test_global_job_runs_once_on_every_fit_node() -> None:
    world = ReconcilerHarness(3)
    world.node("n3", availability=Availability.DRAIN)
    service_id = job(world, GlobalJob(), placement=Placement(constraints=("node.id!=n2",)))
    world.run(5)
    assert [task.node_id for task in world.tasks(service_id)] == ["n1"]
    world.node("n4")
    world.node("n3", availability=Availability.ACTIVE)
    world.run(5)
    assert sorted(task.node_id for task in world.tasks(service_id)) == ["n1", "n3", "n4"]
    assert {task.state for task in world.tasks(service_id)} == {TaskState.COMPLETE}
    world.change(service_id, force=True)
    world.run(5)
    assert sum(task.job_iteration == 1 for task in world.tasks(service_id)) == 3


def test_a_global_job_runs_on_a_node_once_its_required_neighbour_arrives() -> None:
    world = ReconcilerHarness(2)
    service_id = job(world, GlobalJob(), placement=Placement(constraints=("services==db",)))
    world.run(2)
    assert world.tasks(service_id) == []
    db = world.create(make_spec("db", "db:1"))
    world.run(5)
    [task] = world.tasks(service_id)
    assert (task.node_id, task.state) == (world.live(db)[0].node_id, TaskState.COMPLETE)


@pytest.mark.parametrize("mode", [ReplicatedJob(1, 1), GlobalJob()], ids=["replicated", "global"])
def test_a_task_without_a_predecessor_is_not_held_at_ready(mode: object) -> None:
    world = ReconcilerHarness(1, reconcilers=[Jobs])
    [task] = world.tasks(job(world, mode))
    assert task.desired_state is TaskState.COMPLETE


def test_a_task_that_a_new_run_interrupts_stays_in_the_history() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = Program(ends_after=30.0)
    service_id = job(world, ReplicatedJob(1, 1))
    world.run(2)
    world.change(service_id, force=True)
    world.run(60)
    states = {task.job_iteration: task.state for task in world.tasks(service_id)}
    assert states == {0: TaskState.SHUTDOWN, 1: TaskState.COMPLETE}


def test_global_job_on_a_lost_node_is_shut_down_and_made_again() -> None:
    world = ReconcilerHarness(2)
    world.programs["app:1"] = Program(ends_after=30.0)
    service_id = job(world, GlobalJob())
    world.run(2)
    world.node("n1", state=NodeState.DOWN)
    assert world.tasks(service_id)[0].desired_state is TaskState.SHUTDOWN
    world.node("n1", state=NodeState.READY)
    world.run(60)
    done = [t.node_id for t in world.tasks(service_id) if t.state is TaskState.COMPLETE]
    assert sorted(done) == ["n1", "n2"]


def test_global_job_forgets_the_tasks_of_removed_nodes() -> None:
    world = ReconcilerHarness(2)
    service_id = job(world, GlobalJob())
    world.run(5)
    world.programs["app:1"] = Program(ends_after=30.0)
    world.node("n3")
    world.run(2)
    assert len(world.tasks(service_id)) == 3
    world.forget_node("n2")
    world.forget_node("n3")
    world.run(5)
    assert [task.node_id for task in world.tasks(service_id)] == ["n1"]


def test_job_larger_than_one_turn_completes() -> None:
    world = ReconcilerHarness(changes_max=30)
    service_id = job(world, ReplicatedJob(40, 40))
    world.run(10)
    assert completed(world, service_id) == list(range(40))


def test_finished_task_causes_only_its_own_slot_to_be_read(monkeypatch: MonkeyPatch) -> None:
    """However many completions a job wants, its tasks are read as a whole once."""
    world = ReconcilerHarness(6, twins=False)
    world.programs["app:1"] = DONE
    looked: list[int] = []
    whole = Transaction.tasks_of_service

    def counted(tx: Transaction, service_id: str) -> list[Task]:
        found = whole(tx, service_id)
        looked.append(len(found))
        return found

    monkeypatch.setattr(Transaction, "tasks_of_service", counted)
    service_id = job(world, ReplicatedJob(max_concurrent=4, total_completions=80))
    world.run(120)
    assert completed(world, service_id) == list(range(80))
    # The whole job when it is new and when its endpoint is there; slot 0, which has no index.
    assert len(looked) < 8
    assert sum(looked) < 5 * 80


def test_global_job_that_failed_while_its_node_was_paused_is_tried_again() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = Program(ends_after=3.0, exit_code=1)
    service_id = job(world, GlobalJob())
    world.run(2)
    world.node("n1", availability=Availability.PAUSE)
    world.run(10)
    assert [task.state for task in world.tasks(service_id)] == [TaskState.FAILED]
    world.programs["app:1"] = DONE
    world.node("n1", availability=Availability.ACTIVE)
    world.run(10)
    assert [str(task.state) for task in world.tasks(service_id)] == ["failed", "complete"]


def test_global_job_is_not_retried_when_its_policy_forbids_it() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = Program(ends_after=1.0, exit_code=1)
    policy = RestartPolicy(delay=1.0, max_attempts=2)
    service_id = job(world, GlobalJob(), restart=policy)
    world.run(60)
    world.node("n1", availability=Availability.PAUSE)
    world.node("n1", availability=Availability.ACTIVE)
    world.run(60)
    assert [str(task.state) for task in world.tasks(service_id)] == ["failed"] * 3


def test_the_only_slot_of_a_job_leaves_a_node_on_which_it_fails() -> None:
    """Slot 0 is a slot like any other, though a global service's tasks have it too."""
    world = ReconcilerHarness(2)
    world.programs["app:1"] = Program(ends_after=1.0, exit_code=1)
    world.create(make_spec("busy", image="x", replicas=9, placement=Placement(("node.id==n2",))))
    service_id = job(world, ReplicatedJob(1, 1), restart=RestartPolicy(delay=1.0))
    world.run(15)
    assert "n2" in {task.node_id for task in world.tasks(service_id)}


def test_attempts_of_a_job_are_counted_by_slot_and_within_their_window() -> None:
    """With a window, restarts long ago count no more, so a slow crash loop has no end."""
    world = ReconcilerHarness()
    world.programs["app:1"] = Program(ends_after=1.0, exit_code=1)
    policy = RestartPolicy(delay=1.0, max_attempts=2)
    service_id = job(world, ReplicatedJob(2, 2), restart=policy)
    world.run(60)
    tried = sorted((task.slot, str(task.state)) for task in world.tasks(service_id))
    assert tried == [(0, "failed")] * 3 + [(1, "failed")] * 3
    world = ReconcilerHarness()
    world.programs["app:1"] = Program(ends_after=4.0, exit_code=1)
    policy = RestartPolicy(delay=1.0, max_attempts=2, window=3.0)
    service_id = job(world, ReplicatedJob(1, 1), restart=policy)
    world.run(60)
    assert any(task.state < TaskState.COMPLETE for task in world.tasks(service_id))
    world.programs["app:1"] = DONE
    world.run(20)
    assert completed(world, service_id) == [0]


def test_a_new_leader_skips_a_finished_job_until_it_loses_a_completion() -> None:
    world = ReconcilerHarness()
    service_id = job(world, ReplicatedJob(2, 2))
    world.run(5)
    for reconciler in (Jobs, Restarts):
        assert reconciler(world.store, world.now).wake_at() is None
    world.rebuild()
    lost = world.tasks(service_id)[0]
    world.turn(lambda tx: tx.delete("task", lost.id, Reason("test")))
    world.run(5)
    assert completed(world, service_id) == [0, 1]


def test_a_new_run_retires_a_task_that_was_rejected_during_its_restart_delay() -> None:
    world = ReconcilerHarness()
    service_id = job(world, ReplicatedJob())
    world.run(0.5)
    world.report(*world.live(service_id), TaskState.FAILED)
    waiting = world.tasks(service_id)[-1]
    world.report(waiting, TaskState.REJECTED)
    world.change(service_id)
    world.run(60)
    assert completed(world, service_id, 1) == [0]
    assert TaskState.READY not in [task.desired_state for task in world.tasks(service_id)]


def test_throttling_withdraws_the_last_waiting_tasks_even_over_several_turns() -> None:
    world = ReconcilerHarness(1, changes_max=30)
    world.programs["app:1"] = Program(ends_after=100.0)
    service_id = job(world, ReplicatedJob(50, 50), placement=Placement(max_replicas=2))
    world.run(2)
    throttle(world, service_id, ReplicatedJob(5, 50))
    slots = [task.slot for task in world.tasks(service_id)]
    assert len(slots) == 5 and {task.slot for task in world.live(service_id)} < set(slots)


def throttle(world: ReconcilerHarness, service_id: str, mode: ReplicatedJob) -> None:
    service = world.service(service_id)
    spec = attrs.evolve(service.spec, mode=mode)
    world._request(UpdateService(service_id, service.version, spec, keeps_run=True))
    world.run(2)


def test_throttling_leaves_the_waiting_tasks_that_are_within_the_new_limit() -> None:
    world = ReconcilerHarness(0)
    service_id = job(world, ReplicatedJob(4, 4))
    first = {task.id for task in world.tasks(service_id) if task.slot < 2}
    throttle(world, service_id, ReplicatedJob(2, 4))
    assert {task.id for task in world.tasks(service_id)} == first


def test_throttling_leaves_a_successor_that_the_restart_policy_would_not_replace() -> None:
    world = ReconcilerHarness(0)
    policy = RestartPolicy(condition=RestartCondition.NONE)
    service_id = job(world, ReplicatedJob(2, 2), restart=policy)
    [last] = [task for task in world.tasks(service_id) if task.slot == 1]

    def succeed(tx: Transaction) -> None:
        stopped = replace(last, state=TaskState.SHUTDOWN, desired_state=TaskState.SHUTDOWN)
        tx.update(stopped, Reason("test"))
        tx.create(replace(last, id="successor"), Reason("test"))

    world.run(1)
    world.turn(succeed)
    throttle(world, service_id, ReplicatedJob(1, 2))
    wanted = [task for task in world.tasks(service_id) if task.desired_state <= TaskState.COMPLETE]
    assert [task.id for task in wanted] == ["successor"]


def test_cancelling_a_job_larger_than_one_turn_stops_every_task() -> None:
    world = ReconcilerHarness(changes_max=30)
    world.programs["app:1"] = Program(ends_after=100.0)
    service_id = job(world, ReplicatedJob(50, 60))
    world.run(2)
    world._request(CancelRun(service_id))
    world.run(200)
    assert [task.state for task in world.tasks(service_id)] == [TaskState.SHUTDOWN] * 50


def test_every_leader_removes_a_job_at_the_same_time_after_it_has_lost_a_task() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = Program(ends_after=100.0)
    spec = make_spec("job", mode=ReplicatedJob(1, 1))
    service_id = world.create(attrs.evolve(spec, labels={"pyswarm.remove-after": "30s"}))
    world.run(2)
    world._request(CancelRun(service_id))
    world.run(10)
    (task,) = world.tasks()
    world.turn(lambda tx: tx.delete("task", task.id, Reason("test")))
    (live,) = [one for one in world._running if isinstance(one, JobExpiry)]
    assert live.wake_at() == JobExpiry(world.store, world.now).wake_at() is not None


@pytest.mark.parametrize("last_task_has_ended", [False, True])
def test_a_job_is_kept_from_the_end_of_its_last_task_even_if_that_is_deleted(
    last_task_has_ended: bool,
) -> None:
    world = ReconcilerHarness(2)
    world.programs["app:1"] = Program(ends_after=1000.0)
    spec = make_spec("job", mode=GlobalJob())
    service_id = world.create(attrs.evolve(spec, labels={"pyswarm.remove-after": "30s"}))
    world.run(2)
    first, last = world.tasks()
    world.report(first, TaskState.COMPLETE)
    world.run(100)
    if last_task_has_ended:
        world.report(last, TaskState.COMPLETE)
        world.run(10)
        world.forget_node(last.node_id)
    else:
        world.forget_node(last.node_id)
        world.run(10)
    world.run(5)
    world.rebuild()
    world.run(14)
    assert world.store.service(service_id) is not None
    world.run(2)
    assert world.store.service(service_id) is None


def test_a_drain_retires_a_global_jobs_task_that_was_rejected_during_its_restart_delay() -> None:
    world = ReconcilerHarness(1)
    service_id = job(world, GlobalJob())
    world.run(0.5)
    world.report(*world.live(service_id), TaskState.FAILED)
    world.report(world.tasks(service_id)[-1], TaskState.REJECTED)
    world.node("n1", availability=Availability.DRAIN)
    assert {task.desired_state for task in world.tasks(service_id)} == {TaskState.SHUTDOWN}
    world.node("n1", availability=Availability.ACTIVE)
    world.run(10)
    assert completed(world, service_id) == [0]


def test_a_global_job_completes_without_nodes_that_cannot_run_it_any_more() -> None:
    world = ReconcilerHarness(4)
    world.programs["app:1"] = Program(ends_after=10.0)
    service_id = job(world, GlobalJob())
    world.run(2)
    world.node("n1", state=NodeState.DOWN)
    for node_id in ("n2", "n3"):
        world.node(node_id, availability=Availability.PAUSE)
    world.report(next(t for t in world.tasks() if t.node_id == "n2"), TaskState.FAILED)
    assert read_run_status(world.store, world.service(service_id)).wanted == 2
    world.run(20)
    run = read_run_status(world.store, world.service(service_id))
    assert (run.state, run.completed, sorted(run.skipped)) == (JobState.COMPLETED, 2, ["n1", "n2"])


def test_a_cancelled_job_completes_if_its_lost_task_had_completed() -> None:
    world = ReconcilerHarness(1)
    world.programs["app:1"] = Program(ends_after=10.0)
    service_id = job(world, ReplicatedJob(1, 1))
    world.run(2)
    (task,) = world.tasks()
    world.node("n1", state=NodeState.DOWN)
    world._request(CancelRun(service_id))
    assert read_run_status(world.store, world.service(service_id)).state is JobState.CANCELLED
    world.report(task, TaskState.COMPLETE)
    assert read_run_status(world.store, world.service(service_id)).state is JobState.COMPLETED
