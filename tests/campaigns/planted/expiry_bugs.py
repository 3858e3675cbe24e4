"""Known mistakes in the expiry of keys, each as one small change of the product."""

from __future__ import annotations

from typing import Any

from campaigns.planted.lock_bugs import ignore_renewals
from campaigns.planted.swarms import Swarm, scenario, search
from campaigns.planted.table import Patch, planted
from pyswarm._core.node.coordination.expiry import ExpiryTimers
from pyswarm._core.node.timekeeping import Timekeeper
from pyswarm.model.requests import CreateObject, UpdateObject
from simulator.workloads.expiry import KIND

WRITERS = search("expiry", managers=1, workers=0)


@planted(WRITERS, finds="no early expiry")
def ignores_renewals_of_an_object(patch: Patch) -> None:
    """A write does not restart the timer."""
    ignore_renewals(patch)


@scenario("expiry", managers=1)
def a_manager_restarts_with_a_fast_clock(swarm: Swarm) -> None:
    world, host = swarm.world, swarm.world.leader()
    swarm.workload._submit(host, CreateObject(KIND, "session", b"0", ttl=20.0))
    world.run(3.0)
    world.crash(host)
    host.clock_skew_s = 25.0
    world.start(host)
    world.run(5.0)


@planted(a_manager_restarts_with_a_fast_clock, finds="no early expiry")
def expires_objects_by_the_wall_clock(patch: Patch) -> None:
    """A leader that has just started compares the stored deadlines with its wall clock."""
    resume = Timekeeper._resume

    def careless(self: Timekeeper, skipped_s: float, now: float) -> None:
        resume(self, skipped_s, now)
        self._leadership.shorten_leases(now)

    patch.setattr(Timekeeper, "_resume", careless)


@scenario("expiry", managers=1)
def a_ttl_is_shortened(swarm: Swarm) -> None:
    created = swarm.request(CreateObject(KIND, "session", b"0", ttl=20.0))
    swarm.request(UpdateObject(created.id, payload=b"0", ttl=1.5))
    for number in range(10):  # the check counts only the time in which the swarm commits
        swarm.request(CreateObject("Write", f"write-{number}", b"0"))


@planted(a_ttl_is_shortened, finds="objects expire")
def never_shortens_a_ttl(patch: Patch) -> None:
    """An object that gets a shorter ``ttl`` keeps its later deadline."""
    start = ExpiryTimers._start

    def careless(self: ExpiryTimers, kind: str, obj: Any, now: float) -> None:
        first = self._deadlines[kind]._at.get(obj.id, now)
        start(self, kind, obj, max(now, first - obj.ttl))

    patch.setattr(ExpiryTimers, "_start", careless)
