"""Calls custom filters and strategies, handles their exceptions, and records what they read.

A plug-in gets proxies of the node and the group, which record the attributes that it uses. That
tells the scheduler how long an answer stays valid (:class:`Scope`), without a declaration that
could be wrong. A filter on node labels is asked once per node, and a filter that reads the slot is
asked for every task. The scope only ever widens, and a wider scope gives the same placements more
slowly. A service for which the filters read only the node keeps its cached ranking and its
groups in any scope.

A filter that raises or returns no answer rejects that node. If a strategy raises or returns no
score, that node ranks last. Explanations call the plug-in again to report the error. The guards
also keep the exceptions in :data:`PluginErrors`, for a leader to log and for a test to raise.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Collection, Hashable, Iterable, Sized
from copy import copy
from enum import IntEnum
from functools import partial
from numbers import Real
from operator import attrgetter
from typing import Any, cast

from pyswarm.errors import exception_text
from pyswarm.model.objects import Task
from pyswarm.model.strings import quantity
from pyswarm.scheduler.matching.filters import Filter
from pyswarm.scheduler.matching.group import TaskGroup
from pyswarm.scheduler.matching.node import NodeInfo, without
from pyswarm.scheduler.matching.reservation import is_stopping
from pyswarm.scheduler.matching.view import Owners
from pyswarm.scheduler.ranking.strategy import (
    BinPack,
    CheckedStrategy,
    LeastFragmentation,
    Score,
    Spread,
    Strategy,
    as_score,
)

ERROR_CHARACTERS_MAX = 300

PluginErrors = dict[tuple[str, str, type], Exception]
"""The first exception of each class, by the kind of plug-in, its name and that class."""


class MisleadingResult(TypeError):
    """A plug-in's result can be used, but cannot mean what its author intended. A leader logs this
    and uses the result, and a placement test fails."""


class Scope(IntEnum):
    """What the answers of plug-ins have depended on so far."""

    NODE = 0
    """The node's own properties, and the parts of the service in ``Reads.service_parts``."""
    LOAD = 1
    """Also the tasks on that node."""
    TASK = 2
    """Also the individual task, or other nodes."""


_OF_NODE = {"node", "id", "name", "labels", "offer", "address", "index", "ready"}
_OF_SERVICE = {
    name: attrgetter(name)
    for name in (
        *("service_id", "service_name", "service_labels", "shape", "levels", "max_replicas"),
        *("task.service_id", "task.service_name", "task.service_labels", "task.spec"),
        "task.spec_version",
    )
}
_OF_LOAD = {"count_on", "policy", "has_limits"}
"""Any attribute of a group that is not listed may differ between tasks or depend on other nodes."""


class Reads:
    """A record of the attributes that a set of plug-ins has read."""

    def __init__(self) -> None:
        self.scope: Scope = Scope.NODE
        self.sees_tasks: bool = False  # whether they have read a node's task objects
        self.sees_cluster: bool = False  # whether they may have read any task, node or service
        self.service_parts: dict[str, None] = {}
        self.newly_split: dict[str, None] = {}
        """The services with a group of several tasks that was read in ``Scope.TASK``."""

    def copy(self) -> Reads:
        """Return an independent record with the same contents."""
        other = copy(self)
        other.service_parts, other.newly_split = dict(self.service_parts), dict(self.newly_split)
        return other

    def exchange(self, other: Reads) -> None:
        """Swap the contents of two records."""
        self.__dict__, other.__dict__ = other.__dict__, self.__dict__

    def key(self, group: TaskGroup) -> Hashable:
        """Return a value that is equal for groups that agree in everything the plug-ins have
        read."""
        return tuple([_OF_SERVICE[name](group) for name in self.service_parts])

    def node(self, info: NodeInfo) -> NodeInfo:
        """Return ``info``, behind a proxy if reading it could still add to the record."""
        is_known = self.sees_tasks or self.sees_cluster
        return info if is_known else cast("NodeInfo", _Proxy(info, self._read_node))

    def group(self, group: TaskGroup) -> TaskGroup:
        """Return ``group``, behind a proxy if reading it could still add to the record."""
        if self.sees_cluster and group._is_told_apart and len(group.tasks) == 1:
            return group
        return cast("TaskGroup", _Proxy(group, partial(self._read_group, group)))

    def _read_node(self, name: str, value: object) -> object:
        if name not in _OF_NODE:
            self.scope = max(self.scope, Scope.LOAD)
            self.sees_tasks |= name == "tasks"
        return value

    def _read_group(self, group: TaskGroup, name: str, value: object) -> object:
        is_known = self.scope is Scope.TASK and group._is_told_apart and len(group.tasks) == 1
        if name == "task" and not is_known:
            return _Proxy(value, lambda part, inner: self._read_group(group, f"task.{part}", inner))
        if name not in _OF_SERVICE:
            self.scope = max(self.scope, Scope.LOAD if name in _OF_LOAD else Scope.TASK)
            if name not in _OF_LOAD and len(group.tasks) > 1:
                self.newly_split[group.key[0]] = None
            self.sees_cluster |= name == "cluster"
            group._is_told_apart |= name != "cluster" and name not in _OF_LOAD
        elif name not in self.service_parts:
            self.service_parts[name] = None
        return value


class _Proxy:
    """A read-only view of an object that reports each attribute access."""

    __slots__ = ("_target", "_on_read")

    def __init__(self, target: object, on_read: Callable[[str, object], object]) -> None:
        self._target, self._on_read = target, on_read

    def __getattr__(self, name: str) -> object:
        return self._on_read(name, getattr(self._target, name))

    @property  # type: ignore[misc]
    def __class__(self) -> type:  # for ``isinstance`` in the plug-in
        return self._target.__class__

    def __repr__(self) -> str:
        return repr(self._target)


class _NodeWatcher:
    """Asks a filter, and records which attributes of the node it reads."""

    def __init__(self, plugin: Filter) -> None:
        self.name, self._plugin = plugin.name, plugin
        self.read: dict[str, None] = {}

    def check(self, node: NodeInfo, group: TaskGroup) -> bool:
        return self._plugin.check(cast("NodeInfo", _WatchedNode(node, self._note)), group)

    def _note(self, name: str, value: object) -> object:
        self.read[name] = None
        return value


class _WatchedNode(_Proxy):
    """A proxy that also reports its use as a key or with ``==``. Nothing can observe ``is``."""

    __slots__ = ()

    def __eq__(self, other: object) -> bool:
        return self._on_read("id", self._target) == other

    def __hash__(self) -> int:
        return hash(self._on_read("id", self._target))


class GuardedFilter:
    """A custom filter whose reads are recorded and whose methods never raise."""

    def __init__(self, plugin: Filter, reads: Reads, errors: PluginErrors) -> None:
        self.name: str = plugin.name
        self._plugin, self._reads, self._errors = plugin, reads, errors

    def check(self, node: NodeInfo, group: TaskGroup) -> bool:
        try:
            return self._refused_version(node, group) is None
        except Exception as error:
            self._keep(error)
            return False

    def reads_to_reject(self, node: NodeInfo, group: TaskGroup) -> Collection[str] | None:
        """Return the attributes of a node that the filter reads to reject it, or None if it does
        not. It then rejects every node that has the same values."""
        watcher, errors = _NodeWatcher(self._plugin), PluginErrors()  # the proxy may cause errors
        is_accepted = GuardedFilter(cast("Filter", watcher), self._reads, errors).check(node, group)
        return None if is_accepted or errors else watcher.read

    def _keep(self, error: Exception) -> None:
        self._errors.setdefault(("filter", self.name, type(error)), error)

    def _refused_version(self, node: NodeInfo, group: TaskGroup) -> NodeInfo | None:
        """Return the node as the filter has rejected it, or None if the filter accepts it.

        A task that only has a reservation may keep others away, but must not attract them. So a
        filter that reads tasks must accept the node both without and with such tasks.
        """
        cluster, reads = group.cluster, self._reads
        is_copy = cluster._future is not None or cluster._nodes.get(node.node.id) is not node
        if not self._answer(node, group, is_copy):
            return node
        if reads.scope is Scope.NODE or not (node._reservations or cluster._owners or is_copy):
            return None
        task = group.task
        owners = Owners.ALL if task.kept_room is None else Owners.QUEUED
        asker = task.id if len(group.tasks) == 1 else ""
        shown = cluster._with_owners(node, owners, asker)
        if shown is node and not reads.sees_cluster:
            return None
        cluster._shown, cluster._asker = owners, asker
        try:
            return None if self._answer(shown, group, is_copy) else shown
        finally:
            cluster._shown, cluster._asker = Owners.NONE, ""

    def _answer(self, node: NodeInfo, group: TaskGroup, is_copy: bool) -> bool:
        # A search for victims asks about a copy of the node without them. The cluster must show
        # that copy too, or a task would preempt the very task that its filter requires.
        cluster, reads = group.cluster, self._reads
        if is_copy or cluster._shown:
            cluster._asked, cluster._is_copy = node, is_copy
        try:
            answer: object = self._plugin.check(reads.node(node), reads.group(group))
        finally:
            cluster._asked, cluster._is_copy = None, False
        if answer is not True and answer is not False:
            _check_answer(answer, "True or False")
            if mistake := mistake_in_verdict(answer, node):
                self._keep(mistake)
        return bool(answer)

    def explain(self, nodes: int) -> str:
        try:
            return str(self._plugin.explain(nodes))
        except Exception as error:
            self._keep(error)
            return f"rejected by filter {self.name} on {quantity(nodes, 'node')}"

    def missing(self, node: NodeInfo, group: TaskGroup) -> str:
        try:
            return str(self._plugin.missing(self._refused_version(node, group) or node, group))
        except Exception as error:
            return _failure(f"filter {self.name}", node, error)


class GuardedStrategy:
    """A custom strategy whose reads are recorded and whose scores can always be compared."""

    def __init__(self, plugin: Strategy, reads: Reads, errors: PluginErrors) -> None:
        self.name: str = plugin.name
        self.by_shape: bool = getattr(plugin, "by_shape", False)
        self._plugin, self._reads, self._errors = plugin, reads, errors
        self.ignores_stopping: bool = False
        """Whether it scores a node as it will be once its stopping tasks have ended."""

    def score(self, node: NodeInfo, group: TaskGroup) -> Score:
        if self.ignores_stopping and node.active_tasks < len(node.tasks):
            node = without(node, is_stopping)
        try:
            return self._score(node, group)
        except Exception as error:
            self._errors.setdefault(("strategy", self.name, type(error)), error)
            return (2,)  # ranks after numeric scores (0, …) and scores with strings (1, …)

    def _score(self, node: NodeInfo, group: TaskGroup) -> Score:
        score: tuple[Any, ...] = as_score(self._plugin.score(node, self._reads.group(group)))
        if all(part.__class__ in (int, float) and part == part for part in score):
            return (0, *score)
        for part in score:
            _check_answer(part, "numbers")
            if not isinstance(part, Real | str):
                raise TypeError(f"the result contains a {type(part).__name__}, expected numbers")
        if any(isinstance(part, str) for part in score):  # strings cannot be compared with numbers
            if mistake := mistake_in_score(score):
                self._errors.setdefault(("strategy", self.name, MisleadingResult), mistake)
            return cast("Score", (1, *((isinstance(part, str), part) for part in score)))
        return (0, *score)

    def failure(self, node: NodeInfo, group: TaskGroup) -> str:
        """Return why the strategy has no score for ``node``; "" if it has one."""
        try:
            self._score(node, group)
        except Exception as error:
            return _failure(f"strategy {self.name}", node, error)
        return ""


class Plugins:
    """A scheduler's strategy and custom filters behind their guards, and what they have read."""

    def __init__(self, strategy: Strategy, filters: Iterable[Filter]) -> None:
        self.filter_reads: Reads = Reads()
        self.strategy_reads: Reads = Reads()
        self.errors: PluginErrors = {}
        self.filters: tuple[GuardedFilter, ...] = tuple(
            GuardedFilter(plugin, self.filter_reads, self.errors) for plugin in filters
        )
        self.strategy: CheckedStrategy = (
            cast("CheckedStrategy", strategy)
            if type(strategy) in (Spread, BinPack, LeastFragmentation)
            else GuardedStrategy(strategy, self.strategy_reads, self.errors)
        )
        self.are_custom: bool = bool(self.filters) or self.strategy is not strategy
        self.scope: Scope = Scope.NODE
        """What the scheduler's groups and caches assume that the answers depend on."""
        self.watches_load: bool = False  # whether an answer can change when a task is placed
        self.watches_tasks: bool = False  # whether a filter may read any field of a placed task
        self.has_refused: bool = False  # in this turn; see `TaskGroup._is_refused_by_filter`

    def refusing_filter(self, info: NodeInfo, group: TaskGroup) -> Filter | None:
        for plugin in self.filters:
            if not plugin.check(info, group):
                self.has_refused = True
                return plugin
        return None

    def lasting_answer(self, info: NodeInfo, group: TaskGroup) -> bool | None:
        """Return whether the filters accept a node, or None if they have read more than
        ``Scope.NODE`` for this answer. What they have read for other services does not matter.

        Such wider reads are not recorded. Only a cache miss asks this question, and a loaded
        scheduler, whose caches are empty, must decide as the original does.
        """
        reads = self.filter_reads
        before = reads.scope, reads.sees_tasks, reads.sees_cluster, reads.newly_split
        reads.scope, reads.sees_tasks, reads.sees_cluster = Scope.NODE, False, False
        reads.newly_split = {}
        try:
            is_accepted = all(plugin.check(info, group) for plugin in self.filters)
            return is_accepted if reads.scope is Scope.NODE else None
        finally:
            reads.scope, reads.sees_tasks, reads.sees_cluster, reads.newly_split = before

    def has_read_more(self) -> bool:
        """Return whether a plug-in has read more than ``scope``. If so, placing must stop until
        the groups and caches are adapted."""
        has_splits = bool(self.filter_reads.newly_split or self.strategy_reads.newly_split)
        return self.are_custom and (has_splits or self._needed_scope() > self.scope)

    def widen_scope(self) -> bool:
        """Adopt what the plug-ins have read, and return whether ``scope`` has changed."""
        before, self.scope = self.scope, self._needed_scope()
        self.watches_load = self.scope is not Scope.NODE
        self.watches_tasks = self.filter_reads.sees_tasks or self.filter_reads.sees_cluster
        return self.scope is not before

    def take_splits(self) -> list[str]:
        """Return the services whose groups must now be split into single tasks."""
        service_ids = [*self.filter_reads.newly_split, *self.strategy_reads.newly_split]
        self.filter_reads.newly_split, self.strategy_reads.newly_split = {}, {}
        return service_ids

    def _needed_scope(self) -> Scope:
        return Scope.TASK if self.strategy_reads.scope is Scope.TASK else self.filter_reads.scope


def mistake_in_verdict(answer: object, node: NodeInfo) -> MisleadingResult | None:
    """Return an error if a filter's result is true whatever the filter meant. Something that the
    filter has looked up, such as a label's value or a list of tasks, is a valid result."""
    if isinstance(answer, str):
        engine_labels = node.node.description.engine_labels if node.node.description else {}
        is_misleading = answer not in ("", *node.labels.values(), *engine_labels.values())
    elif isinstance(answer, tuple | list | dict):
        parts = answer.values() if isinstance(answer, dict) else answer
        is_misleading = any(isinstance(part, bool) for part in parts)
    else:
        can_be_false = hasattr(type(answer), "__bool__") or isinstance(answer, Sized)
        is_misleading = not (can_be_false or isinstance(answer, re.Match | Task))
    if not is_misleading:
        return None
    return MisleadingResult(
        f"the result is a {type(answer).__name__} that is always true, expected True or False; "
        "to give a reason, implement pyswarm.Filter"
    )


def mistake_in_score(score: tuple[object, ...]) -> MisleadingResult | None:
    """Return an error if a score is text. Only a tie-breaker, such as a node's name, may be."""
    for position, part in enumerate(score):
        if isinstance(part, str) and (not position or re.fullmatch(r"[-+]?\d*\.?\d+", part)):
            return MisleadingResult(
                f"the score contains the text {part!r}, expected numbers; convert it with "
                "float(), because as text '10' sorts before '9'"
            )
    return None


def _check_answer(answer: object, expected: str) -> None:
    if inspect.iscoroutine(answer):
        answer.close()
        raise TypeError(f"the result is a coroutine, expected {expected}")
    if answer is None or answer != answer:
        raise TypeError(f"the result is {answer!r}, expected {expected}")


def _failure(plugin: str, node: NodeInfo, error: Exception) -> str:
    text = exception_text(error)[:ERROR_CHARACTERS_MAX]
    return f"{plugin} failed on {node.name}: {text}"
