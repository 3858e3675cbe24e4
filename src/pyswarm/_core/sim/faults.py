"""The fault settings and random decisions of one simulated run (a *history*), drawn from a seed.

A ``Faults`` object has the faults of one history. ``Faults.drawn(rng)`` gives each history its own
mixture of faults, sometimes a mild one, so that a campaign covers combinations that nobody would
think of.
"""

from __future__ import annotations

import attrs

from pyswarm._base.env import Rng
from pyswarm._core.sim.logdisk import DiskFaults
from pyswarm._core.sim.network import NetworkFaults


@attrs.frozen(kw_only=True)
class ExecutorFaults:
    """The durations of operations on tasks, and the probabilities of their failures."""

    prepare_max_s: float = 0.2
    start_max_s: float = 0.05
    stop_max_s: float = 0.3
    rejects: float = 0.0
    """Chance that a task cannot be prepared."""
    fails_to_start: float = 0.0
    mean_lifetime_s: float = 0.0
    """Tasks crash by themselves after a time between 0 and twice this value. 0 means never."""


@attrs.frozen(kw_only=True)
class Faults:
    """The faults of one history. Mean times between events apply to the whole swarm and are in
    virtual seconds; 0 means never."""

    network: NetworkFaults = NetworkFaults()
    disk: DiskFaults = DiskFaults()
    executor: ExecutorFaults = ExecutorFaults()
    crash_every_s: float = 0.0
    """The mean time between two node crashes, each of which simulates a power loss."""
    down_max_s: float = 8.0
    """The longest time until a crashed node starts again."""
    killed: float = 0.0
    """Share of the crashes that only end the node's process, so that its peers notice at once."""
    reset_every_s: float = 0.0
    """The mean time between two events in which the connections of the running leader break."""
    reset_max_s: float = 0.4
    """The longest time for which it then refuses new connections, which it does in half of the
    events, like a proxy that restarts."""
    silence_every_s: float = 0.0
    """The mean time between two events in which all open connections go silent, while new ones
    work, as when a NAT gateway loses its table."""
    partition_every_s: float = 0.0
    partition_max_s: float = 6.0
    one_way: float = 0.3
    """Share of partitions that cut one direction only."""
    throttle_every_s: float = 0.0
    """The mean time between two events in which some hosts begin to share a slow link."""
    throttle_max_s: float = 30.0
    """The longest time until that link is fast again."""
    disk_full_every_s: float = 0.0
    """The mean time between two events in which a disk fills up."""
    disk_full_max_s: float = 8.0
    """The longest time until a full disk has space again."""
    all_full: float = 0.2
    """Share of the full-disk events that fill the disks of all managers at once."""
    log_entries: int = 0
    """The log is compacted after this many entries, so that slow followers need a snapshot. 0 keeps
    the default."""
    kill_every_s: float = 0.0
    """The mean time between two events in which a running task is killed from outside."""
    sick_every_s: float = 0.0
    """The mean time between two events in which a node begins to reject every task."""
    sick_max_s: float = 40.0
    """The longest time until such a node is repaired."""
    clock_skew_max_s: float = 2.0
    """The maximum offset of a host's wall clock, in either direction."""
    clock_jump_every_s: float = 0.0
    """The mean time between two events in which a wall clock is set to another offset."""
    wrong_year: float = 0.0
    """Share of the wall clocks that are off by years, when their host is added or they are set."""
    old: float = 0.0
    """Share of the hosts that begin with the previous release of pyswarm."""
    upgrade_every_s: float = 5.0
    """Mean time between the upgrades of two hosts that run the previous release."""

    @classmethod
    def none(cls) -> Faults:
        """Return no faults at all."""
        return cls(clock_skew_max_s=0.0)

    @classmethod
    def drawn(cls, rng: Rng) -> Faults:
        """Draw the mixture of one history."""

        def often(most: float, least: float, share: float) -> float:
            return rng.uniform(least, most) if rng.chance(share) else 0.0

        connections = rng.child("connections")
        return cls(
            sick_every_s=rng.child("sickness").choice((0.0, 10.0, 30.0)),
            killed=connections.choice((0.0, 0.5, 1.0)),
            reset_every_s=connections.choice((0.0, 5.0, 20.0)),
            silence_every_s=connections.choice((0.0, 0.0, 20.0)),
            network=NetworkFaults(
                loss=rng.choice((0.0, 0.0, 0.005, 0.02, 0.1)),
                duplication=rng.choice((0.0, 0.01, 0.1)),
                slow=rng.choice((0.0, 0.01, 0.1)),
            ),
            disk=DiskFaults(stall=rng.choice((0.0, 0.0, 0.02))),
            executor=ExecutorFaults(
                rejects=rng.choice((0.0, 0.0, 0.05)),
                fails_to_start=rng.choice((0.0, 0.0, 0.05)),
                mean_lifetime_s=rng.choice((0.0, 0.0, 30.0)),
            ),
            crash_every_s=often(30.0, 5.0, 0.7),
            partition_every_s=often(30.0, 6.0, 0.6),
            kill_every_s=often(10.0, 1.0, 0.5),
            disk_full_every_s=often(30.0, 5.0, 0.5),
            log_entries=rng.choice((0, 20, 60)),
            old=rng.choice((0.0, 0.0, 0.5, 1.0)),
        )
