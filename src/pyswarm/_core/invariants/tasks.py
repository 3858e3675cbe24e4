"""Checks the life cycle of tasks: what an update may stop, and which nodes see a secret.

No checker calls the code under test, so the rules are implemented a second time here.
"""

from collections.abc import Iterable, Iterator
from math import inf
from typing import Any

from pyswarm._base.machine import Effect
from pyswarm._core.agent import Operation, Perform
from pyswarm._core.invariants.state import Violation
from pyswarm._core.node import Published, SendTo
from pyswarm._core.store import Change, Commit, Reader
from pyswarm.model import (
    Availability,
    Service,
    Task,
    TaskOrigin,
    TaskState,
    UpdateConfig,
    UpdateOrder,
    UpdateState,
)
from pyswarm.model.encoding.assignment_parts import join_parts
from pyswarm.model.session import Assignments
from pyswarm.model.settings.budgets import rollback_config

Key = tuple[str, str]
Slot = tuple[str, int, str]


class UpdatesRespectSettings:
    """No update replaces more slots at once than its parallelism, and a start-first update stops no
    task before its successor runs.

    So all other slots keep their running tasks, apart from failures. A lowered parallelism cannot
    undo the slots that have begun, so those may finish, but no other may join them.
    """

    def __init__(self) -> None:
        self._version = 0
        self._services: dict[str, Service] = {}
        self._slots: dict[str, dict[Slot, dict[str, Task]]] = {}  # by service
        # By service, the tasks created since its update began. The times of remembered tasks cannot
        # tell, because a step of the clock moves the stored times without a change of the tasks.
        self._created: dict[str, dict[str, None]] = {}
        self._begun: dict[str, list[Slot]] = {}  # by service: busy since before a new parallelism

    def observe(self, now: float, host: Any, effect: Effect) -> Iterator[Violation]:
        if not isinstance(effect, Published) or effect.commit is None:
            return
        commit: Commit = effect.commit
        if commit.version <= self._version:
            return
        self._version = commit.version
        for change in sorted(commit.changes, key=lambda change: change.kind != "service"):
            self._apply(change)
        touched = dict.fromkeys(
            (change.new or change.old).service_id
            for change in commit.changes
            if change.kind == "task"
        )
        for change in commit.changes:
            yield from self._check_start_first(change)
        for service_id in touched:
            yield from self._check_parallelism(service_id)

    def _apply(self, change: Change) -> None:
        if change.kind == "service":
            if _update_start(change.old) != _update_start(change.new):
                self._created.pop(change.id, None)
                self._begun.pop(change.id, None)
            elif change.old and _parallelism(change.new) < _parallelism(change.old):
                self._begun[change.id] = self._busy_slots(change.old)
            if change.new is None:
                self._services.pop(change.id, None)
            else:
                self._services[change.id] = change.new
        elif change.kind == "task":
            old, new = change.old, change.new
            if old is not None:
                self._tasks_beside(old).pop(old.id, None)
            else:
                self._created.setdefault(new.service_id, {})[new.id] = None
            if new is not None:
                self._tasks_beside(new)[new.id] = new

    def _tasks_beside(self, task: Task) -> dict[str, Task]:
        """Return the tasks in the slot of ``task``, by id."""
        return self._slots.setdefault(task.service_id, {}).setdefault(slot_of(task), {})

    def _busy_slots(self, service: Service) -> list[Slot]:
        created = self._created.get(service.id, {})
        return [
            slot
            for slot, tasks in self._slots.get(service.id, {}).items()
            if any(t.id in created and _is_coming_up(t, service) for t in tasks.values())
        ]

    def _check_parallelism(self, service_id: str) -> Iterator[Violation]:
        service = self._services.get(service_id)
        if service is None or (limit := _parallelism(service)) == inf:
            return
        busy, begun = self._busy_slots(service), self._begun.pop(service_id, [])
        if len(busy) <= limit:
            return
        if all(slot in begun for slot in busy):
            self._begun[service_id] = busy
        else:
            text = f"{service.spec.name}: {len(busy)} slots at once of {limit}"
            yield Violation("update parallelism", text)

    def _check_start_first(self, change: Change) -> Iterator[Violation]:
        old, new = change.old, change.new
        if change.kind != "task" or old is None or new is None:
            return
        service = self._services.get(new.service_id)
        config = update_settings(service)
        if config is None or config.order is not UpdateOrder.START_FIRST:
            return
        is_stopped = old.desired_state <= TaskState.RUNNING < new.desired_state
        was_running = old.state is TaskState.RUNNING and new.state is TaskState.RUNNING
        if not (is_stopped and was_running and change.because.code == "update-old-task"):
            return
        others = self._tasks_beside(new).values()
        if not any(t.id != new.id and t.state is TaskState.RUNNING for t in others):
            yield Violation("start first", f"task {new.name} was stopped with nothing beside it")


def slot_of(task: Task) -> Slot:
    """Return a task's service, and its slot number or else its node."""
    return task.service_id, task.slot, "" if task.slot else task.node_id


def _parallelism(service: Service | None) -> float:
    config = update_settings(service)
    return config.parallelism if config is not None and config.parallelism else inf


def _update_start(service: Service | None) -> float | None:
    return service.update_status.started_at if service and service.update_status else None


def _is_coming_up(task: Task, service: Service) -> bool:
    """Return whether a task brings its slot to the service's spec, and has not run yet."""
    return (
        task.origin is TaskOrigin.UPDATED
        and task.spec_version == service.spec_version
        and task.desired_state <= TaskState.RUNNING
        and task.state < TaskState.RUNNING
        and not task.running_at
    )


class TasksStartOnce:
    """A node starts no task that runs there already."""

    def observe(self, now: float, host: Any, effect: Effect) -> Iterator[Violation]:
        if isinstance(effect, Perform) and effect.operation is Operation.START:
            task = effect.task
            if host.executor is not None and task.id in host.executor.running:
                yield Violation("tasks start once", f"{task.name} is started again on {host.name}")


class SecretsReachOnlyTheirNodes:
    """The contents of secrets and configs (payloads) are sent only to nodes with a task that may
    see them."""

    def __init__(self) -> None:
        self._parts: dict[str, list[Assignments]] = {}  # by session

    def observe(self, now: float, host: Any, effect: Effect) -> Iterable[Violation]:
        if isinstance(effect, SendTo) and isinstance(message := effect.message, Assignments):
            self._parts.setdefault(message.session_id, []).append(message)
            if not message.more:
                return self._check(effect.addr, join_parts(self._parts.pop(message.session_id)))
        return ()

    def _check(self, addr: str, message: Assignments) -> Iterator[Violation]:
        visible = {key for task in message.tasks for key in visible_payloads(task)}
        for dependency in message.dependencies:
            if (dependency.kind, dependency.id) not in visible:
                yield Violation("secrets", f"{dependency.kind} {dependency.name} went to {addr}")


def visible_payloads(task: Task) -> Iterator[Key]:
    """Yield the secrets and configs that a task may see until it has ended."""
    container = task.spec.container
    if container is None or task.state > TaskState.RUNNING:
        return
    for suffix in ("", f".{task.id}"):  # a driver's payload is for one task
        for secret in container.secrets:
            yield "secret", secret.secret_id + suffix
        for config in container.configs:
            yield "config", config.config_id + suffix


def update_settings(service: Service | None) -> UpdateConfig | None:
    """Return the settings of the update in progress."""
    if service is None or service.update_status is None:
        return None
    state = service.update_status.state
    if not state.is_under_way:
        return None
    rolls_back = state is UpdateState.ROLLBACK_STARTED
    return (rollback_config(service.spec) if rolls_back else service.spec.update) or UpdateConfig()


def is_paused(view: Reader, node_id: str) -> bool:
    """Return whether a node keeps its tasks and takes no new tasks."""
    node = view.node(node_id)
    return node is not None and node.spec.availability is Availability.PAUSE
