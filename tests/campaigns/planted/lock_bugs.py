"""Known mistakes of lock services, each as one small change of the product."""

from __future__ import annotations

from typing import Any

from campaigns.planted.swarms import search
from campaigns.planted.table import Histories, Patch, Report, planted
from pyswarm._core.node import leadership
from pyswarm._core.node.coordination import locks, partitions
from pyswarm._core.node.coordination.expiry import ExpiryTimers
from pyswarm._core.orchestrator.reasons import because
from pyswarm.model import replace
from simulator.simulation import WORKLOADS
from simulator.workloads.partitions import PartitionsWorkload

CALLERS = search("locks", managers=1, workers=0)


def ignore_renewals(patch: Patch) -> None:
    start = ExpiryTimers._start

    def careless(self: ExpiryTimers, kind: str, obj: Any, now: float) -> None:
        first = self._deadlines[kind]._at.get(obj.id)
        start(self, kind, obj, now if first is None else first - obj.ttl)

    patch.setattr(ExpiryTimers, "_start", careless)


@planted(CALLERS, finds="one holder")
def ignores_renewals_of_a_lease(patch: Patch) -> None:
    """A lease is timed from its creation, so it expires while its holder relies on it."""
    ignore_renewals(patch)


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


def _share_partitions(seed: int, patch: Patch, report: Report) -> None:
    """Run this part of the combined histories alone, which is much quicker."""
    patch.setitem(WORKLOADS, "partitions", PartitionsWorkload)
    search("partitions", managers=1, workers=0).play(seed, patch, report)


SHARERS = Histories(_share_partitions)


@planted(SHARERS, finds="one owner")
def grants_a_partition_before_its_release(patch: Patch) -> None:
    """A partition counts as free as soon as its owner has been asked to release it."""
    with_grants = partitions._with_grants

    def careless(members: list[Any], count: int, token: int) -> list[Any]:
        kept = [
            replace(one, owned=tuple(grant for grant in one.owned if grant[0] not in one.surplus))
            for one in members
        ]
        return with_grants(kept, count, token)

    patch.setattr(partitions, "_with_grants", careless)


@planted(SHARERS, finds="growing tokens")
def gives_a_partition_the_token_of_its_owner(patch: Patch) -> None:
    """A partition that moves to an earlier holder gets a lower token."""
    share_out = locks.share_out

    def careless(holders: list[Any], token: int, is_timed: bool) -> list[Any]:
        return [
            replace(one, owned=tuple((partition, one.token) for partition, _ in one.owned))
            for one in share_out(holders, token, is_timed)
        ]

    patch.setattr(locks, "share_out", careless)
