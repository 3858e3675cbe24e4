"""The history of a fleet: immutable states, each computed incrementally from the previous state.

A :class:`Step` is the swarm after one more request. It takes the running preview over from the step
before it, instead of copying the swarm, and records the commits that follow. If an earlier step is
needed again, it rebuilds its store from the recorded commits. So a series of changes never copies
anything, and each further change to the same earlier fleet copies the swarm once.

:class:`Wanted` has the nodes and specs as the test gave them, and passes its inventory to the next
state in the same way.

A *race* is an action whose result may depend on the order of events. A step is *certain* if every
order is known to end in the same state.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cached_property
from math import inf
from operator import attrgetter

import attrs

from pyswarm._core.node.queries.preview import Action, Preview, copy_of, is_placed
from pyswarm._core.store import Change, Commit, Store
from pyswarm.model import Node, ServiceSpec, Task
from pyswarm.scheduler import Assignment, PendingTask, Plan, Scheduler
from pyswarm.scheduler.matching.node import is_invalid_node
from pyswarm.scheduler.plan import node_names
from pyswarm.scheduler.tracking.state import ClusterState
from pyswarm.testing.placement import requests
from pyswarm.testing.placement.balance import are_complete, mark_complete
from pyswarm.testing.placement.bounds import Bounds, NoBounds, bounds_of
from pyswarm.testing.placement.causes import EVENNESS, MIGRATION, Doubt
from pyswarm.testing.placement.jobs import EndMigrations
from pyswarm.testing.placement.messages import add_order, in_order
from pyswarm.testing.placement.timing import (
    NodeChanges,
    OrderSearch,
    Outcome,
    TooManyOrders,
    may_depend_on_timing,
    state_of,
    work_of,
)

ONE_BY_ONE_WORK_MAX = 20_000
"""The limit for changing nodes one by one to explain a failure, in the unit of ``timing.WORK_MAX``.
It allows a zone of a fleet with 60 nodes, and takes under a second."""


class Step:
    """The swarm at rest after ``actions``, which are requests. The swarm comes to rest before each.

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
        self._first_race: tuple[int, int] | None = None
        """The indexes of the first action that may depend on timing, and of its first commit."""
        self._origin: Step | Store | None = None  # ``before``, if this or an earlier step has races
        self._bounds: Bounds | NoBounds | None = None  # None until it is computed
        self._search: OrderSearch | None = None
        self._has_one_outcome = False  # whether a complete search has found no other outcome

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
        self._first_race = None
        for index, action in enumerate(self.actions):
            self._settle(preview, index, action)
        if requests.awaiting_approval(preview.store, preview.changed("service")):
            self._settle(preview, len(self.actions), requests.resume_updates)
        if self._first_race or (isinstance(before, Step) and before._origin is not None):
            self._origin = before
        self.commits, self.placed = preview.commits, preview.placed()
        self.evicted = [c.new for c in preview.decisions.values() if c.because.code == "evicted"]
        self._preview, self._is_done = preview, True

    def _settle(self, preview: Preview, index: int, action: Action) -> None:
        first = len(preview.commits)
        preview.settle(action)
        commits = preview.commits[first:]
        if self._first_race is None and may_depend_on_timing(action, commits, preview):
            self._first_race = index, first

    # Other orders of events

    @property
    def is_certain(self) -> bool:
        """Whether every order of events is known to end in the state of :meth:`preview`."""
        if not self._is_done:
            self.preview()
        return self._origin is None or self._has_one_outcome

    def _uncertain_steps(self, is_known: Callable[[Step], bool]) -> tuple[Step | None, list[Step]]:
        """Return the last uncertain step for which ``is_known`` is true, and the steps after it. If
        there is no such step since the state was last certain, return None and the steps from the
        first race on."""
        steps: list[Step] = []
        step: Step | Store | None = self
        while isinstance(step, Step) and not step.is_certain:
            if is_known(step):
                return step, steps[::-1]
            steps.append(step)
            step = step._origin
        while steps and steps[-1]._first_race is None:
            steps.pop()
        return None, steps[::-1]

    def _before_first_race(self) -> Store:
        assert self._origin is not None and self._first_race is not None
        store = self._origin._restored() if isinstance(self._origin, Step) else self._origin
        return _with_commits(store, self.commits[: self._first_race[1]])

    def bounds(self) -> Bounds | None:
        """Return the bounds that hold in every order of events, or None if the proofs do not
        apply."""
        return bounds if isinstance(bounds := self._prove(), Bounds) else None

    def _prove(self) -> Bounds | NoBounds:
        known, steps = self._uncertain_steps(lambda step: step._bounds is not None)
        state = self.preview().scheduler.state
        try:
            if known is not None and known._bounds is not None:
                bounds = known._bounds
            else:
                certain = steps[0]._before_first_race() if steps else self._restored()
                bounds = bounds_of(certain, state)
            for step in steps:
                if isinstance(bounds, Bounds):
                    _require_same_requests(step.actions, bounds)
                    bounds = bounds_of(step._restored(), state, bounds)
                    mark_complete(bounds)
                    bounds.require_emptied_nodes()
                step._bounds = bounds
        except NoBounds as error:
            bounds = NoBounds(error.cause, *error.services)  # without the frames of the proof
            for step in steps:
                step._bounds = step._bounds or bounds
        return bounds

    def doubt(self, names: Sequence[str]) -> Doubt:
        """Return what keeps the bounds from proving an assertion about these services."""
        if isinstance(bounds := self._prove(), NoBounds):
            return Doubt(bounds.services or list(names), bounds.cause)
        if incomplete := [id for id in names if not are_complete(bounds, [id])]:
            return Doubt(incomplete, bounds.cause_of_doubt(incomplete[0]))
        return Doubt(list(names), EVENNESS)

    def other_outcomes(self, work_max: float = inf) -> Iterator[Outcome]:
        """Yield the states that the swarm may be in instead, after another order of events.

        Raises ``TooManyOrders`` at the end if there may be more.
        """
        if self._search is None or self._search.is_interrupted:
            known, steps = self._uncertain_steps(
                lambda step: step._search is not None and step._search.is_complete
            )
            if not steps:
                return
            actions = [
                action for step in steps for action in (*step.actions, requests.resume_updates)
            ]
            if known is not None and known._search is not None:
                self._search = OrderSearch(known._search.found, actions, self.start)
            else:
                assert steps[0]._first_race is not None
                origin, first = Outcome(steps[0]._before_first_race()), steps[0]._first_race[0]
                self._search = OrderSearch([origin], actions[first:], self.start)
        previewed_state = state_of(self._restored())
        is_only_outcome = True
        for outcome in self._search.outcomes(work_max):
            if state_of(outcome.store) != previewed_state:
                is_only_outcome = False
                yield outcome
        self._has_one_outcome = is_only_outcome

    @property
    def search_work(self) -> int:
        """The work that :meth:`other_outcomes` has done so far."""
        return self._search.work + self._search.scan_work if self._search is not None else 0

    @contextmanager
    def noting_timing(self, check: Callable[[Outcome], None]) -> Iterator[None]:
        """Add to a failure in the block that it depends on timing, if this step changes several
        nodes, and ``check`` passes after they change one by one."""
        __tracebackhide__ = True
        try:
            yield
        except AssertionError as error:
            for outcome in self._one_by_one():
                with suppress(AssertionError):
                    check(outcome)
                    order = f"they change one by one, beginning with {outcome.order}"
                    add_order(error, f"they change together, but not if {order}")
                    break
            raise

    def _one_by_one(self) -> Iterator[Outcome]:
        """Yield the results if the nodes of this step change in their order, and in reverse."""
        action = self.actions[0] if len(self.actions) == 1 else None
        if not isinstance(action, NodeChanges) or self._origin is None:
            return
        if 1 < len(action.nodes) <= ONE_BY_ONE_WORK_MAX // work_of(self.preview().store):
            for nodes in (action.nodes, action.nodes[::-1]):
                changes = [NodeChanges(action.apply, (node,)) for node in nodes]
                step = Step(self._origin, changes, self.start)
                yield Outcome(step.take_preview().store, (nodes[0].hostname or nodes[0].id,))

    def check_other_orders(
        self, is_proved: Callable[[Bounds], bool], check: Callable[[Outcome], None]
    ) -> bool:
        """Extend an assertion that holds for :meth:`preview` to every order of events. Unless
        ``is_proved`` accepts the bounds, call ``check`` with each other outcome. Return whether
        that has covered all orders."""
        __tracebackhide__ = True
        if self.is_certain or ((bounds := self.bounds()) is not None and is_proved(bounds)):
            return True
        try:
            for outcome in self.other_outcomes():
                with in_order(outcome.order):
                    check(outcome)
        except TooManyOrders:
            return False
        return True

    def at(self, outcome: Outcome) -> Step:
        """Return a step that stands for one of :meth:`other_outcomes`."""
        return Step(outcome.store, (), self.start)

    def _restored(self) -> Store:
        """Return a copy of the store after this step, rebuilt from the recorded commits."""
        if self._snapshot is None:
            steps: list[Step] = []
            origin: Step | Store = self
            while isinstance(origin, Step):
                if origin._snapshot is None:
                    steps.append(origin)
                origin = origin._snapshot or origin._before
            store = _with_commits(
                origin, (commit for step in reversed(steps) for commit in step.commits)
            )
            self._snapshot = self._before = store  # earlier steps may now be freed
        return self._snapshot


def _require_same_requests(actions: Iterable[Action], before: Bounds) -> None:
    """Raise :class:`NoBounds` if the migrations that a step ends may depend on timing."""
    for action in actions:
        for id in action.depends_on(before.store) if isinstance(action, EndMigrations) else ():
            if before.services[id].least < before.services[id].most:
                raise NoBounds(MIGRATION, id)


def _with_commits(origin: Store, commits: Iterable[Commit]) -> Store:
    """Return a copy of a store after these commits."""
    store = copy_of(origin)
    for commit in commits:
        changes: dict[str, dict[str, Change]] = {}
        for change in commit.changes:
            changes.setdefault(change.kind, {})[change.id] = change
        store.mirror(commit.version, commit.stamp, changes)
    return store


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
        changes = []
        state: Wanted | None = self
        while state is not None:
            changes.append((state._nodes, state._services, state._removed))
            state = state._before
        return [*reversed(changes)]

    def inventory(self) -> Inventory:
        """Return all nodes and services after this change. The result is valid only until this
        method is called on a later state, which takes the object over."""
        changes: list[Wanted] = []
        state: Wanted | None = self
        while state is not None and state._inventory is None:
            changes.append(state)
            state = state._before
        inventory = Inventory()
        if state is not None and state._inventory is not None:
            inventory, state._inventory = state._inventory, None
        for change in reversed(changes):
            for node in change._nodes:
                inventory.nodes[node.id] = node
                inventory.hosts.setdefault(node.hostname, {})[node.id] = None
            inventory.services.update((spec.name, spec) for spec in change._services)
            for name in change._removed:
                del inventory.services[name]
        self._inventory = inventory
        return inventory


class PlanOfSteps(Plan):
    """The plan of a series of steps. Each part is computed when it is first used."""

    def __init__(
        self, steps: Sequence[Step], last: Step, wanted: Wanted, *, ignores_timing: bool = False
    ) -> None:
        self._steps, self._last, self._wanted = steps, last, wanted
        self._ignores_timing = ignores_timing
        last.preview()  # a refused request is reported now

    def _at(self, outcome: Outcome) -> PlanOfSteps:
        """Return the plan after another order of events."""
        return PlanOfSteps((), self._last.at(outcome), self._wanted)

    @cached_property
    def scheduler(self) -> Scheduler:  # type: ignore[override]
        """The scheduler in its state after the plan. Later steps do not change it."""
        return self._last.take_preview().scheduler

    def _current_state(self) -> ClusterState:
        owner = self if "scheduler" in vars(self) else self._last.preview()
        return owner.scheduler.state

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
        """The tasks that had a node before the first step, and that one of the steps changed."""
        first: dict[str, Task | None] = {}
        for commit in (commit for step in self._steps for commit in step.commits):
            for change in commit.changes:
                if change.kind == "task":
                    first.setdefault(change.id, change.old)
        placed = map(requests.as_given, filter(is_placed, filter(None, first.values())))
        return {task.id: task for task in placed}

    def _is_still_placed(self, task: Task) -> bool:
        now = self._last.preview().store.task(task.id)
        return now is not None and is_placed(now)

    @cached_property
    def assignments(self) -> tuple[Assignment, ...]:  # type: ignore[override]
        placed = (task for step in self._steps for task in step.placed)
        new = (task for task in placed if task.id not in self._placed_before)
        return tuple(map(self._assignment, filter(self._is_still_placed, new)))

    @cached_property
    def pending(self) -> tuple[PendingTask, ...]:  # type: ignore[override]
        preview = self._last.preview()
        return self._pending(preview.waiting(preview.unplaced()))

    @cached_property
    def lost(self) -> tuple[Assignment, ...]:  # type: ignore[override]
        store = self._last.preview().store
        unowned = map(requests.as_given, filter(is_placed, store.tasks_of_service("")))
        ended = {name for name in self._services if store.service(name) is None}  # migrations
        gone = {
            task.id: task
            for task in self._placed_before.values()
            if not self._is_still_placed(task) and task.service_id not in ended
        }
        gone |= {task.id: task for task in unowned}
        lost = (task for task in gone.values() if is_invalid_node(store.node(task.node_id)))
        return tuple(map(self._assignment, sorted(lost, key=attrgetter("created_at", "slot"))))

    @cached_property
    def evicted(self) -> tuple[Assignment, ...]:  # type: ignore[override]
        return tuple(self._assignment(task) for step in self._steps for task in step.evicted)
