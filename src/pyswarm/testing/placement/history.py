"""The history of a fleet: immutable states, of which the next costs only what its change does.

A :class:`Step` is the swarm after one more request. It takes the running preview over from the step
before it, instead of copying the swarm, and records the commits that follow. A step that is needed
again after it has handed its preview on restores its store from these commits. So a series of
changes never copies anything, and each further branch from one fleet copies the swarm once.

:class:`Wanted` has the nodes and specs as the test gave them, and is handed on in the same way.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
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
from pyswarm.testing.placement.timing import (
    OrderSearch,
    Outcome,
    may_depend_on_timing,
    state_of,
    totals_of,
)

TOO_MANY_ORDERS = (
    "which tasks get room depends on timing, and there are too many orders to try them all; "
    "test a smaller fleet to be certain"
)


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
        self._before = before
        self.start: Callable[[Store], Preview] = start
        self._is_done = False
        self._preview: Preview | None = None
        self._snapshot: Store | None = None
        self._has_races = False  # whether another order of its events may end otherwise
        self._origin: Step | Store | None = None  # ``before``, if this or an earlier step has races
        self._others: list[Outcome] | None = None
        self._is_exhaustive = True

    def then(self, actions: Sequence[Action]) -> Step:
        """Return the step that follows this one."""
        return Step(self, actions, self.start)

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
            self._preview = self.start(self._restored())
        return self._preview

    def take_preview(self) -> Preview:
        """Return the swarm after this step, for the caller to keep or change."""
        preview, self._preview = self.preview(), None
        return preview

    def _run(self) -> None:
        before = self._before
        preview = before.take_preview() if isinstance(before, Step) else self.start(before)
        preview.forget_changes()
        for action in self.actions:
            self._settle(preview, action)
        if paused := requests.awaiting_approval(preview.store, preview.changed("service")):
            self._settle(preview, partial(requests.resume_updates, paused))
        if self._has_races or (isinstance(before, Step) and before._origin is not None):
            self._origin = before
        self.commits, self.placed = preview.commits, preview.placed()
        self.evicted = [c.new for c in preview.decisions.values() if c.because.code == "evicted"]
        self._preview, self._is_done = preview, True

    def _settle(self, preview: Preview, action: Action) -> None:
        first = len(preview.commits)
        preview.settle(action)
        self._has_races = self._has_races or may_depend_on_timing(action, preview.commits[first:])

    def other_outcomes(self) -> list[Outcome]:
        """Return the states that the swarm may be in instead, after another order of events.

        This warns if orders are left untried although the tried ones differ in who gets room.
        """
        self.preview()
        steps: list[Step] = []
        step: Step | Store = self
        while isinstance(step, Step) and step._origin is not None and step._others is None:
            steps.append(step)
            step = step._origin
        for step in reversed(steps):
            step._search()
        if self._others and not self._is_exhaustive:
            totals = totals_of(self._restored())
            if any(totals_of(other.store) != totals for other in self._others):
                warnings.warn(TOO_MANY_ORDERS, stacklevel=4)
        return self._others or []

    def _search(self) -> None:
        origin, search = self._origin, OrderSearch(self.actions, self.start)
        assert origin is not None
        origins = list(origin._others or ()) if isinstance(origin, Step) else []
        if self._has_races:
            origins.insert(0, Outcome(origin._restored() if isinstance(origin, Step) else origin))
        found = search.outcomes(origins)
        own = state_of(self._restored()) if found else None
        others = [one for one in found if state_of(one.store) != own]
        self._others = sorted(others, key=lambda outcome: len(outcome.events))
        self._is_exhaustive = search.is_exhaustive and getattr(origin, "_is_exhaustive", True)

    def at(self, outcome: Outcome) -> Step:
        """Return a step that stands for one of :meth:`other_outcomes`."""
        return Step(outcome.store, (), self.start)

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

    def changes(self) -> list[tuple[Sequence[Node], Sequence[ServiceSpec], Sequence[str]]]:
        """Return the nodes, the specs and the removed names of each change, oldest first."""
        found = []
        state: Wanted | None = self
        while state is not None:
            found.append((state._nodes, state._services, state._removed))
            state = state._before
        return [*reversed(found)]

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

    def in_other_orders(self) -> Iterator[tuple[str, PlanOfSteps]]:
        """Yield each order of events that ends otherwise, with the tasks' places after it."""
        for outcome in self._last.other_outcomes():
            yield outcome.order, PlanOfSteps((), self._last.at(outcome), self._wanted)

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
