"""Caches one computed value per node, and computes it again only when that node changes."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Mapping
from typing import Any, Generic, TypeVar

from pyswarm.scheduler.base.steps import COPY_WORK, SORTED_PER_UNIT, VICTIM_WORK, Steps
from pyswarm.scheduler.matching.group import TaskGroup
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.tracking.state import ClusterState

T = TypeVar("T")

ANSWERS_MAX = 1 << 15  # cached answers about room on nodes; each has a copy of its node
ANSWERS_OVERHEAD = 32  # the fixed cost of each cache, measured in answers


def search_work(info: NodeInfo) -> int:
    """Return the work of finding out which of a node's tasks would have to end."""
    return COPY_WORK + VICTIM_WORK * (len(info.tasks) + len(info._reservations))


class NodeAnswers(Generic[T]):
    """The cached results of one function of a node, by node index. A result of None is not stored,
    so such nodes take no memory."""

    __slots__ = ("by_node", "since", "_volatile", "_positions", "_task_counts")

    def __init__(self, since: float) -> None:
        self.by_node: dict[int, T] = {}
        self.since: float = since
        """For backfill: the answers are valid for tasks that began to wait at this time or
        later."""
        self._volatile: list[int] = []  # nodes to evaluate again even if they have not changed
        self._task_counts: dict[int, int] = {}  # when each answer was computed
        self._positions = (-1, -1)  # in the change logs `freed` and `altered`

    def forget(self, indexes: Iterable[int]) -> None:
        """Drop the answers of these nodes. The next :meth:`catch_up` computes them again."""
        for index in indexes:
            if self.by_node.pop(index, None) is not None:
                self._volatile.append(index)

    def forget_grown(self, state: ClusterState) -> None:
        """Drop the answers of nodes that have gained a task. One that reserves nothing is in no
        change log, but it changes the node's rank."""
        nodes, counts = state.nodes, self._task_counts
        self.forget(
            [i for i in self.by_node if (info := nodes[i]) and len(info.tasks) != counts[i]]
        )

    def catch_up(
        self, state: ClusterState, evaluate: Callable[[NodeInfo], tuple[T | None, bool]]
    ) -> Steps[Mapping[int, T]]:
        """Return the current answers. ``evaluate`` returns a node's answer, and whether the answer
        stays valid until the node or its tasks change."""
        freed = state.freed.since(self._positions[0])
        altered = state.altered.since(self._positions[1])
        self._positions = (state.freed.end, state.altered.end)
        if freed is None or altered is None:
            changed = dict.fromkeys(range(len(state.nodes)))
        else:
            changed = dict.fromkeys([*freed, *altered, *self._volatile])
        self._volatile = []
        for index in changed:
            info = state.nodes[index]
            yield 0 if info is None else search_work(info)
            answer, is_stable = (None, True) if info is None else evaluate(info)
            if info is None or answer is None:
                self.by_node.pop(index, None)
            else:
                self.by_node[index], self._task_counts[index] = answer, len(info.tasks)
            if not is_stable:
                self._volatile.append(index)
        yield len(self.by_node) // SORTED_PER_UNIT
        return self.by_node


class SharedAnswers:
    """The answers that searches for victims and reservations share."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._answers: dict[Hashable, NodeAnswers[Any]] = {}
        self._positions = (0, 0)

    def get(self, question: str, group: TaskGroup, since: float = 0.0) -> NodeAnswers[Any]:
        """Return the cached answers that all groups with this shape and priority share."""
        key = (question, group.shape, group.policy.priority, self._state.may_evict)
        answers = self._answers.pop(key, None)
        if answers is None or since < answers.since:
            answers = NodeAnswers(since)
            size = sum(len(cached.by_node) + ANSWERS_OVERHEAD for cached in self._answers.values())
            if size > ANSWERS_MAX:
                self._answers.clear()
        self._answers[key] = answers
        return answers

    def drop_outdated(self) -> None:
        """Forget the answers about changed nodes. They would be computed again anyway, and until
        then their copies of the nodes would keep removed tasks in memory."""
        state = self._state
        positions = self._positions
        self._positions = (state.freed.end, state.altered.end)
        if not self._answers:
            return
        freed, altered = state.freed.since(positions[0]), state.altered.since(positions[1])
        if freed is None or altered is None:
            self._answers.clear()
            return
        for answers in self._answers.values():
            answers.forget((*freed, *altered))
