"""The members that ``Scheduler`` had up to release 1.3, when it inherited from its state.

Each one forwards to the part that has it now. This list never grows. The parts call each other
directly, so a method that a program overrides or patches is passed on to its part. So is
a property that computes one of the caller's settings.

A pickle contains the parts, whose classes are internal. It loads only in the release that wrote it,
whereas a dump loads in every later release.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from operator import attrgetter
from typing import TYPE_CHECKING, Any

from pyswarm.model.objects import Task
from pyswarm.model.policies import Policy
from pyswarm.scheduler.base.changelog import ChangeLog
from pyswarm.scheduler.matching.filters import Filter
from pyswarm.scheduler.matching.group import GroupKey, TaskGroup, Turn
from pyswarm.scheduler.matching.node import ClassKey, NodeInfo
from pyswarm.scheduler.matching.reservation import Holder
from pyswarm.scheduler.matching.shape import Needs, PluginNeed, Shape
from pyswarm.scheduler.matching.view import ClusterView
from pyswarm.scheduler.ranking.failures import Failures
from pyswarm.scheduler.ranking.strategy import Score, Strategy
from pyswarm.scheduler.ranking.tree import Tree
from pyswarm.scheduler.tracking.fit import Fit
from pyswarm.scheduler.tracking.reservations import Reservations
from pyswarm.scheduler.tracking.settings import ServiceSettings
from pyswarm.scheduler.tracking.shapes import Shapes
from pyswarm.scheduler.tracking.state import ClusterState
from pyswarm.scheduler.tracking.waiting import WaitingTasks

_METHODS = {
    "_tracked": """
        set_policy infer_policies regroup_changed active_tasks_of room_holders_of tasks_of
        note_full_labels replaced_by counts_of counts_without node_set_aside_for node_at touch_freed
        touch_altered improve track untrack count group_of trim_shapes upsert_node upsert_task
        remove_service
    """,
    "_tracked.settings": "policy can_evict",
    "_tracked.waiting": """
        key_of turn_of new_group regroup replace_in_group make_due close reshape
    """,
    "_tracked.shapes": "shape is_cached",
    "_tracked.fit": "rejected_by has_room preference score",
}
"""The methods that the parts call themselves, by the part that has them."""
_PART_OF = {name: attrgetter(path) for path, names in _METHODS.items() for name in names.split()}
_RENAMED = {"shape": "of"}
_SETTINGS = ("may_evict", "infers_policies")
"""The attributes that the parts only read, so that a subclass can compute them in a property."""


def _attribute(path: str) -> Any:
    """Return a property that reads and writes the attribute at this path from the scheduler."""
    owner, _, name = path.rpartition(".")
    part_of, read, early = attrgetter(owner), attrgetter(path), f"_early {path}"

    def get(self: object) -> object:
        try:
            return read(self)
        except AttributeError:
            if early in vars(self):
                return vars(self)[early]
            raise

    def put(self: object, value: object) -> None:
        if hasattr(self, "_tracked"):
            setattr(part_of(self), name, value)
        else:  # a subclass uses the name before it calls the constructor, which sets it anew
            vars(self)[early] = value

    return property(get, put)


class ReleasedMembers:
    """The members that serve a swarm's own reconcilers. An orchestrator needs none of them."""

    _tracked: ClusterState
    _computed_settings: tuple[str, ...] = ()  # the `_SETTINGS` that a subclass has as properties

    strategy: Strategy = _attribute("_tracked.strategy")
    filters: tuple[Filter, ...] = _attribute("_tracked.filters")
    spreads: bool = _attribute("_tracked.spreads")
    may_evict: bool = _attribute("_tracked.may_evict")
    now: float = _attribute("_tracked.now")
    version: int | None = _attribute("_tracked.version")
    nodes: list[NodeInfo | None] = _attribute("_tracked.nodes")
    by_id: dict[str, NodeInfo] = _attribute("_tracked.by_id")
    named: dict[tuple[str, str], dict[int, None]] = _attribute("_tracked.node_index.named")
    classes: dict[ClassKey, int] = _attribute("_tracked.node_index.classes")
    members: dict[int, dict[int, None]] = _attribute("_tracked.node_index.members")
    classes_made: int = _attribute("_tracked.node_index.classes_made")
    layout: int = _attribute("_tracked.layout")
    tasks: dict[str, Task] = _attribute("_tracked.tasks")
    orphans: dict[str, dict[str, Task]] = _attribute("_tracked.orphans")
    services: dict[str, dict[int, int]] = _attribute("_tracked.services")
    trees: dict[str, list[Tree]] = _attribute("_tracked.trees")
    plain: Shape = _attribute("_tracked.shapes.plain")
    shapes: dict[Needs, Shape] = _attribute("_tracked.shapes.by_needs")
    on_neighbours: dict[tuple[str, ...], None] = _attribute("_tracked.shapes.on_neighbours")
    drivers: dict[str, tuple[PluginNeed, ...]] = _attribute("_tracked.shapes.drivers")
    waiting: dict[str, TaskGroup] = _attribute("_tracked.waiting.group_by_task")
    groups: dict[GroupKey, TaskGroup] = _attribute("_tracked.waiting.groups")
    preassigned: dict[str, Task] = _attribute("_tracked.waiting.preassigned")
    preassigned_by_node: dict[str, dict[str, None]] = _attribute(
        "_tracked.waiting.preassigned_by_node"
    )
    failures: Failures = _attribute("_tracked.failures")
    freed: ChangeLog = _attribute("_tracked.freed")
    altered: ChangeLog = _attribute("_tracked.altered")
    load_changed: ChangeLog = _attribute("_tracked.load_changed")
    fewer_tasks: dict[str, list[int]] = _attribute("_tracked.fewer_tasks")
    policies: dict[str, Policy] = _attribute("_tracked.settings.policies")
    lowest_priority: int = _attribute("_tracked.settings.lowest_priority")
    slot_nodes: dict[str, tuple[str, ...]] = _attribute("_tracked.settings.slot_nodes")
    service_labels: dict[str, Mapping[str, str]] = _attribute("_tracked.settings.labels")
    cluster: ClusterView = _attribute("_tracked.cluster")
    infers_policies: bool = _attribute("_tracked.settings.infers_policies")
    global_jobs: dict[str, None] = _attribute("_tracked.settings.global_jobs")
    by_task: bool = _attribute("_tracked.waiting.by_task")
    reservations: Reservations = _attribute("_tracked.reservations")
    stopping: dict[str, None] = _attribute("_tracked.stopping")
    jobs: dict[str, None] = _attribute("_tracked.jobs")
    ended_jobs: list[str] = _attribute("_tracked.ended_jobs")
    latest_arrival: float = _attribute("_tracked.latest_arrival")
    reads_tasks: bool = _attribute("_tracked.fit.reads_tasks")
    filters_read_tasks: bool = _attribute("_tracked.fit.filters_read_tasks")

    due: property = _attribute("_agenda.due")
    fresh: property = _attribute("_agenda.fresh")
    queue: property = _attribute("_agenda.queue")
    pending: property = _attribute("_agenda.pending")
    preassigned_due: property = _attribute("_agenda.preassigned_due")
    to_shut_down: property = _attribute("_agenda.to_shut_down")
    pools: property = _attribute("_rankings.pools")
    last_pool: property = _attribute("_rankings.last_pool")
    views: property = _attribute("_rankings.views")
    scored: property = _attribute("_rankings.scored")
    equivalents: property = _attribute("_rankings.equivalents")
    by_shape: property = _attribute("_placement.by_shape")
    guarded_strategy: property = _attribute("_plugins.strategy")
    guarded_filters: tuple[Filter, ...] = _attribute("_plugins.filters")
    """The custom filters, wrapped so that they never raise."""

    # These call the methods of the classes, because a part may have been given an override.

    def set_policy(self, service_id: str, policy: Policy, slot_nodes: tuple[str, ...]) -> None:
        ClusterState.set_policy(self._tracked, service_id, policy, slot_nodes)

    def infer_policies(self) -> None:
        ClusterState.infer_policies(self._tracked)

    def regroup_changed(self) -> None:
        ClusterState.regroup_changed(self._tracked)

    def policy(self, service_id: str) -> Policy:
        return ServiceSettings.policy(self._tracked.settings, service_id)

    def can_evict(self, task: Task) -> bool:
        return ServiceSettings.can_evict(self._tracked.settings, task)

    def active_tasks_of(self, service_id: str) -> list[Task]:
        return ClusterState.active_tasks_of(self._tracked, service_id)

    def room_holders_of(self, service_id: str) -> list[Holder]:
        return ClusterState.room_holders_of(self._tracked, service_id)

    def tasks_of(self, service_id: str) -> list[Task]:
        return ClusterState.tasks_of(self._tracked, service_id)

    def note_full_labels(self, group: TaskGroup, planned: Iterable[Holder] = ()) -> None:
        ClusterState.note_full_labels(self._tracked, group, planned)

    def replaced_by(self, tasks: Collection[Task]) -> tuple[int, ...]:
        return ClusterState.replaced_by(self._tracked, tasks)

    def counts_of(self, service_id: str) -> dict[int, int]:
        return ClusterState.counts_of(self._tracked, service_id)

    def counts_without(self, service_id: str, task_ids: Collection[str]) -> dict[int, int]:
        return ClusterState.counts_without(self._tracked, service_id, task_ids)

    def node_set_aside_for(self, task: Task) -> NodeInfo | None:
        return ClusterState.node_set_aside_for(self._tracked, task)

    def node_at(self, index: int) -> NodeInfo:
        return ClusterState.node_at(self._tracked, index)

    def touch_freed(self, info: NodeInfo) -> None:
        ClusterState.touch_freed(self._tracked, info)

    def touch_altered(self, info: NodeInfo) -> None:
        ClusterState.touch_altered(self._tracked, info)

    def improve(self, node_id: str) -> None:
        ClusterState.improve(self._tracked, node_id)

    def track(self, task: Task) -> None:
        ClusterState.track(self._tracked, task)

    def untrack(self, task: Task) -> None:
        ClusterState.untrack(self._tracked, task)

    def count(self, info: NodeInfo, task: Task) -> None:
        ClusterState.count(self._tracked, info, task)

    def key_of(self, task: Task) -> GroupKey:
        return WaitingTasks.key_of(self._tracked.waiting, task)

    def group_of(self, task: Task) -> TaskGroup:
        return ClusterState.group_of(self._tracked, task)

    def turn_of(self, task: Task) -> Turn:
        return WaitingTasks.turn_of(self._tracked.waiting, task)

    def new_group(self, key: GroupKey, task: Task) -> TaskGroup:
        return WaitingTasks.new_group(self._tracked.waiting, key, task)

    def regroup(self, service_id: str = "") -> None:
        WaitingTasks.regroup(self._tracked.waiting, service_id)

    def replace_in_group(self, group: TaskGroup, task: Task) -> None:
        WaitingTasks.replace_in_group(self._tracked.waiting, group, task)

    def make_due(self, group: TaskGroup) -> None:
        WaitingTasks.make_due(self._tracked.waiting, group)

    def close(self, group: TaskGroup) -> None:
        WaitingTasks.close(self._tracked.waiting, group)

    def reshape(self, group: TaskGroup) -> None:
        WaitingTasks.reshape(self._tracked.waiting, group)

    def shape(self, task: Task) -> Shape:
        return Shapes.of(self._tracked.shapes, task)

    def is_cached(self, shape: Shape) -> bool:
        return Shapes.is_cached(self._tracked.shapes, shape)

    def trim_shapes(self, kilobytes_max: int) -> bool:
        return ClusterState.trim_shapes(self._tracked, kilobytes_max)

    def rejected_by(self, info: NodeInfo, group: TaskGroup) -> Filter | None:
        return Fit.rejected_by(self._tracked.fit, info, group)

    def has_room(self, info: NodeInfo, group: TaskGroup) -> bool:
        return Fit.has_room(self._tracked.fit, info, group)

    def preference(self, info: NodeInfo, group: TaskGroup) -> tuple[int, int]:
        return Fit.preference(self._tracked.fit, info, group)

    def score(self, info: NodeInfo, group: TaskGroup) -> Score:
        return Fit.score(self._tracked.fit, info, group)

    def _pass_on_overrides(self) -> None:
        """Make the parts call the methods that a subclass or a patch of the class has replaced."""
        for name in _PART_OF:
            # A wrapper copies a function's module and name, but not its globals.
            home = getattr(getattr(type(self), name), "__globals__", {}).get("__package__")
            if home != __package__ or name in vars(self):
                self._pass_on(name)
        for name in self._own_properties():
            with suppress(AttributeError):  # it may have no setter
                setattr(self, name, getattr(ReleasedMembers, name).fget(self))
            self._computed_settings += (name,) if name in _SETTINGS else ()

    def _own_properties(self) -> list[str]:
        """Return the released attributes that a subclass has replaced by properties, and the
        settings that it has replaced by anything."""
        return [
            name
            for name, released in vars(ReleasedMembers).items()
            if isinstance(released, property)
            and (own := getattr(type(self), name)) is not released
            and (isinstance(own, property) or name in _SETTINGS)
        ]

    @contextmanager
    def _with_computed_settings(self) -> Iterator[None]:
        """Give the parts the values of a subclass's properties for the duration of the block."""
        released = {getattr(ReleasedMembers, name): name for name in self._computed_settings}
        stored = {attribute: attribute.fget(self) for attribute in released}
        for attribute, name in released.items():
            attribute.fset(self, getattr(self, name))
        try:
            yield
        finally:
            for attribute, value in stored.items():
                attribute.fset(self, value)

    def _pass_on(self, name: str) -> None:
        setattr(_PART_OF[name](self), _RENAMED.get(name, name), getattr(self, name))

    if not TYPE_CHECKING:  # these would let any misspelt attribute pass a type check

        def __setattr__(self, name: str, value: object) -> None:
            super().__setattr__(name, value)
            if name in _PART_OF and hasattr(self, "_tracked"):
                self._pass_on(name)

        def __delattr__(self, name: str) -> None:
            super().__delattr__(name)
            if name in _PART_OF and hasattr(self, "_tracked"):
                self._pass_on(name)
