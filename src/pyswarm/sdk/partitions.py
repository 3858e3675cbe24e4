"""Partitions: a function that runs once for each of many numbers, spread over several processes.

A process takes part as it does in a singleton, but all of them hold the lock together. The leader
assigns the partitions (:mod:`pyswarm.node.partitions`). Here, one task follows this process's share
and starts or cancels the calls, and another releases each partition once its call has ended.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from math import inf
from typing import TYPE_CHECKING

import trio

from pyswarm._util.backoff import backoff
from pyswarm._util.exports import exported_by
from pyswarm.errors import SwarmError, exception_text
from pyswarm.ioutil.errorgroups import plain_errors, run_alongside
from pyswarm.ioutil.waiter import RepeatingEvent
from pyswarm.model import Lock
from pyswarm.model.limits import LOCK_QUEUE, truncated
from pyswarm.model.requests import Fence
from pyswarm.sdk import core
from pyswarm.sdk.callbacks import Callback
from pyswarm.sdk.locks import RETRY_S, Lease, unfenced_locks
from pyswarm.sdk.object_requests import require_current_daemon
from pyswarm.sdk.singletons import BACKOFF_FIRST_S, BACKOFF_MAX_S, Singleton

if TYPE_CHECKING:
    from pyswarm import Cluster

SUSPEND_CHECK_S = 1.25
"""How soon after a suspend of the system the calls are cancelled. With the default ``ttl``, an idle
process wakes once between two renewals."""


@exported_by("pyswarm")
class Partitions(Singleton):
    """The partitions of this process, as :meth:`Cluster.partitions` returns them."""

    _limit = LOCK_QUEUE.maximum

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        count: int,
        function: Callable[[int, Lease], object],
        ttl: float,
    ) -> None:
        super().__init__(cluster, name, lambda lease: _Share(self, lease).run(), ttl)
        self._partitions = count
        self._function = function
        self._leases: dict[int, _PartitionLease] = {}  # those whose calls have not ended

    @property
    def held(self) -> frozenset[int]:
        """The partitions that this process owns now. Any thread may read this."""
        leases = self._leases.copy() if super().is_active else {}
        return frozenset(number for number, lease in leases.items() if not lease._ended.is_set)

    @property
    def is_active(self) -> bool:
        """Whether this process currently owns a partition."""
        return bool(self.held)

    def __repr__(self) -> str:
        return f"<Partitions {self.name}: {len(self.held)} of {self._partitions} held>"


class _PartitionLease(Lease):
    """The ownership of one partition. It has its own token, and depends on the process's lease."""

    def __init__(self, parent: Lease, partition: int, token: int) -> None:
        super().__init__(parent._cluster, parent.name, parent.ttl)
        self._parent, self._partition, self._token = parent, partition, token
        self._call = trio.CancelScope()

    @property
    def _fence(self) -> Fence:
        return Fence(self._name, super()._fence.token, self._partition)

    def _has_expired(self) -> bool:
        return self._parent._has_expired()

    def __repr__(self) -> str:
        state = "held" if self.is_held else "ended"
        return f"<Lease {self._name} partition={self._partition} token={self._token} {state}>"


class _Share:
    """The calls under one lease of the process. It is discarded when that lease is lost."""

    def __init__(self, owner: Partitions, lease: Lease) -> None:
        self._owner = owner
        self._lease = lease
        # Every process of an application holds such a lease all the time, so it has to be cheap.
        lease._renews_in_step, lease._suspend_check_s = True, SUSPEND_CHECK_S
        self._locks = unfenced_locks(owner._cluster)
        self._lock = Lock(lease._id, lease.name, lease.ttl)  # as it was last read
        self._tokens: dict[int, int] = {}  # the latest grant of each partition that was acted on
        self._declined: set[int] = set()
        self._error = ""  # a failure that the swarm has not been told about
        self._retries, self._failed_at = 0, -inf
        self._changed = RepeatingEvent()

    async def run(self) -> None:
        """Run the calls until cancelled. Raises ``LeaseLost``."""
        with plain_errors():
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._release_ended, nursery)
                await self._follow(nursery)

    async def _follow(self, nursery: trio.Nursery) -> None:
        known = None
        while True:
            try:
                known, count = await self._locks._wait_share(self._lease._id, known)
            except SwarmError:  # if it lasts, the lease expires
                await trio.sleep(RETRY_S)
                continue
            if known is None:
                self._lease._mark_lost()
                raise self._lease._lost_error()
            if count != known.partitions and not known.owned:
                reason = f"most processes use {count} partitions, not {known.partitions}"
                self._owner._log("singleton.standby", "warning", reason=reason)
            self._lock = known
            self._start_and_cancel(nursery)
            self._changed.set()

    def _start_and_cancel(self, nursery: trio.Nursery) -> None:
        leases, owned = self._owner._leases, dict(self._lock.owned)
        surplus = frozenset(self._lock.surplus)
        for partition, lease in leases.items():
            if partition in surplus or owned.get(partition) != lease.token:
                lease._call.cancel()
        for partition, token in owned.items():
            if partition not in leases and token > self._tokens.get(partition, 0):
                self._tokens[partition] = token
                if partition not in surplus:
                    leases[partition] = _PartitionLease(self._lease, partition, token)
                    nursery.start_soon(self._own, partition, leases[partition])

    async def _own(self, partition: int, lease: _PartitionLease) -> None:
        """Call the function, and back off if it fails.

        The pause doubles for the process as a whole, because a faulty process may get another
        partition each time. Calls that fail together count as one retry.
        """
        began = trio.current_time()
        retries = self._retries if began - self._failed_at < 2 * BACKOFF_MAX_S else 0
        try:
            await self._call(partition, lease)
        except Exception as error:
            if self._lease._has_expired():
                return
            self._failed_at = trio.current_time()
            retries = 0 if self._failed_at - began >= BACKOFF_MAX_S else retries
            self._retries = retries + 1
            self._error = truncated(exception_text(error), core.ERROR_CHARACTERS_MAX)
            self._declined.add(partition)
            pause = backoff(BACKOFF_FIRST_S, BACKOFF_MAX_S, retries)
            await self._owner._back_off(error, pause, partition=partition)
            self._declined.discard(partition)
            self._changed.set()

    async def _call(self, partition: int, lease: _PartitionLease) -> None:
        callback = Callback(lease._ended, lease.ttl)
        try:
            with lease._call:
                await trio.lowlevel.checkpoint_if_cancelled()
                await callback.run(self._owner._function, partition, lease)
                await trio.sleep_forever()  # the work is done, and no other process repeats it
            await callback.wait_ended()
        finally:
            lease._ended.set()
            lease._refuse_writes()
            del self._owner._leases[partition]
            self._changed.set()

    async def _release_ended(self, nursery: trio.Nursery) -> None:
        """Tell the swarm which calls have ended and which partitions are declined, whenever it has
        other information. A lost or late request is thereby corrected too."""
        while True:
            await self._changed.wait()
            self._start_and_cancel(nursery)  # a new grant may have waited for an earlier call
            lock, declined = self._lock, tuple(sorted(self._declined))
            ended = tuple(grant for grant in lock.owned if grant[0] not in self._owner._leases)
            if ended or declined != lock.declined:
                error, self._error = self._error, ""
                with trio.move_on_after(self._lease.ttl / 2), suppress(SwarmError):
                    await self._locks._release_partitions(lock.id, ended, declined, error)
                    continue
                await trio.sleep(RETRY_S)
                self._changed.set()


def check_count(cluster: Cluster, count: int) -> None:
    """Raise unless ``cluster`` can share out this number of partitions."""
    core.check_partitions(count)
    require_current_daemon(cluster._backend, "partitions")


@asynccontextmanager
async def partitions(
    cluster: Cluster, name: str, count: int, function: Callable[[int, Lease], object], ttl: float
) -> AsyncIterator[Partitions]:
    """Take a share of the partitions during this block; see :meth:`Cluster.partitions`."""
    member = Partitions(cluster, name, count, function, ttl)
    await member._check_grant()
    async with run_alongside(member._serve):
        yield member
