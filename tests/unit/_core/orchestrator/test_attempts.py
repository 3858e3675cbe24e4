"""The limits on a job's failures and losses, and the move to the format that introduced them."""

import pytest

from pyswarm._core.node.handlers.nodes import record_status
from pyswarm._core.orchestrator.attempts import is_suspect
from pyswarm._core.orchestrator.job_state import JobState, read_run_status
from pyswarm.model import EndCause, NodeState, RestartPolicy, TaskState, TaskStatus, replace
from pyswarm.model.encoding.formats import FORMAT_LABEL
from pyswarm.model.settings.label_settings import RETRY_EXIT_CODES
from pyswarm.model.settings.policies import GANG, STICKY
from pyswarm.model.specs import Replicated
from support.reconciler_harness import WHY, ReconcilerHarness, ReplicatedJob, make_spec

CRASH = TaskStatus(TaskState.FAILED, err="task: non-zero exit (1)", exit_code=1)
NO_IMAGE = TaskStatus(TaskState.REJECTED, err="No such image")
STOPPED = TaskStatus(TaskState.FAILED, err="it was told to stop", cause=EndCause.INTERRUPTED)


class Job(ReconcilerHarness):
    """A job of one index, whose tasks end as the test reports."""

    def __init__(self, nodes=1, format=13, **fields):
        super().__init__(nodes, history=1, twins=nodes < 10)
        self.move(format)
        self.id = self.create(make_spec("job", mode=ReplicatedJob(1, 1), **fields))

    def move(self, format):
        self.turn(lambda tx: tx.update(replace(tx.swarm, format=format), WHY))

    def state(self):
        return read_run_status(self.store, self.service(self.id)).state

    def end(self, status, times, *, has_run=True, pause=301):
        """End up to ``times`` tasks, and return how many there were."""
        for count in range(times):
            self.run(pause)
            if self.state() is JobState.FAILED:
                return count
            task = self.tasks(self.id)[-1]
            task = task if has_run else replace(task, running_at=0.0)
            self.turn(lambda tx, task=task: tx.update(task, WHY))
            self.turn(lambda tx, id=task.id: record_status(tx, tx.task(id), status, ""))
        return times


@pytest.mark.parametrize(("status", "has_run"), [(CRASH, True), (NO_IMAGE, False)])
def test_a_job_that_kept_failing_before_the_move_gets_all_its_attempts(status, has_run):
    job = Job(format=12)
    assert job.end(status, 15, has_run=has_run) == 15
    job.move(13)
    assert job.end(status, 15, has_run=has_run) == 11


@pytest.mark.parametrize(("max_attempts", "tasks"), [(0, 11), (12, 13)])
def test_only_a_positive_max_attempts_replaces_the_limit_of_ten_repeats(max_attempts, tasks):
    job = Job(restart=RestartPolicy(delay=1.0, max_attempts=max_attempts))
    assert job.end(CRASH, 15) == tasks


def test_a_failed_start_that_was_final_before_the_move_stays_final():
    job = Job(2, format=12, labels={RETRY_EXIT_CODES: "75"})
    assert job.end(NO_IMAGE, 3, has_run=False) == 1
    job.move(13)
    job.rebuild()
    assert job.end(NO_IMAGE, 3, has_run=False) == 0


@pytest.mark.parametrize(("format", "tasks"), [("12", 15), ("13", 11)])
def test_any_error_of_a_driver_counts_as_an_outage_on_a_node_of_the_last_release(format, tasks):
    job = Job()
    node = job.store.node("n1")
    description = replace(node.description, engine_labels={FORMAT_LABEL: format})
    job.turn(lambda tx: tx.update(replace(node, description=description), WHY))
    status = TaskStatus(
        TaskState.REJECTED, err="secret key: driver vault failed", is_spec_error=True
    )
    assert job.end(status, 15, has_run=False) == tasks


@pytest.mark.parametrize(("seconds", "tasks"), [(200, 11), (700, 101)])
def test_a_function_that_is_always_told_to_stop_ends_like_a_lost_task(seconds, tasks):
    assert Job(labels={RETRY_EXIT_CODES: "75"}).end(STOPPED, 110, pause=seconds) == tasks


def test_a_function_that_has_returned_is_not_repeated():
    assert Job().end(replace(CRASH, cause=EndCause.FINAL), 3) == 1


def test_an_index_that_kills_its_node_late_ends_too():
    job, losses = Job(), 0
    while job.state() is not JobState.FAILED and losses < 110:
        job.run(400)
        job.node("n1", state=NodeState.DOWN)
        job.node("n1", state=NodeState.READY)
        job.run(20)
        losses += 1
    assert losses == 101


def test_a_search_ends_after_a_hundred_nodes():
    job = Job(101, labels={RETRY_EXIT_CODES: "75"})
    job.end(NO_IMAGE, 99, has_run=False, pause=3)
    assert len(job.tasks(job.id)[-1].tally.tried_nodes) == 99
    job.end(NO_IMAGE, 1, has_run=False, pause=3)
    assert not job.tasks(job.id)[-1].tally.tried_nodes


def test_an_index_is_suspected_after_half_of_its_late_losses():
    job, suspected = Job(), []
    for _ in range(51):
        job.run(400)
        job.node("n1", state=NodeState.DOWN)
        job.node("n1", state=NodeState.READY)
        job.run(20)
        suspected.append(is_suspect(job.tasks(job.id)[-1]))
    assert suspected == [False] * 49 + [True] * 2


@pytest.mark.parametrize(("labels", "running"), [({}, 1), ({GANG: "true"}, 2)])
def test_suspected_indexes_of_one_job_share_a_node_only_in_a_gang(labels, running):
    swarm = ReconcilerHarness(1)
    id = swarm.create(make_spec("job", mode=ReplicatedJob(2, 2), labels=labels))
    for _ in range(6):
        swarm.run(20)
        swarm.node("n1", state=NodeState.DOWN)
        swarm.node("n1", state=NodeState.READY)
    swarm.run(20)
    live = [task for task in swarm.tasks(id) if task.desired_state <= TaskState.COMPLETE]
    assert len(live) == 2 and all(map(is_suspect, live))
    assert sum(task.status.state is TaskState.RUNNING for task in live) == running


@pytest.mark.parametrize(("labels", "tried"), [({}, 1), ({STICKY: "true"}, 0)])
def test_a_slot_that_is_bound_to_its_node_tries_no_other_after_a_failed_start(labels, tried):
    swarm = ReconcilerHarness(2)
    id = swarm.create(make_spec(mode=Replicated(1), labels=labels))
    (task,) = swarm.tasks(id)
    swarm.turn(lambda tx: record_status(tx, tx.task(task.id), NO_IMAGE, ""))
    assert len(swarm.store.task(task.id).tally.tried_nodes) == tried


def test_a_successor_that_waits_for_a_node_is_withdrawn_when_the_lost_task_reports_success():
    job = Job()
    job.run(10)
    (first,) = job.tasks(job.id)
    job.node("n1", state=NodeState.DOWN)
    job.run(60)
    assert job.tasks(job.id)[-1].desired_state is TaskState.READY
    job.report(first, TaskState.COMPLETE)
    job.node("n1", state=NodeState.READY)
    job.run(60)
    assert [task.id for task in job.tasks(job.id) if task.running_at] == [first.id]
    assert job.state() is JobState.COMPLETED
