"""A backup location, and the writers that the managers of a simulated swarm run."""

from __future__ import annotations

from functools import partial

from pyswarm.backups.layout import Codec
from pyswarm.backups.policy import BackupPolicy
from pyswarm.backups.reader import Reader
from pyswarm.backups.writer import Superseded, Writer, may_write, must_flush
from pyswarm.env import Rng
from pyswarm.errors import SwarmError
from pyswarm.node import Halted, NodeMachine
from pyswarm.node.inputs import AdvanceTokens, Supersede
from pyswarm.node.manager import Manager
from pyswarm.sim.object_store import SimulatedObjectStore, StoreFaults
from pyswarm.sim.world import SimulatedHost, World
from pyswarm.store import Store

POLICY = BackupPolicy("simulated", keep=60.0)


class ReplicaBackup:
    """Does what :class:`pyswarm.runtime.backup_stream.BackupStream` does, for every host."""

    def __init__(self, world: World, rng: Rng, faults: StoreFaults | None = None) -> None:
        self._world = world
        self.store: SimulatedObjectStore = SimulatedObjectStore(
            world, faults or StoreFaults(), rng.child("store")
        )
        self.codec: Codec = Codec([b"secret"], rng.child("entropy").bytes)
        self._writers: dict[str, tuple[Manager, object, Writer]] = {}
        """By host name, the latest writer with its manager and its leadership."""

    def newest_state(self) -> Store | None:
        """Return what a restore would get now."""
        reader = Reader(self.codec)
        head = self.store.read(reader.head())
        if head is None or head.snapshot is None:
            return None
        store: Store = self.store.read(reader.load(head)).replay()
        return store

    def write(self, host: SimulatedHost) -> None:
        """Keep a writer running while the host leads. Call this regularly."""
        manager = host.machine.manager if host.machine is not None else None
        if manager is None or (leadership := manager.leadership) is None or not may_write(manager):
            return

        def leads() -> bool:
            return manager.leadership is leadership and host.life == life and may_write(manager)

        def supersede(_: object, error: SwarmError | None) -> None:
            assert isinstance(error, Superseded)
            self._world.send_input(host, Supersede(error.message))

        life, known = host.life, self._writers.get(host.name)
        if known is None or known[1] is not leadership:
            known = self._writers[host.name] = manager, leadership, self._new_writer(host, manager)
            for procedure in known[2].append_records(), known[2].maintain():
                self.store.run(host, procedure, supersede, leads)
        known[2].collect()
        if (token_time := known[2].owed_token_time) is not None:
            self._world.send_input(host, AdvanceTokens(token_time))

    def flush(self, host: SimulatedHost, machine: NodeMachine, halt: Halted) -> None:
        """Make one attempt to complete the backup after a clean stop."""
        manager, life = machine.manager, host.life
        has_led = self._writers.get(host.name, (None,))[0] is manager
        if halt.reason == "stopped" and manager and must_flush(manager, has_led=has_led):
            flushing = self._new_writer(host, manager).flush()
            self.store.run(host, flushing, lambda *_: None, lambda: host.life == life)

    def _new_writer(self, host: SimulatedHost, manager: Manager) -> Writer:
        return Writer(manager, POLICY, self.codec, partial(self._world.local, host))
