"""Injects the simulator's mixture of random faults into a running swarm."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Protocol

import attrs
import trio

from pyswarm.cluster import Cluster
from pyswarm.env import Rng
from pyswarm.sim.faults import Faults
from pyswarm.sim.logdisk import DiskFaults
from pyswarm.sim.network import NetworkFaults
from pyswarm.testing.virtual.world import VirtualWorld

RARE_EVERY_S = 30.0
"""The mean time between crashes, or partitions, for a seed whose mixture would have none."""

OUTAGE_MAX_S = 20.0
"""The longest outage of a node or a link. It outlasts heartbeat timeouts and the default TTL of a
lock, so that tasks and locks move in some outages and stay in others."""


class FaultTarget(Protocol):
    """The part of ``LocalSwarm`` that faults need."""

    @property
    def nodes(self) -> tuple[Cluster, ...]: ...
    @property
    def _is_ending(self) -> bool: ...
    async def crash(self, node: Cluster | str) -> str: ...
    async def restart(self, name: str, *, wait: bool = True) -> Cluster: ...


class FaultInjector:
    """Each seed has its own mixture of faults, which always includes crashes and partitions."""

    def __init__(self, world: VirtualWorld, swarm: FaultTarget) -> None:
        self._world = world
        self._swarm = swarm
        self._rng = world.rng.child("faults")
        drawn = Faults.drawn(self._rng)
        self._faults = attrs.evolve(
            drawn,
            crash_every_s=drawn.crash_every_s or RARE_EVERY_S,
            partition_every_s=drawn.partition_every_s or RARE_EVERY_S,
        )
        self._end = 0.0

    async def run(self, seconds: float) -> None:
        """Inject faults for ``seconds``. They are undone when this returns or is cancelled."""
        faults = self._faults
        self._end = trio.current_time() + seconds
        self._set_rates(faults.network, faults.disk)
        try:
            async with trio.open_nursery() as nursery:
                for mean_s, fault in (
                    (faults.crash_every_s, self._crash),
                    (faults.partition_every_s, self._partition),
                    (faults.disk_full_every_s, self._fill_disk),
                ):
                    if mean_s:
                        rng = Rng(self._rng.getrandbits(64))
                        nursery.start_soon(self._repeat, nursery, mean_s, fault, rng)
                await trio.sleep_until(self._end)
        finally:
            self._set_rates(NetworkFaults(), DiskFaults())

    def _set_rates(self, network: NetworkFaults, disk: DiskFaults) -> None:
        self._world.network.simulated.faults = network
        for host in self._world.hosts.values():
            host.disk.faults = disk

    async def _repeat(
        self,
        nursery: trio.Nursery,
        mean_s: float,
        fault: Callable[[Rng], Awaitable[None]],
        rng: Rng,
    ) -> None:
        while (at := trio.current_time() + rng.uniform(0, 2 * mean_s)) < self._end:
            await trio.sleep_until(at)
            nursery.start_soon(fault, rng)

    async def _outage(self, rng: Rng, longest_s: float = OUTAGE_MAX_S) -> None:
        await trio.sleep_until(min(trio.current_time() + rng.uniform(0, longest_s), self._end))

    async def _crash(self, rng: Rng) -> None:
        nodes = [node for node in self._swarm.nodes if not node._store_backend.has_stopped]
        if nodes:
            with trio.CancelScope(shield=True):
                name = await self._swarm.crash(rng.choice(nodes))
            try:
                await self._outage(rng)
            finally:
                if not self._swarm._is_ending:
                    with trio.CancelScope(shield=True):
                        await self._swarm.restart(name, wait=False)

    async def _partition(self, rng: Rng) -> None:
        network, names = self._world.network.simulated, list(self._world.hosts)
        if network.is_cut or len(names) < 2:
            return
        rng.shuffle(names)
        size = 1 + rng.below(len(names) // 2)
        is_one_way = rng.chance(self._faults.one_way)
        self._world.note(f"partition {' '.join(names[:size])}{' one way' if is_one_way else ''}")
        for name in names[:size]:
            for other in names[size:]:
                network.cut(name, other)
                if not is_one_way:
                    network.cut(other, name)
        try:
            await self._outage(rng)
        finally:
            self._world.note("heal")
            network.heal()

    async def _fill_disk(self, rng: Rng) -> None:
        # Only managers have log entries on their disks.
        hosts = [host for host in self._world.hosts.values() if host.disk.last_index]
        if not hosts or (host := rng.choice(hosts)).disk.is_full:
            return
        self._world.note(f"disk full {host.name}")
        host.disk.is_full = True
        try:
            await self._outage(rng, self._faults.disk_full_max_s)
        finally:
            self._world.note(f"disk has room {host.name}")
            host.disk.is_full = False
