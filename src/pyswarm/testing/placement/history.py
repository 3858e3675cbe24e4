"""The history of a fleet: immutable states, of which the next costs only what its change does.

A :class:`Step` is the swarm after one more request. It takes the running preview over from the step
before it, instead of copying the swarm, and records the commits that follow. A step that is needed
again after it has handed its preview on restores its store from these commits. So a series of
changes never copies anything, and each further branch from one fleet copies the swarm once.

:class:`Wanted` has the nodes and specs as the test gave them, and is handed on in the same way.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import cached_property, partial
from operator import attrgetter

import attrs

from pyswarm.model import Node, ServiceSpec, Task
from pyswarm.node.preview import Action, Preview, copy_of, is_placed
from pyswarm.scheduler import Assignment, PendingTask, Plan, Scheduler
from pyswarm.scheduler.node import is_invalid_node
from pyswarm.scheduler.plan import node_names
from pyswarm.store import Change, Commit, Store
from pyswarm.testing.placement import requests


class Step:
    """The swarm at rest after ``actions``, each of which is a request that meets a swarm at rest.

    ``before`` is the previous step, or the store that a history begins with. Nothing is computed
    until :meth:`preview` is called.
    """

    def __init__(
        self, before: Step | Store, actions: Sequence[Action], start: Callable[[Store], Preview]
    ) -> None:
        self.actions: Sequence[Action] = actions
        self.commits: list[Commit] = []
        self.placed: list[Task] = []
        self.evicted: list[Task] = []
        self._before, self._start = before, start
        self._is_done = False
        self._preview: Preview | None = None
        self._snapshot: Store | None = None

    def then(self, actions: Sequence[Action]) -> Step:
        """Return the step that follows this one."""
        return Step(self, actions, self._start)

    def preview(self) -> Preview:
        """Return the swarm after this step. It is for reading, and only until another step runs."""
        waiting: list[Step] = []
        step: Step | Store = self
        while isinstance(step, Step) and not step._is_done:
            waiting.append(step)
            step = step._before
        for step in reversed(waiting):
            step._run()
        if self._preview is None:
            self._preview = self._start(self._restored())
        return self._preview

    def take_preview(self) -> Preview:
        """Return the swarm after this step, for the caller to keep or change."""
        preview, self._preview = self.preview(), None
        return preview

    def _run(self) -> None:
        before = self._before
        preview = before.take_preview() if isinstance(before, Step) else self._start(before)
        preview.forget_changes()
        for action in self.actions:
            preview.settle(action)
        if paused := requests.awaiting_approval(preview.store, preview.changed("service")):
            preview.settle(partial(requests.resume_updates, paused))
        self.commits, self.placed = preview.commits, preview.placed()
        self.evicted = [c.new for c in preview.decisions.values() if c.because.code == "evicted"]
        self._preview, self._is_done = preview, True

    def _restored(self) -> Store:
        if self._snapshot is None:
            steps: list[Step] = []
            origin: Step | Store = self
            while isinstance(origin, Step):
                if origin._snapshot is None:
                    steps.append(origin)
                origin = origin._snapshot or origin._before
            store = copy_of(origin)
            for commit in (commit for step in reversed(steps) for commit in step.commits):
                changes: dict[str, dict[str, Change]] = {}
                for change in commit.changes:
                    changes.setdefault(change.kind, {})[change.id] = change
                store.mirror(commit.version, commit.stamp, changes)
            self._snapshot = self._before = store  # earlier steps may now be freed
        return self._snapshot


@attrs.define
class Inventory:
    """Nodes by id and specs by name, and the ids of the nodes with each host name."""

    nodes: dict[str, Node] = attrs.Factory(dict)
    services: dict[str, ServiceSpec] = attrs.Factory(dict)
    hosts: dict[str, dict[str, None]] = attrs.Factory(dict)


class Wanted:
    """The nodes and services of ``before``, with some added, replaced or removed."""

    def __init__(
        self,
        before: Wanted | None,
        nodes: Iterable[Node] = (),
        services: Iterable[ServiceSpec] = (),
        removed: Iterable[str] = (),
    ) -> None:
        self._before = before
        self._nodes, self._services, self._removed = tuple(nodes), tuple(services), tuple(removed)
        self._inventory: Inventory | None = None

    def inventory(self) -> Inventory:
        """Return everything that is wanted. It is valid until a later state is asked."""
        changes: list[Wanted] = []
        state: Wanted | None = self
        while state is not None and state._inventory is None:
            changes.append(state)
            state = state._before
        found = Inventory()
        if state is not None and state._inventory is not None:
            found, state._inventory = state._inventory, None
        for change in reversed(changes):
            for node in change._nodes:
                found.nodes[node.id] = node
                found.hosts.setdefault(node.hostname, {})[node.id] = None
            found.services.update((spec.name, spec) for spec in change._services)
            for name in change._removed:
                del found.services[name]
        self._inventory = found
        return found


class PlanOfSteps(Plan):
    """The plan of a series of steps. Each part is computed when it is first used."""

    def __init__(self, steps: Sequence[Step], last: Step, wanted: Wanted) -> None:
        self._steps, self._last, self._wanted = steps, last, wanted
        last.preview()  # a refused request is reported now

    @cached_property
    def scheduler(self) -> Scheduler:  # type: ignore[override]
        """The scheduler in its state after the plan. Later steps do not change it."""
        return self._last.take_preview().scheduler

    def _current_scheduler(self) -> Scheduler:
        return self.scheduler if "scheduler" in vars(self) else self._last.preview().scheduler

    @cached_property
    def _services(self) -> dict[str, str]:  # type: ignore[override]
        return {name: name for name in self._wanted.inventory().services}

    @cached_property
    def _names(self) -> dict[str, str]:  # type: ignore[override]
        return node_names(self._wanted.inventory().nodes.values())

    def _service_of(self, task: Task) -> str:
        return task.service_name or task.service_id

    def _name_of_node(self, node_id: str) -> str:
        inventory = self._wanted.inventory()
        name = node.hostname if (node := inventory.nodes.get(node_id)) else ""
        return name if name and len(inventory.hosts[name]) == 1 else node_id

    @cached_property
    def _placed_before(self) -> Mapping[str, Task]:
        """The tasks that had a node before the first step, as far as a step changed them."""
        first: dict[str, Task | None] = {}
        for commit in (commit for step in self._steps for commit in step.commits):
            for change in commit.changes:
                if change.kind == "task":
                    first.setdefault(change.id, change.old)
        placed = map(requests.as_given, filter(is_placed, filter(None, first.values())))
        return {task.id: task for task in placed}

    def _stays(self, task: Task) -> bool:
        now = self._last.preview().store.task(task.id)
        return now is not None and is_placed(now)

    @cached_property
    def assignments(self) -> tuple[Assignment, ...]:  # type: ignore[override]
        placed = (task for step in self._steps for task in step.placed)
        new = (task for task in placed if task.id not in self._placed_before)
        return tuple(map(self._assignment, filter(self._stays, new)))

    @cached_property
    def pending(self) -> tuple[PendingTask, ...]:  # type: ignore[override]
        preview = self._last.preview()
        return self._pending(preview.waiting(preview.unplaced()))

    @cached_property
    def lost(self) -> tuple[Assignment, ...]:  # type: ignore[override]
        store = self._last.preview().store
        unowned = map(requests.as_given, filter(is_placed, store.tasks_of_service("")))
        gone = {task.id: task for task in self._placed_before.values() if not self._stays(task)}
        gone |= {task.id: task for task in unowned}
        lost = (task for task in gone.values() if is_invalid_node(store.node(task.node_id)))
        return tuple(map(self._assignment, sorted(lost, key=attrgetter("created_at", "slot"))))

    @cached_property
    def evicted(self) -> tuple[Assignment, ...]:  # type: ignore[override]
        return tuple(self._assignment(task) for step in self._steps for task in step.evicted)
