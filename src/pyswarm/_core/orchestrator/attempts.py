"""Counts the ends of a slot's tasks, and decides when the slot tries another node or gives up.

The leader judges each end once, and stores the verdict in the task's :class:`Tally`. Successors
inherit the counts, so neither the history limit nor a new leader changes them, and a node that
joins later does not revive a failed job. A task without a tally is left to its restart policy.

A slot whose task could not start *searches*: its successors avoid the nodes that it has tried. The
whole first search counts as one failure, and only then do the restart policy and the back-off
apply. Later failures take the nodes in turn as well.

A lost task uses no attempt, but an index that keeps going down with its node may be the cause.
Only losses that no one has announced count. Half-way to their limit, a task becomes a *suspect*.
Suspects on one node run one at a time, so that the guilty one takes no others with it.
"""

from collections.abc import Iterator
from math import inf

from pyswarm._core.orchestrator.fit import meets_constraints
from pyswarm._core.store import Reader, Transaction
from pyswarm.model.encoding.format_gates import ATTEMPTS_FORMAT
from pyswarm.model.objects import Node, Service, Tally, Task
from pyswarm.model.replace import replace
from pyswarm.model.rules.backoff import (
    STEADY_S,
    could_not_start,
    ended_by_itself,
    has_started,
    is_sure_not_to_have_run,
)
from pyswarm.model.rules.causes import NodeCause, node_cause
from pyswarm.model.rules.limits import KEEP_OUTPUT
from pyswarm.model.settings.policies import is_sticky_by_label, policy_of, untolerated
from pyswarm.model.specs import Global, GlobalJob, RestartPolicy
from pyswarm.model.states import Availability, EndCause, NodeState, RestartCondition, TaskState
from pyswarm.scheduler.matching.group import queued_at
from pyswarm.scheduler.matching.node import is_up
from pyswarm.scheduler.matching.shape import has_plugin, needs_of, platform_matches

REPEATS = 10  # of failed programs, failed starts and early losses, each
LOSSES_MAX = 100  # a long job on nodes that vanish without notice needs many more
SEARCH_NODES_MAX = 100  # every task stores the nodes that its slot has tried
SEARCH_DELAY_S = 2.0
AVOID_MIN_S, AVOID_MAX_S = 300.0, 3600.0  # the wait for room before a node is tried again


def counts_attempts(view: Reader) -> bool:
    """Return whether this module's rules are in force."""
    return view.has_swarm and view.swarm.format >= ATTEMPTS_FORMAT


def judged(tx: Transaction, task: Task) -> Task:
    """Return a task that has just ended without being told to, with its end in its tally."""
    if not counts_attempts(tx) or (service := tx.service(task.service_id)) is None:
        return task
    if could_not_start(task):
        return replace(task, tally=_after_failed_start(tx, service, task))
    if task.job_iteration is None:
        return task
    if task.cause in (EndCause.LOST, EndCause.INTERRUPTED):
        return _after_loss(task, tx.now)
    if task.state is not TaskState.COMPLETE and ended_by_itself(task):
        return replace(task, tally=_after_failure(task, task.tally or Tally()))
    return task


def judged_as_stopped(tx: Transaction, task: Task) -> Task:
    """Return a job's task that is being shut down, and count it if its node has crashed."""
    is_running = TaskState.ASSIGNED <= task.state <= TaskState.RUNNING
    node = tx.node(task.node_id) if is_running else None
    if (
        node is None
        or node.state is not NodeState.DOWN
        or node_cause(node.message) is NodeCause.LEFT
    ):
        return task
    is_announced = task.cause is EndCause.INTERRUPTED
    if is_announced or task.desired_state is not TaskState.COMPLETE or not counts_attempts(tx):
        return task
    return _after_loss(replace(task, cause=EndCause.LOST), tx.now)


def inherited_tally(old: Task, spec_version: int) -> Tally | None:
    """Return the tally with which the next task of ``old``'s slot begins."""
    is_new_start = has_started(old) or old.spec_version != spec_version
    if (tally := without_search(old.tally) if is_new_start else old.tally) is None:
        return None
    if has_started(old) and old.cause not in (EndCause.LOST, EndCause.INTERRUPTED):
        tally = replace(tally, early_losses=0)
    return replace(tally, is_repeated=None)


def without_search(tally: Tally | None) -> Tally | None:
    """Return the tally of a slot whose failed starts no longer matter."""
    tally = tally and replace(tally, failed_starts=0, tried_nodes=())
    return None if tally == Tally() else tally


def is_searching(task: Task) -> bool:
    """Return whether the slot has yet to try all eligible nodes for the first time."""
    return task.tally is not None and bool(task.tally.tried_nodes) and not task.tally.failed_starts


def is_suspect(task: Task) -> bool:
    """Return whether a job's task may be the reason why its nodes have gone down."""
    tally = task.tally
    return tally is not None and (
        tally.early_losses >= REPEATS // 2 or tally.losses >= LOSSES_MAX // 2
    )


def suspect_ahead(view: Reader, task: Task) -> Task | None:
    """Return the suspect that must end before this one starts. A gang's members need each other."""
    if not is_suspect(task) or (service := view.service(task.service_id)) is None:
        return None
    gang = service.id if policy_of(service.spec).is_gang else ""
    for other in view.tasks_of_node(task.node_id):
        if _is_running_job(other) and is_suspect(other) and other.service_id != gang:
            return other
    return None


def expects_room_until(view: Reader, service: Service, task: Task) -> float:
    """Return until when a waiting task can expect room on a node that it may try.

    It can while a task is about to stop there, and a job's task also waits for other jobs' tasks,
    which end by themselves. After such an end, the scheduler needs a moment to give the room away.
    """
    is_job, until = task.job_iteration is not None, 0.0
    for node in _untried_nodes(view, service, task, task.avoided_nodes):
        for other in view.tasks_of_node(node.id):
            is_other_job = is_job and other.job_iteration is not None
            if not is_other_job and other.desired_state <= TaskState.COMPLETE:
                continue
            if other.state > TaskState.RUNNING:
                until = max(until, other.updated_at + SEARCH_DELAY_S)
            elif other.state >= TaskState.ASSIGNED:
                return inf
    return until


def avoids_until(task: Task) -> float:
    """Return when a task that expects room tries its slot's earlier nodes again, which may
    have been repaired. A job's waits double, since each try of a whole queue is expensive."""
    queued_for = task.created_at - queued_at(task) if task.job_iteration is not None else 0.0
    return task.created_at + min(max(queued_for, AVOID_MIN_S), AVOID_MAX_S)


def without_avoidance(task: Task, *, ends_search: bool) -> Task:
    """Return a waiting task that may go to any node again."""
    assert task.tally is not None
    failed_starts = task.tally.failed_starts or int(ends_search)
    tally = replace(task.tally, tried_nodes=(), failed_starts=failed_starts)
    return replace(task, tally=tally, err="")


def _after_failed_start(view: Reader, service: Service, task: Task) -> Tally:
    tally, is_job = task.tally or Tally(), task.job_iteration is not None
    if task.cause is EndCause.DRIVER_OUTAGE:
        # The caller of a `run` would wait without ever learning why.
        is_awaited = is_job and KEEP_OUTPUT not in task.service_labels
        return replace(tally, is_repeated=is_awaited or None)
    is_run_once = (task.spec.restart or RestartPolicy()).condition is RestartCondition.NONE
    if is_run_once and not is_sure_not_to_have_run(task):
        return tally
    tried = (*tally.tried_nodes, task.node_id)
    has_others = len(tried) < SEARCH_NODES_MAX and _may_move(service, task)
    has_others = has_others and any(_untried_nodes(view, service, task, tried))
    tally = replace(tally, tried_nodes=tried if has_others else ())
    if has_others and not tally.failed_starts:
        return replace(tally, is_repeated=True)
    tally = replace(tally, failed_starts=tally.failed_starts + 1)
    if not is_job or is_run_once:
        return tally
    if task.is_spec_error:
        return _after_failure(task, tally)
    return replace(tally, is_repeated=tally.failed_starts <= REPEATS)


def _after_failure(task: Task, tally: Tally) -> Tally:
    has_own_limit = task.spec.restart is not None and task.spec.restart.max_attempts > 0
    is_spent = tally.attempts >= REPEATS and not has_own_limit
    return replace(tally, attempts=tally.attempts + 1, is_repeated=False if is_spent else None)


def _after_loss(task: Task, now: float) -> Task:
    tally = task.tally or Tally()
    is_early = not task.running_at or now - task.running_at < STEADY_S
    early_losses = tally.early_losses + 1 if is_early else 0
    tally = replace(tally, losses=tally.losses + 1, early_losses=early_losses)
    if early_losses <= REPEATS and tally.losses <= LOSSES_MAX:
        return replace(task, tally=tally)
    task = replace(task, tally=replace(tally, is_repeated=False))
    if task.cause is EndCause.INTERRUPTED:
        return task
    err = f"its node went down {tally.losses} times while it ran, and it may be the cause"
    return replace(task, state=TaskState.FAILED, status_at=now, err=err)


def _is_running_job(task: Task) -> bool:
    return task.desired_state is TaskState.COMPLETE and task.state <= TaskState.RUNNING


def _may_move(service: Service, task: Task) -> bool:
    """Return whether a slot may avoid its node. A gang may need all of them."""
    is_global = isinstance(service.spec.mode, (Global, GlobalJob))
    is_bound = is_sticky_by_label(service.spec) or task.volume_node == task.node_id
    return not (is_global or is_bound or policy_of(service.spec).is_gang)


def _untried_nodes(
    view: Reader, service: Service, task: Task, tried: tuple[str, ...]
) -> Iterator[Node]:
    """Yield the other nodes that suit a task. Only the scheduler can tell which have room."""
    needs, tolerations = needs_of(task, {}), policy_of(service.spec).tolerations
    return (
        node
        for node in view.nodes()
        if node.id not in tried and is_up(node) and node.spec.availability is Availability.ACTIVE
        if meets_constraints(node, task.spec.placement.constraints)
        if not untolerated(node.spec.labels, tolerations)
        if all(has_plugin(node, plugin) for plugin in needs.plugins)
        if not needs.platforms or any(platform_matches(one, node) for one in needs.platforms)
    )
