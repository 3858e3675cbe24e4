"""Detects unreachable nodes from rounds of probes.

A node may be cut off from others while the leader still hears from it, and a node without a leader
gets no updates. So each node probes the others itself. Only several results in a row change a
node's status, so that one lost packet moves no connection.

Each round takes a fixed number of nodes in turn, so its cost does not grow with the swarm. It adds
one unreachable node, to notice a repair early, and those whose last result awaits confirmation.
"""

from collections.abc import Collection, Iterable, Sequence

CONFIRM_ROUNDS = 3  # consecutive rounds that must contradict a status before it changes
PROBED_MAX = 20  # nodes that get their turn in one round; the others follow in the next rounds


class ReachabilityTracker:
    """The reachability of each node, from rounds of probes. A new node counts as reachable."""

    def __init__(self, per_round: int = PROBED_MAX) -> None:
        self._per_round = per_round
        self._rounds = 0
        self.lost: frozenset[str] = frozenset()  # the unreachable nodes
        self._contradictions: dict[str, int] = {}  # node → rounds in a row that contradict
        self._asked: Sequence[str] = ()
        self._waiting: list[str] = []
        self._suspects: dict[str, None] = {}

    @property
    def is_confirming(self) -> bool:
        """Whether the last result for some node has contradicted its status."""
        return bool(self._contradictions)

    def suspect(self, id: str) -> None:
        """Add a node to the next round, because real traffic has failed to reach it."""
        if id not in self.lost and len(self._suspects) < self._per_round:
            self._suspects[id] = None

    def record(self, answered: Collection[str]) -> None:
        """Update the status of the nodes of the last round, given which have ``answered``."""
        lost = set(self.lost)
        for id in self._asked:
            if (id in answered) != (id in lost):
                self._contradictions.pop(id, None)
                continue
            self._contradictions[id] = self._contradictions.get(id, 0) + 1
            if self._contradictions[id] == CONFIRM_ROUNDS:
                del self._contradictions[id]
                lost ^= {id}
        self.lost = frozenset(lost)

    def next_round(self, nodes: Iterable[str]) -> Sequence[str]:
        """Return which of ``nodes`` to probe next, and forget all other nodes."""
        known = dict.fromkeys(nodes)
        lost = self.lost = self.lost.intersection(known)
        self._contradictions = {
            id: count for id, count in self._contradictions.items() if id in known
        }
        self._waiting = [id for id in self._waiting if id in known] or list(known)
        in_turn, self._waiting = self._waiting[: self._per_round], self._waiting[self._per_round :]
        self._rounds += 1
        retried = [sorted(lost)[self._rounds % len(lost)]] if lost else []
        asked = dict.fromkeys([*in_turn, *self._contradictions, *self._suspects, *retried])
        self._asked, self._suspects = [id for id in asked if id in known], {}
        return self._asked
