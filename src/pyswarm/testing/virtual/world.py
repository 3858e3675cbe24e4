"""The environment of a swarm in virtual time: network, disks, invariants and recorded history."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from typing import Any

import attrs

from pyswarm.env import Rng
from pyswarm.invariants.state import Violation, check_view
from pyswarm.invariants.watch import checkers_by_effect
from pyswarm.ioutil.virtual_clock import START_S, VirtualClock, open_virtual_clock
from pyswarm.machine import Effect
from pyswarm.model.formats import FORMAT
from pyswarm.node import NodeMachine, Observed, Published, SendTo
from pyswarm.node.messages import RaftPacket
from pyswarm.sim.logdisk import DiskFaults, LogDisk
from pyswarm.sim.network import NetworkFaults, SimulatedNetwork
from pyswarm.sim.world import EPOCH_S
from pyswarm.store import Commit
from pyswarm.testing.virtual.disk import VirtualDirectory
from pyswarm.testing.virtual.network import VirtualNetwork


@attrs.define(eq=False)
class VirtualHost:
    """A node, as the checkers see it."""

    name: str
    disk: LogDisk
    machine: NodeMachine | None = None
    format: int = FORMAT
    executor: None = None  # only the simulator's executor reports which tasks it runs


class VirtualWorld:
    """Everything around the nodes of one swarm. The seed decides all of it."""

    clock: VirtualClock  # set by `running`

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.rng: Rng = Rng(seed).child("world")
        self.network: VirtualNetwork = VirtualNetwork(
            SimulatedNetwork(NetworkFaults(), self.rng.child("network"))
        )
        self.hosts: dict[str, VirtualHost] = {}
        self.history: list[str] = []
        self._checkers = checkers_by_effect(self.hosts.get)
        self._version = 0

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the loop in virtual time. A broken invariant ends the block."""
        async with open_virtual_clock(self.seed, EPOCH_S) as clock:
            self.clock = self.network.clock = clock
            clock.watch = self._observe
            yield

    def new_directory(self, name: str) -> VirtualDirectory:
        """Add a host, and return its empty state directory."""
        host = self.hosts[name] = VirtualHost(
            name, LogDisk(DiskFaults(), self.rng.child(f"disk {name}"))
        )
        return VirtualDirectory(disk=host.disk, clock=self.clock)

    def note(self, line: str) -> None:
        """Add a line to the history."""
        self.history.append(f"{self.clock.now - START_S:12.6f} {line}")

    def stop_checking(self) -> None:
        """Stop comparing the nodes' histories, which diverge when a new cluster is forced."""
        self._checkers = {}

    def check_stores(self) -> None:
        """Check the whole store of each manager."""
        for host in self.hosts.values():
            if host.machine is not None and host.machine.manager is not None:
                self._report(check_view(host.machine.store))

    def _observe(self, machine: NodeMachine, effect: Effect) -> None:
        host = self.hosts.get(machine.config.addr)
        if host is None:
            return  # a node that the test started by itself
        host.machine = machine
        kind: Any = type(effect)
        if type(effect) is SendTo:  # the most common effect
            kind = type(effect.message)
            if kind is RaftPacket:
                kind = type(effect.message.message)
        elif type(effect) is Observed:
            self.note(f"{host.name} {effect.event} {effect.fields.get('term', '')}".rstrip())
        elif type(effect) is Published and effect.commit is not None:
            self._note_commit(host, effect.commit)
        for checker in self._checkers.get(kind, ()):
            self._report(checker.observe(self.clock.now, host, effect))

    def _note_commit(self, host: VirtualHost, commit: Commit) -> None:
        if commit.version > self._version:  # every manager publishes it
            self._version = commit.version
            changes = [
                f"{change.kind}:{change.id[:6]}:{change.because}" for change in commit.changes
            ]
            self.note(" ".join([host.name, "commit", str(commit.version), *changes]))

    def _report(self, violations: Iterable[Violation]) -> None:
        for violation in violations:
            self.note(f"VIOLATION {violation}")
            self.clock.fail(
                AssertionError(f"the swarm with seed {self.seed} broke an invariant: {violation}")
            )
