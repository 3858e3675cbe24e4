"""Checks when the runs and tasks of jobs may start, which results they keep, and when jobs may
expire. The checks do not call the code under test."""

from __future__ import annotations

from collections.abc import Iterator

from pyswarm._core.invariants.state import Violation
from pyswarm._core.store import Change, Commit, Reader
from pyswarm.model import Service, Task, TaskState
from pyswarm.model.encoding.format_gates import RUNS_FORMAT

RETRY_EXIT_CODES = "pyswarm.retry-exit-codes"
RESULT_LIMIT = "pyswarm.result-limit"
SCHEDULE = "pyswarm.schedule"


def check_jobs(view: Reader, commit: Commit) -> Iterator[Violation]:
    """Check the jobs that ``commit`` changes. ``view`` is the store after it."""
    for change in commit.changes:
        if change.kind == "service" and change.because.code == "job-expired":
            yield from _check_expiry(view, commit, change.old)
        elif change.kind == "service" and change.old and change.new and change.new.job_status:
            yield from _check_new_run(view, commit, change.old, change.new)
        elif change.kind == "task" and (change.new or change.old).job_iteration is not None:
            yield from _check_task(view, change)
            yield from _check_result(view, commit, change)


def _check_new_run(view: Reader, commit: Commit, old: Service, new: Service) -> Iterator[Violation]:
    """Check that a change which is not forced repeats no completed index, except with other work,
    and discards no result."""
    assert old.job_status is not None and new.job_status is not None
    run, is_forced = (
        old.job_status.iteration,
        new.spec.task.force_update > old.spec.task.force_update,
    )
    was_due = SCHEDULE in old.spec.labels and new.job_status.scheduled_until
    if run == new.job_status.iteration or is_forced or was_due:
        return
    swarms = (change.old for change in commit.changes if change.kind == "swarm" and change.old)
    if next(swarms, view.swarm).format < RUNS_FORMAT:
        return
    before = {task.id: task for task in view.tasks_of_service(new.id)}
    before |= {one.id: one.old for one in commit.changes if one.kind == "task" and one.old}
    for task in before.values():
        is_kept = task.service_id == new.id and task.desired_state is not TaskState.REMOVE
        if is_kept and task.job_iteration == run and task.state is TaskState.COMPLETE:
            if task.packed_result:
                yield Violation("results", f"a new run discards the result of {task.name}")
            elif _work(old) == _work(new):
                yield Violation(
                    "completions", f"a new run repeats {task.name}, which had completed"
                )


def _work(job: Service) -> object:
    container = job.spec.task.container
    assert container is not None
    program = container.image, container.command, container.args, container.env
    has_results = RESULT_LIMIT in job.spec.labels
    return program, container.mounts, container.configs, job.replicas == 0, has_results


def _check_task(view: Reader, change: Change) -> Iterator[Violation]:
    old, task = change.old, change.new
    if old is not None and task is not None and old.state is TaskState.COMPLETE != task.state:
        yield Violation("completions", f"{task.name} had completed, and is now {task.state}")
    if task is None or not _is_released(task) or (old is not None and _is_released(old)):
        return
    if old is not None and old.state < TaskState.ASSIGNED < task.state:
        return  # its node reports a start that a forced recovery has lost from the log
    if (job := view.service(task.service_id)) is None or job.job_status is None:
        return
    if job.job_status.is_cancelled:
        yield Violation("cancelled jobs", f"{task.name} starts after its job was cancelled")
    for other in view.tasks_of_service(job.id):
        if other.state is TaskState.COMPLETE and _place(other) == _place(task):
            yield Violation("completions", f"{task.name} starts, but {other.name} has completed")
    failed = view.task(task.incumbent)
    # A predecessor that was stopped or lost first may report an exit code afterwards.
    if failed and failed.exit_code and failed.applied_at <= task.created_at and not task.replaces:
        codes = failed.service_labels.get(RETRY_EXIT_CODES)
        if (
            codes
            and failed.state is TaskState.FAILED
            and str(failed.exit_code) not in codes.split(",")
        ):
            yield Violation("retries", f"{task.name} repeats the exit code {failed.exit_code}")


def _check_result(view: Reader, commit: Commit, change: Change) -> Iterator[Violation]:
    """Check that an index has the result of its first recorded completion, which in the simulator
    is the id of that task."""
    old, task = change.old, change.new
    if old is None or task is None or RESULT_LIMIT not in task.service_labels:
        return
    job = view.service(task.service_id)
    if job is None or job.job_status is None or job.job_status.iteration != task.job_iteration:
        return
    if task.state is not TaskState.COMPLETE or old.state is TaskState.COMPLETE:
        if task.packed_result != old.packed_result:
            yield Violation("results", f"the result of {task.name} changed outside its completion")
        return
    others = [one for one in view.tasks_of_service(job.id) if _place(one) == _place(task)]
    holders = [one for one in others if one.packed_result]
    if task.packed_result not in (b"", task.id.encode()):
        yield Violation("results", f"{task.name} has the result of another task")
    elif len(holders) > 1:
        yield Violation("results", f"{task.name} has completed second, but its result is kept")
    elif not holders and task.desired_state is not TaskState.REMOVE:
        deleted = (one.old for one in commit.changes if one.kind == "task" and one.new is None)
        if not any(one.packed_result and _place(one) == _place(task) for one in deleted):
            yield Violation("results", f"{task.name} has completed first, but has no result")


def _is_released(task: Task) -> bool:
    """Return whether the task's node has been told to start it."""
    return task.desired_state is TaskState.COMPLETE and task.state >= TaskState.ASSIGNED


def _place(task: Task) -> tuple[int | None, int | str]:
    return task.job_iteration, task.slot if task.has_slot_number else task.node_id


def _check_expiry(view: Reader, commit: Commit, job: Service) -> Iterator[Violation]:
    changed = (change.old for change in commit.changes if change.kind == "task" and change.old)
    for task in (*changed, *view.tasks_of_service(job.id)):
        is_unfinished = task.desired_state <= TaskState.COMPLETE and task.state <= TaskState.RUNNING
        if task.service_id == job.id and is_unfinished:
            yield Violation("job expiry", f"{job.spec.name} expired, but {task.name} had not ended")
