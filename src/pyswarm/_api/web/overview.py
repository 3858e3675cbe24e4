"""The dashboard's view of a swarm as plain rows, and their changes.

The rows hold names, states and reasons, and nothing secret. An :class:`Overview` is built from a
list of the objects and follows their events. A browser gets all rows once, and then only the rows
that changed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from types import SimpleNamespace
from typing import Any, Final, cast

from pyswarm._base.steps import SERVICE_COST, Steps, compute, convert, finish
from pyswarm._core.node.queries.explain import service_note
from pyswarm._core.orchestrator.budget import budget_waits, service_budget
from pyswarm._core.orchestrator.diagnosis import (
    RESTING_JOB_STATES,
    ServiceSummary,
    service_state,
    summarize,
)
from pyswarm._core.orchestrator.event_messages import describe_error, describe_problem
from pyswarm._core.orchestrator.task import Outdated, is_job, may_hold_node
from pyswarm._core.store import Reader
from pyswarm.model import (
    Node,
    NodeState,
    Replicated,
    Resources,
    Service,
    Task,
    TaskOrigin,
    TaskState,
    UpdateState,
)
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.resources import UNIT, GenericResource
from pyswarm.model.rules.sickness import observed_sickness
from pyswarm.model.settings.budgets import MAX_UNAVAILABLE
from pyswarm.model.settings.draining import is_draining
from pyswarm.model.settings.label_settings import affects_health
from pyswarm.model.specs import MODE_WORDS
from pyswarm.scheduler.matching.units import units_of

Row = dict[str, Any]

KINDS: Final = ("node", "service", "task")


class Overview:
    """The rows of the nodes, services and current tasks of one swarm.

    The rows of nodes and tasks follow :meth:`put` and :meth:`remove`. A service's row depends on
    all its tasks, so it is only rebuilt by :meth:`summarize`, once for many changes.
    """

    def __init__(self, objects: Iterable[Node | Service | Task] = (), now: float = 0.0) -> None:
        self._versions: dict[str, int] = {}
        self._rows: dict[str, dict[str, Row]] = {kind: {} for kind in KINDS}
        self._changed: dict[str, dict[str, Row | None]] = {kind: {} for kind in KINDS}
        self._services: dict[str, Service] = {}
        self._tasks: dict[str, dict[str, Task]] = {}  # by service
        self._nodes: dict[str, Node] = {}
        self._outdated: dict[str, None] = {}  # services whose rows must be rebuilt
        self._summaries: dict[str, ServiceSummary] = {}
        self._unwanted: dict[str, None] = {}  # services whose summary may want no task
        self._reasons: dict[str, str] = {}  # by service: why its pending task has no node
        finish(self.load(objects, now))

    def load(self, objects: Iterable[Node | Service | Task], now: float) -> Steps[None]:
        """Add the objects of a listing, whose rows do not count as changes."""
        yield from convert(self.put, objects)
        yield from self.summarize(now)
        self.take()

    def put(self, obj: Node | Service | Task) -> None:
        """Record the current version of an object. A version that is not newer than the recorded
        version is ignored."""
        if obj.version <= self._versions.get(obj.id, -1):
            return
        if isinstance(obj, Task) and obj.spec.attachment is not None:
            return  # it belongs to no service
        self._versions[obj.id] = obj.version
        if isinstance(obj, Task):
            self._tasks.setdefault(obj.service_id, {})[obj.id] = obj
            self._outdated[obj.service_id] = None
            self._set("task", obj.id, task_row(obj) if is_current(obj) else None)
        elif isinstance(obj, Service):
            self._services[obj.id] = obj
            self._outdated[obj.id] = None
        else:
            self._on_node_change(self._nodes.get(obj.id), obj)
            self._nodes[obj.id] = obj
            self._set("node", obj.id, node_row(obj))

    def remove(self, obj: Node | Service | Task) -> None:
        """Remove an object that no longer exists."""
        self._versions.pop(obj.id, None)
        if isinstance(obj, Task):
            tasks = self._tasks.get(obj.service_id, {})
            if tasks.pop(obj.id, None) is not None and not tasks:
                del self._tasks[obj.service_id]
            self._outdated[obj.service_id] = None
            self._set("task", obj.id, None)
        elif isinstance(obj, Service):
            for table in (self._services, self._summaries, self._reasons, self._unwanted):
                table.pop(obj.id, None)
            self._set("service", obj.id, None)
        else:
            self._on_node_change(self._nodes.pop(obj.id, None), None)
            self._set("node", obj.id, None)

    def _on_node_change(self, old: Node | None, new: Node | None) -> None:
        """Mark the services whose summary depends on this change of a node."""
        was_absent, is_absent = (
            node is not None and node.state is not NodeState.READY for node in (old, new)
        )
        is_drain = any(map(is_draining, (old, new))) and (old and old.spec) != (new and new.spec)
        if was_absent != is_absent or is_drain:
            self._outdated = dict.fromkeys(self._services)
        else:  # a global service without tasks has a summary that says why no node fits
            self._outdated |= dict.fromkeys(self._unwanted)

    def summarize(self, now: float) -> Steps[None]:
        """Rebuild the rows of the services that changed, or whose summary has expired. Objects may
        be put and removed between the steps."""
        expired = {id: None for id, summary in self._summaries.items() if 0 < summary.until <= now}
        nodes = self._nodes.copy()
        outdated, self._outdated = self._outdated | expired, {}
        # A node may change meanwhile, and no summary is known to be independent of it yet.
        self._unwanted |= {id: None for id in outdated if id in self._services}
        for id in outdated:
            if (service := self._services.get(id)) is None:
                continue
            tasks = list(self._tasks.get(id, {}).values())
            size, reason = SERVICE_COST + len(tasks), self._reasons.get(id)
            if not isinstance(service.spec.mode, Replicated):
                size += len(nodes)
            summary, row = yield from compute(size, _summary, service, tasks, nodes, now, reason)
            if id in self._services:
                self._summaries[id] = summary
                if summary.wanted:
                    self._unwanted.pop(id, None)
                if not summary.pending_task:
                    self._reasons.pop(id, None)
                self._set("service", id, row)

    def pending_tasks(self) -> dict[str, str]:
        """Return the id of one task without a node for each service that has this problem."""
        return {
            id: summary.pending_task
            for id, summary in self._summaries.items()
            if summary.pending_task
        }

    def set_reason(self, service_id: str, reason: str) -> None:
        """Record why a service's task has no node. This reason replaces Docker's message in the
        row."""
        if service_id in self._services and self._reasons.get(service_id) != reason:
            self._reasons[service_id] = reason
            self._outdated[service_id] = None

    def full(self) -> dict[str, list[Row]]:
        """Return all rows."""
        return {kind: list(rows.values()) for kind, rows in self._rows.items()}

    def take(self) -> dict[str, Any]:
        """Return the rows that changed since the last call, and the ids of removed rows."""
        changes: dict[str, Any] = {}
        for kind, changed in self._changed.items():
            if rows := [row for row in changed.values() if row is not None]:
                changes[kind] = rows
            if gone := [id for id, row in changed.items() if row is None]:
                changes.setdefault("gone", {})[kind] = gone
            changed.clear()
        return changes

    def _set(self, kind: str, id: str, row: Row | None) -> None:
        rows = self._rows[kind]
        if row is None:
            if rows.pop(id, None) is None:
                return
        elif rows.get(id) == row:
            return
        else:
            rows[id] = row
        self._changed[kind][id] = row


def _summary(
    service: Service, tasks: list[Task], nodes: Mapping[str, Node], now: float, reason: str | None
) -> tuple[ServiceSummary, Row]:
    summary = summarize(service, tasks, now, nodes)
    row = service_row(service, tasks, nodes, summary, reason if summary.pending_task else None)
    if waits := budget_waits(service, tasks, nodes.get):
        row["note"] = row["note"] or next(iter(waits.values()))
    if MAX_UNAVAILABLE in service.spec.labels:
        row["budget"] = str(service_budget(service, tasks, nodes.get) or "")
    return summary, row


def node_row(node: Node) -> Row:
    """Return what the dashboard shows of a node."""
    description = node.description
    engine_labels: Mapping[str, str] = description.engine_labels if description is not None else {}
    platform = (description.platform.os, description.platform.architecture) if description else ()
    return {
        "id": node.id,
        "name": node.hostname or node.id,
        "role": str(node.role),
        "state": str(node.state),
        "availability": str(node.spec.availability),
        "message": "; ".join(filter(None, (node.message, observed_sickness(node)))),
        "address": (node.manager.addr if node.manager is not None else "") or node.addr,
        "platform": "/".join(filter(None, platform)),
        "labels": {**engine_labels, **node.spec.labels},
        "offers": _offers(description.resources) if description is not None else [],
    }


def _offers(resources: Resources) -> list[tuple[str, float]]:
    """Count a node's devices as the scheduler does, since it may list one kind several times."""
    generic = (GenericResource(kind, units.total) for kind, units in units_of(resources).items())
    return amounts(Resources(resources.nano_cpus, resources.memory_bytes, tuple(generic)))


def amounts(resources: Resources) -> list[tuple[str, float]]:
    """Return the resources that are not zero: nano-CPUs, bytes, and units of generic resources."""
    pairs: list[tuple[str, float]] = [
        ("cpu", resources.nano_cpus),
        ("memory", resources.memory_bytes),
    ]
    pairs += [
        (f"generic:{resource.kind}", resource.thousandths / UNIT or resource.amount // UNIT)
        for resource in resources.generic
    ]
    return [(kind, amount) for kind, amount in pairs if amount > 0]


def service_row(
    service: Service,
    tasks: Collection[Task],
    nodes: Mapping[str, Node],
    summary: ServiceSummary,
    reason: str | None,
) -> Row:
    """Return what the dashboard's list shows of a service."""
    spec, update = service.spec, service.update_status
    container = spec.task.container
    is_outdated, view = Outdated(service), cast(Reader, SimpleNamespace(node=nodes.get))
    outdated = {task.spec_version for task in tasks if is_current(task) and is_outdated(task, view)}
    updated = None
    if update is not None and update.state.is_under_way:
        updated = sum(task.takes_traffic and not is_outdated(task, view) for task in tasks)
    return {
        "id": service.id,
        "name": spec.name,
        "stack": spec.labels.get(NAMESPACE, ""),
        "mode": MODE_WORDS[type(spec.mode)],
        "image": container.image.partition("@")[0] if container is not None else "",
        "spec": service.spec_version,
        "outdated": sorted(outdated),
        "state": _state(service, summary),
        "running": summary.running,
        "wanted": summary.wanted,
        "completed": summary.completed,
        "updated": updated,
        "problem": reason or summary.problem,
        "error": summary.error,
        "affects_health": affects_health(spec),
        "note": describe_error(service_note(service)),
    }


def _state(service: Service, summary: ServiceSummary) -> str:
    """Return the one word that the list shows for a service."""
    update = service.update_status
    if summary.job_state is not None and summary.job_state.value == "failed":
        return "failed"
    if summary.problem:
        return "pending" if summary.pending_task else "failing"
    if (state := service_state(service, summary)) in ("completed", *RESTING_JOB_STATES):
        return state
    if state == "incomplete":
        return "starting"
    if update is not None and update.state.is_paused:
        return "paused"
    if update is not None and update.state.is_under_way:
        return "updating" if update.state is UpdateState.UPDATING else "rolling back"
    if summary.running > summary.wanted:
        return "stopping"
    if not summary.wanted:
        return "idle"
    if update is not None and update.state is UpdateState.ROLLBACK_COMPLETED:
        return "rolled back"
    return "starting" if is_job(service) and not summary.running else "running"


def awaits_restart(task: Task) -> bool:
    """Whether a task is the next attempt after one that ended, and waits for its delay."""
    is_restart = task.origin is TaskOrigin.RESTARTED and not task.replaces
    is_waiting = task.desired_state is TaskState.READY and task.state <= TaskState.READY
    return is_waiting and (is_restart or task.failed_before > 0)


def is_current(task: Task) -> bool:
    """Whether a task should run or may still be running, and so is shown on its node."""
    return task.desired_state <= TaskState.RUNNING or task.state <= TaskState.RUNNING


def task_row(task: Task) -> Row:
    """Return what the dashboard shows of a task."""
    return {
        "id": task.id,
        "service": task.service_id,
        "name": task.service_name,
        "slot": task.slot,
        "node": task.node_id,
        "state": str(task.state),
        "wanted": str(task.desired_state),
        "retries": awaits_restart(task),
        "spec": task.spec_version,
        "error": describe_problem(task) or ("" if task.node_id else task.message),
        "reserves": amounts(task.spec.resources.reservations) if may_hold_node(task) else [],
    }
