"""Injects random faults into a running swarm.

Outages of nodes and links are dealt from a shuffled deck, so that even a short test meets every
kind. They mostly follow one another: many bugs show only if the rest of the swarm goes on working
during an outage. The rates of all other faults are the simulator's mixture for the seed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress
from itertools import count
from typing import Protocol

import attrs
import trio

from pyswarm._api.sdk.backends.local.member import Member
from pyswarm._base.env import Rng
from pyswarm._core.sim.faults import Faults
from pyswarm.cluster import Cluster
from pyswarm.errors import SwarmError
from pyswarm.testing.local_node import LocalNode
from pyswarm.testing.virtual.world import VirtualWorld

OUTAGE_MAX_S = 20.0
"""The longest outage of a node or a link. It outlasts heartbeat timeouts and the default TTL of a
lock, so that tasks and locks move in some outages and stay in others."""

LEASE_MAX_S = 60.0  # a pause outlasts its node's leases up to this TTL
TAKEOVER_S = (3.0, 6.0)  # and by this much, so that another node can begin to use the lock

CALM_MAX_S = 4.0  # the longest time between two outages
OVERLAP = 0.2  # the share of outages during which the next one may begin

AIM_AT_HOLDER, AIM_AT_LEADER = 0.75, 0.6
"""The chance that a fault hits a holder of a lock, and otherwise the chance that it hits the
leader."""

AIM_AT_WRITE, WRITE_WAIT_S = 0.6, 2.0
"""The share of outages that wait for a write to be in flight, and how long they wait at most."""

JOIN_EVERY_S = 30.0  # the mean time between two workers that join
REMOVAL_RETRY_S = 1.0

Fault = Callable[[Rng], Awaitable[None]]


class FaultTarget(Protocol):
    """The part of ``LocalSwarm`` that faults need."""

    _running: dict[str, LocalNode]
    _stopping: dict[str, LocalNode]
    _node_ids: dict[str, str]
    _has_own_executors: bool

    @property
    def nodes(self) -> tuple[Cluster, ...]: ...
    @property
    def _is_ending(self) -> bool: ...
    async def leader(self) -> Cluster: ...
    def _in_background(self, work: Callable[[], Awaitable[None]]) -> None: ...
    def _forget(self, name: str) -> None: ...
    async def _end(self, name: str, *, is_crash: bool) -> None: ...
    async def _restart(self, name: str) -> Cluster: ...
    async def _join(self, name: str, role: str) -> Cluster: ...


def _rates_without(faults: Faults, without: Collection[str]) -> Faults:
    calm = Faults.none()
    if "network" in without:
        faults = attrs.evolve(faults, network=calm.network)
    if "disk" in without:
        faults = attrs.evolve(faults, disk=calm.disk, disk_full_every_s=0.0)
    if "task" in without:
        faults = attrs.evolve(faults, executor=calm.executor, kill_every_s=0.0)
    return faults


class FaultInjector:
    """Each seed has its own mixture of faults. It includes all kinds of outages, except for the
    faults that are named in ``without``."""

    def __init__(
        self, world: VirtualWorld, swarm: FaultTarget, without: Collection[str] = ()
    ) -> None:
        self._world = world
        self._swarm = swarm
        self._rng = world.rng.child("faults")
        self._faults = _rates_without(Faults.drawn(self._rng), without)
        outages: list[tuple[str, Fault]] = [
            ("crash", self._crash),
            ("partition", self._partition),
            *[("pause", self._pause)] * 2,
            ("restart", self._restart),
        ]
        self._outages = [fault for name, fault in outages if name not in without]
        self._has_guests = "join" not in without and not swarm._has_own_executors
        self._deck: list[Fault] = []
        self._guest_names = map("guest-{}".format, count(1))
        self._departures: list[trio.Event] = []
        self._end = 0.0

    async def run(self, seconds: float) -> None:
        """Inject faults for ``seconds``. They are undone when this returns or is cancelled."""
        faults = self._faults
        self._end = trio.current_time() + seconds
        self._world.set_rates(faults)
        try:
            async with trio.open_nursery() as nursery:
                if self._outages:
                    nursery.start_soon(self._deal_outages, nursery, self._new_rng())
                for mean_s, fault in (
                    (faults.disk_full_every_s, self._fill_disk),
                    (faults.kill_every_s or faults.executor.mean_lifetime_s, self._kill_task),
                    (JOIN_EVERY_S if self._has_guests else 0, self._add_guest),
                ):
                    if mean_s:
                        nursery.start_soon(self._repeat, nursery, mean_s, fault, self._new_rng())
                await trio.sleep_until(self._end)
                self._world.set_rates(Faults.none())
        finally:
            self._world.set_rates(Faults.none())

    async def wait_for_departures(self) -> None:
        """Wait until the swarm has forgotten the workers that joined as a fault."""
        while self._departures:
            await self._departures[0].wait()
            del self._departures[0]

    def _new_rng(self) -> Rng:
        return Rng(self._rng.getrandbits(64))

    async def _repeat(self, nursery: trio.Nursery, mean_s: float, fault: Fault, rng: Rng) -> None:
        while (at := trio.current_time() + rng.uniform(0, 2 * mean_s)) < self._end:
            await trio.sleep_until(at)
            nursery.start_soon(fault, rng)

    async def _wait(self, seconds: float) -> None:
        await trio.sleep_until(min(trio.current_time() + seconds, self._end))

    # -- outages

    async def _deal_outages(self, nursery: trio.Nursery, rng: Rng) -> None:
        while True:
            await self._wait(rng.uniform(0, CALM_MAX_S))
            if not self._deck:
                self._deck = self._outages.copy()
                rng.shuffle(self._deck)
            # A pause does the most harm before a write, and the other outages during one.
            if self._deck[-1] != self._pause and rng.chance(AIM_AT_WRITE):
                with trio.move_on_at(min(trio.current_time() + WRITE_WAIT_S, self._end)):
                    await self._world.wait_for_write()
            if trio.current_time() >= self._end:
                return
            if rng.chance(OVERLAP):
                nursery.start_soon(self._deck.pop(), rng)
            else:
                await self._deck.pop()(rng)

    def _working_nodes(self) -> dict[str, LocalNode]:
        return {
            name: node
            for name, node in sorted(self._swarm._running.items())
            if node.cluster in self._swarm.nodes
            and not (node.process.pauses or node.cluster._backend.has_stopped)
        }

    def _aim(self, rng: Rng) -> str | None:
        """Choose a node, with a preference for the holders of locks and for the leader."""
        nodes = self._working_nodes()
        holders = [name for name in nodes if self._world.leases_of(name)]
        leaders = [name for name in nodes if nodes[name].cluster.is_leader]
        for names, chance in (holders, AIM_AT_HOLDER), (leaders, AIM_AT_LEADER), (list(nodes), 1):
            if names and rng.chance(chance):
                return rng.choice(names)
        return None

    async def _crash(self, rng: Rng) -> None:
        await self._take_down(rng, rng.uniform(0, OUTAGE_MAX_S), is_crash=True)

    async def _restart(self, rng: Rng) -> None:
        await self._take_down(rng, rng.uniform(0, CALM_MAX_S), is_crash=False)

    async def _take_down(self, rng: Rng, seconds: float, *, is_crash: bool) -> None:
        swarm = self._swarm
        if (name := self._aim(rng)) is None:
            return
        self._world.note(f"{'crash' if is_crash else 'stop'} {name}")
        with trio.CancelScope(shield=True):
            await swarm._end(name, is_crash=is_crash)
        stopped = swarm._stopping.get(name)
        try:
            await self._wait(seconds)
        finally:
            # The test may have restarted the node by itself.
            if not swarm._is_ending and stopped and swarm._stopping.get(name) is stopped:
                self._world.note(f"restart {name}")
                with trio.CancelScope(shield=True):
                    await swarm._restart(name)

    async def _pause(self, rng: Rng) -> None:
        if (name := self._aim(rng)) is None:
            return
        ttls = [ttl for ttl in self._world.leases_of(name) if ttl <= LEASE_MAX_S]
        seconds = max(ttls) + rng.uniform(*TAKEOVER_S) if ttls else rng.uniform(0, OUTAGE_MAX_S)
        seconds = min(seconds, self._end - trio.current_time())
        self._world.note(f"pause {name} for {seconds:.1f} s")
        await self._world.pause(name, seconds)

    async def _partition(self, rng: Rng) -> None:
        network, first = self._world.network.simulated, self._aim(rng)
        others = [name for name in self._world.hosts if name != first]
        if network.is_cut or first is None or not others:
            return
        rng.shuffle(others)
        size = rng.below((len(others) + 1) // 2)
        side, others = [first, *others[:size]], others[size:]
        is_one_way = rng.chance(self._faults.one_way)
        self._world.note(f"partition {' '.join(side)}{' one way' if is_one_way else ''}")
        senders, receivers = (side, others) if rng.chance(0.5) else (others, side)
        network.partition(senders, receivers, one_way=is_one_way)
        try:
            await self._wait(rng.uniform(0, OUTAGE_MAX_S))
        finally:
            self._world.note("heal")
            network.heal()

    # -- other faults

    async def _fill_disk(self, rng: Rng) -> None:
        # Only managers have log entries on their disks.
        hosts = [host for host in self._world.hosts.values() if host.disk.last_index]
        if not hosts or (host := rng.choice(hosts)).disk.is_full:
            return
        self._world.note(f"disk full {host.name}")
        host.disk.is_full = True
        try:
            await self._wait(rng.uniform(0, self._faults.disk_full_max_s))
        finally:
            self._world.note(f"disk has room {host.name}")
            host.disk.is_full = False

    async def _kill_task(self, rng: Rng) -> None:
        running = [
            (name, backend.node.bridge.executor, task)
            for name, node in self._working_nodes().items()
            if isinstance(backend := node.cluster._backend, Member)
            for task in self._world.tasks_to_kill(backend.node.machine)
        ]
        if running:
            name, executor, task = rng.choice(running)
            self._world.note(f"kill task {task.name} on {name}")
            with suppress(SwarmError), trio.move_on_at(self._end):
                await executor.terminate(task.id)

    async def _add_guest(self, rng: Rng) -> None:
        """Let a worker join, which leaves again later. It is not among the test's own nodes."""
        swarm, world = self._swarm, self._world
        name = next(name for name in self._guest_names if name not in world.hosts)
        leave, gone = trio.Event(), trio.Event()

        async def visit() -> None:
            world.note(f"join {name}")
            with suppress(SwarmError, trio.TooSlowError):  # a join needs a quorum
                await swarm._join(name, "worker")
                await leave.wait()
                world.note(f"leave {name}")
                await swarm._end(name, is_crash=False)
            await self._remove(name, swarm._node_ids.get(name))
            gone.set()

        self._departures.append(gone)
        swarm._in_background(visit)
        try:
            await self._wait(rng.uniform(0, OUTAGE_MAX_S))
        finally:
            leave.set()

    async def _remove(self, name: str, node_id: str | None) -> None:
        """Remove a guest. If its join has failed, the swarm may know it, but not by its name."""
        self._swarm._forget(name)
        del self._world.hosts[name]
        while True:
            with suppress(SwarmError):
                for node in await (await self._swarm.leader()).nodes.list():
                    if node.id == node_id or (node_id is None and node.hostname in (name, "")):
                        await node.remove(force=True)
                return
            await trio.sleep(REMOVAL_RETRY_S)
