"""The restart back-off: a task that fails repeatedly waits longer each time.

Docker Swarm waits 5 s, however often a task has failed. In pyswarm the first delay is the same, and
each further delay is longer, up to five minutes. Each task records how many tasks before it failed
in a row (``failed_before``), so every leader computes the same delay. If the restart policy has a
delay, that fixed delay applies instead.
"""

from __future__ import annotations

from pyswarm.model.objects import Task, TaskStatus
from pyswarm.model.rules.causes import EXITS, ErrorCause, error_cause
from pyswarm.model.states import EndCause, RestartCondition, TaskState

STEADY_S = 300.0  # a failure after running this long counts as the first in a row

EARLY_EXIT_S = 30.0  # a program that exits with 0 after running this long has done so on purpose

FAILURE_WINDOW_MIN_S = 30.0
FAILURE_WINDOW_MAX_S = 600.0
"""A failure counts for twice the lifetime of the failed task, within these limits in seconds. So a
service in a crash loop never looks healthy in between."""

CANNOT_EXECUTE = (126, 127)

DRIVER_FAILURES_MAX = 3
"""The delay stops growing after this many failures of a secret driver. Only the next task finds out
that its outage is over."""


def ended_by_itself(task: Task) -> bool:
    """Return whether the task exited or could not start, as opposed to losing its node or being
    told to stop."""
    has_ended = task.state in (TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)
    has_lost_node = error_cause(task.err) in (ErrorCause.NODE_RESTARTED, ErrorCause.NODE_UNFIT)
    return has_ended and not has_lost_node and task.cause is not EndCause.INTERRUPTED


def has_started(task: Task) -> bool:
    """Return whether the task's program has run. A brief one may end before it is seen running."""
    has_ended = task.state is TaskState.COMPLETE or error_cause(task.err) in EXITS
    return has_ended or task.cause is EndCause.FINAL or bool(task.running_at or task.pid)


def could_not_start(task: Task) -> bool:
    """Return whether the task has failed before its program ran."""
    has_failed = ended_by_itself(task) and not task.is_timed_out and task.cause is not EndCause.LOST
    return has_failed and not has_started(task) and task.spec.container is not None


def is_sure_not_to_have_run(task: Task) -> bool:
    """Return whether a task that could not start has had no effect. Any other error of a start,
    such as a timeout of the engine, may have come after the program began."""
    is_refused = task.state is TaskState.REJECTED or task.is_spec_error
    has_hung = error_cause(task.err) is ErrorCause.START_HUNG
    return is_refused or has_hung or task.exit_code in CANNOT_EXECUTE


def exited_early(task: Task) -> bool:
    """Return whether a task that should keep running exited with 0 soon after its start, like a
    program that daemonizes itself or has nothing to do."""
    if task.state is not TaskState.COMPLETE or task.job_iteration is not None:
        return False
    policy = task.spec.restart
    is_restarted = policy is None or policy.condition is RestartCondition.ANY
    return is_restarted and task.status_at - (task.running_at or task.created_at) < EARLY_EXIT_S


def crash_counts_until(task: Task) -> float:
    """Return the cluster time until which the task's crash makes its service unhealthy; 0.0 if it
    has not crashed."""
    if not ended_by_itself(task) or (task.state is TaskState.COMPLETE and not exited_early(task)):
        return 0.0
    lifetime = task.status_at - task.created_at
    return task.status_at + min(max(2 * lifetime, FAILURE_WINDOW_MIN_S), FAILURE_WINDOW_MAX_S)


def failures_in_row(task: Task) -> int:
    """Return how many tasks failed in a row, up to and including this ended task; 0 if it did not
    fail, or if its restart policy has a delay."""
    policy = task.spec.restart
    has_fixed_delay = policy is not None and policy.delay is not None
    if has_fixed_delay or task.state not in (TaskState.FAILED, TaskState.REJECTED):
        return 0
    is_steady = task.running_at and task.status_at - task.running_at >= STEADY_S
    return 1 if is_steady else task.failed_before + 1


def is_driver_error(task: Task | TaskStatus) -> bool:
    """Return whether a secret driver has failed or refused to provide a task's payload."""
    return task.state is TaskState.REJECTED and error_cause(task.err) is ErrorCause.SECRET_DRIVER


def failures_for_delay(task: Task, failures: int) -> int:
    """Return how many of the ``failures`` that end with this task lengthen the next delay."""
    return min(failures, DRIVER_FAILURES_MAX) if is_driver_error(task) else failures


def retry_note(task: Task, now: float | None = None) -> str:
    """Return ``failed 7 times, next try in 40 s`` for a task that waits for its start, else "".

    Without ``now`` (cluster time), the remaining time is measured from the task's creation.
    """
    if task.failed_before < 2 or task.desired_state is not TaskState.READY:
        return ""
    left = round(task.start_after - (task.created_at if now is None else now))
    return f"failed {task.failed_before} times, next try {f'in {left} s' if left > 0 else 'now'}"
