"""Constraints on neighbours: the other services with tasks on a node.

``services == cache`` is satisfied on a node with an active task of ``cache``. ``services != db`` is
satisfied on a node without any task of ``db``; a task that is being shut down still counts. Such a
constraint applies in both directions: a task of ``db`` is not placed beside a service that excludes
``db``. Tasks of the same service do not count.

Neighbours are checked only when a task is placed: if a neighbour leaves later, the task stays.

In a stack, ``cache`` also means the stack's own service of that name (``STACK_cache``).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import attrs

from pyswarm.model.caching import string_cache
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.objects import Node, Task
from pyswarm.model.states import TaskState
from pyswarm.scheduler.matching.constraint import Constraint, Neighbours, parse_all
from pyswarm.scheduler.matching.values import PARSED_MAX


@string_cache(PARSED_MAX)
def on_neighbours(constraints: tuple[str, ...]) -> tuple[Constraint, ...]:
    """Return the ``constraints`` that refer to neighbours."""
    return tuple(parsed for parsed in parse_all(constraints) or () if parsed.names_neighbours)


@attrs.frozen
class ConstrainedService:
    """A service that has constraints on neighbours, or that another service's constraints name.
    ``stack`` is empty if the service is in no stack."""

    service_id: str
    name: str
    stack: str
    constraints: tuple[str, ...]

    @classmethod
    def of(cls, task: Task) -> ConstrainedService:
        stack = task.service_labels.get(NAMESPACE, "")
        name = task.service_name or task.service_id
        return cls(task.service_id, name, stack, task.spec.placement.constraints)

    def calls(self, name: str) -> Iterator[str]:
        """Yield the names by which this service's constraints may refer to the service ``name``."""
        yield name
        if self.stack and name.startswith(f"{self.stack}_"):
            yield name.removeprefix(f"{self.stack}_")

    def sees(self, tasks: Iterable[Task], newcomer: ConstrainedService | None = None) -> Neighbours:
        """Return the names of the other services among ``tasks``, as if ``newcomer`` had a task
        there too."""
        active: dict[str, None] = {}
        present: dict[str, None] = {}
        for task in tasks:
            if task.service_id != self.service_id:
                names = dict.fromkeys(self.calls(task.service_name or task.service_id))
                present.update(names)
                if task.desired_state <= TaskState.COMPLETE:
                    active.update(names)
        if newcomer is not None:
            present.update(dict.fromkeys(self.calls(newcomer.name)))
        return Neighbours(tuple(active), tuple(present))

    def unmet(self, node: Node, tasks: Iterable[Task]) -> list[Constraint]:
        """Return the constraints on neighbours that ``node`` with these tasks does not meet."""
        wanted = on_neighbours(self.constraints)
        seen = self.sees(tasks) if wanted else None
        return [constraint for constraint in wanted if not constraint.matches(node, seen)]

    def avoided_by(self, node: Node, tasks: Iterable[Task]) -> ConstrainedService | None:
        """Return a service with a task on ``node`` whose constraints exclude this service."""
        listed = list(tasks)
        # A stopping task may break a constraint already. That is no reason to admit another such
        # task: if the constraint belongs to a reservation, the new task would be preempted in turn.
        staying = [task for task in listed if task.desired_state <= TaskState.COMPLETE]
        checked: dict[ConstrainedService, None] = {}
        for task in listed:
            if task.service_id == self.service_id or not on_neighbours(
                task.spec.placement.constraints
            ):
                continue
            other = ConstrainedService.of(task)
            if other in checked:
                continue
            checked[other] = None
            before, after = other.sees(staying), other.sees(staying, self)
            for constraint in on_neighbours(other.constraints):
                if constraint.matches(node, before) and not constraint.matches(node, after):
                    return other
        return None

    def fits(self, node: Node, tasks: Iterable[Task]) -> bool:
        """Return whether a task of this service may be placed beside ``tasks``."""
        listed = list(tasks)
        return not self.unmet(node, listed) and self.avoided_by(node, listed) is None


def mentions(constraints: tuple[str, ...], name: str) -> Iterator[tuple[str, int, str]]:
    """Yield each way in which ``constraints`` may refer to the service ``name``: the constraint,
    the position of its alternative, and the stack in which it does, or "" for every stack."""
    parts = name.split("_")
    for constraint in on_neighbours(constraints):
        for position, alternative in enumerate((constraint, *constraint.others)):
            if alternative.folded_key == "services" and alternative.test is not None:
                for start in range(len(parts)):
                    if alternative.test.holds("_".join(parts[start:])):
                        yield str(constraint), position, "_".join(parts[:start])
