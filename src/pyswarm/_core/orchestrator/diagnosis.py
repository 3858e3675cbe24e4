"""Assesses the health of services and nodes, so that the CLI, the dashboard and the metrics agree.

Two rules depend on time. A service in a crash loop has all its tasks running between two crashes,
so a failure counts for a while after it happened. A rolling update always lacks some tasks, so a
missing task is tolerated during an update, but only until its start is overdue.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from math import inf
from types import MappingProxyType
from typing import TYPE_CHECKING, NamedTuple

import attrs

from pyswarm._core.orchestrator.conditions import (
    has_never_run,
    is_cancelled,
    is_job,
    is_kept,
    is_paused_for_approval,
    is_pinned,
    is_unplaced,
)
from pyswarm._core.orchestrator.event_messages import (
    describe_error,
    describe_problem,
    describe_task,
    short_task_name,
)
from pyswarm.model import (
    Availability,
    Node,
    NodeState,
    Replicated,
    RestartCondition,
    Role,
    Service,
    Task,
    TaskState,
)
from pyswarm.model.rules.backoff import (
    FAILURE_WINDOW_MIN_S,
    STEADY_S,
    crash_counts_until,
    ended_by_itself,
    exited_early,
)
from pyswarm.model.rules.causes import (
    NodeCause,
    StatusCause,
    node_cause,
    status_cause,
    waits_for_gang,
    waits_for_sticky_node,
)
from pyswarm.model.rules.sickness import observed_sickness
from pyswarm.model.rules.spec_history import needs_last_good
from pyswarm.model.settings.faults import OUTAGE_CODE, reported_faults
from pyswarm.model.settings.policies import policy_of, untolerated
from pyswarm.model.settings.pulls import awaits_image
from pyswarm.model.settings.replicas import has_stopped, replica_policy
from pyswarm.model.states import TaskOrigin
from pyswarm.model.strings import abridged

if TYPE_CHECKING:
    from pyswarm._core.orchestrator.job_state import JobState
    from pyswarm.scheduler.explain import Explanation

FAILED = (TaskState.FAILED, TaskState.REJECTED)

# The results of `service_state` that fail a health check.
UNHEALTHY_STATES = ("failing", "incomplete")

NEED = re.compile(r"(?:^|; )needs (.+?), ")  # matches a filter's description of what a node lacks

START_S = 120.0
START_MAX_S = 300.0
"""A task is overdue if it is not running ``START_S`` seconds after its creation, which is enough
time to stop its predecessor and to pull an ordinary image. If the task has a health check, its
start period and one interval are added, up to ``START_MAX_S`` in total, so that a long start period
cannot hide an outage."""

STOPPED = "some of its tasks were stopped, and are not restarted"

RESTING_JOB_STATES = ("scheduled", "suspended", "stopping", "cancelled")
"""The states of jobs that lack tasks on purpose."""

NODES_NAMED_MAX = 3  # the maximum number of nodes that the description of one problem names

NO_NODES: Mapping[str, Node] = MappingProxyType({})


@attrs.frozen
class Diagnosis:
    """The latest problem of a service. ``str`` gives a plain description."""

    error: str
    """The error in Docker's wording."""
    is_repeated: bool
    """Whether a slot has failed more than once."""
    until: float
    """The cluster time until which past failures count as a problem even if no task is missing; 0.0
    if no failure counts."""
    plain: str = ""
    """The error in plain words, if that is more informative than ``error``."""

    def __str__(self) -> str:
        prefix = "keeps failing: " if self.is_repeated else ""
        return prefix + (self.plain or describe_error(self.error))


@attrs.frozen(kw_only=True)
class ServiceSummary:
    """How many of a service's tasks run or have completed, and what is wrong with it."""

    running: int
    wanted: int
    completed: int
    """The number of slots whose task has ended successfully and is not restarted. For a job, only
    the current run counts."""
    is_completed: bool
    job_state: JobState | None
    """The state of a job's current run; None for any other service."""
    problem: str
    """What is wrong, in plain words; "" if nothing is."""
    error: str
    """The same problem in Docker's wording."""
    pending_task: str
    """If the problem is that a task has no node, that task's id. :func:`specific_reason` turns that
    task's explanation into a more useful description than ``problem``."""
    until: float
    """The time at which this summary expires even if no object changes, because a failure stops
    counting or a task becomes overdue; 0.0 if it does not expire."""


def summarize(
    service: Service, tasks: Collection[Task], now: float, nodes: Mapping[str, Node] = NO_NODES
) -> ServiceSummary:
    """Summarize a service from all its tasks and the swarm's nodes by id. A task on a node that is
    not ready does not count as running."""
    if service.job_status is not None:
        tasks = [task for task in tasks if task.job_iteration == service.job_status.iteration]
    reported = [
        task for task in tasks if task.desired_state <= TaskState.COMPLETE and _is_serving(task)
    ]
    serving = [task for task in reported if not _is_node_unready(nodes, task.node_id)]
    if is_job(service):
        counts = _count_job(service, tasks, nodes)
    else:
        counts = _count_service(service, tasks, nodes, len(serving))
    wanted, completed, unfinished, is_short, has_no_node, job_state = counts
    stranded = _stranded_nodes(tasks, nodes) if has_no_node else []
    wanted = wanted or len(stranded)
    is_completed = job_state.value == "completed" if job_state else completed == wanted > 0

    relevant = tasks
    is_over = is_completed or is_cancelled(service)
    diagnosis = None if is_over else diagnose_tasks(tasks, service.spec_version)
    if diagnosis is not None and now >= diagnosis.until:
        if is_short:
            relevant = _without_recovered(service, tasks, nodes)
        else:
            relevant = _failures_of_update(service, tasks, nodes)
        has_cause = any(map(has_problem, relevant))
        diagnosis = diagnose_tasks(relevant, service.spec_version) if has_cause else None
    last = latest_task(filter(has_problem, relevant)) if diagnosis is not None else None
    until = diagnosis.until if diagnosis is not None and now < diagnosis.until else 0.0

    obstacle = _stop_reason(service)
    if has_no_node and not obstacle:
        obstacle = "all of its nodes are down" if stranded else no_node_reason(service, nodes)
    if not obstacle and diagnosis is None and not is_cancelled(service):
        if job_state is not None and job_state.value == "failed":
            obstacle = STOPPED
        elif len(serving) < len(reported):
            obstacle = "it has tasks on a node that is not ready"
        elif is_short and not (is_job(service) and service.after):
            served = {_slot_of(service, task) for task in serving}
            missing = [task for task in unfinished if _slot_of(service, task) not in served]
            deadline, cause = _first_overdue(service, tasks, missing, nodes)
            obstacle, until = (cause, 0.0) if now >= deadline else ("", deadline)
        elif candidates := _unplaced_in_update(service, tasks):
            deadline, cause = _first_overdue(service, tasks, candidates, nodes)
            obstacle, until = (cause, 0.0) if now >= deadline else ("", deadline)
    return ServiceSummary(
        running=len(serving),
        wanted=wanted,
        completed=completed,
        is_completed=is_completed,
        job_state=job_state,
        problem=_describe(service, obstacle, diagnosis),
        error=diagnosis.error if diagnosis is not None else obstacle,
        pending_task=last.id if last is not None and is_unplaced(last) and not obstacle else "",
        until=until,
    )


class _Counts(NamedTuple):
    wanted: int
    completed: int
    unfinished: list[Task]
    """The current or failed task of each slot that has not completed."""
    is_short: bool
    """Whether fewer tasks run than should."""
    has_no_node: bool
    job_state: JobState | None = None


def _count_service(
    service: Service, tasks: Collection[Task], nodes: Mapping[str, Node], running: int
) -> _Counts:
    slots, mode = _task_per_slot(service, tasks), service.spec.mode
    if is_pinned(service):  # if no other slot is left, the failures count
        slots = [task for task in slots if not _has_failed_on_drained_node(task, nodes)] or slots
    wanted = mode.replicas if isinstance(mode, Replicated) else len(slots)
    unfinished = [task for task in slots if not _has_completed(service, task)]
    completed = min(len(slots) - len(unfinished), wanted)
    has_no_node = is_pinned(service) and not slots
    return _Counts(wanted, completed, unfinished, running + completed < wanted, has_no_node)


def _count_job(service: Service, tasks: Collection[Task], nodes: Mapping[str, Node]) -> _Counts:
    # Imported here because the module loads the scheduler, which commands rarely need.
    from pyswarm._core.orchestrator.job_state import JobState, run_status

    run = run_status(service, tasks, nodes.get, nodes.values())
    unfinished = _task_per_slot(service, (task for slot in run.unfinished for task in slot))
    # A job may run fewer tasks at a time than it needs in total. Docker's managers may never give
    # a global job a task on a node that has joined since.
    is_idle = run.state is JobState.RUNNING and not unfinished and not is_pinned(service)
    is_short = (is_idle and run.completed < run.wanted) or any(
        task.state is not TaskState.RUNNING for task in unfinished
    )
    has_no_node = run.state is JobState.NO_NODE
    return _Counts(run.wanted, run.completed, unfinished, is_short, has_no_node, run.state)


def _describe(service: Service, obstacle: str, diagnosis: Diagnosis | None) -> str:
    """Return a service's problem in plain words: its effect, its cause, and then the way out."""
    is_paused = bool(_stop_reason(service)) and not service.set_aside
    if is_paused and diagnosis is not None:  # the pause already says that a task has failed
        diagnosis = attrs.evolve(diagnosis, is_repeated=False)
    text = ": ".join(filter(None, (describe_error(obstacle), str(diagnosis or ""))))
    if is_paused and needs_last_good(service):
        text += "; roll back to the last good spec"
    return text


def _failures_of_update(
    service: Service, tasks: Collection[Task], nodes: Mapping[str, Node]
) -> list[Task]:
    """Return the failed tasks that have paused an update, or that keep it from advancing."""
    update = service.update_status
    if update is None or not (update.state.is_under_way or _stop_reason(service)):
        return []
    if _stop_reason(service) and (counted := [task for task in tasks if task.id in update.failed]):
        return counted
    version, began = service.spec_version, update.started_at
    new = [task for task in tasks if task.spec_version == version or is_kept(task, began)]
    in_use = {_slot_of(service, task) for task in tasks if task.desired_state <= TaskState.RUNNING}
    return [
        task
        for task in filter(_has_failed, _without_recovered(service, new, nodes))
        if (task.created_at >= began or is_kept(task, began)) and _slot_of(service, task) in in_use
    ]


def _unplaced_in_update(service: Service, tasks: Iterable[Task]) -> list[Task]:
    """Return the new tasks for which an update finds no room, even if their old tasks still run."""
    if service.update_status is None or not service.update_status.state.is_under_way:
        return []
    unplaced = (task for task in tasks if is_unplaced(task) and not awaits_image(task))
    return [task for task in unplaced if task.origin is TaskOrigin.UPDATED]


def runs_nowhere(service: Service, tasks: Iterable[Task]) -> bool:
    """Return whether a global service, or the current run of a global job, has no task."""
    if not is_pinned(service) or has_never_run(service):
        return False
    if (job := service.job_status) is not None:
        tasks = [task for task in tasks if task.job_iteration == job.iteration]
    return not _task_per_slot(service, tasks)


def service_state(service: Service, summary: ServiceSummary) -> str:
    """Return a service's state in one word. During an update, missing tasks are tolerated until
    they are overdue, as long as some tasks run."""
    update = service.update_status
    if summary.problem:
        return "failing"
    if summary.is_completed:
        return "completed"
    if summary.job_state is not None and summary.job_state.value in RESTING_JOB_STATES:
        return summary.job_state.value
    is_short = not is_job(service) and summary.running + summary.completed < summary.wanted
    if update is not None and update.state.is_under_way and (summary.running or not is_short):
        return "updating"
    return "incomplete" if is_short else "running"


def distinct_names(nodes: Iterable[Node]) -> dict[str, str]:
    """Return a name for each node by id: its hostname, with its address if others share that."""
    named = [(node, node.hostname or node.id) for node in nodes]
    counts = Counter(name for _, name in named)
    return {
        node.id: name if counts[name] == 1 else f"{name} ({node.addr or node.id})"
        for node, name in named
    }


def node_problem(node: Node, *, is_unreachable: bool = False, name: str = "") -> str:
    """Describe what is wrong with a node, under its hostname or ``name``; "" if nothing is wrong.

    ``is_unreachable`` means that the node is a manager that does not respond. Three cases are not
    problems. A drained worker is under maintenance, so it may be in any state. A worker can have
    left on purpose. A stopped elastic replica without a vote may have left permanently, which
    happens after every deployment and every recovery.
    """
    name, policy = name or node.hostname or node.id, replica_policy(node.description)
    is_voter = node.manager is not None and node.manager.is_voter
    if not is_voter and policy is not None and policy.is_elastic:
        # After an election, a dead replica is UNKNOWN until one leader has waited half a minute.
        has_outage = OUTAGE_CODE in reported_faults(node.description)
        if has_stopped(node) or (node.state is NodeState.UNKNOWN and not has_outage):
            return ""
    if is_unreachable:
        return f"manager {name} is unreachable"
    if node.spec.availability is Availability.DRAIN and node.role is Role.WORKER:
        return ""
    cause = node_cause(node.message)
    if node.role is Role.WORKER and cause is NodeCause.LEFT:
        return ""
    if cause in (NodeCause.RECONNECTING, NodeCause.SILENT_MANAGER):
        return f"node {name} is {node.state}: it has not reported to the new leader"
    if node.state is not NodeState.READY:
        return ": ".join(filter(None, (f"node {name} is {node.state}", node.message)))
    message = node.message or observed_sickness(node)
    return f"node {name}: {message}" if message else ""


def _is_serving(task: Task) -> bool:
    return (
        task.state is TaskState.RUNNING and status_cause(task.message) is not StatusCause.UNHEALTHY
    )


def _is_node_unready(nodes: Mapping[str, Node], node_id: str) -> bool:
    node = nodes.get(node_id)
    return node is not None and node.state is not NodeState.READY


def _has_failed_on_drained_node(task: Task, nodes: Mapping[str, Node]) -> bool:
    node = nodes.get(task.node_id)
    return (
        task.state in FAILED and node is not None and node.spec.availability is Availability.DRAIN
    )


def _has_completed(service: Service, task: Task) -> bool:
    """Return whether a task has done its work. A service that publishes ports, or that restarts its
    tasks after every exit, is meant to keep running, so its tasks never count as completed."""
    if task.state is not TaskState.COMPLETE:
        return False
    policy, endpoint = task.spec.restart, service.spec.endpoint
    may_end = policy is not None and policy.condition is not RestartCondition.ANY
    return may_end and not (endpoint is not None and endpoint.ports)


def _stranded_nodes(tasks: Iterable[Task], nodes: Mapping[str, Node]) -> list[str]:
    """Return the nodes that are not ready and whose tasks were running when the swarm lost contact
    with them."""
    lost = (TaskState.RUNNING, TaskState.ORPHANED)
    return list(
        {t.node_id: None for t in tasks if t.state in lost and _is_node_unready(nodes, t.node_id)}
    )


def _slot_of(service: Service, task: Task) -> int | str:
    return task.node_id if is_pinned(service) else task.slot


def _task_per_slot(service: Service, tasks: Iterable[Task]) -> list[Task]:
    """Return one task for each slot: the task that should be running, or else the slot's newest
    task if it has completed or failed."""
    by_node, newest = is_pinned(service), dict[int | str, Task]()
    for task in sorted(tasks, key=lambda t: (t.desired_state <= TaskState.COMPLETE, t.created_at)):
        if task.desired_state is not TaskState.REMOVE:
            newest[task.node_id if by_node else task.slot] = task
    ended = (TaskState.COMPLETE, *FAILED)
    return [t for t in newest.values() if t.desired_state <= TaskState.COMPLETE or t.state in ended]


def _without_recovered(
    service: Service, tasks: Collection[Task], nodes: Mapping[str, Node]
) -> list[Task]:
    """Return the tasks without the failed tasks whose slot later had a working task. Those failures
    do not explain why tasks are missing now. Nor does a failure that a node has caused, if the
    slot's next task finds no node."""
    worked_until: dict[int | str, float] = {}
    for task in tasks:
        if task.state >= TaskState.RUNNING and not _has_failed(task):
            is_running = task.state is TaskState.RUNNING and not _is_node_unready(
                nodes, task.node_id
            )
            is_result = task.state is TaskState.COMPLETE and is_job(service)
            slot = _slot_of(service, task)
            until = inf if is_running or is_result else task.status_at
            worked_until[slot] = max(until, worked_until.get(slot, 0.0))
    unplaced = {_slot_of(service, task): None for task in tasks if is_unplaced(task) and task.err}

    def is_past(failed: Task) -> bool:
        slot = _slot_of(service, failed)
        lacks_node = slot in unplaced and not ended_by_itself(failed)
        return lacks_node or failed.status_at < worked_until.get(slot, 0.0)

    return [task for task in tasks if not (_has_failed(task) and is_past(task))]


def _first_overdue(
    service: Service, tasks: Iterable[Task], missing: Collection[Task], nodes: Mapping[str, Node]
) -> tuple[float, str]:
    """Return the time from which a service's lack of tasks is a problem, and a description of that
    problem. ``missing`` has the current task of each slot that has no running, healthy task."""
    if not missing:  # the leader, or a Docker manager, may not have created the tasks yet
        changed_at = max([service.updated_at, *(task.updated_at for task in tasks)])
        return changed_at + START_S, STOPPED
    task = min(missing, key=_start_deadline)
    node = nodes.get(task.node_id)
    hostnames = {node.id: node.hostname} if node is not None else {}
    name, state = short_task_name(task, hostnames), describe_task(task, hostnames)
    if task.state is TaskState.RUNNING:
        cause = f"{name} has failed its health check"
    elif task.state > TaskState.RUNNING:
        cause = f"{name} {state}, and is not restarted"
    else:
        if service.after:
            state = "waits for the services that it depends on"
        cause = f"{name} has not started within {_start_allowance(task):g} s: it {state}"
        if note := describe_problem(task):
            cause += f" ({note})"
    return _start_deadline(task), cause


def _start_deadline(task: Task) -> float:
    if task.state >= TaskState.RUNNING:
        return 0.0
    # In a gang, an update creates the task early, and sets `start_after` when the old task stops.
    started_at = task.start_after if task.origin is TaskOrigin.UPDATED else 0.0
    return max(started_at, task.created_at) + _start_allowance(task)


def _start_allowance(task: Task) -> float:
    container = task.spec.container
    check = container.healthcheck if container is not None else None
    if check is None:
        return START_S
    return min(START_S + check.start_period + check.interval, START_MAX_S)


def no_node_reason(service: Service, nodes: Mapping[str, Node]) -> str:
    """Return why a global service or job has no task on any node."""
    # Imported here because the module loads the scheduler, which commands rarely need.
    from pyswarm._core.orchestrator.fit import meets_constraints

    constraints = service.spec.task.placement.constraints
    matching = [node for node in nodes.values() if meets_constraints(node, constraints)]
    tolerations = policy_of(service.spec).tolerations
    refusals = sorted(_rejection_reason(node, tolerations) for node in matching)
    if not refusals or "" in refusals:  # an available node fails a constraint on its neighbours
        listed = ", ".join(constraints)
        return (
            f"no node meets its constraints: {listed}" if listed else "it has no task on any node"
        )
    return f"no node takes its tasks: {abridged(refusals, NODES_NAMED_MAX)}"


def _rejection_reason(node: Node, tolerations: tuple[str, ...]) -> str:
    """Return why a node rejects tasks with these tolerations; "" if it accepts them."""
    name = node.hostname or node.id
    if node.spec.availability is not Availability.ACTIVE:
        return (
            f"{name} is {'drained' if node.spec.availability is Availability.DRAIN else 'paused'}"
        )
    if node.state is not NodeState.READY:
        return f"{name} is {node.state}"
    taints = untolerated(node.spec.labels, tolerations)
    return f"{name} has the taint {taints[0]}" if taints else ""


def _stop_reason(service: Service) -> str:
    """Return why the swarm has stopped working on a service; "" if it has not."""
    update = service.update_status
    if service.set_aside:
        return f"the leader has set it aside: {service.set_aside}"
    if update is not None and update.state.is_paused and not is_paused_for_approval(update):
        return update.message or "the update is paused"
    return ""


def specific_reason(found: Explanation) -> str:
    """Return in one line why a task has no node: ``needs 1 gpu, which no node has free``.

    Only the nodes that fail the fewest filters are described, because they are the easiest to fix.
    """
    # Commands load the scheduler only for a pending task.
    from pyswarm.scheduler.explain import all_shortages, together

    # If a member of a gang would fit alone, no single node is to blame.
    if waits_for_sticky_node(found.reason) or (waits_for_gang(found.reason) and found.ranking):
        return found.reason
    rejected = [rejection for group in found.rejections.values() for rejection in group]
    fewest = min((len(rejection.also) for rejection in rejected), default=0)
    shortages, parts = all_shortages(found.rejections), []
    for name, group in found.rejections.items():
        closest = [rejection for rejection in group if len(rejection.also) == fewest]
        needs = {frozenset(need := NEED.findall(rejection.missing)) for rejection in closest}
        if len(closest) > 1 and len(needs) == 1 and need and name != "taints":
            count = sum({*need} <= {*NEED.findall(other.missing)} for other in shortages[name])
            nobody = "no node has free" if name in ("resources", "ports") else "no node offers"
            subject = nobody if count == len(rejected) else f"{count} nodes lack"
            parts.append(f"needs {' and '.join(need)}, which {subject}")
        elif closest:
            first, *others = together(closest)
            parts.append(f"{first}, …" if others else first)
    return "; ".join(parts) or found.reason


def describe_activity(tasks: Collection[Task], nodes: Mapping[str, Node]) -> str:
    """Describe a task that is stopping or starting; "" if there is none. A task on a node that is
    not ready keeps its last reported state, so it does not count as stopping."""
    used = (nodes[task.node_id] for task in tasks if task.node_id in nodes)
    names = {node.id: node.hostname or node.id for node in used}
    for task in tasks:
        must_stop = task.state is TaskState.RUNNING and task.desired_state > TaskState.COMPLETE
        if must_stop and not _is_node_unready(nodes, task.node_id):
            node = names.get(task.node_id, "its node")
            return f"{short_task_name(task, names)} is stopping on {node}"
    for task in tasks:
        is_due = task.desired_state in (TaskState.RUNNING, TaskState.COMPLETE)
        if is_due and task.state < TaskState.RUNNING and not task.err:
            text = f"{short_task_name(task, names)} {describe_task(task, names)}"
            return ": ".join(filter(None, (text, describe_problem(task))))
    return ""


def has_problem(task: Task) -> bool:
    """Return whether a task failed, or waits for a reason that users should know."""
    is_waiting = task.state < TaskState.RUNNING and task.desired_state <= TaskState.COMPLETE
    return _has_failed(task) or (is_waiting and bool(task.err))


def _has_failed(task: Task) -> bool:
    return task.state in FAILED or exited_early(task)


def latest_task(tasks: Iterable[Task]) -> Task | None:
    """Return the task whose state changed last."""
    return max(tasks, key=lambda task: task.status_at, default=None)


def slot_identity(task: Task) -> tuple[str, int | str]:
    """Return the key that a task shares with its predecessors: its service, and its slot or
    node."""
    return task.service_id, task.slot if task.has_slot_number else task.node_id


def last_failures(tasks: Iterable[Task]) -> dict[tuple[str, int | str], str]:
    """Return why the latest failed task of each slot or node failed, by :func:`slot_identity`."""
    failed = sorted((task for task in tasks if _has_failed(task)), key=lambda task: task.status_at)
    return {slot_identity(task): describe_problem(task) for task in failed}


def failed_before(retry: str, why: str) -> str:
    """Combine a task's ``retry_note`` with the reason why its predecessor failed; "" if there is
    neither."""
    return f"{retry or 'failed before'}: {why}" if why else retry


def diagnose_tasks(tasks: Collection[Task], spec_version: int) -> Diagnosis | None:
    """Return the latest problem of a service with these tasks; None if no task has a problem.

    Failures under a spec other than ``spec_version``, and failures that a node caused, do not
    extend ``until``, so they count only while tasks are missing.
    """
    troubled = [task for task in tasks if has_problem(task)]
    last = latest_task(troubled)
    if last is None:
        return _deleted_failure(tasks, spec_version)
    failed = [task for task in troubled if _has_failed(task) and task.spec_version == spec_version]
    failed_slots = set(map(slot_identity, failed))
    is_repeated = last in failed and len(failed) > len(failed_slots)
    until = max(map(crash_counts_until, failed), default=0.0)
    return Diagnosis(last.err or last.message, is_repeated, until, describe_problem(last))


def _deleted_failure(tasks: Iterable[Task], spec_version: int) -> Diagnosis | None:
    """Return the failure that the latest restarted task records. With a history limit below 2, the
    failed task itself is deleted at once."""
    restarted = [
        task
        for task in tasks
        if (task.failed_before or task.failures or task.crash_counts_until)
        and task.spec_version == spec_version
        and task.desired_state <= TaskState.COMPLETE
    ]
    task = max(restarted, key=lambda task: task.created_at, default=None)
    if task is None:
        return None
    is_repeated = max(task.failed_before, len(task.failures)) > 1
    until = max(task.created_at, task.start_after) + (
        STEADY_S if is_repeated else FAILURE_WINDOW_MIN_S
    )
    until = max(until, *(other.crash_counts_until for other in restarted))
    return Diagnosis("a task failed; raise the task history limit to see why", is_repeated, until)
