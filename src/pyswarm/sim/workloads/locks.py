"""Callers that compete for a few locks, write through their leases, pause and die.

This is the workload ``locks``. A caller times its lease as ``Cluster.lock`` does, on a clock that
runs slow by up to the documented bound. Wall clocks are set forward and back meanwhile.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import attrs

from pyswarm.env import Rng
from pyswarm.errors import LeaseLost, SwarmError
from pyswarm.invariants.locks import LOCK_LABEL, TOKEN_LABEL, LockHistory
from pyswarm.invariants.state import Violation
from pyswarm.model import ConfigSpec, Lock, Request, Sealed
from pyswarm.model.requests import (
    AcquireLock,
    CreateConfig,
    Fence,
    ReleaseLock,
    RenewLock,
    RequestScope,
)
from pyswarm.node import Published
from pyswarm.node.locks import HOLD_FRACTION, RENEW_FRACTION
from pyswarm.sim.faults import Faults
from pyswarm.sim.workloads.services import Setting, Workload
from pyswarm.sim.world import SimulatedHost, World
from pyswarm.store import Store

NAMES = ("first", "second")
CALLERS_MAX = 6
DRIFT_MAX = 0.05  # by how much a caller's clock may be slower than a manager's
CLOCK_SET_MAX_S = 60.0
PAYLOAD = Sealed(1, b"", b"simulated", 9, b"")


@attrs.define(eq=False)
class _Caller:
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


class LocksWorkload(Workload):
    """Random actions of lock callers, ``every_s`` seconds apart on average."""

    @classmethod
    def setting(cls, rng: Rng) -> Setting:
        """Return the usual faults, but without older versions, because a swarm with older managers
        refuses locks."""
        return Setting(faults=attrs.evolve(Faults.drawn(rng), old=0.0))

    def __init__(self, world: World, rng: Rng, *, every_s: float = 0.4) -> None:
        super().__init__(world, rng, every_s=every_s)
        self._callers: list[_Caller] = []
        self._history = LockHistory()
        self._seen = 0
        world.observers.append(self._observe)

    def unsettled(self, store: Store) -> list[str]:
        """Also return the locks that have outlived their callers."""
        return super().unsettled(store) + [
            f"{lock.id} has not expired" for lock in store.all("lock")
        ]

    def _observe(self, now: float, host: SimulatedHost, effect: object) -> None:
        if not isinstance(effect, Published) or effect.commit is None:
            return
        if effect.commit.version > self._seen:
            self._seen = effect.commit.version
            self._new_violations += self._history.check(effect.commit)
        for change in effect.commit.changes:
            if change.kind == "lock" and change.new is not None:
                for caller in self._callers:
                    if caller.id == change.id and caller.host is host:
                        self._enter_if_granted(caller, change.new)

    def _enter_if_granted(self, caller: _Caller, lock: Lock) -> None:
        """Let a caller enter its critical section, if ``lock`` shows that the caller is the
        holder."""
        now = self._world.now
        if caller.token or not lock.token or not caller.is_alive(now):
            return
        for other in self._callers:
            if other.name == caller.name and other.token and other.is_alive(now):
                message = f"{caller.id} got {caller.name} while {other.id} relied on its lease"
                self._new_violations.append(Violation("one holder", message))
        caller.token = lock.token

    def _request_makers(self) -> tuple[Callable[[Store], Any], ...]:
        return (
            *(self._acquire, self._acquire, self._acquire, self._release, self._release),
            *(self._write, self._write, self._pause, self._set_clock),
        )

    def _live_callers(self) -> list[_Caller]:
        return [caller for caller in self._callers if caller.is_alive(self._world.now)]

    def _acquire(self, store: Store) -> None:
        if len(self._live_callers()) >= CALLERS_MAX:
            return
        rng, world = self._rng, self._world
        self._name_count += 1
        caller = _Caller(
            id=f"caller-{self._name_count}",
            name=rng.choice(NAMES),
            ttl=rng.choice((1.0, 3.0, 8.0)),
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

        body = AcquireLock(caller.id, caller.name, caller.ttl, wait=rng.chance(0.9))
        self._send(caller, body, answered)

    def _renew(self, caller: _Caller) -> None:
        world, sent_at = self._world, self._world.now
        if self._stopped or not caller.is_alive(sent_at):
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
            labels = {LOCK_LABEL: caller.name, TOKEN_LABEL: str(caller.token)}
            body = CreateConfig(ConfigSpec(f"write-{self._name_count}", labels=labels), PAYLOAD)
            scope = RequestScope((Fence(caller.name, caller.token),))
            self._send(caller, body, self._on_answer, scope)

    def _pause(self, store: Store) -> None:
        if live := self._live_callers():
            caller = self._rng.choice(live)
            caller.paused_until = self._world.now + self._rng.uniform(0, 2 * caller.ttl)

    def _set_clock(self, store: Store) -> None:
        host = self._rng.choice(list(self._world.hosts.values()))
        host.clock_skew_s += self._rng.uniform(-CLOCK_SET_MAX_S, CLOCK_SET_MAX_S)

    def _send(
        self,
        caller: _Caller,
        body: Any,
        done: Callable[[Any, SwarmError | None], None],
        scope: RequestScope | None = None,
    ) -> None:
        host = caller.host
        if host.is_up:
            self.asked: int = self.asked + 1
            self._world.call(host, Request(f"lock {self.asked}", body, host.identity, scope), done)
