"""An idle manager wakes for deadlines, and skips ticks that only advance a counter."""

from __future__ import annotations

from pyswarm.node import SendTo, Wake
from pyswarm.node.messages import RaftPacket
from pyswarm.raft.message import VoteRequest
from unit.node.stepped_cluster import TICK_S, Bench, Station

ELECTION_TICKS = 12


def longest_nap(bench: Bench, station: Station) -> float:
    """The most ticks that the node wants to sleep, within a few heartbeats."""
    naps = []
    for _ in range(10):
        bench.tick()
        at = station.node.wake_at()
        assert at is not None
        naps.append((at - bench.now) / TICK_S)
    return max(naps)


def test_idle_managers_do_not_wake_for_every_tick() -> None:
    bench = Bench.formed(3)
    bench.wait(1.0)
    assert longest_nap(bench, bench["m1"]) > 1  # until the next heartbeat
    assert longest_nap(bench, bench["m2"]) > ELECTION_TICKS / 2


def test_follower_that_wakes_late_reads_heartbeats_before_campaigning() -> None:
    bench = Bench.formed(3)
    follower = bench["m2"]
    bench.now += 10.0
    effects = follower.node.step(bench.now, Wake(bench.wall(follower)))
    sent = [one.message for one in effects if isinstance(one, SendTo)]
    votes = [one for one in sent if isinstance(one, RaftPacket)]
    assert not [one for one in votes if isinstance(one.message, VoteRequest)]
    bench.settle()
    assert bench["m1"].leads
    bench.check()
