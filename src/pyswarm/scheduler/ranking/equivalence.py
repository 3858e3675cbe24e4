"""Groups equivalent nodes: nodes of one class with the same resources and the same load.

A built-in strategy gives equivalent nodes the same score, and a tie goes to the node that was known
first. So only the *first* node of each set needs a score. A large swarm has few kinds of nodes, and
a strategy that packs tasks leaves most nodes either empty or full, so this saves most scoring.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Hashable, Mapping, Sequence

from pyswarm.scheduler.base.changelog import ChangeLog
from pyswarm.scheduler.base.steps import RESCORE_WORK, Steps
from pyswarm.scheduler.matching.node import NodeInfo
from pyswarm.scheduler.matching.shape import Needs

LOG_FACTOR = 16
"""The change log of first nodes may be this many times longer than the other change logs. Most
entries concern nodes that have changed again since, so reading a long log is still much cheaper
than scoring all nodes again."""


def _equivalence_key(info: NodeInfo) -> Hashable:
    offer = info.offer
    return (
        (info.class_id, info.ready, offer.nano_cpus, offer.memory_bytes),
        (info.active_tasks, info.nano_cpus, info.memory_bytes),
        *[(kind, units.total, units.whole, units.remainders) for kind, units in info.units.items()],
    )


class EquivalentNodes:
    """The first node of each set of equivalent nodes, and a log of the changes among them."""

    __slots__ = ("first", "_with_free", "changes", "_sets", "_keys", "_position")

    def __init__(self) -> None:
        self.first: dict[int, NodeInfo] = {}
        self._with_free: dict[str, dict[int, NodeInfo]] = {}  # by kind of generic resource
        self.changes: ChangeLog = ChangeLog()
        self._sets: dict[Hashable, list[int]] = {}  # node indexes in ascending order, by key
        self._keys: dict[int, Hashable] = {}  # the key of each node's set, by node index
        self._position = -1  # in the change log `load_changed`

    def candidates(self, needs: Needs) -> Mapping[int, NodeInfo]:
        """Return the first nodes by index. If the task needs generic resources, nodes that have
        nothing left of the first kind are omitted."""
        return self._with_free.get(needs.generic[0].kind, {}) if needs.generic else self.first

    def catch_up(self, nodes: Sequence[NodeInfo | None], load_changed: ChangeLog) -> Steps[None]:
        """Move the nodes that changed to their new sets."""
        if self._position == load_changed.end:
            return
        changed = load_changed.since(self._position)
        self._position = load_changed.end
        may_pause = changed is None or len(changed) > 1  # usually one task was placed
        touched: dict[Hashable, None] = {}
        for index in range(len(nodes)) if changed is None else changed:
            if index in self._keys:
                touched[self._leave_set(index)] = None
            if (info := nodes[index]) is not None:
                touched[self._join_set(info)] = None
            if may_pause:
                yield RESCORE_WORK
        for key in touched:
            if may_pause:
                yield 1
            if not (members := self._sets[key]):
                del self._sets[key]
            elif members[0] not in self.first and (info := nodes[members[0]]) is not None:
                self._promote(info)

    def _leave_set(self, index: int) -> Hashable:
        """Remove a node from its set, and return the set's key."""
        key = self._keys.pop(index)
        members = self._sets[key]
        del members[bisect_left(members, index)]
        self._demote(index)
        return key

    def _join_set(self, info: NodeInfo) -> Hashable:
        """Add a node to the set of its equivalents, and return the set's key."""
        key = self._keys[info.index] = _equivalence_key(info)
        members = self._sets.setdefault(key, [])
        if members and info.index < members[0]:
            self._demote(members[0])
        insort(members, info.index)
        return key

    def _promote(self, info: NodeInfo) -> None:
        """Note that a node is now the first of its set."""
        self.first[info.index] = info
        for kind, units in info.units.items():
            if units.largest_share:
                self._with_free.setdefault(kind, {})[info.index] = info
        self.changes.record(info.index, LOG_FACTOR * len(self._keys))

    def _demote(self, index: int) -> None:
        """Note that a node is not the first of its set."""
        if self.first.pop(index, None) is not None:
            for with_free in self._with_free.values():
                with_free.pop(index, None)
            self.changes.record(index, LOG_FACTOR * len(self._keys))
