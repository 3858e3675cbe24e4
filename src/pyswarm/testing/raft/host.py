"""A member of :mod:`~pyswarm.testing.raft.world`: its disk, its register and its faults."""

from __future__ import annotations

from typing import Any

import attrs

from pyswarm._base.env import Rng
from pyswarm._core.sim.logdisk import DiskFaults, LogDisk
from pyswarm._core.sim.network import NetworkFaults
from pyswarm.raft import MemberID, Pipeline, Replica, Role, Snapshot

TICK_MS = 50


@attrs.frozen(kw_only=True)
class Faults:
    """The faults of one history; mean intervals in milliseconds."""

    network: NetworkFaults = NetworkFaults()
    disk: DiskFaults = DiskFaults()
    partition_ms: int = 0
    crash_ms: int = 0
    churn_ms: int = 0
    transfer_ms: int = 0
    short_reigns: float = 0.0
    """Chance that a new leader is isolated before its first entries reach all members."""
    compact_entries: int = 30
    full_ms: int = 0
    """Mean time between two faults that fill a disk for a while."""
    old_copy_ms: int = 0
    """Mean time until a disk is replaced by an older copy, once in a history."""
    suspicion_ms: int = 0
    """Mean time between two faults that make some members suspect their leader, alive or not."""

    @classmethod
    def drawn(cls, rng: Rng) -> Faults:
        """Draw a random mix of faults; some kinds are disabled."""

        def maybe(value: Any) -> Any:
            return value if rng.chance(0.7) else type(value)()

        delay_s = rng.uniform(0.001, 0.04)
        network = NetworkFaults(
            delay_max_s=delay_s,
            loss=maybe(rng.uniform(0.0, 0.15)),
            duplication=maybe(rng.uniform(0.0, 0.1)),
            slow=maybe(rng.uniform(0.0, 0.3)),
            slow_max_s=20 * delay_s,
        )
        disk = DiskFaults(
            sync_max_s=rng.uniform(0.001, rng.choice((0.015, 0.15))),
            stall=maybe(rng.uniform(0.0, 0.04)),
            stall_max_s=1.5,
            torn=1.0,
        )
        return cls(
            network=network,
            disk=disk,
            partition_ms=maybe(1000 + rng.below(5000)),
            crash_ms=maybe(300 + rng.below(4000)),
            churn_ms=maybe(500 + rng.below(3000)),
            transfer_ms=maybe(1000 + rng.below(5000)),
            compact_entries=8 + rng.below(80),
            full_ms=maybe(1000 + rng.below(5000)),
            old_copy_ms=maybe(1000 + rng.below(5000)),
            short_reigns=rng.choice((0.0, 0.2, 1.0)),
            suspicion_ms=maybe(100 + rng.below(2000)),
        )

    @property
    def calm(self) -> Faults:
        """The same delays, without any faults."""
        return Faults(network=self.network.calm, disk=attrs.evolve(self.disk, stall=0.0))


@attrs.define
class PendingOperation:
    """A client's operation in progress."""

    client: int
    kind: str
    value: object
    begin: int
    term: int = 0


class RaftHost:
    """A member with its disk and its copy of the register."""

    pipeline: Pipeline

    def __init__(self, id: MemberID, disk: LogDisk) -> None:
        self.id = id
        self.disk = disk
        self.replica: Replica | None = None
        self.incarnation = 0  # counts restarts, so that events from before a restart are ignored
        self.value: object = None
        self.log: list[bytes] = []
        self.applied: int = 0
        self.compacted: int = 0
        self.writes: dict[int, PendingOperation] = {}
        self.forwarded: dict[tuple[int, int], PendingOperation] = {}
        """The writes that a leader has proposed for this member, by index and term."""
        self.reads: dict[int, PendingOperation] = {}
        self.role = Role.FOLLOWER
        self.tick_ms = TICK_MS

    def load(self, snapshot: Snapshot | None) -> None:
        """Restore the register from ``snapshot``."""
        data = b"".join(snapshot.chunks) if snapshot else b""
        self.log = [line for line in data.split(b"\n") if line]
        self.value = self.log[-1] if self.log else None
        self.applied = self.compacted = snapshot.index if snapshot else 0
