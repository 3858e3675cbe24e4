"""Judges the health of services and nodes, so that the CLI, the dashboard and the metrics agree.

A service whose tasks start, fail and start again has all of them running for a part of the time.
Its failures therefore count for a while after the last one.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Container, Iterable
from typing import TYPE_CHECKING

import attrs

from pyswarm.model import (
    Availability,
    Node,
    NodeState,
    Replicated,
    ReplicatedJob,
    Role,
    Service,
    Task,
    TaskState,
)
from pyswarm.model.backoff import ended_by_itself, exited_early
from pyswarm.model.objects import UNHEALTHY
from pyswarm.model.replicas import has_stopped, policy_in
from pyswarm.orchestrator.conditions import (
    has_never_run,
    is_job,
    is_pinned,
    is_unplaced,
    waits_for_person,
)
from pyswarm.orchestrator.event_messages import describe_error, describe_problem

if TYPE_CHECKING:
    from pyswarm.scheduler.explain import Explanation, Rejected

FAILED = (TaskState.FAILED, TaskState.REJECTED)

BEHIND = ("failing", "incomplete")  # the results of `service_state` that fail a health check

NEED = re.compile(r"(?:^|; )needs (.+?), ")  # in a filter's description of what a node lacks

QUIET_MIN_S = 30.0
QUIET_MAX_S = 600.0
"""A failure counts for twice the lifetime of the failed task, within these limits in seconds. So a
service in a crash loop never looks healthy in between."""


@attrs.frozen
class Diagnosis:
    """The latest problem of a service. ``str`` gives a plain description."""

    error: str
    """The error in Docker's wording."""
    is_repeated: bool
    until: float
    """Cluster time until which failures count though no task is missing; 0.0 if none does."""
    plain: str = ""
    """The error in plain words, if they say more than ``error``."""

    def __str__(self) -> str:
        prefix = "keeps failing: " if self.is_repeated else ""
        return prefix + (self.plain or describe_error(self.error))


@attrs.frozen(kw_only=True)
class ServiceSummary:
    """How many of a service's tasks run or have completed, and what is wrong with it."""

    running: int
    wanted: int
    completed: int
    """The slots whose task has ended successfully and is not restarted; in a job's current run."""
    is_completed: bool
    is_scheduled: bool
    """Whether it is a job that waits for its first scheduled run."""
    problem: str
    """What is wrong, in plain words; "" if nothing is."""
    error: str
    """The same problem in Docker's wording."""
    pending_task: str
    """If the problem is that a task has no node, its id. :func:`specific_reason` turns that task's
    explanation into a more useful description than ``problem``."""
    until: float
    """The time at which a recent failure stops counting as a problem; 0.0 if none counts."""


def summarize(
    service: Service, tasks: Collection[Task], now: float, absent_nodes: Container[str] = ()
) -> ServiceSummary:
    """Summarize a service from all its tasks. ``absent_nodes`` has the ids of the nodes that are
    not ready, whose tasks do not count as running."""
    if service.job_status is not None:
        tasks = [one for one in tasks if one.job_iteration == service.job_status.iteration]
    live = [one for one in tasks if one.desired_state <= TaskState.COMPLETE]
    running = sum(_is_serving(one) and one.node_id not in absent_nodes for one in live)
    slots = _slots(service, tasks)
    stranded = [] if slots or not is_pinned(service) else _stranded_nodes(tasks, absent_nodes)
    wanted = _wanted(service, len(slots or stranded))
    completed = min(sum(one.state is TaskState.COMPLETE for one in slots), wanted)
    is_completed = completed == wanted > 0
    if is_job(service):  # it may run fewer tasks at a time than it needs in total
        is_short = any(one.state not in (TaskState.RUNNING, TaskState.COMPLETE) for one in slots)
    else:
        is_short = running + completed < wanted
    found = None if is_completed else trouble_of(tasks, service.spec_version)
    if found is not None and not is_short and now >= found.until:
        found = None
    last = latest(one for one in tasks if is_trouble(one)) if found is not None else None
    stopped = _stopped_because(service) or ("all of its nodes are down" if stranded else "")
    is_unseen = any(_is_serving(one) and one.node_id in absent_nodes for one in live)
    if is_unseen and not stopped and found is None:
        stopped = "it has tasks on a node that is not ready"
    return ServiceSummary(
        running=running,
        wanted=wanted,
        completed=completed,
        is_completed=is_completed,
        is_scheduled=has_never_run(service),
        problem=": ".join(filter(None, (describe_error(stopped), str(found or "")))),
        error=found.error if found is not None else stopped,
        pending_task=last.id if last is not None and is_unplaced(last) and not stopped else "",
        until=found.until if found is not None and now < found.until else 0.0,
    )


def service_state(service: Service, summary: ServiceSummary) -> str:
    """Return a service's state in one word. An update excuses missing tasks while some run."""
    update = service.update_status
    if summary.problem:
        return "failing"
    if summary.is_completed or summary.is_scheduled:
        return "completed" if summary.is_completed else "scheduled"
    is_short = not is_job(service) and summary.running + summary.completed < summary.wanted
    if update is not None and update.state.is_under_way and (summary.running or not is_short):
        return "updating"
    return "incomplete" if is_short else "running"


def node_problem(node: Node, *, is_unreachable: bool = False) -> str:
    """Describe what is wrong with a node; "" if nothing is. ``is_unreachable`` says that it is a
    manager that does not answer. A drained worker is in maintenance, and may be in any state.
    An elastic replica without a vote may have left for good, as after every deployment."""
    name, policy = node.hostname or node.id, policy_in(node.description)
    is_spare = node.manager is not None and not node.manager.is_voter
    if is_spare and policy is not None and policy.is_elastic and has_stopped(node):
        return ""
    if is_unreachable:
        return f"manager {name} is unreachable"
    if node.spec.availability is Availability.DRAIN and node.role is Role.WORKER:
        return ""
    if node.state is not NodeState.READY:
        return ": ".join(filter(None, (f"node {name} is {node.state}", node.message)))
    return f"node {name}: {node.message}" if node.message else ""


def _is_serving(task: Task) -> bool:
    return task.state is TaskState.RUNNING and task.message != UNHEALTHY


def _stranded_nodes(tasks: Iterable[Task], absent_nodes: Container[str]) -> list[str]:
    """Return the absent nodes on which tasks were running when the swarm gave up on them."""
    lost = (TaskState.RUNNING, TaskState.ORPHANED)
    return list({t.node_id: None for t in tasks if t.state in lost and t.node_id in absent_nodes})


def _slots(service: Service, tasks: Iterable[Task]) -> list[Task]:
    """Return one task for each slot: the one that should run, or else the last one if it has ended
    on its own."""
    by_node, newest = is_pinned(service), dict[int | str, Task]()
    for one in sorted(tasks, key=lambda t: (t.desired_state <= TaskState.COMPLETE, t.created_at)):
        if one.desired_state is not TaskState.REMOVE:
            newest[one.node_id if by_node else one.slot] = one
    ended = (TaskState.COMPLETE, *FAILED)
    return [t for t in newest.values() if t.desired_state <= TaskState.COMPLETE or t.state in ended]


def _wanted(service: Service, slots: int) -> int:
    mode = service.spec.mode
    if isinstance(mode, ReplicatedJob):
        return mode.max_concurrent if mode.total_completions is None else mode.total_completions
    return mode.replicas if isinstance(mode, Replicated) else slots


def _stopped_because(service: Service) -> str:
    """Return why the swarm has stopped working on a service; "" if it has not."""
    update = service.update_status
    if service.set_aside:
        return f"the leader has set it aside: {service.set_aside}"
    if update is not None and update.state.is_paused and not waits_for_person(update):
        return update.message or "the update is paused"
    return ""


def specific_reason(found: Explanation) -> str:
    """Return in one line why a task has no node: ``needs 900 GiB of memory, which no node offers``.

    Only the nodes that fail the fewest filters are described, because they are the easiest to fix.
    """
    rejected = [one for some in found.rejections.values() for one in some]
    fewest = min((len(one.also) for one in rejected), default=0)
    closest = (
        [one for one in some if len(one.also) == fewest] for some in found.rejections.values()
    )
    return "; ".join(_lack(some, len(rejected)) for some in closest if some) or found.reason


def _lack(rejected: list[Rejected], nodes: int) -> str:
    """Describe what the nodes that one filter rejected lack."""
    needs = dict.fromkeys(" and ".join(NEED.findall(one.missing)) for one in rejected)
    if len(rejected) > 1 and len(needs) == 1 and "" not in needs:
        who = "no node offers" if len(rejected) == nodes else f"{len(rejected)} nodes lack"
        return f"needs {next(iter(needs))}, which {who}"
    from pyswarm.scheduler.explain import together  # commands load it only for a pending task

    first, *others = together(rejected)
    return f"{first}, …" if others else first


def is_trouble(task: Task) -> bool:
    """Return whether a task failed, or waits for a reason that users should know."""
    is_waiting = task.state < TaskState.RUNNING and task.desired_state <= TaskState.COMPLETE
    return _has_failed(task) or (is_waiting and bool(task.err))


def _has_failed(task: Task) -> bool:
    return task.state in FAILED or exited_early(task)


def latest(tasks: Iterable[Task]) -> Task | None:
    """Return the task whose state changed last."""
    return max(tasks, key=lambda task: task.status_at, default=None)


def place_of(task: Task) -> tuple[str, int | str]:
    """Return what a task shares with those before it: its service, and its slot or node."""
    return task.service_id, task.slot or task.node_id


def last_failures(tasks: Iterable[Task]) -> dict[tuple[str, int | str], str]:
    """Return why the latest failed task of each slot or node failed, by :func:`place_of`."""
    failed = sorted((one for one in tasks if _has_failed(one)), key=lambda one: one.status_at)
    return {place_of(one): describe_problem(one) for one in failed}


def failed_before(retry: str, why: str) -> str:
    """Report that the attempts before a task failed, with its ``retry_note``; "" if none has."""
    return f"{retry or 'failed before'}: {why}" if why else retry


def trouble_of(tasks: Iterable[Task], spec_version: int) -> Diagnosis | None:
    """Return the latest problem of a service with these tasks; None if none has one.

    Failures under another spec than ``spec_version``, and those that a node caused, count only
    while tasks are missing.
    """
    troubled = [one for one in tasks if is_trouble(one)]
    last = latest(troubled)
    if last is None:
        return None
    failed = [one for one in troubled if _has_failed(one) and one.spec_version == spec_version]
    places = {one.slot or one.node_id for one in failed}
    is_repeated = last in failed and len(failed) > len(places)
    own = filter(ended_by_itself, failed)
    until = max((one.status_at + _quiet_s(one) for one in own), default=0.0)
    return Diagnosis(last.err or last.message, is_repeated, until, describe_problem(last))


def _quiet_s(failed: Task) -> float:
    return min(max(2 * (failed.status_at - failed.created_at), QUIET_MIN_S), QUIET_MAX_S)
