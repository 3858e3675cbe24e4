"""Runs the leader's reconcilers on a private copy of a store, until nothing changes any more.

What-if queries and placement tests both use this, so they decide as a swarm does. There are no
agents: on a node that is not down, a task starts or stops as soon as it is told to, and never
fails or completes. The clock jumps over the delays of restarts and rolling updates. It does not
jump to other deadlines, such as the day after which the tasks of a lost node are orphaned.
"""

from collections.abc import Callable, Iterable
from functools import partial
from operator import attrgetter
from typing import Any

import attrs

from pyswarm._base.env import Rng
from pyswarm._base.steps import STEP_OBJECTS, Steps, batches, compute, convert, finish, select
from pyswarm._core.node.base.admission import Admission
from pyswarm._core.node.base.context import Context
from pyswarm._core.node.handlers.nodes import record_pull, record_status
from pyswarm._core.node.handlers.services import admit_automatic_rollback
from pyswarm._core.node.turns.reconcilers import Reconcilers
from pyswarm._core.orchestrator.allocate import Allocator
from pyswarm._core.orchestrator.certificates import Certificates
from pyswarm._core.orchestrator.code import UnusedCode
from pyswarm._core.orchestrator.diagnosis import runs_nowhere
from pyswarm._core.orchestrator.job_expiry import JobExpiry
from pyswarm._core.orchestrator.key_manager import KeyManager
from pyswarm._core.orchestrator.loading import LoadsInSteps
from pyswarm._core.orchestrator.order import RECONCILERS, Reconciler, rebuild
from pyswarm._core.orchestrator.place import Placer
from pyswarm._core.orchestrator.restart import Restarts
from pyswarm._core.orchestrator.rollout import progress
from pyswarm._core.orchestrator.runs import SlotState, slot_state
from pyswarm._core.orchestrator.task import by_slot_number, is_node_up, is_unplaced, may_hold_node
from pyswarm._core.orchestrator.time_limits import TimeLimits
from pyswarm._core.orchestrator.update import Updates
from pyswarm._core.store import Change, Commit, Reader, Store, Transaction
from pyswarm._core.store.view import workload_size
from pyswarm.errors import Internal
from pyswarm.model import NodeState, Replicated, Role, Service, Task, TaskState, TaskStatus, replace
from pyswarm.model.objects import KINDS, Node
from pyswarm.model.settings.pulls import awaits_image
from pyswarm.model.specs import ReplicatedJob
from pyswarm.model.strings import quantity
from pyswarm.scheduler import Scheduler
from pyswarm.scheduler.policy import MakeScheduler

TURN_S = 0.001
"""The time between two turns. Tasks are scheduled in order of age, so each turn needs a distinct
time."""

TURNS_PER_TASK_MAX = 100
"""After this many turns for each task, the reconcilers are considered to be in a loop. Replacing a
task takes fewer than ten turns."""

Action = Callable[[Transaction, Context], object]
SteppedAction = Callable[[Transaction, Context], Steps[object]]


def copy_of(store: Store) -> Store:
    """Return a store with the same objects, but without the records of requests or a history."""
    return finish(_copy_in_steps(store))


def _copy_in_steps(store: Store) -> Steps[Store]:
    copy = Store(history_changes_max=1)
    for kind in KINDS:
        for batch in batches(store.all(kind) if kind != "request" else ()):
            copy.add_restored(kind, batch)
            yield len(batch)
    copy.restored(store.version, store.stamp)
    return copy


class Preview:
    """A swarm without agents or a log. It starts as a copy of ``store``, which it never changes.

    With ``in_steps``, the caller must run :attr:`loading` first, and turns are decided in slices,
    as a leader's are.
    """

    def __init__(
        self,
        store: Store,
        now: float,
        rng: Rng,
        make_scheduler: MakeScheduler,
        admission: Admission = Admission(),
        *,
        in_steps: bool = False,
    ) -> None:
        self._is_sliced = in_steps
        self.loading: Steps[None] = self._load(store, now, rng, make_scheduler, admission)
        if not in_steps:
            finish(self.loading)

    def _load(
        self,
        store: Store,
        now: float,
        rng: Rng,
        make_scheduler: MakeScheduler,
        admission: Admission,
    ) -> Steps[None]:
        self.store: Store = yield from _copy_in_steps(store)
        self.now: float = max(now, store.stamp)
        """The time of the next turn."""
        set_aside = {service.id: None for service in store.services() if service.set_aside}
        self._reconcilers = reconcilers = Reconcilers(set_aside=set_aside)
        rebuilt: dict[type, Any] = {}
        for cls in RECONCILERS:
            if cls not in (Certificates, KeyManager, UnusedCode, TimeLimits, JobExpiry):
                rebuilt[cls] = yield from self._rebuild(cls, make_scheduler)
                reconcilers.add(rebuilt[cls], rng.child(cls.__name__))
        admission = attrs.evolve(admission, is_dry_run=True)
        self._context = Context(rng, rebuilt[Allocator].leases, admission=admission)
        self._updates: Updates = rebuilt[Updates]
        self._updates.pulls_first = False
        self._restarts: Restarts = rebuilt[Restarts]
        self.scheduler: Scheduler = rebuilt[Placer].scheduler
        unreported = yield from select(_next_state, store.tasks())
        self._unreported = {task.id: None for task in unreported}
        self.decisions: dict[tuple[str, str], Change] = {}
        """The net change of each object by kind and id, as of the last write by a request or a
        reconciler. So a new task appears as assigned, even if the preview has started it since."""
        self.commits: list[Commit] = []
        unplaced = yield from select(is_unplaced, store.tasks())
        self._unplaced = {task.id: None for task in unplaced}
        self._unchecked = {service.id: None for service in store.services()}

    def _rebuild(self, cls: type[Reconciler], make_scheduler: MakeScheduler) -> Steps[Reconciler]:
        view = self._reconcilers.view_for(cls, self.store, self.now)
        create = partial(
            rebuild, cls, view, self.now, make_scheduler, self._admit_rollback, in_steps=True
        )
        # Only the placer's constructor calls the application, and it reads nothing yet.
        reconciler = yield from compute(0 if cls is Placer else workload_size(self.store), create)
        if isinstance(reconciler, Placer):
            reconciler.parks_jobs = False  # the scheduler must know every waiting task
        if isinstance(reconciler, LoadsInSteps):
            yield from reconciler.loading
        return reconciler

    def forget_changes(self) -> None:
        """Clear ``decisions`` and ``commits``."""
        self.decisions, self.commits = {}, []

    def changed(self, kind: str) -> list[str]:
        """Return the ids of the objects of a kind in ``decisions``."""
        return [id for changed_kind, id in self.decisions if changed_kind == kind]

    def unplaced(self) -> list[Task]:
        """Return the unplaced tasks, oldest first."""
        tasks = [t for t in map(self.store.task, self._unplaced) if t and is_unplaced(t)]
        self._unplaced = {task.id: None for task in tasks}
        return tasks

    def incomplete(self) -> list[Service]:
        """Return the services that lack tasks or have an unfinished update, oldest first."""
        store = self.store
        services = filter(None, map(store.service, self._unchecked))
        incomplete = [
            service
            for service in services
            if _missing_count(store, service) or _unfinished_note(store, service)
        ]
        self._unchecked = {service.id: None for service in incomplete}
        return sorted(incomplete, key=lambda service: service.created_at)

    def _admit_rollback(self, tx: Transaction, service: Service) -> Service:
        return admit_automatic_rollback(tx, service, self._context)

    def turn(self, action: Action | None = None) -> None:
        """Run one turn with ``action`` as its request. Without an action, the turn records the
        nodes' status reports.

        If ``action`` raises, the preview must not be used again.
        """
        finish(self.turn_in_steps(action and (lambda tx, context: compute(0, action, tx, context))))

    def turn_in_steps(self, action: SteppedAction | None = None) -> Steps[None]:
        tx = self.store.begin(self.store.version + 1, self.now)
        tx.is_sliced = self._is_sliced
        if action is None:
            yield from self._report(tx)
        mark = tx.mark()
        if action is not None:
            yield from action(tx, self._context)
        for _ in self._reconcilers.slices(tx, self.now):
            yield STEP_OBJECTS
        yield from convert(partial(self._record, tx), tx.changes_since(mark))
        self.commits.append(commit := (yield from compute(tx.mark(), self.store.install, tx)))
        for kind, old, new, _ in commit.changes:
            if kind == "service":
                self._unchecked[(new or old).id] = None
            elif kind == "task":
                self._unchecked[(new or old).service_id] = None
                if new is not None and is_unplaced(new):
                    self._unplaced[new.id] = None
            yield None
        self.now += TURN_S

    def settle_in_steps(self) -> Steps[None]:
        """Run turns until nothing changes any more, and pause before each turn."""
        turns = tasks = 0
        while (due_at := self._due_at()) is not None:
            yield STEP_OBJECTS
            self.now = max(self.now, due_at)
            yield from self.turn_in_steps()
            turns, tasks = turns + 1, max(tasks, self.store.count("task"))
            if turns > TURNS_PER_TASK_MAX * (tasks + 1):
                raise Internal(f"the swarm did not settle within {turns} turns")

    def settle(self, action: Action | None = None) -> None:
        """Run ``action`` and all its consequences."""
        self.turn(action)
        finish(self.settle_in_steps())

    # -- stepping through events one at a time

    def unreported(self) -> list[Task]:
        """Return the tasks that are about to start or stop."""
        tasks = filter(None, map(self.store.task, self._unreported))
        return [task for task in tasks if _next_state(task) and is_node_up(self.store, task)]

    def wait_until(self, time: float) -> None:
        """Let time pass without running a turn."""
        self.now = max(self.now, time)

    def report(self, task_ids: Iterable[str]) -> None:
        """Run a turn in which only these tasks start or stop."""
        others, self._unreported = self._unreported, dict.fromkeys(task_ids)
        others = {id: None for id in others if id not in self._unreported}
        self.turn()
        self._unreported |= others

    def advance(self) -> bool:
        """Run the next turn that is due. Return False if there is none."""
        return finish(self.advance_in_steps())

    def advance_in_steps(self) -> Steps[bool]:
        if (due_at := self._due_at()) is not None:
            self.now = max(self.now, due_at)
            yield from self.turn_in_steps()
        return due_at is not None

    def next_update_at(self) -> float | None:
        """Return when the next delay or monitoring period of a rolling update ends."""
        return self._updates.wake_at()

    def _due_at(self) -> float | None:
        next_deadline = self._reconcilers.wake_at()
        if self._unreported or (next_deadline is not None and next_deadline <= self.now):
            return self.now
        deadlines = (self._updates.wake_at(), self._restarts.wake_at())
        return min((at for at in deadlines if at is not None), default=None)

    def _report(self, tx: Transaction) -> Steps[None]:
        unreported, self._unreported = self._unreported, {}
        for task in filter(None, map(tx.task, unreported)):
            if awaits_image(task):
                record_pull(tx, task, TaskStatus(TaskState.READY))
            elif (state := _next_state(task)) and is_node_up(tx, task):
                record_status(tx, task, TaskStatus(state), "")
            yield None

    def _record(self, tx: Transaction, change: Change) -> None:
        key = (change.kind, change.id)
        if (before := self.decisions.get(key)) is not None:
            is_created = before.old is None and change.new is not None
            change = Change(
                change.kind, before.old, change.new, (before if is_created else change).because
            )
        if change.old is None and change.new is None:
            del self.decisions[key]
            return
        self.decisions[key] = change
        if change.new is None:
            return
        if change.kind == "task" and (_next_state(change.new) or awaits_image(change.new)):
            self._unreported[change.id] = None
        # The node may have come back, with tasks that it still has to stop.
        elif change.kind == "node":
            self._unreported |= {t.id: None for t in tx.tasks_of_node(change.id) if _next_state(t)}

    def placed(self) -> list[Task]:
        """Return the tasks that got a node during the preview, and still have it."""
        return [
            new
            for kind, old, new, _ in self.decisions.values()
            if kind == "task" and new is not None and is_placed(new)
            if old is None or old.state < TaskState.ASSIGNED
        ]

    def waiting(self, tasks: Iterable[Task]) -> list[Task]:
        """Return the unplaced tasks among ``tasks``, as pending tasks with their reason. This
        includes tasks that wait for an address or a port, which the scheduler has never seen."""
        pending = []
        reasons: dict[str, str] = {}
        for task in filter(is_unplaced, tasks):
            if task.state is TaskState.NEW:
                if task.service_id not in reasons:
                    error = Allocator(self.store, self.now).allocation_error(self.store, task)
                    reasons[task.service_id] = error.message if error else "no address yet"
                task = replace(task, state=TaskState.PENDING, err=reasons[task.service_id])
            pending.append(task)
        return pending


def _next_state(task: Task) -> TaskState | None:
    """Return the state that a task's node would report next; None if it has nothing to do."""
    if not may_hold_node(task) or task.desired_state < TaskState.RUNNING:
        return None
    if task.desired_state > TaskState.COMPLETE:
        return TaskState.SHUTDOWN
    return TaskState.RUNNING if task.state < TaskState.RUNNING else None


def is_placed(task: Task) -> bool:
    """Return whether a task has a node and is meant to stay there."""
    return may_hold_node(task) and task.desired_state <= TaskState.COMPLETE


def missing_tasks(
    view: Reader, among: Iterable[Service] | None = None, *, counts_successors: bool = True
) -> dict[str, int]:
    """Return how many tasks each incomplete service lacks, by name: the tasks that wait for a node,
    and the tasks that ended and that the restart policy does not replace. A global service without
    any task lacks one. With ``counts_successors``, so does a slot with a pending successor."""
    services = view.services() if among is None else among
    return {
        service.spec.name: number
        for service in services
        if (number := _missing_count(view, service, counts_successors))
    }


def _missing_count(view: Reader, service: Service, counts_successors: bool = True) -> int:
    tasks, mode = view.tasks_of_service(service.id), service.spec.mode
    waiting = sum(map(is_unplaced, tasks))
    if isinstance(mode, Replicated):
        filled = len({task.slot for task in tasks if is_placed(task)})
        return max(waiting if counts_successors else 0, mode.replicas - filled)
    if runs_nowhere(service, tasks):
        return 1
    return waiting + abandoned_slots(service, tasks)


def abandoned_slots(service: Service, tasks: Iterable[Task]) -> int:
    """Return how many slots of a replicated job will never complete in its current iteration,
    because the restart policy does not replace their tasks. It is 0 for any other service."""
    if not isinstance(service.spec.mode, ReplicatedJob) or service.job_status is None:
        return 0
    current = (task for task in tasks if task.job_iteration == service.job_status.iteration)
    slots = by_slot_number(sorted(current, key=attrgetter("created_at")))
    return sum(
        slot_state(history) is SlotState.OVER
        and all(task.state is not TaskState.COMPLETE for task in history)
        for history in slots.values()
    )


def unfinished_updates(view: Reader, among: Iterable[Service] | None = None) -> dict[str, str]:
    """Return how far each unfinished update of a settled swarm has progressed, by service name."""
    services = view.services() if among is None else among
    return {
        service.spec.name: text for service in services if (text := _unfinished_note(view, service))
    }


def _unfinished_note(view: Reader, service: Service) -> str:
    status = service.update_status
    if status is None or not (status.state.is_paused or status.state.is_under_way):
        return ""
    if status.state.is_paused:
        return status.message
    done, total = progress(service, view)
    return f"the update is stuck after {done} of {total} tasks"


def quorum_warning(nodes: Iterable[Node]) -> str:
    """Return a warning if there are managers, but no majority of them is up; otherwise ""."""
    managers = [node for node in nodes if node.role is Role.MANAGER]
    managers = [node for node in managers if node.manager is None or node.manager.is_voter]
    up = sum(node.state is not NodeState.DOWN for node in managers)
    needed = len(managers) // 2 + 1
    if up >= needed or not managers:
        return ""
    return (
        f"{up} of {quantity(len(managers), 'manager')} would be left, so the quorum would be lost: "
        f"nothing would start until {needed - up} more {'is' if needed - up == 1 else 'are'} back"
    )
