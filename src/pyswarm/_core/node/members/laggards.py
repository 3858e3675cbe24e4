"""Finds the nodes that answer the leader, but stay behind it."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from pyswarm._core.node.members.membership import member_nodes

if TYPE_CHECKING:
    from pyswarm._core.node.manager import Manager

SATURATED = 0.8  # the share of the time in which a session that is behind has data in transit


class Laggards:
    """Compares the progress of all nodes with that at the previous check, some seconds ago."""

    def __init__(self) -> None:
        self._targets: dict[tuple[int, int], int] = {}
        """The log's last index at that check, by the term and each member that answered then."""
        self._transfer_times: dict[str, float] = {}
        self._checked_at = 0.0

    def check(self, manager: Manager, now: float) -> Iterator[str]:
        """Describe each node that is behind. The text stays the same for as long as it is."""
        if manager.leadership is None or (dispatcher := manager.leadership.dispatcher) is None:
            return
        replica, store = manager.replica, manager.store
        targets, self._targets = self._targets, {}
        earlier, self._transfer_times = self._transfer_times, dispatcher.transfer_times()
        elapsed, self._checked_at = now - self._checked_at, now
        for id, member in member_nodes(store, replica.configuration).items():
            if id == replica.id or not manager.is_reachable(id):
                continue
            self._targets[replica.term, id] = replica.last_index
            if replica.match_index(id) < targets.get((replica.term, id), 0):
                yield (
                    f"manager {member.hostname} at {member.addr} answers, but stays behind the "
                    "log; if it does not catch up, check its link's bandwidth and its disk"
                )
        for node_id, seconds in self._transfer_times.items():
            is_behind = seconds - earlier.get(node_id, 0.0) > SATURATED * elapsed
            if is_behind and (node := store.node(node_id)) is not None:
                yield (
                    f"node {node.hostname} at {node.addr} is still receiving its tasks, secrets or "
                    "code; if it does not catch up, check its link's bandwidth"
                )
