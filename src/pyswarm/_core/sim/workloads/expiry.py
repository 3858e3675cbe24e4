"""Objects with a ``ttl`` that are renewed, changed and abandoned, while wall clocks jump.

This is the workload ``expiry``. It measures by the world's true time, from the moment at which a
write was sent, as an application does.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf
from typing import Any

import attrs

from pyswarm._base.env import Rng
from pyswarm._core.node import Published
from pyswarm._core.node.objects import objects_of
from pyswarm._core.sim.faults import Faults
from pyswarm._core.sim.workloads.locks import COMMIT_GAP_MAX_S, EXPIRY_SLACK_S
from pyswarm._core.sim.workloads.services import Setting, Workload
from pyswarm._core.sim.world import SimulatedHost, World
from pyswarm._core.store import Change, Commit, Store
from pyswarm.model.requests import PERMANENT, CreateObject, UpdateObject

KIND = "Session"
OBJECTS_MAX = 8
TTLS = (1.0, 3.0, 8.0, 20.0)


class ExpiryWorkload(Workload):
    """Random writes of expiring objects, ``every_s`` seconds apart on average."""

    @classmethod
    def setting(cls, rng: Rng) -> Setting:
        """Add wrong clocks to the usual faults. A swarm with older managers refuses a ``ttl``."""
        skew_s, faults = rng.choice((2.0, 3600.0)), Faults.drawn(rng)
        faults = attrs.evolve(faults, old=0.0, clock_skew_max_s=skew_s, clock_jump_every_s=3.0)
        return Setting(faults=faults)

    def __init__(self, world: World, rng: Rng, *, every_s: float = 0.25) -> None:
        super().__init__(world, rng, every_s=every_s)
        self.expired: int = 0
        self._seen = 0
        self._sent_at: dict[str, float] = {}  # by the request's id
        self._written_at: dict[str, float] = {}  # by the object's id: when its last write was sent
        self._committed_at = self._served_s = 0.0
        self._timers: dict[str, tuple[float, float]] = {}
        """By the object's id, the value of ``_served_s`` at the last write, and the ``ttl``."""
        world.observers.append(self._observe)

    def unsettled(self, store: Store) -> list[str]:
        """Also return the objects that have yet to expire."""
        waiting = [obj.spec.name for obj in objects_of(store, KIND) if obj.ttl]
        return super().unsettled(store) + [f"{name} has not expired" for name in waiting]

    def rewind(self, version: int, commits: Sequence[Commit]) -> None:
        """Keep the times of the lost writes, since their callers still rely on them."""
        super().rewind(version, commits)
        self._seen, self._timers = version, {}

    def _request_makers(self) -> tuple[Callable[[Store], Any], ...]:
        return self._create, self._update, self._update

    def _create(self, store: Store) -> CreateObject:
        name = f"session-{self._rng.below(OBJECTS_MAX)}"
        return CreateObject(KIND, name, b"0", ttl=self._rng.choice(TTLS))

    def _update(self, store: Store) -> UpdateObject | None:
        """Renew an object. Some writes also change its spec or its ``ttl``."""
        if not (objects := objects_of(store, KIND)):
            return None
        obj = self._rng.choice(objects)
        payload = b"%d" % self.asked if self._rng.chance(0.3) else obj.spec.payload
        ttl = self._rng.choice((*TTLS, PERMANENT)) if self._rng.chance(0.3) else 0.0
        return UpdateObject(obj.id, obj.generation, payload, ttl=ttl)

    def _submit(self, host: SimulatedHost, body: Any) -> None:
        self.asked: int = self.asked + 1
        self._sent_at[id := f"expiry {self.asked}"] = self._world.now
        self._world.request(host, body, self._on_answer, id)

    def _observe(self, now: float, host: SimulatedHost, effect: object) -> None:
        commit = effect.commit if isinstance(effect, Published) else None
        if commit is None or commit.version <= self._seen:
            return
        self._seen = commit.version
        self._served_s += min(now - self._committed_at, COMMIT_GAP_MAX_S)
        self._committed_at = now
        for change in commit.changes:
            kind, old, new, _ = change
            if kind == "request" and new is not None and new.id in self._sent_at:
                for _, id, _ in new.written:
                    self._written_at[id] = self._sent_at[new.id]
            elif kind == "swarm" and old is not None and new.resumed_at != old.resumed_at:
                self._timers = {id: (self._served_s, ttl) for id, (_, ttl) in self._timers.items()}
        for change in commit.changes:
            if change.kind == "resource" and (change.new or change.old).spec.kind == KIND:
                self._check_change(change, now)
        for id, (written_at, ttl) in self._timers.items():
            if self._served_s > written_at + ttl + EXPIRY_SLACK_S:
                self._violate("objects expire", f"{id} exists long after its last write")

    def _check_change(self, change: Change, now: float) -> None:
        _, old, new, _ = change
        self._timers.pop(change.id, None)
        if new is None:
            self.expired += 1
            if (age := now - self._written_at.get(old.id, -inf)) < (old.ttl or inf):
                message = f"{old.spec.name} with a ttl of {old.ttl:g} s expired after {age:.3f} s"
                self._violate("no early expiry", message)
            return
        if new.ttl:
            self._timers[new.id] = self._served_s, new.ttl
        if old and (old.spec == new.spec) != (old.changed_version == new.changed_version):
            self._violate("renewals keep versions", f"{new.spec.name} has a wrong version")
