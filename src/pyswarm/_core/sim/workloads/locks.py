"""Callers that compete for a few locks, write through their leases, pause and die.

This is the workload ``locks``. A caller times its lease as ``Cluster.lock`` does, on a clock that
runs slow by up to the documented bound. Wall clocks are set forward and back meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import attrs

from pyswarm._base.env import Rng
from pyswarm._core.invariants.locks import LOCK_LABEL, TOKEN_LABEL, LockHistory
from pyswarm._core.node import Published
from pyswarm._core.node.locks import HOLD_FRACTION, RENEW_FRACTION
from pyswarm._core.sim.faults import Faults
from pyswarm._core.sim.workloads.services import Setting, Workload
from pyswarm._core.sim.world import SimulatedHost, World
from pyswarm._core.store import Commit, Store
from pyswarm.errors import LeaseLost, SwarmError
from pyswarm.model import Lock, Request
from pyswarm.model.labels import FrozenDict
from pyswarm.model.requests import (
    AcquireLock,
    CreateObject,
    Fence,
    ReleaseLock,
    RenewLock,
    RequestScope,
)

NAMES = ("first", "second")
CALLERS_MAX = 6
DRIFT_MAX = 0.05  # by how much a caller's clock may be slower than a manager's
CLOCK_SET_MAX_S = 60.0

EXPIRY_SLACK_S = 2.0
"""How long a lock may outlast its ``ttl``, counting only the time in which the swarm commits."""
COMMIT_GAP_MAX_S = 0.5  # a longer pause between two commits may be an outage


@attrs.define(eq=False)
class LockCaller:
    """A process that wants a lock, and asks through the node on ``host``."""

    id: str
    name: str
    ttl: float
    host: SimulatedHost
    clock_rate: float
    renewed_at: float
    token: int = 0
    paused_until: float = 0.0
    has_ended: bool = False

    def is_alive(self, now: float) -> bool:
        """Return whether the caller still relies on its lease, by its own clock."""
        elapsed = (now - self.renewed_at) * self.clock_rate
        return not self.has_ended and elapsed < self.ttl * HOLD_FRACTION

    def scope(self, owner: str = "") -> RequestScope:
        """Return the scope of a write through the caller's lease."""
        return RequestScope((Fence(self.name, self.token),), owner)

    def marked_object(self, kind: str, name: str) -> CreateObject:
        """Return the request for an object whose labels tell the checks which lease wrote it."""
        labels = FrozenDict({LOCK_LABEL: self.name, TOKEN_LABEL: str(self.token)})
        return CreateObject(kind, name, b"{}", labels)


class LocksWorkload(Workload):
    """Random actions of lock callers, ``every_s`` seconds apart on average."""

    names: tuple[str, ...] = NAMES
    """The names of the locks."""
    ttls: tuple[float, ...] = (1.0, 3.0, 8.0)

    @classmethod
    def setting(cls, rng: Rng) -> Setting:
        """Return the usual faults, but without older versions, because a swarm with older managers
        refuses locks."""
        return Setting(faults=attrs.evolve(Faults.drawn(rng), old=0.0))

    def __init__(self, world: World, rng: Rng, *, every_s: float = 0.4) -> None:
        super().__init__(world, rng, every_s=every_s)
        self._callers: list[LockCaller] = []
        self._history = LockHistory()
        self._seen = 0
        self._tokens: dict[str, int] = {}  # the last token that a caller got, by lock name
        self._committed_at = self._served_s = 0.0
        self._leases: dict[str, tuple[float, float]] = {}
        """By lock id, the value of ``_served_s`` at the last renewal, and the ``ttl``."""
        world.observers.append(self._observe)

    def unsettled(self, store: Store) -> list[str]:
        """Also return the locks that have outlived their callers."""
        return super().unsettled(store) + [
            f"{lock.id} has not expired" for lock in store.all("lock")
        ]

    def rewind(self, version: int, commits: Sequence[Commit]) -> None:
        """Also end all callers, whose leases may be lost. Tokens must continue to grow."""
        super().rewind(version, commits)
        self._seen, self._history, self._leases = version, LockHistory(), {}
        for commit in commits:
            list(self._history.check(commit))
        for caller in self._callers:
            caller.has_ended = True

    def _observe(self, now: float, host: SimulatedHost, effect: object) -> None:
        if not isinstance(effect, Published) or effect.commit is None:
            return
        if effect.commit.version > self._seen:
            self._seen = effect.commit.version
            self._new_violations += self._history.check(effect.commit)
            self._check_expiries(now, effect.commit)
        for change in effect.commit.changes:
            if change.kind == "lock" and change.new is not None:
                for caller in self._callers:
                    if caller.id == change.id and caller.host is host:
                        self._enter_if_granted(caller, change.new)

    def _check_expiries(self, now: float, commit: Commit) -> None:
        """Check that locks which nobody renews are freed in time. A leader that does not know how
        long the swarm was down gives each of them one more ``ttl``."""
        self._served_s += min(now - self._committed_at, COMMIT_GAP_MAX_S)
        self._committed_at = now
        for kind, old, new, _ in commit.changes:
            if kind == "lock" and new is None:
                self._leases.pop(old.id, None)
            elif kind == "lock" and new.name in self.names:
                self._leases[new.id] = self._served_s, new.ttl
            elif kind == "swarm" and old is not None and new.resumed_at != old.resumed_at:
                self._leases = {id: (self._served_s, ttl) for id, (_, ttl) in self._leases.items()}
        for id, (renewed_at, ttl) in self._leases.items():
            if self._served_s > renewed_at + ttl + EXPIRY_SLACK_S:
                self._violate("leases expire", f"{id} keeps its lock long after its last renewal")

    def _enter_if_granted(self, caller: LockCaller, lock: Lock) -> None:
        """Let a caller enter its critical section, if ``lock`` shows that the caller is the
        holder."""
        now = self._world.now
        if caller.token or not lock.token or not caller.is_alive(now):
            return
        for other in self._callers:
            if other.name == caller.name and other.token and other.is_alive(now):
                message = f"{caller.id} got {caller.name} while {other.id} relied on its lease"
                self._violate("one holder", message)
        if lock.token <= (last := self._tokens.get(lock.name, 0)):
            self._violate("growing tokens", f"{caller.id} got token {lock.token} after {last}")
        caller.token = self._tokens[lock.name] = lock.token

    def _request_makers(self) -> tuple[Callable[[Store], Any], ...]:
        return (*self._caller_actions(), self._set_clock)

    def _caller_actions(self) -> tuple[Callable[[Store], Any], ...]:
        return (
            *(self._acquire, self._acquire, self._acquire, self._release, self._release),
            *(self._write, self._write, self._pause),
        )

    def _live_callers(self) -> list[LockCaller]:
        return [caller for caller in self._callers if caller.is_alive(self._world.now)]

    def _acquire(self, store: Store) -> None:
        if len(self._live_callers()) < CALLERS_MAX:
            self._add_caller()

    def _add_caller(self) -> None:
        rng, world = self._rng, self._world
        self._name_count += 1
        name = rng.choice(self.names)
        caller = LockCaller(
            id=f"{name}-caller-{self._name_count}",
            name=name,
            ttl=rng.choice(self.ttls),
            host=rng.choice(list(world.managers())),
            clock_rate=1 - rng.uniform(0, DRIFT_MAX),
            renewed_at=world.now,
        )
        self._callers.append(caller)

        def answered(lock: Lock | None, error: SwarmError | None) -> None:
            self._on_answer(lock, error)
            if lock is None:
                caller.has_ended = True
            else:
                self._enter_if_granted(caller, lock)
                self._renew(caller)

        self._send(caller, self._acquire_request(caller), answered)

    def _acquire_request(self, caller: LockCaller) -> AcquireLock:
        return AcquireLock(caller.id, caller.name, caller.ttl, wait=self._rng.chance(0.9))

    @property
    def _has_finished(self) -> bool:
        """Whether the callers have exited, and renew no lease any more."""
        return self._stopped

    def _renew(self, caller: LockCaller) -> None:
        world, sent_at = self._world, self._world.now
        if self._has_finished or not caller.is_alive(sent_at):
            return

        def answered(lock: Lock | None, error: SwarmError | None) -> None:
            if isinstance(error, LeaseLost):
                caller.has_ended = True
            elif lock is not None and caller.is_alive(world.now):
                caller.renewed_at = max(caller.renewed_at, sent_at)

        if sent_at >= caller.paused_until:
            self._send(caller, RenewLock(caller.id), answered)
        world.at(caller.ttl * RENEW_FRACTION, lambda: self._renew(caller))

    def _release(self, store: Store) -> None:
        if live := self._live_callers():
            caller = self._rng.choice([caller for caller in live if caller.token] or live)
            caller.has_ended = True
            self._send(caller, ReleaseLock(caller.id), self._on_answer)

    def _write(self, store: Store) -> None:
        """Write through a recent lease, like a caller that has not noticed losing it."""
        if holders := [caller for caller in self._callers if caller.token][-CALLERS_MAX:]:
            caller = self._rng.choice(holders)
            self._name_count += 1
            body = caller.marked_object("Write", f"write-{self._name_count}")
            self._send(caller, body, self._on_answer, caller.scope())

    def _pause(self, store: Store) -> None:
        if live := self._live_callers():
            caller = self._rng.choice(live)
            caller.paused_until = self._world.now + self._rng.uniform(0, 2 * caller.ttl)

    def _set_clock(self, store: Store) -> None:
        host = self._rng.choice(list(self._world.hosts.values()))
        host.clock_skew_s += self._rng.uniform(-CLOCK_SET_MAX_S, CLOCK_SET_MAX_S)

    def _send(
        self,
        caller: LockCaller,
        body: Any,
        done: Callable[[Any, SwarmError | None], None],
        scope: RequestScope | None = None,
    ) -> None:
        host = caller.host
        if host.is_up:
            self.asked: int = self.asked + 1
            request = Request(f"{caller.id} {self.asked}", body, host.identity, scope)
            self._world.call(host, request, done)
