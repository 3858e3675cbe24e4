"""Explains, from the committed store, why a task was placed on its node or could not be placed.

Each query gets a new scheduler, built from the store alone. So any manager can answer, and all
managers with the same strategy and filters give the same answer at the same version.
"""

import weakref
from collections.abc import Mapping, Sequence
from itertools import filterfalse

import attrs

from pyswarm._base.steps import COPYING, SERVICE_COST, Steps, compute
from pyswarm._core.orchestrator.allocate import Allocator
from pyswarm._core.orchestrator.attempts import suspect_ahead
from pyswarm._core.orchestrator.budget import budget_waits
from pyswarm._core.orchestrator.conditions import service_note as service_note
from pyswarm._core.orchestrator.diagnosis import FAILED, failed_before, last_failures, slot_identity
from pyswarm._core.orchestrator.event_messages import describe_problem
from pyswarm._core.orchestrator.place import Placer
from pyswarm._core.orchestrator.task import is_wanted, may_hold_node
from pyswarm._core.store import Reader
from pyswarm.model import Network, Service, Task, TaskState
from pyswarm.model.rules.backoff import retry_note
from pyswarm.model.session import NO_OVERLAY_LABEL
from pyswarm.model.settings.local_volumes import left_volume_warnings
from pyswarm.model.settings.node_addresses import PORT_LABEL_PREFIX
from pyswarm.model.settings.pulls import awaits_image
from pyswarm.model.strings import abridged
from pyswarm.scheduler import Scheduler
from pyswarm.scheduler.explain import Explainer, Explanation, Explanations
from pyswarm.scheduler.policy import MakeScheduler

EXPLAINED_MAX = 100  # the maximum number of tasks that are explained for one service


def explain_task(
    view: Reader, task: Task, make_scheduler: MakeScheduler = Scheduler, now: float = 0.0
) -> Steps[Explanation]:
    """Explain one task. For a pending task, the result has Swarm's message and what each node
    lacks. For an assigned task, it has the ranking of the nodes at cluster time ``now`` (if ``now``
    is 0, all recorded task failures count against their nodes)."""
    return (yield from TaskExplainer(view, make_scheduler, now).explain([task]))[0]


class TaskExplainer:
    """Explains tasks in one version of a store. It loads its scheduler only once."""

    def __init__(self, view: Reader, make_scheduler: MakeScheduler, now: float = 0.0) -> None:
        self._view = view
        self._make_scheduler = make_scheduler
        self._now = now
        self._explainer: Explainer | None = None

    def explain(self, tasks: Sequence[Task]) -> Steps[list[Explanation]]:
        """Explain tasks of one service. The notes have the results of a task's health checks, why
        the tasks before it failed, and what waits for the service's budget."""
        view, explanations = self._view, {}
        if new := list(filter(_is_new, tasks)):
            allocator = yield from load_allocator(view)
            explanations = {task.id: _missing_address(allocator, view, task) for task in new}
        if len(new) < len(tasks):
            explainer = self._explainer = self._explainer or (yield from self._load())
            service = view.service(service_id := tasks[0].service_id)
            others, waits = view.tasks_of_service(service_id), dict[str, str]()
            if service is not None:
                waits = yield from compute(len(others), budget_waits, service, others, view.node)
            failures = yield from compute(len(others), last_failures, others)
            for task in filterfalse(_is_new, tasks):
                found = yield from explainer._explain_in_steps(task)
                explanations[task.id] = self._with_notes(found, task, waits, failures)
                yield SERVICE_COST
        return [explanations[task.id] for task in tasks]

    def _load(self) -> Steps[Explainer]:
        placer = Placer(self._view, self._now, self._make_scheduler, in_steps=True)
        placer.parks_jobs = False  # the scheduler must know every waiting task
        weakref.finalize(self, placer.scheduler._discard)
        yield COPYING
        yield from placer.loading
        return Explainer(placer.scheduler)

    def _with_notes(
        self,
        explanation: Explanation,
        task: Task,
        waits: Mapping[str, str],
        failures: Mapping[tuple[str, int | str], str],
    ) -> Explanation:
        view = self._view
        current_problem = describe_problem(task) if task.state >= TaskState.ASSIGNED else ""
        if awaits_image(task):
            current_problem = "the old task keeps running until the new image has been pulled"
        earlier_failure = "" if task.state in FAILED else failures.get(slot_identity(task), "")
        history = failed_before(retry_note(task, self._now or None), earlier_failure)
        volumes = left_volume_warnings([task], view.node)
        if task.volume_node and task.volume_node == task.node_id:
            volumes = ["it stays on the node of its volumes, whatever that node's rank"]
        current_problem = current_problem or _port_problem(view, task)
        notes = (
            current_problem,
            explanation.note,
            history,
            waits.get(task.id) or _held_back_note(view, task),
            *volumes,
        )
        return attrs.evolve(
            explanation,
            note="; ".join(filter(None, notes)),
            lacks=_attachment_problem(view, task),
            task_name=task.name,
        )


def _held_back_note(view: Reader, task: Task) -> str:
    """Explain what the failures of earlier tasks keep a waiting task from."""
    if nodes := [node.hostname for node in map(view.node, task.avoided_nodes) if node]:
        return f"it avoids {abridged(nodes)}, where it could not start"
    if task.desired_state is TaskState.READY and (rival := suspect_ahead(view, task)):
        return f"it starts after {rival.name}, since either may have brought its nodes down"
    return ""


def load_allocator(view: Reader) -> Steps[Allocator]:
    """Return an allocator for questions, which change it."""
    allocator = Allocator(view, 0.0, in_steps=True)
    yield COPYING
    yield from allocator.loading
    return allocator


def _missing_address(allocator: Allocator, view: Reader, task: Task) -> Explanation:
    """Explain which address or port a task waits for before it can be scheduled."""
    error = allocator.allocation_error(view, task)
    reason = ": ".join(filter(None, (error.message, error.hint))) if error is not None else ""
    return Explanation(task.id, "", reason or describe_problem(task), {}, (), task_name=task.name)


def explain_service(
    view: Reader, service: Service, make_scheduler: MakeScheduler = Scheduler, now: float = 0.0
) -> Steps[tuple[Explanation, ...]]:
    """Explain each task that should run for a service, and the last task of each slot in which a
    job has failed for good. Unplaced tasks come first."""
    all_tasks = view.tasks_of_service(service.id)
    tasks = yield from compute(len(all_tasks), _tasks_to_explain, service, all_tasks)
    return Explanations((yield from TaskExplainer(view, make_scheduler, now).explain(tasks)))


def _tasks_to_explain(service: Service, all_tasks: list[Task]) -> list[Task]:
    tasks = [task for task in all_tasks if is_wanted(task) or _is_unfinished_job(task)]
    if (job := service.job_status) is not None:
        latest = {slot_identity(t): t for t in all_tasks if t.job_iteration == job.iteration}
        tasks += [task for task in latest.values() if task.state in FAILED and not is_wanted(task)]
    tasks.sort(key=lambda task: (task.state > TaskState.PENDING, task.slot, task.node_id))
    return tasks[:EXPLAINED_MAX]


def _is_unfinished_job(task: Task) -> bool:
    return task.desired_state is TaskState.COMPLETE and task.state <= TaskState.RUNNING


def _port_problem(view: Reader, task: Task) -> str:
    """Return what a task's node reports about the task's published ports, or ""."""
    node = view.node(task.node_id) if task.state is TaskState.RUNNING else None
    labels = node.description.engine_labels if node is not None and node.description else {}
    return labels.get(PORT_LABEL_PREFIX + task.id, "")


def _attachment_problem(view: Reader, task: Task) -> str:
    """Return why a task has no addresses in its service's networks on its node, or ""."""
    if (network := unattached_network(view, task)) is not None:
        return f"its node has no address on network {network.spec.name}, whose subnet is full"
    node = view.node(task.node_id) if task.spec.networks and task.node_id else None
    labels = node.description.engine_labels if node is not None and node.description else {}
    reason = labels.get(NO_OVERLAY_LABEL)
    return f"its node has no overlay networking: {reason}" if reason else ""


def unattached_network(view: Reader, task: Task) -> Network | None:
    """Return a network of a placed task on which its node has no address."""
    node = view.node(task.node_id) if task.networks and may_hold_node(task) else None
    if node is None or view.is_mirror:
        return None
    attached = [attachment.network_id for attachment in node.attachments]
    for attachment in task.networks:
        if attachment.addresses and attachment.network_id not in attached:
            return view.network(attachment.network_id)
    return None


def _is_new(task: Task) -> bool:
    return task.state is TaskState.NEW
