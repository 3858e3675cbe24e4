"""Tracks which slots are in use during one run (*iteration*) of a replicated job.

A slot is in progress (a task of it may still complete), over (a task completed, or the restart
policy gave up), or free. A job may have too many slots to read them all for each task that ends, so
a :class:`Run` keeps the number of slots in progress, the slots that became free again, and the
lowest slot number that was never used. A ``Run`` is a cache of the tasks.
"""

from collections.abc import Sequence
from enum import Enum

from pyswarm._core.orchestrator.backlog import Backlog
from pyswarm._core.orchestrator.task import by_slot_number, should_restart
from pyswarm.model.objects import Task
from pyswarm.model.states import TaskState


class SlotState(Enum):
    """The state of a slot of a job."""

    FREE = "free"
    UNDER_WAY = "under way"
    OVER = "over"


def slot_state(tasks: Sequence[Task]) -> SlotState:
    """Return the state of a slot with these tasks of the current iteration, oldest first."""
    tasks = [task for task in tasks if task.desired_state is not TaskState.REMOVE]
    if not tasks:
        return SlotState.FREE
    if any(task.state is TaskState.COMPLETE for task in tasks):
        return SlotState.OVER
    if any(task.desired_state <= TaskState.COMPLETE for task in tasks):
        return SlotState.UNDER_WAY
    # `Restarts` has created no successor here, so the job fills the slot if the policy allows it.
    return SlotState.FREE if should_restart(tasks[-1], tasks) else SlotState.OVER


class Run:
    """The slots of one iteration of a replicated job."""

    __slots__ = ("_freed", "_slots", "_unused", "iteration", "touched", "under_way")

    def __init__(self, iteration: int, tasks: Sequence[Task]) -> None:
        self.iteration: int = iteration
        self.under_way: int = 0  # the number of slots in progress
        self.touched: dict[int, None] = {}
        """Slots whose tasks have changed since they were last read."""
        self._slots: dict[int, SlotState] = {}  # slots that are not free
        self._freed: Backlog[int] = Backlog()  # free slots below `_unused`
        self._unused = 0  # the lowest slot that was never used
        for slot, slot_tasks in by_slot_number(tasks).items():
            self.set(slot, slot_state(slot_tasks))

    def __len__(self) -> int:
        return len(self._slots)

    def is_under_way(self, slot: int) -> bool:
        """Return whether a task of the slot may still complete."""
        return self._slots.get(slot) is SlotState.UNDER_WAY

    def was_used(self, slot: int) -> bool:
        """Return whether the slot may have had a task."""
        return slot < self._unused

    def slots_under_way(self) -> list[int]:
        return [slot for slot, state in self._slots.items() if state is SlotState.UNDER_WAY]

    def set(self, slot: int, state: SlotState) -> None:
        if self.is_under_way(slot):
            self.under_way -= 1
        if slot >= self._unused:
            self._freed.update(range(self._unused, slot + 1))
            self._unused = slot + 1
        if state is SlotState.FREE:
            self._slots.pop(slot, None)
            self._freed.add(slot)
            return
        self._slots[slot] = state
        self._freed.discard(slot)
        if state is SlotState.UNDER_WAY:
            self.under_way += 1

    def next_free(self, total: int) -> int | None:
        """Return the lowest free slot below ``total``; None if there is none."""
        slot = self._freed.first()
        if slot is None:
            slot = self._unused
        return slot if slot < total else None
