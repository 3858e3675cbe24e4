"""Decides whether a service has converged, can still converge, or cannot.

*Converged*: every slot has a running task of the current spec; or a job has all its completions.
*Failed*: an update was paused or rolled back, or the restart policy does not replace tasks that
ended. *Blocked*: nothing will happen until somebody changes something, because tasks find no node
or address, an update waits for approval or for a paused node, or the service starts after another
service that cannot start. In every other case the service is still making progress. A job's outcome
follows from its state (:mod:`pyswarm._core.orchestrator.job_state`).
"""

from collections.abc import Iterable, Sequence

from pyswarm._base.steps import SERVICE_COST, Steps, compute, finish
from pyswarm._core.node.queries.convergence_results import (
    Blocked,
    Converged,
    Failed,
    Outcome,
    Progress,
)
from pyswarm._core.node.queries.waiting import Obstacles, is_waiting_for_placement
from pyswarm._core.orchestrator.attempts import counts_attempts, is_searching
from pyswarm._core.orchestrator.budget import budget_waits, may_free_budget
from pyswarm._core.orchestrator.conditions import (
    has_never_run,
    is_cancelled,
    is_paused_for_approval,
    is_pinned,
    is_update_deferred,
)
from pyswarm._core.orchestrator.depends_on import awaited_services, rolled_back_dependencies
from pyswarm._core.orchestrator.diagnosis import no_node_reason
from pyswarm._core.orchestrator.global_ import occupants, wants_task_on
from pyswarm._core.orchestrator.job_state import JobState, RunStatus, read_run_status
from pyswarm._core.orchestrator.moves import is_updating
from pyswarm._core.orchestrator.own_changes import OwnChange
from pyswarm._core.orchestrator.rollout import Key, Rollout, settings
from pyswarm._core.orchestrator.runs import SlotState, slot_state
from pyswarm._core.orchestrator.task import (
    DEFAULT_POLICY,
    Outdated,
    has_ended,
    has_stopped,
    is_global,
    is_job,
    is_live,
    is_starting,
    is_wanted,
    may_hold_node,
    should_restart,
    slot_key,
    updatable,
)
from pyswarm._core.orchestrator.update_state import Phase, phase_of
from pyswarm._core.store import Reader
from pyswarm.errors import DeadlineExceeded
from pyswarm.model import (
    Availability,
    GlobalJob,
    NodeState,
    Replicated,
    ReplicatedJob,
    Service,
    Task,
    TaskOrigin,
    TaskState,
    UpdateOrder,
)
from pyswarm.model.replace import replace
from pyswarm.model.rules.backoff import ended_by_itself, exited_early
from pyswarm.model.rules.causes import StatusCause, split_note, status_cause
from pyswarm.model.rules.mistakes import Mistake
from pyswarm.model.settings.draining import is_graceful
from pyswarm.model.strings import abridged
from pyswarm.scheduler import Scheduler
from pyswarm.scheduler.explain import Explanation
from pyswarm.scheduler.policy import MakeScheduler

FAILURES_MAX = 3
"""The number of tasks of one slot that must fail before a wait gives up on the service. By default,
a slot's history keeps five tasks."""


MONITOR_S = 5.0
"""How long new tasks are monitored if their service sets no period; this is the docker CLI's
default."""

START_FIRST_HINT = (
    "a start-first update needs room beside the old tasks: add capacity, or use stop-first"
)


class ConvergenceWatcher:
    """Watches one service. Call :meth:`check` after each commit until it returns the outcome.

    With ``monitored``, the outcome is reported only when an update's last monitor period is over,
    and a service whose tasks keep failing is ``Failed``. The watcher has no clock, so after it
    reports ``Converged`` the caller must wait for the time that :func:`monitor_time_left` returns.
    """

    def __init__(
        self, seen: Service, make_scheduler: MakeScheduler = Scheduler, *, monitored: bool = False
    ) -> None:
        self._make_scheduler = make_scheduler
        self._id = seen.id
        self._monitored = monitored
        self._rollback: Failed | None = None
        self._newest_spec_version = seen.spec_version
        self._own: OwnChange | None = None
        self._known = seen
        self._ignores_others = False
        self._progress = Progress(0, 0)
        self._uncounted: Service | None = None
        """The service of the last check, until its progress is computed."""

    def exists(self, view: Reader) -> bool:
        """Return whether the service has not been removed."""
        return view.service(self._id) is not None

    def progress(self, view: Reader) -> Steps[Progress]:
        """Return the progress as of the last check, or else compute it from ``view``."""
        if (service := self._uncounted) is not None:
            count = self._count_run if is_job(service) else self._count_slots
            yield from compute(_size(view, service), count, view, service)
        return self._progress

    def follow(self, own: OwnChange, known: Service | None) -> None:
        """Report ``Failed`` if this change is undone, unless the caller waits for a correction that
        it has read in ``known``. The rollbacks of later changes no longer count, unless the caller
        has seen such a change."""
        self._known = known or self._known
        self._own, self._ignores_others = own, own.spec_version == self._newest_spec_version

    def check(self, view: Reader) -> Outcome | None:
        """Return the outcome, or None. Raises ``NotFound`` if the service was removed."""
        return finish(self.check_in_steps(view))

    def check_in_steps(
        self, view: Reader, obstacles: Obstacles | None = None
    ) -> Steps[Outcome | None]:
        """Like :meth:`check`. The watchers of several services should share their ``obstacles``."""
        service: Service = view.need("service", self._id)
        obstacles = obstacles or Obstacles(view, self._make_scheduler)
        outcome, own = (yield from self._check_service(view, service, obstacles)), self._own
        is_held = own is not None and phase_of(service) is Phase.HELD
        if not isinstance(outcome, Converged) and not is_held:
            return outcome
        failure = self._rollback
        if own and own.is_undone(view, service) and not own.is_corrected(view, self._known):
            cause = service.rolled_back.reason if service.rolled_back else "it was rolled back"
            reason = f"the update was undone: {cause}"
            failure = failure or _failed_update(view, service, reason, own.spec_version)
        elif self._ignores_others:
            failure = None
        return outcome if failure is None else Failed(service, failure.reason, failure.tasks)

    def _check_service(
        self, view: Reader, service: Service, obstacles: Obstacles
    ) -> Steps[Outcome | None]:
        yield SERVICE_COST
        if service.set_aside:
            reason = f"the service is set aside, because reconciling it failed: {service.set_aside}"
            return Failed(service, reason)
        self._uncounted, size = service, _size(view, service)
        if is_job(service):
            is_busy = _has_busy_slot(view, service)
            return None if is_busy else (yield from self._check_job(view, service, obstacles))
        status = service.update_status
        if is_update_deferred(service):
            self._newest_spec_version = service.spec_version
            return (yield from self._check_dependencies(view, service, obstacles))
        if status is not None:
            if status.state.is_paused:
                reason = status.message or f"the update is {status.state}"
                if is_paused_for_approval(status):
                    note = yield from compute(size, _lost_canary_note, view, service)
                    return Blocked(service, reason + note, (), ())
                return _failed_update(view, service, reason, service.spec_version)
            if service.spec_version < self._newest_spec_version:  # only a rollback lowers it
                reason = f"the update was undone: {status.message}"
                self._rollback = self._rollback or _failed_update(
                    view, service, reason, self._newest_spec_version
                )
        self._newest_spec_version = max(self._newest_spec_version, service.spec_version)
        outcome = None
        if not _is_starting_a_task(view, service):
            outcome, unfinished = yield from compute(size, self._count_slots, view, service)
            if unfinished:
                outcome = yield from self._stuck_outcome(view, service, unfinished, obstacles)
        if outcome is None and self._monitored and not is_updating(service):
            return (yield from repeated_failure(view, service))
        if not isinstance(outcome, Converged):
            return outcome
        return None if self._monitored and is_updating(service) else outcome

    def timeout_error(self, timeout: float, view: Reader) -> Steps[DeadlineExceeded]:
        """Return the error for a wait that has timed out."""
        progress = yield from self.progress(view)
        return DeadlineExceeded(
            f"service did not converge within {timeout:g} s: {progress}",
            details={"wanted": progress.wanted, "done": progress.done},
        )

    def _count_slots(
        self, view: Reader, service: Service
    ) -> tuple[Outcome | None, list[list[Task]]]:
        """Update the progress. Return the outcome if the service has converged, and the unfinished
        slots if their number is right, so that they may be stuck."""
        self._uncounted = None
        if running := _all_running(view, service):
            self._progress = Progress(len(running), len(running), _budget_reasons(view, service))
            return Converged(service, running), []
        slots = by_slot(view.tasks_of_service(service.id))
        if isinstance(service.spec.mode, Replicated):
            keys = [key for key, tasks in slots.items() if updatable(tasks, service)]
            count = service.spec.mode.replicas
        else:
            keys = _node_slots(view, service)
            count, previous = len(keys), service.previous_spec
            # A service may wait for nodes of its kind, but a change must not take it off all nodes.
            if not keys and previous and _node_slots(view, replace(service, spec=previous)):
                self._progress, nodes = Progress(0, 0, ()), {one.id: one for one in view.nodes()}
                return Blocked(service, no_node_reason(service, nodes), (), ()), []
            # The task on such a node stays until the drain is over, which may never happen.
            slots = {key: slot for key, slot in slots.items() if not is_graceful(view.node(key[1]))}
        outdated = Outdated(service)
        up_to_date: list[Task] = []
        unfinished: list[list[Task]] = []
        for key in keys:
            tasks = slots.get(key, [])
            live = [task for task in tasks if is_wanted(task)]
            if len(live) == 1 and _is_seen_running(view, live[0]) and not outdated(live[0], view):
                up_to_date.append(live[0])
            else:
                unfinished.append(tasks)
        reasons = (*_budget_reasons(view, service), *_waiting_reasons(view, unfinished))
        self._progress = Progress(count, len(up_to_date), reasons)
        if len(keys) < count:
            return None, []
        if (
            len(slots) > count
            and sum(any(map(is_wanted, slot_tasks)) for slot_tasks in slots.values()) > count
        ):
            return None, []
        return None if unfinished else Converged(service, tuple(up_to_date)), unfinished

    def _count_run(self, view: Reader, job: Service) -> RunStatus:
        """Update the progress of a job, and return the status of its run."""
        run = read_run_status(view, job)
        wanted = 0 if run.state is JobState.SCHEDULED else run.wanted
        self._progress = Progress(wanted, run.completed, _waiting_reasons(view, run.unfinished))
        self._uncounted = None
        return run

    def _check_job(
        self, view: Reader, service: Service, obstacles: Obstacles
    ) -> Steps[Outcome | None]:
        size = _size(view, service)
        run = yield from compute(size, self._count_run, view, service)
        last_tasks = tuple([slot[-1] for slot in run.unfinished if slot])
        match run.state:
            case JobState.RUNNING if last_tasks:
                slots = yield from compute(size, _deciding_slots, view, service, run.unfinished)
                return (yield from self._stuck_outcome(view, service, slots, obstacles))
            case JobState.RUNNING | JobState.STOPPING:
                return None
            case JobState.SUSPENDED:
                reason = "the job may run no task, since max_concurrent is 0"
                return Blocked(service, reason, (), ())
            case JobState.NO_NODE:
                nodes = {node.id: node for node in view.nodes()}
                reason = yield from compute(size, no_node_reason, service, nodes)
                return Blocked(service, reason, (), ())
            case JobState.FAILED:
                return Failed(service, describe_ended(view, last_tasks), last_tasks)
            case JobState.CANCELLED:
                return Failed(service, "the job was cancelled", last_tasks)
            case JobState.COMPLETED | JobState.EMPTY | JobState.SCHEDULED:
                return Converged(service, tuple(run.results))

    def _stuck_outcome(
        self, view: Reader, service: Service, slots: Sequence[list[Task]], obstacles: Obstacles
    ) -> Steps[Outcome | None]:
        """Return Blocked or Failed if none of the unfinished ``slots`` can advance by itself."""
        if blocked := (yield from self._check_dependencies(view, service, obstacles)):
            return blocked
        stuck = _StuckSlots(view, service)
        for slot in slots:
            if not stuck.add(slot):
                return None
            yield len(slot)
        reasons = list(stuck.paused)
        if stuck.queued:
            if (waits := (yield from compute(_size(view, service), stuck.queue_reasons))) is None:
                return None
            reasons += waits
        explanations: tuple[Explanation, ...] = ()
        if stuck.unplaced:
            explanations = yield from obstacles.lasting(stuck.unplaced)
            if not explanations:
                return None
            reasons += dict.fromkeys(explanation.reason for explanation in explanations)
            if _needs_spare_room(view, service, stuck.unplaced):
                reasons.append(START_FIRST_HINT)
        if stuck.ended:
            reason = "; ".join([describe_ended(view, stuck.ended), *reasons])
            is_early = is_job(service) and not reasons  # its other slots are yet to be filled
            return None if is_early else Failed(service, reason, tuple(stuck.ended))
        if not reasons:
            return None
        return Blocked(service, "; ".join(reasons), tuple(stuck.unplaced), explanations)

    def _check_dependencies(
        self, view: Reader, service: Service, obstacles: Obstacles
    ) -> Steps[Blocked | None]:
        """Return Blocked if an awaited service is stuck, is gone or has no eligible node."""
        awaited = awaited_services(view, service)
        if not all(map(view.service, awaited)):
            reason = "it waits for a service that was removed; repeat the ordered deployment"
            if is_update_deferred(service):
                reason += ", or resume or roll back the update"
            return Blocked(service, reason, (), ())
        causes: list[tuple[Service, str]] = []
        for other in [view.need("service", id) for id in awaited]:
            outcome = yield from ConvergenceWatcher(other).check_in_steps(view, obstacles)
            if other.id in rolled_back_dependencies(view, service):
                outcome = Failed(other, "its update was rolled back")
            elif outcome is None and service.ordered_after:
                outcome = yield from repeated_failure(view, other)
            if isinstance(outcome, Failed | Blocked):
                causes.append((other, outcome.reason))
            elif outcome is not None and is_global(other) and not outcome.tasks:
                causes.append((other, "no node can run it"))
        if causes and service.ordered_after:
            names = ", ".join(f"{other.spec.name} ({reason})" for other, reason in causes)
            if any(is_job(other) for other, _ in causes):
                names += "; deploy a correction, or force an update of the job to run it again"
            return Blocked(service, f"its new tasks start after {names}", (), ())
        return blocked_by_dependencies(service, [other for other, _ in causes])


class _StuckSlots:
    """Sorts the unfinished slots of a service by what they wait for."""

    def __init__(self, view: Reader, service: Service) -> None:
        self._view = view
        self._service = service
        self._outdated = Outdated(service)
        self.unplaced: list[Task] = []
        self.ended: list[Task] = []  # the restart policy does not replace these tasks
        self.paused: list[str] = []  # one reason for each paused node that an update must skip
        self.queued: list[Task] = []  # a task of each slot that the update has not reached

    def add(self, tasks: list[Task]) -> bool:
        """Record what a slot waits for; return False if it is making progress."""
        view, service = self._view, self._service
        live = [task for task in tasks if is_live(task)]
        starting = [task for task in live if not _is_seen_running(view, task)]
        if starting:
            self.unplaced += starting
            return all(is_waiting_for_placement(view, task) for task in starting)
        if live:
            node = view.node(live[0].node_id)
            if is_global(service) and node and node.spec.availability is Availability.PAUSE:
                name = node.hostname or node.id
                self.paused.append(f"node {name} is paused, so its task is not updated")
            else:
                self.queued.append(live[0])
            return all(self._outdated(task, view) for task in live)
        if not tasks or (is_global(service) and not occupants(tasks, service)):
            return False
        newest = max(reversed(tasks), key=lambda task: task.created_at)
        if is_updating(service) and self._outdated(newest, view):
            self.queued.append(newest)
            return True
        self.ended.append(newest)
        return has_stopped(newest, view) and not should_restart(newest, tasks)

    def queue_reasons(self) -> list[str] | None:
        """Return why the budget holds up the queued slots; None if they are going to advance."""
        view, service = self._view, self._service
        rollout = Rollout(service, view) if is_updating(service) else None
        if rollout and rollout.is_waiting_for_tasks:
            return []
        tasks = view.tasks_of_service(service.id)
        waits = budget_waits(service, tasks, view.node)
        is_held = all(task.id in waits for task in self.queued) or (
            rollout is not None and rollout.is_held_by_budget(view)
        )
        if any(map(may_free_budget, tasks)) or not is_held:
            return None
        return list(dict.fromkeys(waits.values()))


def _deciding_slots(
    view: Reader, job: Service, slots: Sequence[list[Task]]
) -> Sequence[list[Task]]:
    """Return a job's unfinished slots, without those that only wait for ``max_concurrent``. Such a
    slot was interrupted, and cannot advance before one of the others has."""
    if not isinstance(mode := job.spec.mode, ReplicatedJob):
        return slots
    states = [slot_state(tasks) for tasks in slots]
    if not 0 < (mode.max_concurrent or 0) <= states.count(SlotState.UNDER_WAY):
        return slots
    return [
        tasks
        for tasks, state in zip(slots, states, strict=True)
        if state is not SlotState.FREE or not has_stopped(tasks[-1], view)
    ]


def _size(view: Reader, service: Service) -> int:
    """Return the number of objects that a question about all slots of a service reads."""
    nodes = view.count("node") if is_pinned(service) else 0
    return len(view.tasks_of_service(service.id)) + nodes


def blocked_by_dependencies(service: Service, others: Iterable[Service]) -> Blocked | None:
    """Return the outcome of a service that waits for ``others``, which will not start."""
    names = ", ".join(other.spec.name for other in others)
    return Blocked(service, f"it starts after {names}", (), ()) if names else None


def repeated_failure(
    view: Reader, service: Service, *, only_rejected: bool = False, even_running: bool = False
) -> Steps[Failed | None]:
    """Return the outcome of a service in which a slot has failed ``FAILURES_MAX`` times.

    Without this limit a wait would never end, because a swarm replaces failed tasks forever.
    ``only_rejected`` ignores programs that ran and failed, since they may be waiting for a
    database. Slots that currently have a running task count only with ``even_running``.
    """
    states = (TaskState.REJECTED,) if only_rejected else (TaskState.REJECTED, TaskState.FAILED)
    for tasks in (yield from compute(_size(view, service), _retrying_slots, view, service)):
        yield len(tasks)
        if not even_running and any(task.state is TaskState.RUNNING for task in tasks):
            continue
        if any(is_live(task) and is_searching(task) and not task.running_at for task in tasks):
            continue  # another node may start it
        current = [task for task in tasks if task.spec_version == service.spec_version]
        failed = [
            task
            for task in filter(ended_by_itself, current)
            if task.state in states or (not only_rejected and _exited_at_once(task))
        ]
        if len(failed) >= FAILURES_MAX:
            last = max(failed, key=lambda task: task.status_at)
            cause = _with_indexes(last.err or "its program exits at once with code 0", [last])
            return Failed(service, f"{cause} (failed {len(failed)} times in a row)", (last,))
    return None


def _exited_at_once(task: Task) -> bool:
    """Return whether a task has succeeded too soon for a wait to count it as running."""
    return exited_early(task) and (
        not task.running_at or task.status_at < task.running_at + MONITOR_S
    )


def keeps_failures(view: Reader) -> bool:
    """Return whether the history of a slot is long enough for :func:`repeated_failure`."""
    return not (
        view.has_swarm and 0 <= view.swarm.spec.task_history_retention_limit <= FAILURES_MAX
    )


def recent_crash(view: Reader, service: Service) -> Steps[Failed | None]:
    """Return the outcome of a service with a task that follows a crash, and does not run yet.
    Unlike :func:`repeated_failure`, this needs no history, and counts early exits with 0."""
    slots = yield from compute(_size(view, service), _retrying_slots, view, service)
    tasks = [task for slot in slots for task in slot if task.spec_version == service.spec_version]
    for task in tasks:
        is_retry = task.crash_counts_until and not is_searching(task)  # another node may start it
        if is_retry and is_live(task) and task.state < TaskState.RUNNING:
            ended = [t for t in tasks if slot_key(t) == slot_key(task) and ended_by_itself(t)][-1:]
            cause = "".join(f": {_error_message(t) or 'exit code 0'}" for t in ended)
            return Failed(service, f"its tasks keep ending{cause}", tuple(ended))
    return None


def _retrying_slots(view: Reader, service: Service) -> Iterable[list[Task]]:
    """Return the slots that could be restarted for ever. A job ends by itself, unless its attempts
    expire, or it has no limit and belongs to Docker or to a swarm that 1.5 may lead."""
    if not is_job(service):
        return by_slot(view.tasks_of_service(service.id)).values()
    policy = service.spec.task.restart or DEFAULT_POLICY
    is_limited = not policy.window if policy.max_attempts else counts_attempts(view)
    if is_limited or is_cancelled(service):
        return ()
    return [slot for slot in read_run_status(view, service).unfinished if any(map(is_live, slot))]


def skipped_node_warnings(view: Reader, outcome: Outcome) -> tuple[str, ...]:
    """Return a warning if a global job has converged without nodes on which it had begun."""
    service = outcome.service
    if not isinstance(outcome, Converged) or not isinstance(service.spec.mode, GlobalJob):
        return ()
    nodes = filter(None, map(view.node, read_run_status(view, service).skipped))
    if not (names := sorted(node.hostname or node.id for node in nodes)):
        return ()
    return (
        f"job {service.spec.name} {Mistake.SKIPPED_NODES}: {abridged(names)}; "
        "it runs there as soon as they can take it again",
    )


def monitor_time_left(outcome: Outcome, now: float, period: float | None = None) -> float:
    """Return the seconds until every task of a converged service has run for ``period``, which
    defaults to the service's monitor period. ``now`` is the wall clock."""
    if not isinstance(outcome, Converged):
        return 0.0
    if period is None:
        update = outcome.service.spec.update
        period = update.monitor if update and update.monitor else MONITOR_S
    start_times = [task.running_at for task in outcome.tasks if task.state is TaskState.RUNNING]
    return min(period, max(0.0, max(start_times, default=0.0) + period - now))


def by_slot(tasks: Iterable[Task]) -> dict[Key, list[Task]]:
    """Group tasks by slot. Slot 0 of a replicated job is one slot, on whichever nodes it ran."""
    slots: dict[Key, list[Task]] = {}
    for task in tasks:
        key = (task.slot, "" if task.has_slot_number else task.node_id)
        slots.setdefault(key, []).append(task)
    return slots


def _all_running(view: Reader, service: Service) -> tuple[Task, ...]:
    """Return the tasks of a replicated service if each slot has one current, running task;
    otherwise an empty tuple. This is how every successful wait ends, so it has a fast path that
    does not examine each slot."""
    if not isinstance(service.spec.mode, Replicated):
        return ()
    tasks, running = view.tasks_of_service(service.id), TaskState.RUNNING
    live = [task for task in tasks if task.desired_state <= running]
    slots = dict.fromkeys([task.slot for task in tasks])
    per_slot = {task.slot: task for task in live if task.state is running}
    if not len(live) == len(per_slot) == len(slots) == service.spec.mode.replicas:
        return ()
    samples = {  # tasks that are equal in these fields have the same result
        (
            task.node_id,
            id(task.spec),
            id(task.endpoint),
            task.spec_version == service.spec_version,
        ): task
        for task in live
    }
    outdated = Outdated(service)
    if all(_is_seen_running(view, task) and not outdated(task, view) for task in samples.values()):
        return tuple([per_slot[slot] for slot in slots])
    return ()


def _is_starting_a_task(view: Reader, service: Service) -> bool:
    """Return whether a replicated service is obviously making progress. This is much cheaper than
    examining every slot, which a wait would otherwise do after each commit."""
    if service.after or not isinstance(service.spec.mode, Replicated):
        return False
    newest_first = reversed(view.tasks_of_service(service.id))
    early = [task for task in newest_first if task.state < TaskState.RUNNING and not task.err]
    return any(map(is_starting, early))


def _has_busy_slot(view: Reader, job: Service) -> bool:
    """Like :func:`_is_starting_a_task`, for a replicated job, whose queue may be long."""
    if is_pinned(job) or has_never_run(job) or awaited_services(view, job):
        return False
    iteration = job.job_status.iteration if job.job_status else 0
    tasks = [task for task in view.tasks_of_service(job.id) if task.job_iteration == iteration]
    pending, running = TaskState.PENDING, TaskState.RUNNING
    number = next((t.slot for t in tasks if pending < t.state <= running and is_live(t)), None)
    slot = [task for task in tasks if task.slot == number]
    return slot_state(slot) is SlotState.UNDER_WAY and not _StuckSlots(view, job).add(slot)


def _lost_canary_note(view: Reader, service: Service) -> str:
    """Return a warning if scaling or a lost node has removed every task of the new spec."""
    outdated = Outdated(service)
    tasks = filter(is_wanted, view.tasks_of_service(service.id))
    if any(not outdated(task, view) for task in tasks):
        return ""
    return "; no task has the new spec any more, so raise pause-after to try it again"


def _failed_update(view: Reader, service: Service, reason: str, spec_version: int) -> Failed:
    """Return the outcome of an abandoned update, with its tasks that have an error. Those that
    failed by themselves come first, since they are the cause."""
    tasks = [
        t for t in view.tasks_of_service(service.id) if t.err and t.spec_version == spec_version
    ]
    tasks.sort(key=lambda task: not ended_by_itself(task))
    cause = f'; a new task had the error "{_error_message(tasks[0])}"' if tasks else ""
    return Failed(service, reason + cause, tuple(tasks))


def _is_seen_running(view: Reader, task: Task) -> bool:
    """Return whether the task is known to run: an unresponsive node may have died with its
    tasks."""
    node = view.node(task.node_id)
    return task.state is TaskState.RUNNING and node is not None and node.state is NodeState.READY


def _node_slots(view: Reader, service: Service) -> list[Key]:
    """Return the slots of a global service. A paused node gets no new task, so it only has a slot
    while it keeps an existing task."""
    keys = []
    for node in view.nodes():
        tasks = view.tasks_of_slot(service.id, 0, node.id)
        has_slot = node.spec.availability is not Availability.PAUSE or any(map(is_live, tasks))
        if has_slot and wants_task_on(view, service, node, tasks):
            keys.append((0, node.id))
    return keys


def _needs_spare_room(view: Reader, service: Service, unplaced: list[Task]) -> bool:
    """Return whether a start-first update is waiting because a new task finds no node while its old
    task still runs."""
    return (
        is_updating(service)
        and settings(service).order is UpdateOrder.START_FIRST
        and any(
            other.state is TaskState.RUNNING
            for task in unplaced
            if task.origin is TaskOrigin.UPDATED
            for other in view.tasks_of_slot(service.id, *slot_key(task))
        )
    )


def describe_ended(view: Reader, tasks: Iterable[Task]) -> str:
    """Explain in one sentence why tasks ended and are not restarted."""
    by_reason: dict[str, list[Task]] = {}
    for task in tasks:
        by_reason.setdefault(_error_message(task) or _why_stopped(view, task), []).append(task)
    reasons = "; ".join(_with_indexes(reason, ended) for reason, ended in by_reason.items())
    return f"{reasons}; the restart policy does not replace it"


def _with_indexes(reason: str, tasks: Iterable[Task]) -> str:
    """Put the indexes before the reason for which these tasks of a replicated job have ended."""
    indexes = sorted(task.slot for task in tasks if task.is_in_replicated_job)
    noun = "index" if len(indexes) == 1 else "indexes"
    return f"{noun} {abridged([*map(str, indexes)])}: {reason}" if indexes else reason


def _why_stopped(view: Reader, task: Task) -> str:
    """Return why a task without an error is over, as far as its node still shows that."""
    node = view.node(task.node_id)
    if not has_ended(task):
        return "its node is down"
    if task.state is not TaskState.SHUTDOWN:
        return f"the task is {task.state}"
    if status_cause(task.message) is StatusCause.NODE_STOPPED:
        return "the task is shutdown, because its node was stopped"
    if node is not None and node.spec.availability is Availability.DRAIN:
        return "the task is shutdown, because its node was drained"
    return "the task is shutdown, because its node was drained or down at the time"


def _error_message(task: Task) -> str:
    """Return a task's error in Docker's wording, with the output of its health check."""
    note = split_note(task.message)[1]
    return f"{task.err} ({note})" if task.err and note else task.err


def _budget_reasons(view: Reader, service: Service) -> tuple[str, ...]:
    """Return which operations wait for the service's budget."""
    waits = budget_waits(service, view.tasks_of_service(service.id), view.node)
    return tuple(dict.fromkeys(waits.values()))


def _waiting_reasons(view: Reader, slots: Iterable[list[Task]]) -> tuple[str, ...]:
    """Return why the unfinished slots wait, each reason once."""
    reasons: dict[str, None] = {}
    for tasks in filter(None, slots):
        # A new task has no error yet, but its predecessor may have one.
        failed = [task for task in tasks if task.err]
        last = max(failed or tasks, key=lambda task: (is_live(task), task.status_at))
        note = split_note(last.message)[1] if last.state is TaskState.STARTING else ""
        progress = f"{last.name} is {last.state}{f': {note}' if note else ''}"
        if not is_live(last) and may_hold_node(last):
            fate = "was lost with its node" if has_stopped(last, view) else "is stopping"
            progress = f"{last.name} {fate}"
        reasons[_error_message(last) or progress] = None
    return tuple(reasons)[:5]
