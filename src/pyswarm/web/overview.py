"""The dashboard's view of a swarm as plain rows, and their changes.

The rows hold names, states and reasons, and nothing secret. An :class:`Overview` is built from a
list of the objects and follows their events. A browser gets all rows once, and then those that
changed.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from pyswarm.model import Node, Replicated, Service, Task, TaskState
from pyswarm.model.specs import MODE_WORDS, ReplicatedJob
from pyswarm.node.explain import service_note
from pyswarm.orchestrator.diagnosis import is_trouble, trouble_of
from pyswarm.orchestrator.event_messages import describe_error, hindrance

Row = dict[str, Any]

KINDS: Final = ("node", "service", "task")


class Overview:
    """The rows of the nodes, services and current tasks of one swarm."""

    def __init__(self, objects: Iterable[Node | Service | Task] = ()) -> None:
        self._versions: dict[str, int] = {}
        self._rows: dict[str, dict[str, Row]] = {kind: {} for kind in KINDS}
        self._troubles: dict[str, dict[str, Task]] = {}
        """By service: the tasks that failed or find no node, and why."""
        self._stale: dict[str, None] = {}
        """Services whose diagnosis changed since their rows were built."""
        self._changed: dict[str, dict[str, Row | None]] = {kind: {} for kind in KINDS}
        for one in objects:
            self.put(one)
        self.take()

    def put(self, thing: Node | Service | Task) -> None:
        """Take the current version of an object. An older one than the known one is ignored."""
        if thing.version <= self._versions.get(thing.id, -1):
            return
        self._versions[thing.id] = thing.version
        if isinstance(thing, Task):
            self._put_task(thing)
        elif isinstance(thing, Service):
            self._set("service", thing.id, service_row(thing, self._troubles.get(thing.id, {})))
        else:
            self._set("node", thing.id, node_row(thing))

    def remove(self, thing: Node | Service | Task) -> None:
        """Remove an object that no longer exists."""
        self._versions.pop(thing.id, None)
        if isinstance(thing, Task):
            self._note_trouble(thing, gone=True)
            self._set("task", thing.id, None)
        elif isinstance(thing, Service):
            self._troubles.pop(thing.id, None)
            self._set("service", thing.id, None)
        else:
            self._set("node", thing.id, None)

    def full(self) -> dict[str, list[Row]]:
        """Return all rows."""
        self._renew()
        return {kind: list(rows.values()) for kind, rows in self._rows.items()}

    def take(self) -> dict[str, Any]:
        """Return the rows that changed since the last call, and the ids of removed ones."""
        self._renew()
        found: dict[str, Any] = {}
        for kind, changed in self._changed.items():
            if rows := [row for row in changed.values() if row is not None]:
                found[kind] = rows
            if gone := [id for id, row in changed.items() if row is None]:
                found.setdefault("gone", {})[kind] = gone
            changed.clear()
        return found

    def _put_task(self, task: Task) -> None:
        if task.spec.attachment is not None:
            return  # it belongs to no service
        self._note_trouble(task)
        # Only the current task of each slot is shown.
        self._set("task", task.id, task_row(task) if is_current(task) else None)

    def _note_trouble(self, task: Task, *, gone: bool = False) -> None:
        troubles = self._troubles.setdefault(task.service_id, {})
        if is_trouble(task) and not gone:
            troubles[task.id] = task
        elif troubles.pop(task.id, None) is None:
            return
        self._stale[task.service_id] = None

    def _renew(self) -> None:
        """Update the rows of services whose diagnosis changed, once for many tasks."""
        for id in self._stale:
            row = self._rows["service"].get(id)
            if row is not None:
                told = diagnosis_of(self._troubles.get(id, {}).values(), row["spec"])
                self._set("service", id, {**row, **told})
        self._stale.clear()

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


def node_row(node: Node) -> Row:
    """Return what the dashboard shows of a node."""
    description = node.description
    engine: Mapping[str, str] = description.engine_labels if description is not None else {}
    resources = description.resources if description is not None else None
    return {
        "id": node.id,
        "name": node.hostname or node.id,
        "role": str(node.role),
        "state": str(node.state),
        "availability": str(node.spec.availability),
        "message": node.message,
        "labels": {**engine, **node.spec.labels},
        "cpus": resources.nano_cpus / 1e9 if resources is not None else 0,
        "memory": resources.memory_bytes if resources is not None else 0,
    }


def service_row(service: Service, troubles: Mapping[str, Task]) -> Row:
    """Return what the dashboard shows of a service. ``wanted`` is None for a global one."""
    spec, mode, update = service.spec, service.spec.mode, service.update_status
    wanted = None
    if isinstance(mode, Replicated):
        wanted = mode.replicas
    elif isinstance(mode, ReplicatedJob):
        wanted = mode.total_completions
    container = spec.task.container
    return {
        "id": service.id,
        "name": spec.name,
        "mode": MODE_WORDS[type(mode)],
        "wanted": wanted,
        "image": container.image.partition("@")[0] if container is not None else "",
        "spec": service.spec_version,
        "update": None if update is None else str(update.state),
        "update_message": "" if update is None else describe_error(update.message),
        "note": service_note(service),
        **diagnosis_of(troubles.values(), service.spec_version),
    }


def is_current(task: Task) -> bool:
    """Whether a task is the current one of its slot, and so is shown."""
    return task.desired_state <= TaskState.RUNNING or task.state <= TaskState.RUNNING


def diagnosis_of(troubles: Iterable[Task], spec_version: int) -> Row:
    """Return the latest diagnosis of a service, and until when it is shown even if all tasks
    run."""
    found = trouble_of(troubles, spec_version)
    return {"error": str(found or ""), "until": found.until if found is not None else 0.0}


def task_row(task: Task) -> Row:
    """Return what the dashboard shows of a task."""
    return {
        "id": task.id,
        "service": task.service_id,
        "name": short_name(task),
        "slot": task.slot,
        "node": task.node_id,
        "state": str(task.state),
        "wanted": str(task.desired_state),
        "retries": task.failed_before > 0 and task.desired_state is TaskState.READY,
        "spec": task.spec_version,
        "error": hindrance(task) or ("" if task.node_id else task.message),
    }


def short_name(task: Task) -> str:
    """Return a task's name without its id: ``web.3``."""
    return task.name.rpartition(".")[0]
