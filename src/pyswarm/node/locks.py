"""Locks: the requests that acquire, renew and release them, their expiry, and fenced writes.

Every caller that holds or waits for a lock has one :class:`~pyswarm.model.Lock` object in the
store. The objects with one name form a queue in order of creation. The first is the holder, and is
the only one with a token.

Expiry does not depend on wall clocks. Each manager notes on its own monotonic clock when it applied
an object's last renewal, and the leader removes the object ``ttl`` seconds later. The holder counts
from the moment at which it sent that renewal, which is earlier, so it always gives up first.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf

from pyswarm.errors import DeadlineExceeded, InvalidArgument, LeaseLost, shown
from pyswarm.model import Lock, replace
from pyswarm.model.limits import LOCK_NAME_CHARACTERS, LOCK_QUEUE, LOCK_SECONDS, LOCKS, truncated
from pyswarm.model.requests import AcquireLock, ReleaseLock, RenewLock, RequestScope
from pyswarm.node.context import Context
from pyswarm.orchestrator.reasons import because
from pyswarm.store import Change, Reader, Transaction

HELD_SHARE = 0.9
"""The holder gives up this share of the ``ttl`` after it sent its last successful renewal. The rest
is the margin for clock drift, and for cancelling the block."""

RENEW_SHARE = 0.25
"""A lease is renewed after this share of its ``ttl``, which leaves most of it for an election."""

TTL_MIN_S = 0.5
"""A shorter lease would be lost whenever a disk sync or a garbage collection is slow."""

ERROR_CHARACTERS_MAX = 1024
"""An event keeps this much of a singleton's error."""

RENEWED = "lock-renewed"
"""The reason of a change that only renews a lease. Such changes are not reported as events."""


def check_lock(name: object, ttl: float) -> None:
    """Raise ``InvalidArgument`` for an invalid name or time to live."""
    if not isinstance(name, str) or not name or not name.isprintable() or name != name.strip():
        raise InvalidArgument(
            f"invalid lock name {shown(name)}: expected printable text without surrounding spaces"
        )
    LOCK_NAME_CHARACTERS.check(len(name))
    if not ttl >= TTL_MIN_S:
        raise InvalidArgument(f"a lock's ttl must be at least {TTL_MIN_S:g} s, not {ttl:g}")
    LOCK_SECONDS.check(ttl)


def queue_of(view: Reader, name: str) -> list[Lock]:
    """Return the holder of a lock, followed by its waiters in order of arrival."""
    return view.select("lock", "queue", name)


def acquire_lock(tx: Transaction, request: AcquireLock, context: Context) -> Lock:
    """Grant a lock if it is free, and otherwise add the caller to its queue."""
    name = request.name
    check_lock(name, request.ttl)
    queue = queue_of(tx, name)
    if queue and not request.wait:
        raise DeadlineExceeded(
            f"lock {name} is held by process {queue[0].pid} on node {queue[0].node_id}",
            hint="pass a longer timeout to wait for it",
        )
    LOCK_QUEUE.check(len(queue) + 1)
    LOCKS.check(tx.count("lock") + 1)
    lock = Lock(request.id, name, request.ttl, request.node_id, request.pid)
    if queue:
        return tx.create(lock, because("lock-awaited", len(queue)))
    return tx.create(_granted(tx, lock), because("lock-granted"))


def renew_lock(tx: Transaction, request: RenewLock, context: Context) -> Lock:
    """Start the ``ttl`` of a holder or waiter again. Raises ``LeaseLost`` if it has expired."""
    lock: Lock | None = tx.get("lock", request.id)
    if lock is None:
        raise LeaseLost("the lease has expired")
    # A grant in the same turn must keep its reason, or it would not be reported.
    earlier = tx.overlays["lock"].get(lock.id)
    reason = because(RENEWED) if earlier is None else earlier.because
    return tx.update(replace(lock, renewals=lock.renewals + 1), reason)


def release_lock(tx: Transaction, request: ReleaseLock, context: Context) -> None:
    """Remove a holder or waiter, unless it has expired already."""
    lock: Lock | None = tx.get("lock", request.id)
    if lock is None:
        return
    if request.error:
        reason = because("singleton-failed", truncated(request.error, ERROR_CHARACTERS_MAX))
    else:
        reason = because("lock-released" if lock.is_held else "lock-abandoned")
    tx.delete("lock", lock.id, reason)
    _grant_next(tx, lock)


def expire_lock(tx: Transaction, id: str, renewals: int) -> None:
    """Remove a holder or waiter whose time is up, unless a renewal has arrived meanwhile."""
    lock: Lock | None = tx.get("lock", id)
    if lock is not None and lock.renewals == renewals:
        tx.delete("lock", id, because("lock-expired", f"{lock.ttl:g}"))
        _grant_next(tx, lock)


def _grant_next(tx: Transaction, removed: Lock) -> None:
    if removed.is_held and (queue := queue_of(tx, removed.name)):
        tx.update(_granted(tx, queue[0]), because("lock-granted"))


def _granted(tx: Transaction, lock: Lock) -> Lock:
    # The version makes the token grow from turn to turn. Cluster time, in microseconds, keeps it
    # growing after a restore from a backup, which takes the versions back.
    return replace(lock, token=int(tx.now * 1_000_000) + tx.version)


def check_fences(view: Reader, scope: RequestScope) -> None:
    """Raise ``LeaseLost`` unless the caller still holds every lock that its request depends on."""
    for fence in scope.fences:
        queue = queue_of(view, fence.name)
        if not queue or queue[0].token != fence.token:
            raise LeaseLost(
                f"the write was refused, because lock {fence.name} is no longer held",
                hint="acquire the lock again, and read the current state before writing",
                details={"lock": fence.name, "token": fence.token},
            )


class LockTimers:
    """When each holder and waiter expires, by one manager's monotonic clock.

    Followers keep these too, so that an election does not prolong the lease of a dead holder.
    """

    def __init__(self) -> None:
        self._deadlines: dict[str, tuple[int, float]] = {}  # id → renewals, deadline
        self._earliest = inf  # no deadline is earlier

    def note(self, changes: Iterable[Change], now: float) -> None:
        """Follow the changes of an entry that was just applied."""
        for kind, old, new, _ in changes:
            if kind != "lock":
                continue
            if new is not None:
                self._start(new, now)
            else:
                self._deadlines.pop(old.id, None)

    def align(self, view: Reader, now: float) -> None:
        """Give a whole ``ttl`` to the objects that came from a snapshot, whose age is unknown."""
        self._deadlines = {id: one for id, one in self._deadlines.items() if view.get("lock", id)}
        for lock in view.all("lock"):
            self._start(lock, now)

    def _start(self, lock: Lock, now: float) -> None:
        known = self._deadlines.get(lock.id)
        if known is None or known[0] != lock.renewals:
            self._deadlines[lock.id] = lock.renewals, now + lock.ttl
            self._earliest = min(self._earliest, now + lock.ttl)

    def take_expired(self, now: float) -> list[tuple[str, int]]:
        """Return the id and renewal count of each object whose time is up, once."""
        if now < self._earliest:
            return []
        expired = [(id, count) for id, (count, at) in self._deadlines.items() if at <= now]
        for id, _ in expired:
            del self._deadlines[id]
        self._earliest = min((at for _, at in self._deadlines.values()), default=inf)
        return expired

    def wake_at(self) -> float | None:
        """Return the monotonic time at which to call :meth:`take_expired`."""
        return self._earliest if self._deadlines else None
