"""Rotates the secret that the nodes of encrypted networks share.

The secret is derived from a key that only managers have and from the number of rotation intervals
that have passed since the Unix epoch. So the store needs only that number, and no further secret.
"""

from pyswarm._base.env import Rng
from pyswarm._core.orchestrator.reasons import because
from pyswarm._core.store import Changes, Reader, Transaction
from pyswarm.model.replace import replace

INTERVAL_S = 12 * 3600.0  # as in Swarm


class KeyManager:
    """Starts a new key interval on schedule, as long as there are encrypted networks."""

    watches: frozenset[str] = frozenset({"swarm", "network"})

    def __init__(self, view: Reader, now: float) -> None:
        """Create the reconciler from the encrypted networks in the store."""
        self._until = 0.0
        self._encrypted = {network.id: None for network in view.networks() if network.is_encrypted}
        self._read(view)

    def wake_at(self) -> float | None:
        """Return the end of the interval; None without encrypted networks."""
        return self._until if self._encrypted else None

    def reconcile(self, tx: Transaction, changed: Changes, now: float, rng: Rng, /) -> None:
        """Record the key interval that contains ``now``, unless it is already recorded."""
        for change in changed:
            if change.kind == "network":
                self._encrypted.pop(change.id, None)
                if change.new is not None and change.new.is_encrypted:
                    self._encrypted[change.id] = None
        self._read(tx)
        if self._encrypted and now >= self._until and tx.writes_left > 0:
            number = int(now // INTERVAL_S)
            tx.update(replace(tx.swarm, network_key_clock=number), because("secret-due"))
            self._read(tx)

    def _read(self, view: Reader) -> None:
        if view.has_swarm:
            self._until = (view.swarm.network_key_clock + 1) * INTERVAL_S
