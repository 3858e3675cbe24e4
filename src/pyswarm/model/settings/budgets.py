"""Disruption budgets: how many replicas of a service may be unavailable because of planned work.

Updates, rollbacks, drains, rebalances and preemption all ask a :class:`Budget`. It reads nothing
but the service's tasks and their nodes, so these operations need not know of each other, and a new
leader gives the same answer as the previous leader.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from math import inf

import attrs

from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.objects import Node, Task
from pyswarm.model.specs import Global, Replicated, ServiceSpec, UpdateConfig
from pyswarm.model.states import NodeState, UpdateOrder

MAX_UNAVAILABLE = "pyswarm.max-unavailable"

_amount = re.compile(r"([0-9]{1,9})|(100|[0-9]{1,2})%")


def budget_label(value: object) -> str:
    """Convert the keyword ``max_unavailable`` to its label. Raises ``InvalidArgument``."""
    if not isinstance(value, int | str) or not _amount.fullmatch(text := str(value).strip()):
        raise InvalidArgument(
            f"max_unavailable: expected a number of replicas or a percentage, not {shown(value)}",
            hint='for example 1 or "25%"',
        )
    return text


def check_budget(spec: ServiceSpec) -> None:
    """Raise ``InvalidArgument`` if a service's budget is malformed, or if the service is a job."""
    if MAX_UNAVAILABLE in spec.labels:
        budget_label(spec.labels[MAX_UNAVAILABLE])
        if not isinstance(spec.mode, Replicated | Global):
            raise InvalidArgument(
                "max_unavailable: a job has no budget, because its tasks are meant to end",
                hint="remove the setting, or use a replicated service",
            )


def max_unavailable(spec: ServiceSpec, replicas: int) -> int | None:
    """Return a service's budget as a number of its ``replicas``; None if it has no valid budget.

    A percentage is rounded down, but not to 0, so that scaling down never blocks planned work.
    """
    text = spec.labels.get(MAX_UNAVAILABLE)
    if text is None or (match := _amount.fullmatch(text.strip())) is None:
        return None
    if match[1]:
        return int(match[1])
    percent = int(match[2])
    return max(replicas * percent // 100, min(percent, 1))


def paced_limit(spec: ServiceSpec) -> float:
    """Return how many tasks of a service may be unavailable in a paced drain."""
    if not isinstance(spec.mode, Replicated):
        return inf
    if (limit := max_unavailable(spec, spec.mode.replicas)) is not None:
        return limit
    return (spec.update.parallelism if spec.update else 1) or inf


def rollback_config(spec: ServiceSpec) -> UpdateConfig:
    """Return the settings of a rollback to ``spec``. With a budget of 0, a stop-first rollback
    could never proceed, so it then has the order of the updates."""
    config = spec.rollback or UpdateConfig()
    is_start_first = spec.update is not None and spec.update.order is UpdateOrder.START_FIRST
    if is_start_first and max_unavailable(spec, 1) == 0:
        return attrs.evolve(config, order=UpdateOrder.START_FIRST)
    return config


@attrs.frozen
class Budget:
    """How much of a service's budget is in use at one moment."""

    limit: int
    replicas: int
    available: Mapping[int | str, Mapping[str, None]]
    """For each slot that is available, the ids of the tasks that serve in it."""

    @property
    def unavailable(self) -> int:
        """The number of replicas that do not serve, for whatever reason."""
        return max(self.replicas - len(self.available), 0)

    @property
    def left(self) -> int:
        """The number of further replicas that may become unavailable."""
        return max(self.limit - self.unavailable, 0)

    @property
    def moves_max(self) -> int:
        """The number of tasks that may move in start-first order at once. Such a move makes nothing
        unavailable, so one is always allowed."""
        return max(self.left, 1)

    def allows_stopping(self, tasks: Iterable[Task]) -> bool:
        """Return whether these tasks may stop now. A task that is not serving may always stop, so
        that a broken version can be replaced even if it has used up the budget."""
        serving = {task.id: slot_of(task) for task in tasks if task.takes_traffic}
        emptied = [
            slot
            for slot in dict.fromkeys(serving.values())
            if all(id in serving for id in self.available.get(slot, ()))
        ]
        lost = sum(slot in self.available for slot in emptied)
        return not emptied or self.unavailable + lost <= self.limit

    def __str__(self) -> str:
        return (
            f"{self.unavailable} of {self.replicas} replicas are unavailable, and at most "
            f"{self.limit} may be"
        )


def slot_of(task: Task) -> int | str:
    """Return the number of a task's slot, or its node if its service is global."""
    return task.slot or task.node_id


def available_slots(
    tasks: Iterable[Task], node_of: Callable[[str], Node | None]
) -> dict[int | str, dict[str, None]]:
    """Return the slots that are available, each with the ids of the tasks that serve in it.

    A slot is available if it has a running, healthy task on a ready node. A task on probation does
    not count, or each start in a crash loop would let planned work stop a replica that works.
    """
    available: dict[int | str, dict[str, None]] = {}
    for task in tasks:
        node = node_of(task.node_id) if task.takes_traffic and not task.is_on_probation else None
        if node is not None and node.state is NodeState.READY:
            available.setdefault(slot_of(task), {})[task.id] = None
    return available
