"""One mistake for each rule by which a swarm keeps one history despite disks, clocks and names."""

from __future__ import annotations

from typing import Any

import attrs

from campaigns.planted.swarms import Swarm, platform, scenario
from campaigns.planted.table import Patch, planted
from pyswarm._core.node import peer_watch
from pyswarm._core.node.base.clock import ClusterClock
from pyswarm._core.node.coordination.expiry import ExpiryTimers
from pyswarm._core.node.formation import PeerState
from pyswarm._core.node.members import divergence
from pyswarm._core.node.members.voters import StallDetector
from pyswarm.model.requests import AcquireLock, CreateObject
from pyswarm.raft import starts


@planted(platform("old_disk", "old_disk", parts=["calls"], seconds=40), finds="refusals last")
def forgets_that_its_disk_was_refused(patch: Patch) -> None:
    """An old disk is refused in memory only, and each start announces a higher number."""
    report, announce = starts.report_lost_disks, starts.announce_to

    def forgetful(s: Any, ready: Any) -> Any:
        ready = report(s, ready)
        return attrs.evolve(ready, hard_state=None) if s.has_outdated_disk else ready

    patch.setattr(starts, "report_lost_disks", forgetful)
    patch.setattr(starts, "announce_to", lambda s, peer, **_: announce(s, peer, may_advance=True))


@planted(
    platform("damaged_state", parts=["calls"], seconds=70), finds="different states are noticed"
)
def never_compares_states(patch: Patch) -> None:
    """The leader reaches no verdict on the digests."""
    patch.setattr(divergence, "verdict_of", lambda digests, configuration, is_final: "")


A_STRAY_SWARM = platform("scale_up", *["stray_swarm"] * 6, managers=1, parts=[], seconds=40)


@planted(A_STRAY_SWARM, finds="two swarms")
def looks_at_its_peers_only_while_it_starts(patch: Patch) -> None:
    """A running replica ignores the peers of another swarm."""
    patch.setattr(peer_watch.PeerWatch, "note", lambda self, own, peer, now: None)


@planted(A_STRAY_SWARM, finds="data never yields")
def gives_up_a_swarm_with_data(patch: Patch) -> None:
    """The smaller swarm yields, whatever it has stored."""

    def is_larger(self: PeerState, other: PeerState) -> bool:
        return other.swarm_id not in ("", self.swarm_id) and self.managers > other.managers

    patch.setattr(PeerState, "outranks", is_larger)


LEADERS_WITH_OTHER_CLOCKS = platform(
    *["move_each"] * 4,
    parts=["calls"],
    seconds=30,
    clock_jump_every_s=1.0,
    clock_skew_max_s=6 * 3600.0,
)


@planted(LEADERS_WITH_OTHER_CLOCKS, finds="calls apply once")
def jumps_to_the_wall_clock_of_a_new_leader(patch: Patch) -> None:
    """Every stored deadline passes at once if the new leader's clock is ahead."""
    lead = ClusterClock.lead

    def trusting(self: ClusterClock, store: Any, term: int, now: float) -> None:
        lead(self, store, term, now)
        self.skip(max(self.wall(self.at(now)) - self.at(now), 0.0))

    patch.setattr(ClusterClock, "lead", trusting)


@planted(
    platform("scale_up", "full_disk", parts=["calls"], seconds=30),
    finds="only working replicas vote",
)
def counts_a_full_disk_as_working(patch: Patch) -> None:
    """A voter keeps its vote for as long as it answers."""
    patch.setattr(StallDetector, "stalled", lambda self, status, now: [])


@scenario("locks", managers=3)
def a_restarted_manager_inherits_a_lease(swarm: Swarm) -> None:
    world, leader = swarm.world, swarm.world.leader()

    def write_for(seconds: int) -> None:
        """The check counts only the time in which the swarm commits."""
        for _ in range(2 * seconds):
            if host := world.leader():
                world.request(
                    host, CreateObject("Write", f"at-{world.steps}", b""), lambda *_: None
                )
            world.run(0.5)

    swarm.request(AcquireLock("holder", "first", 15.0))
    write_for(6)
    for host in [*(host for host in world.hosts.values() if host is not leader), leader]:
        world.crash(host)
        write_for(2 if host is leader else 0)
        world.start(host)
        write_for(1)
    write_for(10)


@planted(a_restarted_manager_inherits_a_lease, finds="leases expire")
def restarts_every_lease_with_its_manager(patch: Patch) -> None:
    """A leader that has been restarted gives each lease a full ``ttl`` from its own start."""
    sync = ExpiryTimers.sync_with_store
    patch.setattr(
        ExpiryTimers, "sync_with_store", lambda self, view, now, *_, **__: sync(self, view, now)
    )
