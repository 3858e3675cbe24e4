"""The filters that decide whether a node can take a task, in Swarm's order and with its messages.

A node is rejected by the first filter it fails, and counted only there. Most built-in filters
depend only on a task's needs (its :mod:`~pyswarm.scheduler.matching.shape`), so the scheduler skips
the filters that are irrelevant to a shape and caches the results. Custom filters come last; see
:mod:`~pyswarm.scheduler.ranking.plugins`.
"""

from __future__ import annotations

import inspect
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from operator import attrgetter
from typing import Protocol, cast

from pyswarm._base.arguments import check_function
from pyswarm.errors import InvalidArgument
from pyswarm.model.objects import OUTAGE_LABEL
from pyswarm.model.resources import NANO, GenericResource
from pyswarm.model.settings.policies import untolerated
from pyswarm.model.settings.shares import show_amount
from pyswarm.model.states import Availability
from pyswarm.model.strings import quantity
from pyswarm.scheduler.matching.constraint import Constraint
from pyswarm.scheduler.matching.group import TaskGroup
from pyswarm.scheduler.matching.node import NodeInfo, is_up, tasks_and_owners
from pyswarm.scheduler.matching.shape import NodeTest, Shape, has_plugin


class Filter(Protocol):
    """Decides whether a node can take a task.

    ``check`` must depend only on its arguments. Pending tasks are tried again only after a change
    of a node or of the tasks on it. If ``check`` reads other data, call ``cluster.reschedule()``
    when that data changes. A plain function with the arguments of ``check`` is accepted as a filter
    too.
    """

    @property
    def name(self) -> str:
        """A short name that identifies the filter in explanations."""
        ...

    def check(self, node: NodeInfo, group: TaskGroup) -> bool:
        """Return whether ``node`` can take one more task of ``group``."""
        ...

    def explain(self, nodes: int) -> str:
        """Return the part of Swarm's message for the ``nodes`` nodes that this filter rejected."""
        ...

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        """Return what ``node`` lacks, if this filter rejects it."""
        ...


FilterFunction = Callable[[NodeInfo, TaskGroup], bool]
"""A filter as a function that returns whether the node can take one more task of the group."""


class ShapeFilter(ABC):
    """A built-in filter whose answer is the same for all tasks of one shape."""

    message: str
    """Its part of the reason of a pending task, with a placeholder for the rejected nodes."""

    @abstractmethod
    def test_for(self, shape: Shape) -> NodeTest | None:
        """Return the test that a node must pass for ``shape``; None if every node passes."""

    def check(self, node: NodeInfo, group: TaskGroup) -> bool:
        test = self.test_for(group.shape)
        return test is None or test(node)

    def explain(self, nodes: int) -> str:
        return self.message.format(quantity(nodes, "node"))


class ReadyFilter(ShapeFilter):
    """Passes nodes that are ready and active."""

    name = "ready"
    message = "{} not available for new tasks"

    def test_for(self, shape: Shape) -> NodeTest | None:
        return attrgetter("ready")

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        reasons = []
        if not is_up(node.node):
            labels = node.node.description.engine_labels if node.node.description else {}
            outage = labels.get(OUTAGE_LABEL)
            reasons.append(f"is {node.node.state}{f' ({outage})' if outage else ''}")
        if node.node.spec.availability is not Availability.ACTIVE:
            reasons.append(f"has availability {node.node.spec.availability}")
        return f"{node.name} {' and '.join(reasons)}"


def show_bytes(size: int) -> str:
    """Format a number of bytes: ``512 MiB``."""
    amount, unit = float(size), "B"
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if abs(amount) < 1024 or unit == "TiB":
            break
        amount /= 1024
    return f"{amount:.4g} {unit}"


def show_cpus(nano_cpus: int) -> str:
    """Format nano-CPUs as CPUs, with at least one decimal."""
    cpus = nano_cpus / NANO
    return f"{cpus:.1f}" if round(cpus, 1) == cpus else f"{cpus:g}"


class ResourceFilter(ShapeFilter):
    """Passes nodes on which the resources that the task reserves are free."""

    name = "resources"
    message = "insufficient resources on {}"

    def test_for(self, shape: Shape) -> NodeTest | None:
        needs = shape.needs
        return shape.has_room if needs.nano_cpus or needs.memory_bytes or needs.generic else None

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        needs, lacks = group.shape.needs, []
        if needs.nano_cpus > max(node.nano_cpus, 0):
            free, total = show_cpus(node.nano_cpus), show_cpus(node.offer.nano_cpus)
            wanted = show_cpus(needs.nano_cpus)
            lacks.append(f"needs {wanted} CPUs, {node.name} has {free} free of {total}")
        if needs.memory_bytes > max(node.memory_bytes, 0):
            free, total = show_bytes(node.memory_bytes), show_bytes(node.offer.memory_bytes)
            wanted = show_bytes(needs.memory_bytes)
            lacks.append(f"needs {wanted} of memory, {node.name} has {free} free of {total}")
        for need in needs.generic:
            if need.names:
                lacks.append(f"{need.kind}: task should only hold Discrete type")
            elif not node.has((need,)):
                lacks.append(_lack_of_units(node, need))
        return "; ".join(lacks)


def _lack_of_units(node: NodeInfo, need: GenericResource) -> str:
    units = node.units.get(need.kind)
    for kind in node.units if units is None else ():
        if kind.casefold().removesuffix("s") == need.kind.casefold().removesuffix("s"):
            wanted = f"{show_amount(need.amount)} {need.kind}"
            rule = "are case-sensitive" if len(kind) == len(need.kind) else "must match exactly"
            return f"needs {wanted}, {node.name} offers {kind} instead (names {rule})"
    if need.thousandths:
        wanted = f"{show_amount(need.thousandths)} of one {need.kind}"
        if units is None:
            return f"needs {wanted}, {node.name} has no {need.kind}"
        largest = show_amount(units.largest_share)
        return f"needs {wanted}, {node.name} has at most {largest} of one free"
    text = f"needs {need.count} {need.kind}, {node.name} has {units.whole if units else 0} free"
    if units and units.remainders:
        text += f" and {len(units.remainders)} partly used"
    return text


class PluginFilter(ShapeFilter):
    """Passes nodes with the volume, network and log drivers that the task uses."""

    name = "plugins"
    message = "missing plugin on {}"

    def test_for(self, shape: Shape) -> NodeTest | None:
        return shape.has_plugins if shape.needs.plugins else None

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        wanted = [n for n in group.shape.needs.plugins if not has_plugin(node.node, n)]
        return f"{node.name} lacks {', '.join(map(str, wanted))}"


class ConstraintFilter(ShapeFilter):
    """Passes nodes that meet every placement constraint."""

    name = "constraints"
    message = "scheduling constraints not satisfied on {}"

    def test_for(self, shape: Shape) -> NodeTest | None:
        is_constrained = shape.needs.constraints or shape.constrained_service
        return shape.meets_constraints if is_constrained else None

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        failed = []
        for constraint in (*group.shape.node_constraints, *group.shape.constraints):
            if not constraint.matches(node.node):
                actual = _actual_value(constraint, node)
                failed.append(f"needs {constraint}, {node.name} {actual}{constraint.advice}")
        return "; ".join([*failed, *self._neighbours(node, group)])

    @staticmethod
    def _neighbours(node: NodeInfo, group: TaskGroup) -> Iterator[str]:
        service, tasks = group.shape.constrained_service, tasks_and_owners(node)
        if service is None:
            return
        for constraint in service.unmet(node.node, tasks):
            names = ", ".join(service.sees(tasks).present) or "no other service"
            yield f"needs {constraint}, {node.name} has {names}"
        if (other := service.avoided_by(node.node, tasks)) is not None:
            yield f"{node.name} has {other.name}, which must not be beside {service.name}"


def _actual_value(constraint: Constraint, node: NodeInfo) -> str:
    if (actual := constraint.actual(node.node)) is None:
        return "has no such property"
    if constraint.folded_key == "node.role":
        return f"is a {node.node.role}"
    return "lacks that label" if constraint.label and not actual else f"has {actual!r}"


class PlatformFilter(ShapeFilter):
    """Passes nodes with one of the platforms that the task runs on."""

    name = "platform"
    message = "unsupported platform on {}"

    def test_for(self, shape: Shape) -> NodeTest | None:
        return shape.has_platform if shape.needs.platforms else None

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        wanted = " or ".join(
            f"{p.os or '*'}/{p.architecture or '*'}" for p in group.shape.needs.platforms
        )
        platform = node.node.description.platform if node.node.description else None
        shown = f"{platform.os}/{platform.architecture}" if platform else "of unknown platform"
        return f"needs {wanted}, {node.name} is {shown}"


class HostPortFilter(ShapeFilter):
    """Passes nodes on which the task's host ports are free."""

    name = "ports"
    message = "host-mode port already in use on {}"

    def test_for(self, shape: Shape) -> NodeTest | None:
        return shape.ports_free if shape.needs.ports else None

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        taken = [p for p in group.shape.needs.ports if node.ports and p in node.ports]
        shown = ", ".join(f"{number}/{protocol}" for protocol, number in taken)
        return f"needs port {shown}, in use on {node.name}"


class TaintFilter(ShapeFilter):
    """Passes nodes whose taints the task tolerates."""

    name = "taints"
    message = "untolerated taint on {}"

    def test_for(self, shape: Shape) -> NodeTest | None:
        return shape.tolerates

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        taints = ", ".join(untolerated(node.labels, group.shape.needs.tolerations))
        return f"needs a toleration for {taints}, a taint of {node.name}"


class MaxReplicasFilter:
    """Passes nodes with fewer tasks of the service than the limit of replicas per node."""

    name = "max replicas"

    def check(self, node: NodeInfo, group: TaskGroup) -> bool:
        return not group.max_replicas or group.count_on(node) < group.max_replicas

    def explain(self, nodes: int) -> str:
        return "max replicas per node limit exceed"  # verbatim from Swarm

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        number = group.count_on(node)
        limit = quantity(group.max_replicas, "task")
        return f"{node.name} has {number} of at most {limit} of the service"


class LabelLimitFilter:
    """Passes nodes whose label values have fewer replicas than ``max_replicas_per`` allows."""

    name = "max replicas per label"

    def __init__(self, labels: str = "label") -> None:
        self._labels = labels

    def check(self, node: NodeInfo, group: TaskGroup) -> bool:
        limits = group.policy.max_replicas_per if group.full else ()
        return not any((label, node.labels.get(label, "")) in group.full for label, _ in limits)

    def explain(self, nodes: int) -> str:
        return f"max replicas per {self._labels} limit reached"

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        return "; ".join(
            f"{node.name} has {f'{label}={value}' if value else f'no label {label}'}, where "
            f"max_replicas_per allows no more than {quantity(limit, 'replica')}"
            for label, limit in group.policy.max_replicas_per
            if (label, value := node.labels.get(label, "")) in group.full
        )


FILTERS: tuple[Filter, ...] = (
    ReadyFilter(),
    ResourceFilter(),
    PluginFilter(),
    ConstraintFilter(),
    PlatformFilter(),
    HostPortFilter(),
    TaintFilter(),
    MaxReplicasFilter(),
    LabelLimitFilter(),
)
"""The built-in filters, in Swarm's order."""


class FunctionFilter:
    """A plain function as a filter."""

    def __init__(self, function: FilterFunction) -> None:
        self.name: str = getattr(function, "__name__", type(function).__name__).strip("<>")
        self._function = function

    def __eq__(self, other: object) -> bool:
        return isinstance(other, FunctionFilter) and self._function == other._function

    def __hash__(self) -> int:
        return hash(self.name)

    def check(self, node: NodeInfo, group: TaskGroup) -> bool:
        return self._function(node, group)

    def explain(self, nodes: int) -> str:
        return f"rejected by filter {self.name} on {quantity(nodes, 'node')}"

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        return f"{self.name} rejects {node.name}"


def as_filter(plugin: Filter | FilterFunction) -> Filter:
    """Return a filter for an object or a function. Raises ``InvalidArgument``."""
    if callable(plugin) and not isinstance(plugin, type) and not hasattr(plugin, "check"):
        _check_synchronous(plugin, "filter")
        check_function("a filter", plugin, "node", "group")
        return FunctionFilter(plugin)
    check_interface(plugin, "filter", ("check", "explain", "missing"))
    return cast("Filter", plugin)


def check_interface(plugin: object, what: str, methods: tuple[str, ...]) -> None:
    """Raise ``InvalidArgument`` unless a plug-in has a name and these synchronous methods. This
    reports a mistake when the plug-in is passed in, rather than when it is first used."""
    is_class = isinstance(plugin, type)
    lacks = [name for name in methods if not callable(getattr(plugin, name, None))]
    if not isinstance(getattr(plugin, "name", None), str):
        lacks.append("name")
    if lacks or is_class:
        why = "a class, not an object" if is_class else f"it lacks {', '.join(lacks)}"
        raise InvalidArgument(
            f"not a {what}: {plugin!r} ({why})", hint=f"see pyswarm.scheduler.{what.capitalize()}"
        )
    for name in methods:
        _check_synchronous(getattr(plugin, name), what)
    check_function(f"{methods[0]} of a {what}", getattr(plugin, methods[0]), "node", "group")


def _check_synchronous(function: object, what: str) -> None:
    if any(map(inspect.iscoroutinefunction, (function, type(function).__call__))):
        raise InvalidArgument(
            f"a {what} cannot be async, but {getattr(function, '__qualname__', function)} is a "
            "coroutine function",
            hint="fetch outside data in a task of your own, and call cluster.reschedule() when it "
            "changes",
        )
