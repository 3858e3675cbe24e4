"""The roles of the tasks in a slot, and the one function that creates and stops tasks.

A task is *live* until it is told to stop, so a failed task is live while it waits for its restart.
A slot has at most two live tasks. The *incumbent* holds the slot. The *candidate* was created to
replace it, by an update or a move, and becomes the incumbent when the incumbent is stopped, for
whatever reason. A candidate that fails is restarted, and its successor is the candidate again.

Reconcilers read these roles from :class:`Slot`, and change them with :func:`change_slot`.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import attrgetter

from pyswarm._base.machine import Reason
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.orchestrator.task import has_ended, is_invalid_node, is_running
from pyswarm._core.store import Reader, Transaction
from pyswarm.model.budgets import Budget
from pyswarm.model.objects import Task
from pyswarm.model.replace import replace
from pyswarm.model.states import TaskOrigin, TaskState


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
        """The live tasks without a role. Only earlier releases have created such tasks."""
        return [t for t in self.live if t is not self.incumbent and t is not self.candidate]

    @property
    def attempts(self) -> list[Task]:
        """The present and former candidates of the incumbent, as far as the history has them."""
        old = self.incumbent
        return [t for t in self.tasks if old is not None and self.incumbent_of(t) == old.id]

    @property
    def is_moving(self) -> bool:
        """Whether the candidate belongs to a drain or a rebalance, rather than to an update."""
        old, new = self.incumbent, self.candidate
        return old is not None and new is not None and new.takes_over == old.id

    @property
    def reserves_first(self) -> bool:
        """Whether the incumbent stops before the candidate starts, but only once that has room.
        The members of a gang are replaced in this order instead of stop-first."""
        old, new = self.incumbent, self.candidate
        return old is not None and new is not None and new.replaces == old.id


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
        tx.create(create, reason)
    for task in withdrawn:
        tx.change(task, because("superseded"), desired_state=TaskState.SHUTDOWN)
    for task in stop:
        if desired is None:
            tx.delete("task", task.id, stop_reason or reason)
        elif task.desired_state <= desired:
            tx.update(replace(task, desired_state=desired), stop_reason or reason)
    return True
