"""Finds the results that a swarm can come to when things happen in another order.

A preview lets all tasks start and stop at once. In a swarm they take their time, and nodes that
fail together are noticed one by one. Room goes to a waiting task as soon as it is free, so these
orders can decide where tasks run, and whether they do.

The search lets one event happen at a time, and branches wherever there is a choice. It continues
from each state of the swarm only once. Events that cannot affect a placement are no choice.

The number of orders grows exponentially, so the work is limited. The search therefore follows each
branch to its end in a shuffled order, and takes the earliest untried branch next.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import TypeVar

import attrs

from pyswarm.env import Rng
from pyswarm.model import Node, NodeState, Service, Task, TaskOrigin, TaskState
from pyswarm.node.context import Context
from pyswarm.node.preview import Action, Preview, copy_of, is_placed
from pyswarm.orchestrator.moves import is_updating
from pyswarm.orchestrator.rollout import settings
from pyswarm.scheduler.reservations import holds_room
from pyswarm.store import Commit, Store, Transaction
from pyswarm.testing.placement import requests

T = TypeVar("T")

WORK_MAX = 30_000
"""The limit of one search, in objects that it copies or compares: about half a second. That is
enough for all orders of about six events on ten nodes."""

ORDERS_MIN = 3  # orders that are followed to their end, however large the swarm is
CHOICES_MAX = 12  # more events than this happen in that many groups
EVENTS_SHOWN_MAX = 12


@attrs.frozen
class NodeChanges:
    """A request that changes several nodes, which a swarm may learn of in any order."""

    apply: Callable[[Sequence[Node], Transaction, Context], None]
    nodes: tuple[Node, ...]

    def __call__(self, tx: Transaction, context: Context) -> None:
        self.apply(self.nodes, tx, context)


@attrs.frozen
class Outcome:
    """A swarm at rest, and the events that led there wherever there was a choice."""

    store: Store
    events: tuple[str, ...] = ()

    @property
    def order(self) -> str:
        """The events as a phrase."""
        more = ", and so on" if len(self.events) > EVENTS_SHOWN_MAX else ""
        return ", then ".join(self.events[:EVENTS_SHOWN_MAX]) + more


@contextmanager
def in_order(order: str) -> Iterator[None]:
    """Add the order of events to the message of an assertion that fails in the block."""
    __tracebackhide__ = True
    try:
        yield
    except AssertionError as error:
        head, _, rest = str(error).partition("\n")
        message = f"{head}\n\nThis depends on timing. It happens if {order}.\n{rest}"
        raise AssertionError(message) from None


def may_depend_on_timing(action: Action, commits: Sequence[Commit]) -> bool:
    """Return whether an action, whose consequences a preview has committed, may end otherwise."""
    is_one_event = not isinstance(action, NodeChanges) or len(action.nodes) < 2
    return any(
        kind == "task"
        and new is not None
        and new.state is TaskState.ASSIGNED
        and (old is None or old.state < TaskState.ASSIGNED)
        for commit in commits[is_one_event:]
        for kind, old, new, _ in commit.changes
    )


@attrs.frozen
class _Event:
    description: str
    nodes: tuple[Node, ...] = ()
    tasks: tuple[Task, ...] = ()
    waits_until: float = 0.0


@attrs.define
class _Position:
    """How far a run has come: the actions that it has begun, and what is left of the last one."""

    begun: int = 0
    nodes: tuple[Node, ...] = ()
    events: tuple[str, ...] = ()


class OrderSearch:
    """The search for the outcomes of ``actions``, each of which meets a swarm at rest."""

    def __init__(self, actions: Sequence[Action], start: Callable[[Store], Preview]) -> None:
        self.is_exhaustive: bool = True
        """False if the limit of work has left orders untried."""
        self._actions, self._start, self._work_left = actions, start, WORK_MAX
        self._branches: deque[tuple[Store, _Position, _Event | None]] = deque()
        self._seen: set[Hashable] = set()
        self._rng = Rng(0)

    def outcomes(self, origins: Iterable[Outcome]) -> list[Outcome]:
        """Return the different results of the actions on any of these swarms."""
        self._branches.extend((one.store, _Position(events=one.events), None) for one in origins)
        found, runs = [], 0
        while self._branches and (self._work_left > 0 or runs < ORDERS_MIN):
            store, position, event = self._branches.popleft()
            self._work_left -= _size(store)
            preview, runs = self._start(store), runs + 1
            if event is not None:
                self._happen(preview, position, event)
            if self._run(preview, position):
                found.append(Outcome(preview.store, position.events))
        self.is_exhaustive &= not self._branches
        return found

    def _run(self, preview: Preview, position: _Position) -> bool:
        """Follow one order to its end. Return False if it meets a state that was seen before."""
        while True:
            events = self._events(preview, position)
            if len(events) > 1:
                event = self._choose(preview, position, events)
                if event is None:
                    return False
                self._happen(preview, position, event)
            elif events:
                self._happen(preview, position, attrs.evolve(events[0], description=""))
            elif not preview.advance() and not self._begin_next(preview, position):
                return self._is_new(preview.store, position)

    def _begin_next(self, preview: Preview, position: _Position) -> bool:
        if position.begun == len(self._actions):
            ids = (service.id for service in preview.store.services())
            paused = requests.awaiting_approval(preview.store, ids)
            if paused:
                preview.turn(partial(requests.resume_updates, paused))
            return bool(paused)
        action = self._actions[position.begun]
        position.begun += 1
        if isinstance(action, NodeChanges):
            position.nodes = action.nodes
        else:
            preview.turn(action)
        return True

    def _choose(self, preview: Preview, position: _Position, events: list[_Event]) -> _Event | None:
        """Return the event to follow now, and keep the others for later runs."""
        event = events.pop(self._rng.below(len(events)))
        if self._work_left <= 0 and self._branches:
            self.is_exhaustive = False
            return event
        if not self._is_new(preview.store, position):
            return None
        store = copy_of(preview.store)
        self._branches.extend((store, attrs.evolve(position), other) for other in events[::-1])
        return event

    def _is_new(self, store: Store, position: _Position) -> bool:
        self._work_left -= _size(store)
        known = len(self._seen)
        self._seen.add((position.begun, tuple(node.id for node in position.nodes), state_of(store)))
        return len(self._seen) > known

    def _happen(self, preview: Preview, position: _Position, event: _Event) -> None:
        if event.description:
            position.events += (event.description,)
        if event.nodes:
            action = self._actions[position.begun - 1]
            assert isinstance(action, NodeChanges)
            position.nodes = tuple(node for node in position.nodes if node not in event.nodes)
            preview.turn(NodeChanges(action.apply, event.nodes))
        else:
            preview.report([task.id for task in event.tasks], not_before=event.waits_until)

    def _events(self, preview: Preview, position: _Position) -> list[_Event]:
        """Return the events of which one happens next."""
        store, scheduler = preview.store, preview.scheduler
        failed = {node.id for node in position.nodes if node.state is NodeState.DOWN}
        tasks = [task for task in preview.unreported() if task.node_id not in failed]
        if not tasks and not position.nodes:
            return []
        updating = [service for service in preview.incomplete() if is_updating(service)]
        has_rules = bool(scheduler.on_neighbours or scheduler.filters or not scheduler.spreads)
        is_open = bool(position.nodes or updating or preview.unplaced())
        if idle := [task for task in tasks if not (is_open and _matters(task, has_rules))]:
            return [_Event("", tasks=tuple(idle))]
        tasks.sort(key=lambda task: (task.service_name, task.slot, task.node_id, task.created_at))
        events = [
            _Event(_listed([_of_task(store, task) for task in part]), tasks=tuple(part))
            for part in _parts(tasks)
        ]
        events += [
            _Event(_listed([_of_node(store, node) for node in part]), nodes=tuple(part))
            for part in _parts(position.nodes)
        ]
        if any(map(_has_delay, updating)) and (deadline := preview.next_update_at()) is not None:
            events.append(_Event("the delay of an update ends", waits_until=deadline))
        return events


def _matters(task: Task, has_rules: bool) -> bool:
    """Return whether the time at which a task starts or stops can affect a placement."""
    if task.desired_state > TaskState.COMPLETE:
        return has_rules or holds_room(task)
    return task.origin is TaskOrigin.UPDATED or bool(task.takes_over)


def _has_delay(service: Service) -> bool:
    return settings(service).delay > 0


def _parts(items: Sequence[T]) -> list[Sequence[T]]:
    """Return the items one by one, or in a few groups if they are many, and also all together."""
    size = -(-len(items) // CHOICES_MAX)
    parts = [items[start : start + size] for start in range(0, len(items), size or 1)]
    return [*parts, items] if len(parts) > 1 else parts


def _listed(events: Sequence[str]) -> str:
    others = f" together with {len(events) - 1} more" if len(events) > 1 else ""
    return events[0] + others


def _of_task(store: Store, task: Task) -> str:
    node = store.node(task.node_id)
    name = f"{task.service_name}.{task.slot}" if task.slot else task.service_name
    verb = "stops" if task.desired_state > TaskState.COMPLETE else "starts"
    return f"{name} {verb} on {node.hostname if node else task.node_id}"


def _of_node(store: Store, node: Node) -> str:
    if store.node(node.id) is None:
        return f"{node.hostname} joins"
    if node.state is NodeState.DOWN:
        return f"{node.hostname} is found to be down"
    return f"{node.hostname} is set to {node.spec.availability}"


def _size(store: Store) -> int:
    overhead = 40  # what a new preview costs besides its objects
    return overhead + store.count("node") + store.count("service") + store.count("task")


def state_of(store: Store) -> Hashable:
    """Return everything about a swarm's tasks that can affect later placements."""
    specs = {service.id: service.spec.task for service in store.services()}
    tasks = Counter(
        (
            *(task.service_id, task.slot, task.node_id, task.state, task.desired_state),
            *(task.reserved_on, task.kept_room and task.kept_room.node_id),
            task.spec is specs.get(task.service_id) or task.spec == specs.get(task.service_id),
            tuple(one.names or one.numbered for one in task.assigned_generic),
        )
        for task in store.tasks()
        if task.desired_state <= TaskState.COMPLETE or _is_stopping(store, task)
    )
    return frozenset(tasks.items())


def _is_stopping(store: Store, task: Task) -> bool:
    node = store.node(task.node_id) if task.state <= TaskState.RUNNING else None
    return node is not None and node.state is not NodeState.DOWN


def totals_of(store: Store) -> Counter[str]:
    """Return the number of tasks that have a node, by service."""
    return Counter(task.service_id for task in store.tasks() if is_placed(task))
