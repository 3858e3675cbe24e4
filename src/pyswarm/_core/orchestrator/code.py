"""Removes the parts of code that no service, rollback or unfinished task needs."""

from collections.abc import Iterator

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.store import Changes, Reader, Transaction
from pyswarm.model import TaskSpec, TaskState
from pyswarm.model.custom_objects.kinds import STACK_RECORD
from pyswarm.model.requests import CreateService, Together, UpdateService
from pyswarm.model.rules.spec_history import known_specs
from pyswarm.model.settings.code import KEEP_S, is_part_name, parts_of
from pyswarm.model.wire import unpacked


class UnusedCode:
    """Looks for unused parts at intervals, for as long as the swarm has any code."""

    watches: frozenset[str] = frozenset({"config"})

    def __init__(self, view: Reader, now: float) -> None:
        """Schedule a search if there is code."""
        has_code = any(is_part_name(config.spec.name) for config in view.configs())
        self._due_at = _next_search(now) if has_code else None

    @staticmethod
    def must_see(obj: object) -> bool:
        """A service that is set aside still needs its code."""
        return True

    def wake_at(self) -> float | None:
        """Return the time of the next search."""
        return self._due_at

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Schedule a search when a part is uploaded, and search when that is due."""
        if self._due_at is None:
            configs = (change.new for change in changed if change.kind == "config" and change.new)
            if any(is_part_name(config.spec.name) for config in configs):
                self._due_at = _next_search(now)
        elif self._due_at <= now:
            self._due_at = _next_search(now) if _remove_unused(tx, now) else None


def _next_search(now: float) -> float:
    """The times are fixed, so that a new leader keeps the schedule."""
    return (now // KEEP_S + 1) * KEEP_S


def _remove_unused(tx: Transaction, now: float) -> bool:
    """Remove unused parts, and return whether any part remains."""
    parts = {part.id: part for part in tx.configs() if is_part_name(part.spec.name)}
    needed = needed_parts(tx)
    for part in [*parts.values()]:
        if part.spec.name not in needed and part.updated_at + KEEP_S <= now and tx.writes_left > 0:
            tx.delete("config", parts.pop(part.id).id, because("code-unused"))
    return bool(parts)


def needed_parts(view: Reader) -> set[str]:
    """Return the names of the parts that a service, a rollback or an unfinished task refers to."""
    return {part.config_name for spec in _needed_specs(view) for part in parts_of(spec)}


def _needed_specs(view: Reader) -> Iterator[TaskSpec]:
    for service in view.services():
        yield from (one.spec.task for one in known_specs(service))
    unfinished = (task for task in view.tasks() if task.state <= TaskState.RUNNING)
    yield from {id(task.spec): task.spec for task in unfinished}.values()  # tasks share specs
    for record in view.select("resource", "kind", STACK_RECORD):
        for step in unpacked(Together, record.spec.payload).steps:
            if isinstance(step, CreateService | UpdateService):
                yield step.spec.task
