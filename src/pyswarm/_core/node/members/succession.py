"""Hands the leadership to another manager if the leader lacks a plug-in that the swarm records."""

from contextlib import suppress

from pyswarm._core.node.base.config import NodeConfig
from pyswarm._core.node.base.outbox import Outbox
from pyswarm._core.node.base.plugins import ADMISSION, missing_plugins, plugins_of
from pyswarm._core.node.members.membership import member_nodes
from pyswarm._core.store import Store
from pyswarm.errors import SwarmError, Unavailable
from pyswarm.model import Node, NodeState, requests
from pyswarm.raft import Replica

RETRY_S = 10.0
"""The pause after a failed handover. Each attempt delays requests for an election timeout."""

_NEEDS_ADMISSION = (
    *(requests.CreateService, requests.ServiceChange, requests.Together),
    *(requests.CreateObject, requests.UpdateObject),
)


class Succession:
    """Tracks the plug-ins that this leader lacks, and looks for a manager that has them."""

    def __init__(self, config: NodeConfig, replica: Replica, store: Store, out: Outbox) -> None:
        self._own_plugins = config.plugins
        self._replica, self._store, self._out = replica, store, out
        self._start_version = store.version
        self._recorded = store.swarm.plugins if store.has_swarm else ()
        self._retry_at = float("-inf")
        self.missing: tuple[str, ...] = ()
        self.update()

    def update(self) -> bool:
        """Follow a change of the swarm object. Return whether ``missing`` has changed."""
        recorded = self._store.swarm.plugins if self._store.has_swarm else ()
        if removed := [name for name in self._recorded if name not in recorded]:
            self._out.observe("plugins.removed", "warning", plugins=",".join(removed))
        self._recorded = recorded
        before = self.missing
        self.missing = missing_plugins(self._store, self._own_plugins)
        if self.missing and self.missing != before:
            self._out.observe("plugins.missing", "error", plugins=",".join(self.missing))
        return self.missing != before

    def check(self, body: object) -> None:
        """Raise ``Unavailable``, which callers retry, if ``body`` should wait for a new leader that
        can admit it."""
        lacking = [name for name in self.missing if name.startswith(ADMISSION)]
        if lacking and isinstance(body, _NEEDS_ADMISSION) and self._candidates():
            raise Unavailable(
                f"the leader lacks {lacking[0]}, and is handing over to another manager",
                outcome="not_applied",
            )

    def hand_over(self, now: float) -> None:
        """Start a leadership transfer, if a suitable manager is available."""
        if now < self._retry_at:
            return
        for member_id, node in self._candidates():
            # Only a report to this leader is certain to describe the manager's current process.
            if node.state is NodeState.READY and node.version > self._start_version:
                self._retry_at = now + RETRY_S
                with suppress(SwarmError):
                    self._replica.transfer_leadership(member_id)
                return

    def _candidates(self) -> list[tuple[int, Node]]:
        """Return the other reachable voters that report all recorded plug-ins."""
        replica, active = self._replica, self._replica.active_members()
        return [
            (id, node)
            for id, node in member_nodes(self._store, replica.configuration).items()
            if id in replica.configuration.voters and id != replica.id and id in active
            if not missing_plugins(self._store, plugins_of(node))
        ]
