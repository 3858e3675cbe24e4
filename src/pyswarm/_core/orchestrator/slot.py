"""The roles of the tasks in a slot, and the state machine of its handover from one to the next.

A task is *live* until it is told to stop, so a failed task is live while it waits for its restart.
A slot has at most two live tasks. The *incumbent* holds the slot. The *candidate* was created to
replace it, by an update or a move, and becomes the incumbent when the incumbent is stopped, for
whatever reason. A candidate that fails is restarted, and its successor is the candidate again.

Four fields link a candidate to its incumbent: ``incumbent``, ``takes_over``, ``replaces`` and
``pull_node``. :class:`Handover` names their combinations, and ``TRANSITIONS`` says where each
:class:`HandoverEvent` leads. Only this module changes those fields. A task that holds its slot
alone keeps them as a record, and its ``replaces`` names a stopping task for whose end it waits.

Reconcilers read the roles from :class:`Slot`, and decide when an event happens. They call
:func:`begin_handover` and :func:`advance_handover`, and create and stop tasks with
:func:`change_slot`.
"""

from collections.abc import Sequence
from enum import Enum, auto
from operator import attrgetter

from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator.attempts import inherited_tally, judged_as_stopped
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.task import (
    has_ended,
    has_stopped,
    is_invalid_node,
    is_running,
    is_unplaced,
    predecessor,
    resources_to_keep,
    tasks_of_slot,
)
from pyswarm._core.store import Reader, Transaction
from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.model.settings.budgets import Budget
from pyswarm.model.states import TaskOrigin, TaskState


class Handover(Enum):
    """How a candidate takes the slot. Each comment says when the incumbent stops."""

    NONE = auto()  # there is no candidate
    DELAYED = auto()  # not yet: the candidate has failed, and its successor waits to start
    START_FIRST = auto()  # when the candidate of an update runs
    TAKE_ROOM = auto()  # when a start-first candidate has reserved the incumbent's room
    PULL_FIRST = auto()  # when the candidate's image has been pulled
    STOP_FIRST = auto()  # when the budget allows it and, in a gang, the candidate has room
    MOVE = auto()  # when the candidate of a drain or a rebalance runs
    GANG_MOVE = auto()  # when the candidate of a drain has room; it starts afterwards


class HandoverEvent(Enum):
    """What can happen to a handover."""

    START = auto()  # the order is start-first, so a waiting task starts beside the other one
    FOLLOW = auto()  # a stop-first update keeps a task, which now waits for the other one
    CLAIM_ROOM = auto()  # a start-first candidate may reserve its incumbent's room
    DROP_CLAIM = auto()
    PULLED = auto()
    RELEASE = auto()  # the incumbent was stopped to make way for the candidate
    LOSE = auto()  # the incumbent has ended, or had to leave its node


_UNCHANGED = {state: state for state in Handover}
_MOVES = (Handover.MOVE, Handover.GANG_MOVE)
_STOPS_EARLY = (Handover.TAKE_ROOM, Handover.PULL_FIRST, Handover.STOP_FIRST, Handover.GANG_MOVE)

TRANSITIONS: dict[HandoverEvent, dict[Handover, Handover]] = {
    HandoverEvent.START: {
        Handover.NONE: Handover.NONE,
        Handover.DELAYED: Handover.START_FIRST,
        Handover.PULL_FIRST: Handover.START_FIRST,
        Handover.STOP_FIRST: Handover.START_FIRST,
        Handover.MOVE: Handover.MOVE,
        Handover.GANG_MOVE: Handover.MOVE,
    },
    HandoverEvent.FOLLOW: {
        **_UNCHANGED,
        Handover.DELAYED: Handover.STOP_FIRST,
        Handover.START_FIRST: Handover.TAKE_ROOM,
        Handover.MOVE: Handover.GANG_MOVE,
    },
    HandoverEvent.CLAIM_ROOM: {Handover.START_FIRST: Handover.TAKE_ROOM},
    HandoverEvent.DROP_CLAIM: {
        Handover.START_FIRST: Handover.START_FIRST,
        Handover.TAKE_ROOM: Handover.START_FIRST,
    },
    HandoverEvent.PULLED: {**_UNCHANGED, Handover.PULL_FIRST: Handover.STOP_FIRST},
    HandoverEvent.RELEASE: dict.fromkeys(_STOPS_EARLY, Handover.NONE),
    HandoverEvent.LOSE: {state: Handover.NONE for state in Handover if state is not Handover.NONE},
}
"""An event changes nothing in a state that is not listed. Two more things end a handover without an
event, because they change no link: a candidate that runs wins, and a needless one is withdrawn."""


class Slot:
    """A read-only view of the tasks of one slot."""

    __slots__ = ("candidate", "incumbent", "live", "tasks")

    def __init__(self, tasks: Sequence[Task]) -> None:
        self.tasks: list[Task] = sorted(tasks, key=attrgetter("created_at"))
        """All tasks, oldest first. Tasks of the same age stay in the order of their creation."""
        self.live: list[Task] = [t for t in self.tasks if t.desired_state <= TaskState.RUNNING]
        self.incumbent: Task | None = self.live[0] if self.live else None
        self.candidate: Task | None = None
        if len(self.live) > 1:
            ids = {task.id for task in self.live}
            self.incumbent = min(self.live, key=lambda task: self.incumbent_of(task) in ids)
            others = [task for task in reversed(self.live) if task is not self.incumbent]
            self.candidate = max(others, key=lambda t: (t.takes_traffic, not has_ended(t)))

    @classmethod
    def of(cls, view: Reader, task: Task) -> Slot:
        """Return the slot of a service's task."""
        return cls(view.tasks_of_slot(task.service_id, task.slot, task.node_id))

    def incumbent_of(self, task: Task) -> str:
        """Return the id of the task that ``task`` was created to replace; "" if there is none.

        Formats before 7 do not store that id. It is then inferred from the other links of the task,
        and from the order of the slot's tasks.
        """
        if linked := task.incumbent or task.takes_over:
            return linked
        earlier = self.tasks[: [other.id for other in self.tasks].index(task.id)]
        for other in earlier:
            if other.desired_state <= TaskState.RUNNING and other.incumbent != task.id:
                return other.id
        # Only a successor inherits a position in the queue from before its creation.
        is_successor = task.origin is not TaskOrigin.CREATED or 0 < task.queued_at < task.created_at
        # An incumbent that stayed was stopped later, unlike a candidate that this task displaced.
        earlier = [other for other in earlier if other.updated_at > task.created_at] or earlier
        return task.replaces or (earlier[-1].id if earlier and is_successor else "")

    @property
    def surplus(self) -> list[Task]:
        """The live tasks without a role. Only data from before format 7 has such tasks."""
        return [t for t in self.live if t is not self.incumbent and t is not self.candidate]

    @property
    def attempts(self) -> list[Task]:
        """The present and former candidates of the incumbent, as far as the history has them."""
        old = self.incumbent
        return [t for t in self.tasks if old is not None and self.incumbent_of(t) == old.id]

    def handover_to(self, task: Task | None) -> Handover:
        """Return the state of the handover to ``task``, which may have changed since this slot was
        read. It is NONE for every task but the candidate."""
        old, new = self.incumbent, self.candidate
        if old is None or new is None or task is None or task.id != new.id:
            return Handover.NONE
        stops_early = task.replaces == old.id
        if task.takes_over == old.id:
            return Handover.GANG_MOVE if stops_early else Handover.MOVE
        if task.desired_state is TaskState.RUNNING:
            return Handover.TAKE_ROOM if stops_early else Handover.START_FIRST
        if not stops_early:
            return Handover.DELAYED
        return Handover.PULL_FIRST if task.pull_node else Handover.STOP_FIRST

    @property
    def handover(self) -> Handover:
        """The state of the handover to the candidate."""
        return self.handover_to(self.candidate)

    @property
    def is_moving(self) -> bool:
        """Whether the candidate belongs to a drain or a rebalance, rather than to an update."""
        return self.handover in _MOVES

    @property
    def stops_early(self) -> bool:
        """Whether the incumbent is to stop before the candidate runs."""
        return self.handover in _STOPS_EARLY


def begin_handover(task: Task, old: Task, state: Handover) -> Task:
    """Return a new task, linked to ``old`` as its candidate in this state. With NONE, it only
    records that it succeeds ``old``. The caller has chosen the task's desired state."""
    return replace(
        task,
        incumbent=old.id,
        takes_over=old.id if state in _MOVES else "",
        replaces=old.id if state in _STOPS_EARLY else task.replaces,
        pull_node=old.node_id if state is Handover.PULL_FIRST else "",
    )


def advance_handover(tx: Transaction, slot: Slot, task: Task, event: HandoverEvent) -> Task:
    """Return a live task of the slot after an event, for the caller to store. For RELEASE and LOSE,
    ``slot`` is the slot as it was before its incumbent was stopped."""
    if (before := slot.handover_to(task)) not in TRANSITIONS[event]:
        return task
    old, others = slot.incumbent, [other for other in slot.live if other.id != task.id]
    assert old is not None
    match event:
        case HandoverEvent.START:
            task = replace(task, desired_state=TaskState.RUNNING, replaces="")
            # The other task will not give up its room now, so this one must look for its own.
            if before is Handover.PULL_FIRST:
                return replace(task, pull_node="", kept_room=None, reserved_on="")
            is_shared = task.kept_room and any(t.id == task.kept_room.task_id for t in others)
            return replace(task, kept_room=None) if is_shared else task
        case HandoverEvent.FOLLOW:
            return replace(task, replaces=predecessor(others, tx))
        case HandoverEvent.CLAIM_ROOM:
            return replace(task, replaces=old.id)
        case HandoverEvent.DROP_CLAIM:
            return replace(task, replaces="") if task.replaces else task
        case HandoverEvent.PULLED:
            return replace(task, pull_node="")
        case HandoverEvent.RELEASE:
            return _released(tx, slot, old, task, before)
        case HandoverEvent.LOSE:
            if before in (Handover.TAKE_ROOM, Handover.GANG_MOVE) and has_stopped(old, tx):
                # It was not stopped for this task, so a gang must not run without it.
                task = replace(task, replaces="")
            return replace(_with_room_of(tx, old, task), pull_node="")


def _released(tx: Transaction, slot: Slot, old: Task, new: Task, before: Handover) -> Task:
    """Return a candidate whose incumbent was just stopped for it."""
    if before is Handover.TAKE_ROOM:  # a reservation alone would not keep out older waiting tasks
        return _with_room_of(tx, old, new)
    new = replace(new, start_after=max(tx.now, new.start_after))  # the stop's time limit begins
    if before is Handover.GANG_MOVE:
        return continuing_wait(tx, new, old) if old.desired_state is TaskState.READY else new
    slowest = predecessor((task for task in slot.tasks if task.id != new.id), tx)
    return replace(new, replaces=slowest or old.id, pull_node="")


def _with_room_of(view: Reader, old: Task, new: Task) -> Task:
    if is_unplaced(new) and new.kept_room is None:
        return replace(new, kept_room=resources_to_keep(view, [old]))
    return new


def continuing_wait(view: Reader, successor: Task, task: Task) -> Task:
    """Return a successor that waits for whatever ``task``, which has not started, still waits for:
    its restart delay, and the end of its predecessor."""
    has_predecessor = not has_stopped(view.task(task.replaces), view)
    successor = replace(successor, replaces=task.replaces if has_predecessor else task.id)
    if successor.spec_version != task.spec_version:
        return successor  # failures of another spec do not count
    return replace(
        successor,
        start_after=max(successor.start_after, task.start_after),
        failed_before=task.failed_before,
        crash_counts_until=task.crash_counts_until,
        is_on_probation=task.is_on_probation,
    )


def successors(view: Reader, task: Task) -> list[Task]:
    """Return the tasks that a move has created to take over from ``task``, oldest first."""
    return [other for other in Slot.of(view, task).tasks if other.takes_over == task.id]


def forget_moves(tx: Transaction, task: Task, reason: Reason) -> None:
    """Unlink the failed candidates of a task's earlier moves, which would end its next move too."""
    for failed in successors(tx, task):
        tx.update(replace(failed, takes_over=""), reason)


def has_room(task: Task, view: Reader) -> bool:
    """Return whether a task has a reservation, or a node on which it can still start."""
    if task.state <= TaskState.PENDING:
        return bool(task.reserved_on)
    return not has_ended(task) and not is_invalid_node(view.node(task.node_id))


def change_slot(
    tx: Transaction,
    reason: Reason,
    *,
    create: Task | None = None,
    stop: Sequence[Task] = (),
    stop_reason: Reason | None = None,
    desired: TaskState | None = TaskState.SHUTDOWN,
    budget: Budget | None = None,
    is_vacant: bool = False,
) -> bool:
    """Create a task, stop tasks, or do both in one slot.

    The stopped tasks get the state ``desired``. None deletes them instead, which is only safe if
    no node has them. Planned work passes the service's ``budget``. If that does not allow the
    stops, nothing is written and the result is False.

    If a live task stays in the slot, the new task becomes its candidate, and an earlier candidate
    is withdrawn. A caller that knows that no task stays passes ``is_vacant``, which saves a query.
    """
    if budget is not None and not budget.allows_stopping(stop):
        return False
    withdrawn: list[Task] = []
    if create is not None:
        if not is_vacant and create.job_iteration is None:  # the runs of a job may share a slot
            stopped = {task.id for task in stop}
            slot = Slot([task for task in Slot.of(tx, create).tasks if task.id not in stopped])
            has_won = slot.candidate is not None and is_running(slot.candidate, tx)
            if (stays := slot.candidate if has_won else slot.incumbent) is not None:
                create = replace(create, incumbent=stays.id)
                withdrawn = [task for task in slot.live if task is not stays]
        elif create.job_iteration is not None and not create.incumbent:
            create = _with_tally_of_slot(tx, create)
        tx.create(create, reason)
    for task in withdrawn:
        tx.change(task, because("superseded"), desired_state=TaskState.SHUTDOWN)
    for task in stop:
        if desired is None:
            tx.delete("task", task.id, stop_reason or reason)
        elif task.desired_state <= desired:
            if task.job_iteration is not None:
                task = judged_as_stopped(tx, task)
            tx.update(replace(task, desired_state=desired), stop_reason or reason)
    return True


def _with_tally_of_slot(tx: Transaction, new: Task) -> Task:
    """Continue the tally of a job's slot that was left empty, as on a node that went down."""
    if new.origin is TaskOrigin.CREATED and not new.node_id:
        return new
    tasks = tasks_of_slot(tx, tx.need("service", new.service_id), new.slot, new.node_id)
    earlier = [task for task in tasks if task.job_iteration == new.job_iteration]
    return replace(new, tally=inherited_tally(earlier[-1], new.spec_version)) if earlier else new
