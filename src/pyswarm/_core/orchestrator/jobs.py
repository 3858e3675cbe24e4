"""Jobs: services whose tasks are meant to end.

A replicated job needs a number of completions, with a limit on tasks that run at once; its slots
count from 0. A global job needs one completion on every node that is ready, active and meets the
constraints. Each update of the service starts a new *iteration*, and the unfinished tasks of
earlier iterations are removed. The new tasks are READY until those have stopped.

A failed task is restarted in its slot by the restart policy
(``any`` means ``on-failure`` here). A slot that the policy gives up on is not filled again. A job
on a schedule gets an iteration when a run is due (see the module ``schedules``).

Swarm checks the nodes only when the job or its tasks change. Here a node that joins, or begins to
fit, gets its task at once, so the outcome does not depend on timing.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.backlog import Backlog, ServiceBacklog
from pyswarm._core.orchestrator.conditions import has_never_run
from pyswarm._core.orchestrator.fit import may_change_fit, meets_constraints
from pyswarm._core.orchestrator.loading import LoadsInSteps
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.replicated import WRITES_PER_TASK
from pyswarm._core.orchestrator.runs import Run, SlotState, slot_state
from pyswarm._core.orchestrator.schedules import may_overlap
from pyswarm._core.orchestrator.slot import change_slot
from pyswarm._core.orchestrator.task import (
    has_ended,
    is_invalid_node,
    is_job,
    new_task,
    predecessor,
    should_restart,
    tasks_of_earlier_runs,
    tasks_of_slot,
    with_late_admission,
)
from pyswarm._core.store import Changes, Reader, Transaction
from pyswarm.model.objects import Node, Service, Task
from pyswarm.model.specs import GlobalJob, ReplicatedJob, total_completions
from pyswarm.model.states import Availability, NodeState, TaskState

RUNS_KEPT = 5
"""The number of iterations whose ended tasks are kept, including the current iteration. Swarm keeps
all of them."""


class Jobs(LoadsInSteps):
    """Creates the tasks of replicated and global jobs."""

    watches: frozenset[str] = frozenset({"service", "node", "task"})

    def __init__(self, view: Reader, now: float, *, in_steps: bool = False) -> None:
        """Create the reconciler with every job queued, except jobs that have obviously finished."""
        self._due = ServiceBacklog()  # jobs to reconcile
        self._global: dict[str, None] = {}  # all global jobs
        # The cached state of jobs that were reconciled before. For any other job, all tasks are
        # read when it is next reconciled.
        self._runs: dict[str, Run] = {}  # replicated jobs
        self._nodes: dict[str, Backlog[str]] = {}  # global jobs: the nodes to check again
        self._stopping: dict[str, list[str]] = {}  # by job: the ids of tasks of earlier iterations
        self._start_loading(self._load(view), in_steps)

    def _load(self, view: Reader) -> Iterator[None]:
        for service in view.services():
            yield
            if not _has_finished(view, service):
                self._on_service(None, service)

    def wake_at(self) -> float | None:
        return 0.0 if self._due else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Process jobs that changed, slots whose tasks changed, and nodes whose eligibility may
        have changed."""
        for change in changed:
            if change.kind == "task":
                self._on_task(change.old, change.new)
            elif change.kind == "service":
                self._on_service(change.old, change.new)
            elif change.kind == "node" and may_change_fit(change.old, change.new):
                for service_id in self._global:
                    self._queue_node(service_id, change.id)
        while (due := self._due.first(tx)) is not None and not tx.must_pause():
            service = tx.service(due)
            if service is not None and is_job(service) and not self._reconcile(tx, service, rng):
                return
            self._due.discard(due)

    def _on_service(self, old: Service | None, new: Service | None) -> None:
        service = new if new is not None else old
        assert service is not None
        if not is_job(service):
            return
        if old and new and old.spec is new.spec and old.job_status == new.job_status:
            return
        self._runs.pop(service.id, None)
        self._nodes.pop(service.id, None)
        self._global.pop(service.id, None)
        self._stopping.pop(service.id, None)
        if new is not None:
            self._due.add(new.id)
            if isinstance(new.spec.mode, GlobalJob):
                self._global[new.id] = None

    def _on_task(self, old: Task | None, new: Task | None) -> None:
        task = new if new is not None else old
        assert task is not None
        if task.job_iteration is None:
            return
        if old is not None and not _may_free_slot(old, new):
            return
        run = self._runs.get(task.service_id)
        if task.service_id in self._global:
            if old is not None:
                self._queue_node(task.service_id, old.node_id)
        elif run is None:
            if old is not None:  # a finished job may have lost one of its completions
                self._due.add(task.service_id)
        elif run.iteration == task.job_iteration:
            if old is None and run.is_under_way(task.slot):
                return  # this reconciler created the task and has counted it
            run.touched[task.slot] = None
            self._due.add(task.service_id)

    def _queue_node(self, service_id: str, node_id: str) -> None:
        self._due.add(service_id)
        if service_id in self._nodes:
            self._nodes[service_id].add(node_id)

    def _reconcile(self, tx: Transaction, service: Service, rng: Rng) -> bool:
        """Create the tasks that a job needs now. Return False if the turn is full."""
        if has_never_run(service):
            return True
        is_cached = service.id in self._runs or service.id in self._nodes
        if not is_cached and not self._load_iteration(tx, service):
            return False
        earlier = filter(None, map(tx.task, self._stopping.get(service.id, ())))
        desired = TaskState.READY if predecessor(earlier, tx) else TaskState.COMPLETE
        if isinstance(service.spec.mode, ReplicatedJob):
            run = self._runs[service.id]
            is_filled = _fill_slots(tx, service, service.spec.mode, run, desired, rng)
            if len(run) == 1 and not run.under_way and _has_finished(tx, service):
                del self._runs[service.id]  # a swarm may keep thousands of such jobs
            return is_filled
        nodes = self._nodes[service.id]
        while (node_id := nodes.first()) is not None:
            if tx.writes_left <= 0:
                return False
            _fill_node(tx, service, node_id, desired, rng)
            nodes.discard(node_id)
        return True

    def _load_iteration(self, tx: Transaction, service: Service) -> bool:
        """Remove the obsolete tasks of earlier iterations, and cache the state of the current one.
        Return False if the turn is full."""
        assert service.job_status is not None
        iteration = service.job_status.iteration
        current: list[Task] = []
        for task in tx.tasks_of_service(service.id):
            if task.job_iteration == iteration:
                current.append(task)
            elif _is_obsolete(task, iteration, overlaps=may_overlap(service)):
                if tx.writes_left <= 0:
                    return False
                reason = because("job-iteration-old", iteration)
                change_slot(tx, reason, stop=[task], desired=TaskState.REMOVE)
        if not may_overlap(service) and (stopping := tasks_of_earlier_runs(tx, service)):
            self._stopping[service.id] = [task.id for task in stopping]
        if isinstance(service.spec.mode, ReplicatedJob):
            self._runs[service.id] = Run(iteration, current)
        else:
            nodes = self._nodes[service.id] = Backlog()
            nodes.update(node.id for node in tx.nodes())
            nodes.update(task.node_id for task in current)
        return True


def _has_finished(view: Reader, service: Service) -> bool:
    """Return whether a replicated job has all its completions, and no task to remove."""
    mode, status = service.spec.mode, service.job_status
    if not isinstance(mode, ReplicatedJob) or status is None:
        return False
    completed: dict[int, None] = {}
    for task in view.tasks_of_service(service.id):
        if task.job_iteration != status.iteration:
            if _is_obsolete(task, status.iteration, overlaps=False):
                return False
        elif task.state is TaskState.COMPLETE:
            completed[task.slot] = None
    return len(completed) >= total_completions(mode)


def _may_free_slot(old: Task, new: Task | None) -> bool:
    """Return whether a task ended, was shut down, or was deleted."""
    if new is None:
        return True
    ended = has_ended(new) and not has_ended(old)
    return ended or new.desired_state > TaskState.COMPLETE >= old.desired_state


def _is_obsolete(task: Task, iteration: int, *, overlaps: bool) -> bool:
    """Return whether an earlier iteration's task must be removed, because it is unfinished, or too
    old to keep."""
    if task.desired_state is TaskState.REMOVE:
        return False
    # A task that was rejected while it waited for its start still keeps room for a restart.
    if not has_ended(task) or task.desired_state is TaskState.READY:
        return not overlaps
    return (task.job_iteration or 0) <= iteration - RUNS_KEPT


def _fill_slots(
    tx: Transaction, service: Service, mode: ReplicatedJob, run: Run, desired: TaskState, rng: Rng
) -> bool:
    """Bring ``run`` up to date, and fill its free slots. Return False if the turn is full."""
    for touched in run.touched:
        tasks = tasks_of_slot(tx, service, touched, "")
        current = [task for task in tasks if task.job_iteration == run.iteration]
        run.set(touched, slot_state(current))
    run.touched.clear()
    total = total_completions(mode)
    missing = min(mode.max_concurrent - run.under_way, total - len(run))
    allowed = max(tx.writes_left // WRITES_PER_TASK, 1)
    while missing > 0 and (slot := run.next_free(total)) is not None:
        if tx.writes_left <= 0 or not allowed:
            return False
        _create(tx, service, desired, rng, slot=slot)
        run.set(slot, SlotState.UNDER_WAY)
        missing -= 1
        allowed -= 1
    return True


def _create(
    tx: Transaction,
    service: Service,
    desired: TaskState,
    rng: Rng,
    *,
    slot: int = 0,
    node_id: str = "",
) -> None:
    assert service.job_status is not None
    task = new_task(tx, service, rng, slot=slot, node_id=node_id, desired=desired)
    task = with_late_admission(tx, service, task) if node_id else task
    change_slot(tx, because("job-slot-free", service.job_status.iteration), create=task)


def _fill_node(
    tx: Transaction, service: Service, node_id: str, desired: TaskState, rng: Rng
) -> None:
    """Reconcile a global job on one node."""
    assert service.job_status is not None
    iteration = service.job_status.iteration
    node = tx.node(node_id) if node_id else None
    tasks = [
        task for task in tx.tasks_of_slot(service.id, 0, node_id) if task.job_iteration == iteration
    ]
    if node is None:
        kept = [task for task in tasks if task.desired_state is not TaskState.REMOVE]
        change_slot(tx, because("node-removed", node_id), stop=kept, desired=TaskState.REMOVE)
    elif is_invalid_node(node):
        unfinished = [task for task in tasks if not has_ended(task)]
        change_slot(tx, because("node-unfit", node_id), stop=unfinished)
    elif _takes_jobs(node, service) and not _is_satisfied(tasks):
        _create(tx, service, desired, rng, node_id=node_id)


def _takes_jobs(node: Node, service: Service) -> bool:
    return (
        node.state is NodeState.READY
        and node.spec.availability is Availability.ACTIVE
        and meets_constraints(node, service.spec.task.placement.constraints)
    )


def _is_satisfied(tasks: Sequence[Task]) -> bool:
    """Return whether a node with these tasks, oldest first, needs no new task in this iteration.

    That is the case if a task is in progress or complete, or if the last task failed and the policy
    does not restart it. A task that failed while its node accepted no tasks is restarted.
    """
    if any(
        task.desired_state <= TaskState.COMPLETE or task.state is TaskState.COMPLETE
        for task in tasks
    ):
        return True
    failed = [task for task in tasks if task.state in (TaskState.FAILED, TaskState.REJECTED)]
    return bool(failed) and not should_restart(failed[-1], tasks)
