"""An index of one service's placed tasks by slot, for budgets, limits per label and successors."""

from __future__ import annotations

from collections.abc import Iterable

from pyswarm.model.objects import Task


class SlotIndex:
    """The ids of the tasks of one service that are on a node, including stopping tasks."""

    __slots__ = ("ids", "shared")

    def __init__(self, tasks: Iterable[Task]) -> None:
        self.ids: dict[int, dict[str, None]] = {}  # by slot
        self.shared: dict[int, None] = {}  # the slots with several tasks
        for task in tasks:
            self.add(task)

    def add(self, task: Task) -> None:
        ids = self.ids.setdefault(task.slot, {})
        ids[task.id] = None
        if len(ids) > 1:
            self.shared[task.slot] = None

    def remove(self, task: Task) -> None:
        ids = self.ids[task.slot]
        del ids[task.id]
        if len(ids) == 1:
            del self.shared[task.slot]
        elif not ids:
            del self.ids[task.slot]
