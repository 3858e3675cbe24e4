"""Detects unreachable nodes on the overlay networks by pinging them.

A node may be cut off from others while the leader still hears from it, and a node without a leader
gets no updates. So each node probes the others itself. Only several results in a row change a
node's status, so that one lost packet moves no connection.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

TURNS = 3  # rounds in a row that must contradict a status before it changes
ASKED_MAX = 200  # nodes probed in one round; the others follow in the next rounds


class ReachabilityTracker:
    """The reachability of each node, from rounds of pings. A new node counts as reachable."""

    def __init__(self) -> None:
        self.lost: frozenset[str] = frozenset()  # nodes that are not reached
        self._doubts: dict[str, int] = {}  # node → rounds in a row that contradict
        self._asked: Sequence[str] = ()
        self._waiting: list[str] = []

    def turn(self, nodes: Iterable[str], answered: Collection[str]) -> Sequence[str]:
        """Judge the nodes of the last round by those that have ``answered``; return which of
        ``nodes`` to ping next."""
        known = dict.fromkeys(nodes)
        lost = {id for id in self.lost if id in known}
        self._doubts = {id: count for id, count in self._doubts.items() if id in known}
        for id in self._asked:
            if id not in known:
                continue
            if (id in answered) != (id in lost):
                self._doubts.pop(id, None)
                continue
            self._doubts[id] = self._doubts.get(id, 0) + 1
            if self._doubts[id] == TURNS:
                del self._doubts[id]
                lost ^= {id}
        self.lost = frozenset(lost)
        self._waiting = [id for id in self._waiting if id in known] or list(known)
        self._asked, self._waiting = self._waiting[:ASKED_MAX], self._waiting[ASKED_MAX:]
        return self._asked
