"""The timers after which the leader removes the locks and objects that were not renewed.

Expiry does not depend on wall clocks. Each manager notes on its own monotonic clock when it applied
the last renewal, and the leader removes the lock or object ``ttl`` seconds later. Followers keep
these timers too, so that an election does not prolong the lease of a dead holder.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from pyswarm._base.deadlines import Deadlines
from pyswarm._core.node.locks import expire_lock
from pyswarm._core.node.objects import expire_object
from pyswarm._core.store import Change, Reader, Transaction
from pyswarm.model import Lock, Resource

EXPIRIES_PER_TURN = 256
"""The most locks, and the most objects, that expire in one turn. Such a turn takes about 20 ms, so
neither requests nor the expiry of locks wait long when many objects are due at once."""

_EXPIRE = {"lock": expire_lock, "resource": expire_object}


class ExpiryTimers:
    """When each lock and each object with a ``ttl`` expires, by one manager's monotonic clock."""

    def __init__(self) -> None:
        self._deadlines: dict[str, Deadlines[str]] = {kind: Deadlines() for kind in _EXPIRE}
        # By kind and id, the renewal from which the deadline counts.
        self._renewals: dict[str, dict[str, int]] = {kind: {} for kind in _EXPIRE}
        self.due_at: float | None = None
        """The monotonic time at which to call :meth:`take_expired`; None if nothing expires. The
        leader reads it in every step, so each change of a timer keeps it up to date."""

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

    def sync_with_store(self, view: Reader, now: float, cluster_now: float | None = None) -> None:
        """Prepare the timers for leading. A renewal that this manager applied late, as after a
        restart, counts from its stamp. If ``cluster_now`` is not known, it gets a full ``ttl``."""
        for kind, deadlines in self._deadlines.items():
            expiring = {obj.id: obj for obj in view.all(kind) if obj.ttl}
            for id in [id for id in self._renewals[kind] if id not in expiring]:
                self._stop(kind, id)
            for id, obj in expiring.items():
                self._start(kind, obj, now)
                if cluster_now is not None:
                    age = cluster_now - max(_renewed_at(obj), view.swarm.resumed_at)
                    deadlines.advance(id, now + obj.ttl - age)
        self._update_due_at()

    def _start(self, kind: str, obj: Any, now: float) -> None:
        renewal = obj.renewals if kind == "lock" else obj.renewed_version
        if self._renewals[kind].get(obj.id) != renewal:
            self._renewals[kind][obj.id] = renewal
            self._deadlines[kind].set(obj.id, now + obj.ttl)

    def _stop(self, kind: str, id: str) -> None:
        self._renewals[kind].pop(id, None)
        self._deadlines[kind].discard(id)

    def take_expired(self, now: float) -> list[Callable[[Transaction], None]]:
        """Return the removals for the next turn, and forget their timers. A removal does nothing if
        a renewal is decided before it."""
        removals: list[Callable[[Transaction], None]] = [
            partial(_EXPIRE[kind], id=id, renewal=self._renewals[kind].pop(id))
            for kind, deadlines in self._deadlines.items()
            for id in deadlines.pop_due(now, EXPIRIES_PER_TURN)
        ]
        self._update_due_at()
        return removals

    def _update_due_at(self) -> None:
        lock, resource = self._deadlines["lock"].next(), self._deadlines["resource"].next()
        is_lock_first = resource is None or (lock is not None and lock < resource)
        self.due_at = lock if is_lock_first else resource


def _renewed_at(obj: Lock | Resource) -> float:
    """Return the cluster time of the last renewal. For a lock, the result may be later."""
    return obj.updated_at if isinstance(obj, Lock) else obj.expires_at - obj.ttl
