"""An idle manager wakes for deadlines, and skips ticks that only advance a counter."""

from __future__ import annotations

from pyswarm._core.node import SendTo, Wake
from pyswarm._core.node.base.messages import RaftPacket
from pyswarm.raft.message import VoteRequest
from support.stepped_cluster import TICK_S, SteppedCluster, SteppedHost

ELECTION_TICKS = 12


def longest_nap(cluster: SteppedCluster, host: SteppedHost) -> float:
    """Return the longest sleep, in ticks, that the node requests during ten ticks."""
    naps = []
    for _ in range(10):
        cluster.tick()
        at = host.node.wake_at()
        assert at is not None
        naps.append((at - cluster.now) / TICK_S)
    return max(naps)


def test_idle_managers_do_not_wake_for_every_tick() -> None:
    cluster = SteppedCluster.formed(3)
    cluster.wait(1.0)
    assert longest_nap(cluster, cluster["m1"]) > 1  # until the next heartbeat
    assert longest_nap(cluster, cluster["m2"]) > ELECTION_TICKS / 2


def test_a_sole_manager_does_not_wake_for_heartbeats() -> None:
    cluster = SteppedCluster.formed(1)
    cluster.wait(1.0)
    assert longest_nap(cluster, cluster["m1"]) > 5


def test_follower_that_wakes_late_reads_heartbeats_before_campaigning() -> None:
    cluster = SteppedCluster.formed(3)
    follower = cluster["m2"]
    cluster.now += 10.0
    effects = follower.node.step(cluster.now, Wake(cluster.wall(follower)))
    sent = [one.message for one in effects if isinstance(one, SendTo)]
    votes = [one for one in sent if isinstance(one, RaftPacket)]
    assert not [one for one in votes if isinstance(one.message, VoteRequest)]
    cluster.settle()
    assert cluster["m1"].leads
    cluster.check()
