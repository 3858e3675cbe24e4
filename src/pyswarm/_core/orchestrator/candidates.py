"""Remembers which slots of a service have a candidate, and which of them wait for the budget.

An update that pulls first can give thousands of slots a candidate at once. A slot is read again
only when its tasks or their nodes change, or when the budget has a place for it.
"""

from collections.abc import Iterator

from pyswarm._core.orchestrator.backlog import Backlog
from pyswarm._core.orchestrator.budget import BudgetTracker
from pyswarm._core.orchestrator.rollout import Key
from pyswarm._core.store import Reader
from pyswarm.model.objects import Service
from pyswarm.model.settings.budgets import Budget


class Candidates:
    """The slots of one service whose candidates have been neither promoted nor withdrawn."""

    def __init__(self) -> None:
        self._slots: dict[Key, None] = {}
        self._stopping_first: dict[Key, None] = {}
        self._held: Backlog[Key] = Backlog()  # each needs one place in the budget
        self._to_retry: dict[Key, None] = {}
        self._budget = BudgetTracker()

    def __bool__(self) -> bool:
        return bool(self._slots)

    def stopping_first(self) -> Iterator[Key]:
        """Yield the slots whose incumbent stops before their candidate starts."""
        return iter(self._stopping_first)

    def budget(self, view: Reader, service: Service) -> Budget | None:
        return self._budget.budget(view, service)

    def on_slot_change(self, key: Key) -> None:
        self._budget.touch(key)

    def on_service_change(self) -> None:
        """Retry every slot that stops first, since the order or the budget may be different."""
        self._to_retry |= self._stopping_first
        self._budget = BudgetTracker()

    def with_due(self, view: Reader, service: Service, changed: dict[Key, None]) -> dict[Key, None]:
        """Return the ``changed`` slots, and those that may advance without having changed."""
        due, self._to_retry = changed | self._to_retry, {}
        if self._held:
            budget = self.budget(view, service)
            wanted = len(due) + (len(self._held) if budget is None else budget.left)
            while len(due) < wanted and (key := self._held.pop()) is not None:
                due[key] = None
        return due

    def discard(self, key: Key) -> None:
        self._slots.pop(key, None)
        self._stopping_first.pop(key, None)
        self._held.discard(key)

    def add(self, key: Key, *, stops_first: bool) -> None:
        self._slots[key] = None
        if stops_first:
            self._stopping_first[key] = None

    def hold(self, key: Key, budget: Budget) -> None:
        """Note that the budget has not let the incumbent of a slot stop."""
        if (key[0] or key[1]) in budget.available:
            self._held.add(key)
        else:  # it needs no place, but only that the budget is no longer exceeded
            self._to_retry[key] = None
