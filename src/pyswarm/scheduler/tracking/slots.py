"""Indexes of one service's slots, for budgets, limits per label and successors."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from itertools import product

from pyswarm.model.objects import Node, Task
from pyswarm.model.states import NodeState
from pyswarm.scheduler.matching.reservation import (
    Holder,
    is_queued,
    is_set_aside,
    is_stopping,
    task_of,
)

Slot = tuple[int, int | None]  # with the run of its job
Place = tuple[str, str]  # a label and its value
View = tuple[bool, bool]
"""Whether kept room is left out, and whether stopping tasks and reservations are."""
_VIEWS = tuple(product((False, True), (False, True)))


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


class LabelCounts:
    """The slots of one service at each value of the labels that ``max_replicas_per`` limits.

    A slot counts wherever it has a task, even one that is stopping, and wherever room is set aside
    for it. On a node that is down, only active tasks count.
    """

    def __init__(self, limits: Iterable[tuple[str, int]]) -> None:
        self._most = dict(limits)
        self._counts: Counter[tuple[View, Place]] = Counter()  # of slots
        self._full: dict[View, dict[Place, None]] = {view: {} for view in _VIEWS}
        self.held: dict[Slot, dict[str, list[tuple[View, Place]]]] = {}
        """Where each holder of a slot counts, by the holder's id."""

    def put(self, holder: Holder, node: Node | None) -> None:
        """Count a new or changed holder on its node. Without a node, stop counting it."""
        slot = slot_of(task_of(holder))
        before, held = self._counted(slot), self.held.setdefault(slot, {})
        held[holder.id] = [] if node is None else self._entries(holder, node)
        if not held[holder.id]:
            del held[holder.id]
        if not held:
            del self.held[slot]
        after = self._counted(slot)
        for view, place in before | after:
            self._counts[view, place] += ((view, place) in after) - ((view, place) in before)
            if self._counts[view, place] >= self._most[place[0]]:
                self._full[view][place] = None
            else:
                self._full[view].pop(place, None)

    def full_for(
        self,
        task: Task,
        home: Node | None,
        planned: Iterable[tuple[Holder, Node]],
        *,
        is_lasting: bool,
    ) -> tuple[Place, ...]:
        """Return where other slots leave a task no place. Its own slot is left out, so that a
        successor may start beside its predecessor. At the values of ``home``, so is kept room, or
        slots that keep room at one value would keep each other out for ever. ``planned`` has
        further reservations."""
        own, full = self._counted(slot_of(task)), self._full[False, is_lasting].copy()
        at_home = self._places(home) if home is not None else []
        added: dict[Place, dict[Slot, None]] = {place: {} for place in at_home}
        added |= {place: {} for _, place in own}
        for holder, node in planned:
            slot = slot_of(task_of(holder))
            for place in self._places(node) if slot != slot_of(task) else ():
                if ((place in at_home, is_lasting), place) not in self._counted(slot):
                    added.setdefault(place, {})[slot] = None
        for place, slots in added.items():
            key = (place in at_home, is_lasting), place
            full[place] = None
            if self._counts[key] - (key in own) + len(slots) < self._most[place[0]]:
                del full[place]
        return tuple(sorted(full))

    def _places(self, node: Node) -> list[Place]:
        return [(label, node.spec.labels.get(label, "")) for label in self._most]

    def _entries(self, holder: Holder, node: Node) -> list[tuple[View, Place]]:
        is_passing = is_stopping(holder) or is_queued(holder)
        is_kept = is_set_aside(holder) and not is_passing
        if node.state is NodeState.DOWN and (is_kept or is_passing):
            return []
        views = (view for view in _VIEWS if not ((view[0] and is_kept) or (view[1] and is_passing)))
        return list(product(views, self._places(node)))

    def _counted(self, slot: Slot) -> dict[tuple[View, Place], None]:
        return {entry: None for entries in self.held.get(slot, {}).values() for entry in entries}


def slot_of(task: Task) -> Slot:
    return task.slot, task.job_iteration
