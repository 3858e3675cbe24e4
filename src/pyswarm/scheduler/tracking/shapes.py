"""Derives the shape of each task, and shares it among the tasks with equal needs."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping

import attrs

from pyswarm.model.objects import Task
from pyswarm.scheduler.matching.group import TaskGroup
from pyswarm.scheduler.matching.neighbours import ConstrainedService, mentions, on_neighbours
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import NO_NEEDS, Needs, PluginNeed, Shape, needs_of
from pyswarm.scheduler.tracking.settings import ServiceSettings

NEIGHBOURS_SLACK = 32  # unused constraints on neighbours that are tolerated


def _kilobytes(needs: Needs) -> int:
    """Estimate the memory of a shape, which stores its constraints as text and in parsed form."""
    items = (needs.constraints, needs.platforms, needs.plugins, needs.generic, needs.ports)
    return 1 + (3 * sum(map(len, needs.constraints)) + 128 * sum(map(len, items))) // 1024


class Shapes:
    """The known shapes, and what they depend on besides a task: networks and neighbours.

    ``on_new_constraints`` is called when the shapes of waiting tasks may have changed.
    """

    def __init__(
        self,
        settings: ServiceSettings,
        by_id: Mapping[str, NodeInfo],
        on_new_constraints: Callable[[], None],
    ) -> None:
        self._settings, self._by_id = settings, by_id
        self._on_new_constraints = on_new_constraints
        self.plain: Shape = Shape(NO_NEEDS)
        """The shape of tasks without any needs, which most tasks have."""
        self.by_needs: dict[Needs, Shape] = {}
        self.drivers: dict[str, tuple[PluginNeed, ...]] = {}  # by network
        self.on_neighbours: dict[tuple[str, ...], None] = {}
        """The constraints of tasks that refer to neighbours; few services have any."""
        self._size = 0  # in kilobytes, of the shapes added since the last trim
        self._neighbours_kept = 0  # entries of `on_neighbours` after the last trim

    def of(self, task: Task) -> Shape:
        """Return the shape of a task; tasks with equal needs share one object."""
        needs = needs_of(task, self.drivers)
        if self._settings.policies and task.service_id in self._settings.policies:
            needs = self._with_policy(task, needs)
        if task.tally is not None and (avoided := task.avoided_nodes):
            added = (f"node.id!={id}" for id in avoided)
            needs = attrs.evolve(needs, constraints=(*needs.constraints, *added))
        if task.data_nodes is not None:
            with_data = f"node.id in ({', '.join(task.data_nodes) or 'none'})"
            needs = attrs.evolve(needs, constraints=(*needs.constraints, with_data))
        if needs is NO_NEEDS and not self.on_neighbours:
            return self.plain
        if needs.constraints:
            self.note_neighbours(task)
        if self.on_neighbours:
            needs = self._with_neighbour_rules(task, needs)
        return self.for_needs(needs)

    def for_needs(self, needs: Needs) -> Shape:
        if needs is NO_NEEDS:
            return self.plain
        shape = self.by_needs.get(needs)
        if shape is None:
            shape = self.by_needs[needs] = Shape(needs)
            self._size += _kilobytes(needs)
        return shape

    def is_cached(self, shape: Shape) -> bool:
        """Return whether :meth:`of` still returns this object for its needs."""
        return shape is self.plain or self.by_needs.get(shape.needs) is shape

    def trim(self, kilobytes_max: int, groups: Iterable[TaskGroup]) -> bool:
        """Forget the shapes that none of ``groups`` has, once enough have accumulated. Return
        whether shapes were forgotten."""
        if self._size <= kilobytes_max:
            return False
        self.by_needs = {group.shape.needs: group.shape for group in groups}
        self._size = 0
        return True

    def _with_policy(self, task: Task, needs: Needs) -> Needs:
        """Add the service's tolerations, and the node to which a sticky slot must return."""
        node_id = self._settings.slot_node(task)
        pinned = (f"node.id=={node_id}",) if node_id in self._by_id else ()
        tolerations = self._settings.policies[task.service_id].tolerations
        if not pinned and not tolerations:
            return needs
        return attrs.evolve(needs, constraints=needs.constraints + pinned, tolerations=tolerations)

    def _with_neighbour_rules(self, task: Task, needs: Needs) -> Needs:
        """Add the service to the needs if it constrains neighbours or is named by them."""
        name = task.service_name or task.service_id
        if on_neighbours(needs.constraints) or any(
            any(mentions(constraints, name)) for constraints in self.on_neighbours
        ):
            return attrs.evolve(needs, party=ConstrainedService.of(task))
        return needs

    def unsized(self, shape: Shape) -> Shape:
        """Return the shape with the same needs apart from resources."""
        needs = shape.unsized_needs()
        return self.by_needs.get(needs) or self.by_needs.setdefault(needs, Shape(needs))

    def note_neighbours(self, task: Task) -> None:
        """Remember a task's constraints on neighbours: they also restrict the services that they
        name."""
        constraints = task.spec.placement.constraints
        if constraints and constraints not in self.on_neighbours and on_neighbours(constraints):
            self.on_neighbours[constraints] = None
            self._on_new_constraints()

    @property
    def may_trim_neighbours(self) -> bool:
        """Whether enough constraints on neighbours have accumulated to look for unused ones."""
        return len(self.on_neighbours) > 2 * self._neighbours_kept + NEIGHBOURS_SLACK

    def trim_neighbours(self, tasks: Iterable[Task]) -> None:
        """Forget the constraints on neighbours that none of ``tasks`` has."""
        used = dict.fromkeys(task.spec.placement.constraints for task in tasks)
        self.on_neighbours = {one: None for one in self.on_neighbours if one in used}
        self._neighbours_kept = len(self.on_neighbours)
