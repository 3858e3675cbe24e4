"""Expiring objects that are renewed, changed and abandoned, while wall clocks jump.

This is the workload ``expiry``. It measures by the world's true time, from the moment at which a
write was sent, as an application does. Fixed deadlines are measured by cluster time.
"""

from __future__ import annotations

from collections.abc import Sequence
from math import inf
from typing import Any

import attrs

from pyswarm._base.env import Rng
from pyswarm._core.node.coordination.objects import object_name, objects_of
from pyswarm._core.sim.faults import Faults
from pyswarm._core.store import Change, Commit, Store
from pyswarm.model.requests import PERMANENT, CreateObject, RenewObject, UpdateObject
from simulator.workloads.locks import ExpiryTimers
from simulator.workloads.services import RequestMaker, Setting, Workload
from simulator.world import SimulatedHost, World

KIND = "Session"
FIXED_KIND = "Token"  # a case-sensitive kind whose objects have deadlines
FIXED_NAMES = ("ab", "aB", "Ab", "ab ")
OBJECTS_MAX = 8
TTLS = (1.0, 3.0, 8.0, 20.0)


class ExpiryWorkload(Workload):
    """Random writes of expiring objects, ``every_s`` seconds apart on average."""

    @classmethod
    def setting(cls, rng: Rng) -> Setting:
        """Add wrong clocks to the usual faults."""
        skew_s, faults = rng.choice((2.0, 3600.0)), Faults.drawn(rng)
        faults = attrs.evolve(faults, clock_skew_max_s=skew_s, clock_jump_every_s=3.0)
        return Setting(faults=faults)

    def __init__(self, world: World, rng: Rng, *, every_s: float = 0.25) -> None:
        super().__init__(world, rng, every_s=every_s)
        self.expired: int = 0
        self._sent_at: dict[str, float] = {}  # by the request's id
        self._written_at: dict[str, float] = {}  # by the object's id: when its last write was sent
        self._timers = ExpiryTimers()
        world.observers.append(self._observe)

    def unsettled(self, store: Store) -> list[str]:
        """Also return the objects that have yet to expire."""
        waiting = [obj.spec.name for obj in objects_of(store, KIND) if obj.ttl]
        waiting += [
            obj.spec.name for obj in objects_of(store, FIXED_KIND) if obj.deadline < store.stamp
        ]
        return super().unsettled(store) + [f"{name} has not expired" for name in waiting]

    def rewind(self, version: int, commits: Sequence[Commit]) -> None:
        """Keep the times of the lost writes, since their callers still rely on them."""
        super().rewind(version, commits)
        self._timers.running.clear()

    def _request_makers(self) -> tuple[RequestMaker, ...]:
        return self._create, self._update, self._update, self._renew, self._fix

    def _create(self, store: Store) -> CreateObject:
        name = f"session-{self._rng.below(OBJECTS_MAX)}"
        return CreateObject(KIND, name, b"0", ttl=self._rng.choice(TTLS))

    def _update(self, store: Store) -> UpdateObject:
        """Renew an object. Some writes also change its spec or its ``ttl``."""
        obj = self._choose(objects_of(store, KIND))
        payload = b"%d" % self.asked if self._rng.chance(0.3) else obj.spec.payload
        ttl = self._rng.choice((*TTLS, PERMANENT)) if self._rng.chance(0.3) else 0.0
        return UpdateObject(obj.id, obj.generation, payload, ttl=ttl)

    def _renew(self, store: Store) -> RenewObject:
        return RenewObject(KIND, object_name(self._choose(objects_of(store, KIND))))

    def _fix(self, store: Store) -> CreateObject | RenewObject:
        """Create an object with a deadline, or move its deadline."""
        name, deadline = self._rng.choice(FIXED_NAMES), store.stamp + self._rng.choice(TTLS)
        if self._rng.chance(0.3):
            return RenewObject(FIXED_KIND, name, deadline=deadline, case_sensitive=True)
        return CreateObject(FIXED_KIND, name, b"0", deadline=deadline, case_sensitive=True)

    def _submit(self, host: SimulatedHost, body: Any) -> None:
        self.asked: int = self.asked + 1
        self._sent_at[id := f"expiry {self.asked}"] = self._world.now
        self._world.request(host, body, self._on_answer, id)

    def _check_commit(self, host: SimulatedHost, commit: Commit) -> None:
        self._timers.advance(self._world.now, commit)
        for kind, _, new, _ in commit.changes:
            if kind == "request" and new is not None and new.id in self._sent_at:
                for _, id, _ in new.written:
                    self._written_at[id] = self._sent_at[new.id]
            elif kind == "request" and new is not None:
                for request_id, id in zip(new.request_ids, new.resource_ids, strict=True):
                    if request_id in self._sent_at:
                        self._written_at[id] = self._sent_at[request_id]
        for change in commit.changes:
            if change.kind == "resource" and (change.new or change.old).spec.kind == KIND:
                self._check_change(change, self._world.now)
            elif change.kind == "resource" and change.old and change.old.spec.kind == FIXED_KIND:
                self._check_deadline(change, commit.stamp)
        for id in self._timers.overdue():
            self._violate("objects expire", f"{id} exists long after its last write")

    def _check_deadline(self, change: Change, stamp: float) -> None:
        _, old, new, _ = change
        if new is None and stamp < old.deadline - 1e-6:  # the timer may round
            self._violate("no early expiry", f"{old.spec.name} expired before its deadline")
        if new is not None and stamp >= old.deadline:
            self._violate("objects expire", f"{old.spec.name} was written after its deadline")

    def _check_change(self, change: Change, now: float) -> None:
        _, old, new, _ = change
        self._timers.running.pop(change.id, None)
        if new is None:
            self.expired += 1
            if (age := now - self._written_at.get(old.id, -inf)) < (old.ttl or inf):
                message = f"{old.spec.name} with a ttl of {old.ttl:g} s expired after {age:.3f} s"
                self._violate("no early expiry", message)
            return
        if new.ttl:
            self._timers.start(new.id, new.ttl)
        if old and (old.spec == new.spec) != (old.changed_version == new.changed_version):
            self._violate("renewals keep versions", f"{new.spec.name} has a wrong version")
