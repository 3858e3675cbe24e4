"""Keeps as many live slots for each replicated service as it has replicas.

A service is reconciled when it changed, or when one of its slots may have died. A slot is alive
while :func:`~pyswarm._core.orchestrator.task.updatable` finds a task in it. If there are too few
live slots, new tasks fill the lowest free numbers. If there are too many, :func:`victim_slots`
chooses the slots to remove. Dead slots beyond the number of replicas are removed too.

Swarm deletes the tasks of a dead slot at once, even a task that its node is still stopping. Here
such a task gets the desired state REMOVE, and the reaper deletes it once it has stopped. So the
task's address is not leased again while it may still be in use.
"""

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from itertools import count, islice

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.approval import approved_service
from pyswarm._core.orchestrator.backlog import ServiceBacklog
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.slot import change_slot
from pyswarm._core.orchestrator.task import (
    by_slot_number,
    is_replicated,
    is_wanted,
    may_hold_node,
    new_task,
    updatable,
)
from pyswarm._core.store import Change, Changes, Reader, Transaction
from pyswarm.errors import FailedPrecondition, InvalidArgument, NotFound
from pyswarm.model.objects import Service, Task
from pyswarm.model.settings.policies import policy_of
from pyswarm.model.specs import Replicated as ReplicatedMode
from pyswarm.model.states import TaskState
from pyswarm.scheduler.matching.shape import levels_of

WRITES_PER_TASK = 3  # a new task is written when it is created, gets addresses, and is placed


class Replicated:
    """Keeps the number of live slots of each replicated service equal to its replicas."""

    watches: frozenset[str] = frozenset({"service", "task"})

    def __init__(self, view: Reader, now: float) -> None:
        """Create the reconciler with every replicated service queued."""
        self._dirty = ServiceBacklog()
        for service in view.services():
            if is_replicated(service):
                self._dirty.add(service.id)

    def wake_at(self) -> float | None:
        return 0.0 if self._dirty else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Reconcile the services that changed or may have lost a slot."""
        for change in changed:
            if change.kind == "service" and change.new is not None:
                if is_replicated(change.new):
                    self._dirty.add(change.new.id)
            elif change.kind == "task" and _may_kill_slot(tx, change):
                self._dirty.add(change.old.service_id)
        while (
            tx.writes_left > 0
            and (service_id := self._dirty.first(tx)) is not None
            and not tx.must_pause()
        ):
            service = tx.service(service_id)
            done = service is None or not is_replicated(service) or _reconcile(tx, service, rng)
            if not done:
                return
            self._dirty.discard(service_id)


def _may_kill_slot(tx: Transaction, change: Change) -> bool:
    """Return whether a task's change may have left its slot without a live task."""
    old: Task | None = change.old
    if old is None or not old.slot:
        return False
    if (new := change.new) is None:
        if old.desired_state is TaskState.REMOVE:
            return False
        if is_wanted(old):
            return True
    elif not is_wanted(old) or is_wanted(new) or new.desired_state is TaskState.REMOVE:
        return False
    service = tx.service(old.service_id)
    return service is not None and not updatable(tx.tasks_of_slot(service.id, old.slot), service)


def _reconcile(tx: Transaction, service: Service, rng: Rng) -> bool:
    """Bring one service to its number of slots. Return False if the turn is full."""
    assert isinstance(service.spec.mode, ReplicatedMode)
    replicas = service.spec.mode.replicas
    slots = by_slot_number(tx.tasks_of_service(service.id))
    alive: dict[int, list[Task]] = {}
    dead: dict[int, list[Task]] = {}
    running = TaskState.RUNNING
    for slot in sorted(slots):
        tasks = slots[slot]
        # The common case, handled without a call.
        if len(tasks) == 1 and tasks[0].desired_state <= running:
            alive[slot] = tasks
        elif live := updatable(tasks, service):
            alive[slot] = live
        else:
            dead[slot] = tasks
    done = True
    if (missing := replicas - len(alive)) > 0:
        allowed = max(tx.writes_left // WRITES_PER_TASK, 1)
        free = (slot for slot in count(1) if slot not in alive)
        to_fill = list(islice(free, min(missing, allowed)))
        done = _create(tx, service, to_fill, rng) == missing
        # The numbers are sorted, so bisection counts the free slots below each dead slot.
        numbers = list(alive)
        free_before = {slot: slot - 1 - bisect_left(numbers, slot) for slot in dead}
        # A dead slot that is about to be filled keeps its history.
        dead = {slot: tasks for slot, tasks in dead.items() if free_before[slot] >= missing}
    elif len(alive) > replicas:
        branches = _branches_by_node(tx, service, alive)
        victims = {slot: slots[slot] for slot in victim_slots(alive, replicas, branches)}
        done = _remove(tx, victims, "scale-down", replicas)
    return _remove(tx, dead, "slot-dead") and done


def remove_replicas(tx: Transaction, service: Service, named: Iterable[Task]) -> None:
    """Remove the slots of these tasks, in the request that has given ``service`` its new count.

    A task that has ended still stands for its slot, because a worker that retires often exits
    before its caller scales down. Raises an error if any other replica would have to stop.
    """
    assert isinstance(service.spec.mode, ReplicatedMode)
    name, replicas = service.spec.name, service.spec.mode.replicas
    others, removed = by_slot_number(tx.tasks_of_service(service.id)), {}
    for task in named:
        if task.service_id != service.id:
            raise InvalidArgument(f"task {task.name} is not a task of service {name}")
        if task.desired_state is TaskState.REMOVE:  # its slot may belong to a new replica
            raise NotFound(f"the replica of task {task.name} was already removed")
        if task.slot in others:
            removed[task.slot] = others.pop(task.slot)
    remaining = sum(bool(updatable(tasks, service)) for tasks in others.values())
    if remaining > replicas or (remaining < replicas and policy_of(service.spec).is_gang):
        problem = "" if remaining > replicas else ", and a gang may stop while it waits for more"
        raise FailedPrecondition(
            f"service {name} cannot be scaled to {replicas}: it has {remaining} replicas that are "
            f"not named{problem}",
            hint=f"scale it to {remaining}, or name other tasks",
        )
    for tasks in removed.values():
        stop = [task for task in tasks if task.desired_state is not TaskState.REMOVE]
        change_slot(tx, because("scale-down", replicas), stop=stop, desired=TaskState.REMOVE)


def _create(tx: Transaction, service: Service, slots: list[int], rng: Rng) -> int:
    """Create tasks in ``slots`` until the turn is full; return their number."""
    service = approved_service(service, tx)
    for created, slot in enumerate(slots):
        if tx.writes_left <= 0:
            return created
        task = new_task(tx, service, rng, slot=slot)
        change_slot(tx, because("replica-missing", slot), create=task, is_vacant=True)
    return len(slots)


def _remove(
    tx: Transaction, slots: dict[int, list[Task]], code: str, replicas: int | None = None
) -> bool:
    """Remove all tasks of these slots. Tasks that cannot be running are deleted at once. Return
    False if the turn is full."""
    for slot, tasks in slots.items():
        reason = because(code, slot if replicas is None else replicas)
        for task in tasks:
            if task.desired_state is TaskState.REMOVE:
                continue  # the reaper deletes it
            if tx.writes_left <= 0:
                return False
            is_gone = code == "slot-dead" and not may_hold_node(task)
            change_slot(tx, reason, stop=[task], desired=None if is_gone else TaskState.REMOVE)
    return True


def _branches_by_node(
    view: Reader, service: Service, alive: dict[int, list[Task]]
) -> dict[str, tuple[str, ...]]:
    """Return the values that the nodes of a service have for its placement preferences."""
    levels = levels_of(service.spec.task.placement.preferences)
    ids = {task.node_id: None for tasks in alive.values() for task in tasks} if levels else {}
    nodes = filter(None, map(view.node, ids))
    return {node.id: tuple([level.value(node) for level in levels]) for node in nodes}


def victim_slots(
    alive: dict[int, list[Task]], keep: int, branches: Mapping[str, tuple[str, ...]] | None = None
) -> list[int]:
    """Return the slots to remove so that ``keep`` remain, in ascending order.

    Slots without exactly one placed task are removed first, then the slots on the nodes with most
    of the service's tasks. Ties are broken by removing slots without a running task first, then
    slots with high numbers.

    ``branches`` has each node's values for the placement preferences. If there are any, the fullest
    branch loses a slot before the fullest node does, and a slot whose task is being replaced counts
    on the node of its newest task.
    """
    ordered = sorted(alive, key=lambda slot: (not _is_running(alive[slot]), slot))
    paths: dict[int, tuple[str, ...]] = {}  # from the outermost branch to the node
    for slot in ordered:
        placed = [task for task in alive[slot] if task.node_id]
        if branches and placed:
            node_id = max(placed, key=lambda task: task.created_at).node_id
            paths[slot] = (*branches.get(node_id, ()), node_id)
        elif len(placed) == len(alive[slot]) == 1:
            paths[slot] = (placed[0].node_id,)
    kept = list(paths)
    for depth in range(max(map(len, paths.values()), default=0), 0, -1):
        # Order the slots round-robin across the branches, so that the remaining slots are balanced.
        counts: dict[tuple[str, ...], int] = {}
        rank: dict[int, int] = {}
        for slot in kept:
            branch = paths[slot][:depth]
            rank[slot] = counts[branch] = counts.get(branch, 0) + 1
        kept.sort(key=rank.__getitem__)
    return sorted([*kept, *(slot for slot in ordered if slot not in paths)][keep:])


def _is_running(tasks: Iterable[Task]) -> bool:
    return any(task.state is TaskState.RUNNING for task in tasks)
