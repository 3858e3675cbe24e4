"""Caches one computed value per node, and computes it again only when that node changes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Generic, TypeVar

from pyswarm.scheduler.base.steps import Steps
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.tracking.state import ClusterState

T = TypeVar("T")


def search_work(info: NodeInfo) -> int:
    """Return the work of finding out which of a node's tasks would have to end."""
    return 4 + 2 * len(info.tasks)


class NodeAnswers(Generic[T]):
    """The cached results of one function of a node, by node index. A result of None is not stored,
    so such nodes take no memory."""

    __slots__ = ("by_node", "since", "_volatile", "_positions")

    def __init__(self, since: float) -> None:
        self.by_node: dict[int, T] = {}
        self.since: float = since
        """For backfill: the answers are valid for tasks that began to wait at this time or
        later."""
        self._volatile: list[int] = []  # nodes to evaluate again even if they have not changed
        self._positions = (-1, -1)  # in the change logs `freed` and `altered`

    def forget(self, indexes: Iterable[int]) -> None:
        """Drop the answers of these nodes. The next :meth:`catch_up` computes them again."""
        for index in indexes:
            if self.by_node.pop(index, None) is not None:
                self._volatile.append(index)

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
            if answer is None:
                self.by_node.pop(index, None)
            else:
                self.by_node[index] = answer
            if not is_stable:
                self._volatile.append(index)
        yield len(self.by_node) // 4
        return self.by_node
