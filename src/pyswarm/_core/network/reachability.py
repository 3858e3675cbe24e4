"""Detects unreachable nodes on the overlay networks by pinging them.

A node may be cut off from others while the leader still hears from it, and a node without a leader
gets no updates. So each node probes the others itself. Only several results in a row change a
node's status, so that one lost packet moves no connection.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence

CONFIRM_ROUNDS = 3  # consecutive rounds that must contradict a status before it changes
PROBED_MAX = 200  # nodes probed in one round; the others follow in the next rounds


class ReachabilityTracker:
    """The reachability of each node, from rounds of pings. A new node counts as reachable."""

    def __init__(self) -> None:
        self.lost: frozenset[str] = frozenset()  # the unreachable nodes
        self._contradictions: dict[str, int] = {}  # node → rounds in a row that contradict
        self._asked: Sequence[str] = ()
        self._waiting: list[str] = []

    def next_round(self, nodes: Iterable[str], answered: Collection[str]) -> Sequence[str]:
        """Update the status of the nodes that were pinged in the last round, given which
        ``answered``. Return which of ``nodes`` to ping next."""
        known = dict.fromkeys(nodes)
        lost = {id for id in self.lost if id in known}
        self._contradictions = {
            id: count for id, count in self._contradictions.items() if id in known
        }
        for id in self._asked:
            if id not in known:
                continue
            if (id in answered) != (id in lost):
                self._contradictions.pop(id, None)
                continue
            self._contradictions[id] = self._contradictions.get(id, 0) + 1
            if self._contradictions[id] == CONFIRM_ROUNDS:
                del self._contradictions[id]
                lost ^= {id}
        self.lost = frozenset(lost)
        self._waiting = [id for id in self._waiting if id in known] or list(known)
        self._asked, self._waiting = self._waiting[:PROBED_MAX], self._waiting[PROBED_MAX:]
        return self._asked
