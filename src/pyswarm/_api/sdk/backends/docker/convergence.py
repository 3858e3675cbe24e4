"""Ends a wait for a service on a Docker swarm where it would end on a pyswarm swarm.

pyswarm's managers act on a change in the commit that makes it, and record why a task waits or is
not replaced. Docker's managers act a moment later and record neither. So some outcomes that the
store suggests are premature, and others must be inferred.
"""

from __future__ import annotations

from collections.abc import Callable

from pyswarm._base.steps import Steps
from pyswarm._core.node.queries.convergence import ConvergenceWatcher, by_slot, describe_ended
from pyswarm._core.node.queries.convergence_results import Blocked, Failed, Outcome
from pyswarm._core.node.queries.waiting import Obstacles
from pyswarm._core.orchestrator.task import Outdated
from pyswarm._core.store import Reader
from pyswarm.model import (
    GlobalJob,
    Replicated,
    ReplicatedJob,
    RestartCondition,
    Service,
    Task,
    TaskState,
)
from pyswarm.model.rules.backoff import ended_by_itself

ALLOCATION_S = 10.0
"""How long Docker's allocator may make no progress before its tasks count as blocked. It normally
takes milliseconds, and never reports that it has run out of addresses."""


class DockerConvergenceWatcher(ConvergenceWatcher):
    """Watches one service of a Docker swarm. ``monotonic`` returns the time in seconds."""

    def __init__(self, seen: Service, monotonic: Callable[[], float], *, monitored: bool) -> None:
        super().__init__(seen, monitored=monitored)
        self._monotonic = monotonic
        self._unallocated: list[Task] = []
        self._unallocated_since = 0.0

    def check_in_steps(
        self, view: Reader, obstacles: Obstacles | None = None
    ) -> Steps[Outcome | None]:
        outcome = yield from super().check_in_steps(view, obstacles)
        service: Service = view.need("service", self._id)
        if outcome is not None:
            return None if _is_premature(view, service, outcome) else outcome
        iteration = service.job_status.iteration if service.job_status else None
        tasks = [
            task
            for task in view.tasks_of_service(service.id)
            if task.job_iteration == iteration and task.desired_state is not TaskState.REMOVE
        ]
        return _out_of_attempts(view, service, tasks) or self._out_of_addresses(service, tasks)

    def _out_of_addresses(self, service: Service, tasks: list[Task]) -> Blocked | None:
        waiting = [task for task in tasks if task.state is TaskState.NEW and _is_starting(task)]
        if waiting != self._unallocated:
            self._unallocated, self._unallocated_since = waiting, self._monotonic()
        is_stuck = waiting and self._monotonic() - self._unallocated_since > ALLOCATION_S
        if not is_stuck or sum(map(_is_starting, tasks)) > len(waiting):
            return None
        reason = (
            f"Docker has given no address to {len(waiting)} of its tasks for {ALLOCATION_S:g} s: "
            "a network is probably full, or overlaps another"
        )
        return Blocked(service, reason, tuple(waiting), ())


def _is_premature(view: Reader, service: Service, outcome: Outcome) -> bool:
    """Return whether Docker is about to place the blocked tasks, or to begin the update that
    replaces the failed ones."""
    if isinstance(outcome, Blocked):
        return any(explanation.ranking for explanation in outcome.explanations)
    if not isinstance(outcome, Failed) or service.update_status is not None:
        return False
    outdated = Outdated(service)
    return any(outdated(task, view) for task in outcome.tasks)


def _out_of_attempts(view: Reader, service: Service, tasks: list[Task]) -> Failed | None:
    """Return ``Failed`` if slots have used up their restarts, and no other is making progress."""
    mode, outdated = service.spec.mode, Outdated(service)
    is_job = isinstance(mode, ReplicatedJob | GlobalJob)
    slots = by_slot(sorted(tasks, key=lambda task: task.created_at)).values()
    ended: list[Task] = []
    live: list[Task] = []
    for slot in slots:
        if last := (_last_allowed_attempt(slot) if is_job else _abandoned_task(slot)):
            ended.append(last)
        else:
            live += [task for task in slot if task.desired_state <= TaskState.COMPLETE]
    if not ended or any(_is_progressing(task, is_job) for task in live):
        return None
    if not is_job and any(outdated(task, view) for task in (*ended, *live)):
        return None  # an update will replace them
    if isinstance(mode, Replicated) and len(live) >= mode.replicas:
        return None  # the ended tasks are left from a larger number of replicas
    return Failed(service, describe_ended(view, ended), tuple(ended))


def _abandoned_task(slot: list[Task]) -> Task | None:
    """Return the last task of a slot, given oldest first, if Docker has stopped restarting it.
    Docker creates a replacement in the transaction that shuts a task down, or else never. In a
    replicated service, it also counts drains and lost nodes as attempts."""
    last, policy = slot[-1], slot[-1].spec.restart
    is_at_limit = policy is not None and 0 < policy.max_attempts < len(slot)
    is_dead = all(task.desired_state is TaskState.SHUTDOWN for task in slot)
    return last if is_at_limit and is_dead and (last.slot or ended_by_itself(last)) else None


def _last_allowed_attempt(slot: list[Task]) -> Task | None:
    """Return the failed task after which the policy allows a job's slot no further attempt.
    Docker may well have started more, if the job is global or has other slots."""
    policy = slot[-1].spec.restart
    if policy is None or any(task.state is TaskState.COMPLETE for task in slot):
        return None
    failed = [task for task in slot if ended_by_itself(task)]
    if policy.condition is RestartCondition.NONE:
        return failed[0] if failed else None
    for first, last in zip(failed, failed[policy.max_attempts :], strict=False):
        is_in_window = not policy.window or last.status_at - first.status_at < policy.window
        if policy.max_attempts and is_in_window:
            return last
    return None


def _is_starting(task: Task) -> bool:
    return task.desired_state <= TaskState.COMPLETE and task.state < TaskState.RUNNING


def _is_progressing(task: Task, is_job: bool) -> bool:
    """Return whether a live task is about to run, to be restarted, or to complete."""
    is_settled = task.state is (TaskState.COMPLETE if is_job else TaskState.RUNNING)
    is_blocked = task.state is TaskState.PENDING and bool(task.err)
    return not is_settled and not is_blocked
