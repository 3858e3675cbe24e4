"""Known mistakes of lock services, each as one small change of the product."""

from __future__ import annotations

from typing import Any

from planted.swarms import search
from planted.table import Patch, planted
from pyswarm.model import replace
from pyswarm.node import leadership, locks
from pyswarm.node.locks import LockTimers
from pyswarm.orchestrator.reasons import because

CALLERS = search("locks", managers=1, workers=0)


@planted(CALLERS, finds="one holder")
def ignores_renewals_of_a_lease(patch: Patch) -> None:
    """A lease is timed from its creation, so it expires while its holder relies on it."""
    start = LockTimers._start

    def careless(self: LockTimers, lock: Any, now: float) -> None:
        known = self._deadlines.get(lock.id)
        start(self, lock, now if known is None else known[1] - lock.ttl)

    patch.setattr(LockTimers, "_start", careless)


@planted(CALLERS, finds="growing tokens")
def counts_tokens_per_queue(patch: Patch) -> None:
    """The token starts again whenever nobody holds the lock."""

    def careless(tx: Any, lock: Any, earlier: Any) -> Any:
        return replace(lock, token=lock.version + 1)

    patch.setattr(locks, "_with_token", careless)


@planted(CALLERS, finds="fenced writes")
def trusts_a_former_holder(patch: Patch) -> None:
    """The leader does not check the fence of a write."""
    patch.setattr(leadership, "check_fences", lambda view, scope: None)


@planted(CALLERS, finds="order of arrival")
def grants_a_lock_to_the_last_waiter(patch: Patch) -> None:
    """The queue of a lock is a stack."""

    def careless(tx: Any, removed: Any) -> None:
        if removed.is_held and (queue := locks.queue_of(tx, removed.name)):
            tx.update(locks._with_token(tx, queue[-1], [removed]), because("lock-granted"))

    patch.setattr(locks, "_grant_next", careless)
