"""The timers after which the leader removes the locks and objects that were not renewed.

Expiry does not depend on wall clocks. Each manager notes on its own monotonic clock when it applied
the last renewal, and the leader removes the lock or object ``ttl`` seconds later. Followers keep
these timers too, so that an election does not prolong the lease of a dead holder.

A restart of all managers loses the timers, and nobody knows how long it took. A lock then gets a
whole ``ttl``. An object gets one ``ttl`` of running time, counted from the first restart after its
last write, so further restarts do not keep it. Running time is known only up to the last commit, so
the leader commits *checkpoints* while such objects exist.

A fixed deadline needs none of this, because it is compared with cluster time.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from pyswarm._base.deadlines import Deadlines
from pyswarm._base.machine import Reason
from pyswarm._core.node.coordination.locks import expire_lock
from pyswarm._core.node.coordination.objects import expire_at_deadline, expire_object
from pyswarm._core.store import Change, Reader, Store, Transaction
from pyswarm.model import Lock, RequestRecord, Resource

EXPIRIES_PER_TURN = 256
"""The most locks, and the most objects, that expire in one turn. Such a turn takes about 20 ms, so
neither requests nor the expiry of locks wait long when many objects are due at once. While there is
a backlog, the number of objects grows by twice as many as were written, so that it soon ends."""

CHECKPOINT_MIN_S, CHECKPOINT_SHARE = 0.5, 1 / 64
"""The pause between checkpoints is this share of the time since the restart. A crash loses at
most one pause of running time, and a year takes about 1,000 checkpoints."""

ROUNDING_S = 5e-7  # the most that a conversion between monotonic time and cluster time loses

RESTARTS_MAX = 64  # the length of ``Swarm.restarts``, which is part of every write of the swarm

Restart = tuple[int, float]  # an item of ``Swarm.restarts``

_EXPIRE = {"lock": expire_lock, "resource": expire_object}


class ExpiryTimers:
    """When each lock and each object with a ``ttl`` expires, by one manager's monotonic clock."""

    def __init__(self) -> None:
        self._deadlines: dict[str, Deadlines[str]] = {kind: Deadlines() for kind in _EXPIRE}
        # By kind and id, the renewal from which the deadline counts.
        self._renewals: dict[str, dict[str, int]] = {kind: {} for kind in _EXPIRE}
        self._fixed: Deadlines[str] = Deadlines()  # in cluster time
        self._survivors: dict[str, None] = {}  # the objects whose ttl counts from a restart
        self._resumed_at = self._checkpoint_at = 0.0
        self._arrivals: int | None = None  # the writes since the last removals; None: no backlog
        self.due_at: float | None = None
        """The monotonic time at which to call :meth:`take_expired`; None if nothing expires. The
        leader reads it in every step, so each change of a timer keeps it up to date."""
        self.deadline: float | None = None
        """The same for the fixed deadlines, in cluster time."""

    @property
    def needs_checkpoints(self) -> bool:
        """Whether the ``ttl`` of some object counts the running time since a restart."""
        return bool(self._survivors)

    def on_commit(self, changes: Iterable[Change], now: float) -> None:
        """Follow the changes of an entry that was just applied."""
        for kind, old, new, _ in changes:
            if kind not in _EXPIRE:
                continue
            if new is not None and new.ttl:
                self._start(kind, new, now)
                self._update_due_at()
            elif old is not None and old.ttl:
                self._stop(kind, old.id)
                self._update_due_at()
            if kind == "lock":
                continue
            if (old and old.deadline) or (new and new.deadline):
                self._follow_deadline((new or old).id, new)
            if self._arrivals is not None and new is not None:
                self._arrivals += 1

    def sync_with_store(
        self,
        view: Reader,
        now: float,
        cluster_now: float | None = None,
        *,
        is_recovered: bool = False,
    ) -> None:
        """Prepare the timers for leading. A renewal that this manager applied late, as after a
        restart, counts from its stamp. If ``cluster_now`` is not known, it gets a full ``ttl``.
        Earlier restarts do not count if the swarm ``is_recovered``, since renewals may be lost."""
        restarts = view.swarm.restarts if view.has_swarm and not is_recovered else ()
        self._fixed, self.deadline, self._arrivals, self._survivors = Deadlines(), None, None, {}
        for resource in view.all("resource"):
            if resource.deadline:
                self._follow_deadline(resource.id, resource)
        for kind, deadlines in self._deadlines.items():
            expiring = {obj.id: obj for obj in view.all(kind) if obj.ttl}
            for id in [id for id in self._renewals[kind] if id not in expiring]:
                self._stop(kind, id)
            for id, obj in expiring.items():
                self._start(kind, obj, now)
                if cluster_now is None:
                    continue
                age = cluster_now - max(_renewed_at(obj), view.swarm.resumed_at)
                if kind == "resource" and (restart := _next_restart(restarts, obj)):
                    age += restart[1]
                    self._survivors[id] = None
                deadlines.advance(id, now + obj.ttl - age)
        if cluster_now is not None and self._survivors:
            self._resumed_at = now - (cluster_now - view.swarm.resumed_at)
            self._plan_checkpoint(now)
        self._update_due_at()

    def _start(self, kind: str, obj: Any, now: float) -> None:
        renewal = obj.renewals if kind == "lock" else obj.renewed_version
        if self._renewals[kind].get(obj.id) != renewal:
            self._renewals[kind][obj.id] = renewal
            self._deadlines[kind].set(obj.id, now + obj.ttl)
            self._survivors.pop(obj.id, None)

    def _stop(self, kind: str, id: str) -> None:
        self._renewals[kind].pop(id, None)
        self._deadlines[kind].discard(id)
        self._survivors.pop(id, None)

    def _follow_deadline(self, id: str, resource: Resource | None) -> None:
        if resource is not None and resource.deadline and not resource.pending_delete:
            self._fixed.set(id, resource.deadline)
        else:
            self._fixed.discard(id)
        self.deadline = self._fixed.next()

    def _plan_checkpoint(self, now: float) -> None:
        pause = max(CHECKPOINT_MIN_S, CHECKPOINT_SHARE * (now - self._resumed_at))
        self._checkpoint_at = now + pause

    def take_expired(self, now: float, cluster_now: float) -> list[Callable[[Transaction], None]]:
        """Return the removals for the next turn, and forget their timers. A removal does nothing if
        a renewal is decided before it. A checkpoint follows them if one is due."""
        most = EXPIRIES_PER_TURN + 2 * (self._arrivals or 0)
        locks = self._deadlines["lock"].pop_due(now, EXPIRIES_PER_TURN)
        leased = self._deadlines["resource"].pop_due(now, most)
        fixed = self._fixed.pop_due(cluster_now, most)
        self._arrivals = 0 if most in (len(leased), len(fixed)) else None
        steps: list[Callable[[Transaction], None]] = [
            partial(_EXPIRE[kind], id=id, renewal=self._renewals[kind].pop(id))
            for kind, ids in (("lock", locks), ("resource", leased))
            for id in ids
        ]
        steps += [partial(self._expire_fixed, id=id) for id in fixed]
        if self._survivors and now >= self._checkpoint_at:
            steps.append(checkpoint)
            self._plan_checkpoint(now)
        self.deadline = self._fixed.next()
        self._update_due_at()
        return steps

    def _expire_fixed(self, tx: Transaction, id: str) -> None:
        """Remove an object whose deadline has passed. Cluster time may have been set back while
        the removal was queued, and then the timer starts again."""
        resource, now = tx.get("resource", id), tx.now + ROUNDING_S
        if resource is not None and resource.deadline > now:
            self._follow_deadline(id, resource)
        else:
            expire_at_deadline(tx, id, now)

    def _update_due_at(self) -> None:
        lock, resource = self._deadlines["lock"].next(), self._deadlines["resource"].next()
        if self._survivors and resource is not None:
            resource = min(resource, self._checkpoint_at)
        is_lock_first = resource is None or (lock is not None and lock < resource)
        self.due_at = lock if is_lock_first else resource


def _renewed_at(obj: Lock | Resource) -> float:
    """Return the cluster time of the last renewal. For a lock, the result may be later."""
    return obj.updated_at if isinstance(obj, Lock) else obj.expires_at - obj.ttl


def checkpoint(tx: Transaction) -> None:
    """Make the turn commit. No reader sees a request record, and it is removed automatically."""
    record = RequestRecord(f"checkpoint-{tx.version}", tx.version, tx.now, tx.now)
    if tx.get("request", record.id) is None:
        tx.create(record, Reason("request"))


def _next_restart(restarts: Sequence[Restart], resource: Resource) -> Restart | None:
    """Return the first restart after the last renewal of an object."""
    index = bisect_right(restarts, resource.renewed_version, key=lambda restart: restart[0])
    return restarts[index] if index < len(restarts) else None


def restarts_with(store: Store, version: int) -> tuple[Restart, ...]:
    """Return ``Swarm.restarts`` for the entry ``version``, which sets ``resumed_at`` anew."""
    ran_s = store.stamp - store.swarm.resumed_at
    restarts = [*((at, seconds + ran_s) for at, seconds in store.swarm.restarts), (version, 0.0)]
    needed = {_next_restart(restarts, obj): None for obj in store.all("resource") if obj.ttl}
    kept = [restart for restart in restarts if restart in needed]
    if len(kept) > RESTARTS_MAX:
        # The objects of a dropped restart count from the next, so the shortest run is dropped.
        del kept[min(range(len(kept) - 1), key=lambda n: kept[n][1] - kept[n + 1][1])]
    return tuple(kept)
