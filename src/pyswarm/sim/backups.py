"""Histories in which groups of managers that cannot see each other share one backup location.

The groups create or restore swarms, write, crash, stop, lose their disks and return with old ones,
while the object store delays and loses requests. These invariants are checked:

- **One writer.** No two swarms start from the same record, and a swarm never writes a record after
  another one has taken over.
- **Prefix.** Every record restores exactly the writes that its swarm had committed up to the
  record's index. No record has fewer writes than the one before it, and a clean stop loses none.
- **Tokens.** A restored swarm grants higher fencing tokens than the one that it replaces had.
"""

from __future__ import annotations

from functools import partial
from itertools import count
from typing import Any

import attrs

from pyswarm.backups import layout
from pyswarm.backups.founding import SILENCE_S, Empty, Founder, Restored
from pyswarm.backups.layout import Codec, Record
from pyswarm.backups.policy import BackupPolicy
from pyswarm.backups.reader import Reader
from pyswarm.backups.writer import Superseded, Writer, may_write, must_flush, was_replaced
from pyswarm.env import Rng
from pyswarm.errors import SwarmError
from pyswarm.ids import new_id
from pyswarm.invariants.state import Violation
from pyswarm.machine import Effect
from pyswarm.model import ConfigSpec, Identity, Role, RootCAState, Sealed, Swarm, SwarmSpec
from pyswarm.model.formats import FORMAT
from pyswarm.model.requests import AcquireLock, CreateConfig
from pyswarm.node import Halted, NodeMachine, NodeRecord, Published
from pyswarm.node.inputs import Supersede
from pyswarm.node.manager import Manager
from pyswarm.sim.network import NetworkFaults
from pyswarm.sim.object_store import SimulatedObjectStore, StoreFaults
from pyswarm.sim.steps import Steps, pause, run_steps, until
from pyswarm.sim.world import SimulatedHost, World
from pyswarm.store import Store

TICK_S = 0.2  # longer than usual, since a history must span several periods of silence
STEP_S = 0.25
POLICY = BackupPolicy("simulated", keep=60.0)
SETTLE_S = 6 * SILENCE_S


@attrs.define
class _History:
    """What one owner has committed."""

    inherited: frozenset[str]
    token_floor: int
    created: dict[str, int] = attrs.field(factory=dict)  # the version of each config, by name
    acknowledged: list[str] = attrs.field(factory=list)
    token: int = 0

    def names_at(self, index: int) -> frozenset[str]:
        return self.inherited | {name for name, at in self.created.items() if at <= index}


class BackupSimulation:
    """One history; call :meth:`run`."""

    def __init__(self, seed: int) -> None:
        rng = self._rng = Rng(seed).child("backups")
        self.world: World = World(seed, network=NetworkFaults(), tick_s=TICK_S)
        rate = rng.choice((0.0, 0.02, 0.1))
        faults = StoreFaults(error=rate, lost_reply=rate, late=rate / 2, slow=rate / 2)
        self.store: SimulatedObjectStore = SimulatedObjectStore(
            self.world, faults, rng.child("store")
        )
        self.violations: list[Violation] = []
        self.counts: dict[str, int] = {}
        self._codec = Codec([b"secret"], rng.child("entropy").bytes)
        self._histories: dict[str, _History] = {}
        self._records: dict[int, Record] = {}
        self._writers: dict[str, tuple[Manager, Writer]] = {}  # the latest writer, by host
        self._flushing: dict[str, None] = {}
        self._numbers = count(1)
        self._has_faults = True
        self._groups = [
            [self.world.add_host(f"{group}-{number}") for number in range(rng.choice((1, 3)))]
            for group in "ab"
        ]
        self.world.network.partition(*([host.name for host in group] for group in self._groups))
        self.world.observers.append(self._observe)
        self.world.entered = lambda host, role: setattr(host, "is_stray", False)
        self.world.halted = self._flush
        self.store.created = self._check_record

    def run(self, seconds: float = 200.0) -> list[Violation]:
        """Run the faults for ``seconds``, let the groups settle, and return the violations."""
        for group in self._groups:
            run_steps(self.world, self._live(group), STEP_S)
        for host in self.world.hosts.values():
            run_steps(self.world, self._back_up(host), STEP_S)
            run_steps(self.world, self._write(host), 4 * STEP_S)
        if self.world.run_until(lambda: bool(self.violations), seconds):
            return self.violations
        self._has_faults, self.store.faults = False, StoreFaults()
        self.store.cut_off.clear()
        self.world.run(2 * SILENCE_S)  # for the faults that are in progress
        if not self.world.run_until(self._is_settled, SETTLE_S):
            self._violated("one writer", "no single swarm accepts writes and is backed up")
        try:
            reader = Reader(self._codec)
            self.store.read(reader.verify(self.store.read(reader.head())))
        except SwarmError as error:
            self._violated("prefix", f"the backup fails its verification: {error}")
        return self.violations

    def _is_settled(self) -> bool:
        leaders = [host for host in self.world.up() if host.machine and host.machine.is_leader]
        writing = [host for host in leaders if not was_replaced(_manager(host))]
        writers = [self._writers.get(host.name, (None, None))[1] for host in writing]
        return len(writers) == 1 and writers[0] is not None and writers[0].is_current

    # -- a group

    def _live(self, group: list[SimulatedHost]) -> Steps:
        world, rng = self.world, self._rng
        while True:
            if all(host.disk.record is None for host in group):
                yield from self._start(group)
            yield from pause(world, rng.uniform(1.0, 25.0))
            if any(host.machine and host.machine.manager and _is_replaced(host) for host in group):
                self._count("superseded")
                self._wipe(group)
            elif self._has_faults:
                faults = (self._crash, self._crash, self._lose, self._stop, self._cut_off)
                yield from rng.choice(faults)(group)

    def _start(self, group: list[SimulatedHost]) -> Steps:
        world, first = self.world, group[0]
        first.clock_skew_s = self._rng.choice((0.0, 0.0, -1000.0))
        root = RootCAState(worker_token="SWMTKN-1-worker", manager_token="SWMTKN-1-manager")
        raft = attrs.evolve(
            SwarmSpec().raft, snapshot_interval=20, log_entries_for_slow_followers=2
        )
        swarm = Swarm(new_id(self._rng), SwarmSpec(raft=raft), root_ca=root, format=FORMAT)
        founder = Founder(Reader(self._codec), lambda: world.local(first))
        outcomes: list[Any] = []
        while not outcomes or not isinstance(outcomes[0], Restored | Empty):
            yield from pause(world, 1.0 if outcomes else 0.0)
            outcomes.clear()
            attempt = founder.attempt(swarm, first.addr)
            self.store.run(first, attempt, lambda *outcome: outcomes.extend(outcome), lambda: True)
            yield from until(lambda: bool(outcomes))
        if isinstance(restored := outcomes[0], Restored):
            self._count("restores")
            owner = layout.owner_name(restored.store.swarm.id, restored.epoch)
            former = self._histories.get(restored.state.record.owner)
            history = _History(_names(restored.store), former.token if former else 0)
            record, log = restored.as_sole_manager(first.addr, self._rng)
            self._begin(owner, history)
            world.install(first, record, restored.store.swarm, log)
        else:
            self._begin(layout.owner_name(swarm.id, 0), _History(frozenset(), 0))
            identity = Identity(new_id(self._rng), Role.MANAGER, swarm.id)
            world.install(first, NodeRecord(identity, first.addr, member_id=1), swarm)
        for host in group[1:]:
            while not host.is_up:
                yield from until(lambda: first.machine is not None and first.machine.is_leader)
                if _is_replaced(first):
                    return
                world.join(host, Role.MANAGER, first)
                yield from pause(world, 2.0, partial(getattr, host, "is_up"))
        yield from pause(world, 5.0)

    def _begin(self, owner: str, history: _History) -> None:
        self._histories[owner] = history
        if all(record.owner != owner for record in self._records.values()):
            self._violated("one writer", f"{owner} has started without a record of its own")

    def _wipe(self, group: list[SimulatedHost]) -> None:
        for host in group:
            self.world.wipe(host)
            self.world.cancel_join(host)

    def _crash(self, group: list[SimulatedHost]) -> Steps:
        """Crash one host or all of them, which return with their disks."""
        hosts = self._rng.choice((group, [self._rng.choice(group)]))
        for host in hosts:
            self.world.crash(host)
        yield from pause(self.world, self._rng.uniform(0.0, 2 * SILENCE_S))
        for host in hosts:
            if host.disk.record is not None:
                self.world.start(host)

    def _lose(self, group: list[SimulatedHost]) -> Steps:
        self._wipe(group)
        yield

    def _cut_off(self, group: list[SimulatedHost]) -> Steps:
        self.store.cut_off |= {host.name for host in group}
        yield from pause(self.world, self._rng.uniform(0.0, 2 * SILENCE_S))
        self.store.cut_off -= {host.name for host in group}

    def _stop(self, group: list[SimulatedHost]) -> Steps:
        """Stop all hosts cleanly, at once or one after another, and delete their disks."""
        managers = [_manager(host) for host in group if host.machine and host.machine.manager]
        owners = [_owner(manager) for manager in managers if manager.store.has_swarm]
        gap_s = self._rng.choice((0.0, 0.3, 3.0))
        for host in group:
            self.world.stop(host)
            yield from pause(self.world, gap_s)
        yield from until(lambda: not any(h.is_up or h.name in self._flushing for h in group))
        head = self._records[max(self._records)]
        if owners and head.owner == owners[0]:
            self._count("clean stops")
            history = self._histories[head.owner]
            if lost := sorted(set(history.acknowledged) - history.names_at(head.index)):
                self._violated("prefix", f"a clean stop has lost {lost}")
        self._wipe(group)

    # -- a host

    def _write(self, host: SimulatedHost) -> Steps:
        while True:
            yield
            manager = host.machine.manager if host.machine is not None else None
            if manager is None or not manager.store.has_swarm or not self._rng.chance(0.5):
                continue
            name, history = f"write-{next(self._numbers)}", self._histories[_owner(manager)]
            body: object = CreateConfig(ConfigSpec(name), Sealed(1, b"", b"x", 1, b""))
            if self._rng.chance(0.2):
                body = AcquireLock(name, name, 1.0, host.node_id)
            self.world.request(host, body, partial(self._on_written, history, name))

    def _on_written(self, history: _History, name: str, value: Any, _: SwarmError | None) -> None:
        if (token := getattr(value, "token", None)) is not None:
            history.token = max(history.token, token)
            if token <= history.token_floor:
                self._violated("tokens", f"{token} was granted after {history.token_floor}")
        elif value is not None:
            self._count("writes")
            history.acknowledged.append(name)

    def _new_writer(self, host: SimulatedHost, manager: Manager) -> Writer:
        writer = Writer(manager, POLICY, self._codec, lambda: self.world.local(host))
        self._writers[host.name] = manager, writer
        return writer

    def _back_up(self, host: SimulatedHost) -> Steps:
        """Do what :class:`pyswarm.runtime.backup_stream.BackupStream` does."""
        while True:
            yield from until(lambda: host.machine is not None and host.machine.is_leader)
            manager = _manager(host)
            leads = partial(_leads, host, manager, manager.leadership)
            if leads():
                writer = self._new_writer(host, manager)
                for procedure in writer.append_records(), writer.maintain():
                    self.store.run(host, procedure, partial(self._on_ended, host), leads)
                while leads():
                    writer.collect()
                    yield
            yield

    def _on_ended(self, host: SimulatedHost, _: object, error: SwarmError | None) -> None:
        assert isinstance(error, Superseded)
        manager = _manager(host)
        if self._records[max(self._records)].owner == _owner(manager):
            self._violated("one writer", f"{host.name} gives up the backup that it owns: {error}")
        self.world.send_input(host, Supersede(error.message))

    def _flush(self, host: SimulatedHost, machine: NodeMachine, halted: Halted) -> None:
        manager = machine.manager
        has_led = self._writers.get(host.name, (None,))[0] is manager
        if (
            halted.reason != "stopped"
            or manager is None
            or not must_flush(manager, has_led=has_led)
        ):
            return
        writer = self._new_writer(host, manager)

        def done(_: object, error: SwarmError | None) -> None:
            if error is None or isinstance(error, Superseded):
                del self._flushing[host.name]
            else:
                self.world.at(1.0, attempt)

        def attempt() -> None:
            self.store.run(host, writer.flush(), done, lambda: True)

        self._flushing[host.name] = None
        attempt()

    # -- checking

    def _observe(self, now: float, host: SimulatedHost, effect: Effect) -> None:
        if isinstance(effect, Published) and effect.commit is not None:
            for kind, old, new, _ in effect.commit.changes:
                if kind == "config" and old is None:
                    created = self._histories[_owner(_manager(host))].created
                    created[new.spec.name] = effect.commit.version

    def _check_record(self, name: str, data: bytes) -> None:
        sequence = layout.sequence_of(name)
        if not name.startswith(layout.LOG) or sequence is None or sequence in self._records:
            return  # a late request may create a record again that has expired
        record = self._records[sequence] = self._codec.decode(sequence, data).record
        before = self._records.get(sequence - 1, Record())
        if record.owner != before.owner and record.owner in self._histories:
            self._violated("one writer", f"{record.owner} writes again in record {sequence}")
        if before.snapshot is not None and (not record.snapshot or record.index < before.index):
            self._violated("prefix", f"record {sequence} goes back to index {record.index}")
        history = self._histories.get(record.owner)
        is_new = (record.snapshot, record.index) != (before.snapshot, before.index)
        if history is None or not is_new or not self._rng.chance(0.3):
            return
        try:
            names = _names(self.store.read(Reader(self._codec).load(record)).replay())
        except SwarmError as error:
            self._violated("prefix", f"record {sequence} cannot be restored: {error}")
            return
        if wrong := sorted(names ^ history.names_at(record.index)):
            self._violated("prefix", f"record {sequence} differs from the history in {wrong}")

    def _count(self, what: str) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1

    def _violated(self, invariant: str, details: str) -> None:
        self.violations.append(Violation(invariant, details))


def _manager(host: SimulatedHost) -> Manager:
    assert host.machine is not None and host.machine.manager is not None
    return host.machine.manager


def _leads(host: SimulatedHost, manager: Manager, leadership: object) -> bool:
    is_running = host.machine is not None and host.machine.manager is manager
    return is_running and manager.leadership is leadership and may_write(manager)


def _is_replaced(host: SimulatedHost) -> bool:
    return was_replaced(_manager(host))


def _owner(manager: Manager) -> str:
    return layout.owner_name(manager.store.swarm.id, manager.replica.epoch)


def _names(store: Store) -> frozenset[str]:
    return frozenset(config.spec.name for config in store.all("config"))
