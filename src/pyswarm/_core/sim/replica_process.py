"""The process of one replica, which drives the procedures of :mod:`pyswarm._core.replicas`.

This is the simulator's counterpart of :mod:`pyswarm._api.sdk.backends.local.forming`. It makes no
decisions: it carries out requests on the simulated network and disk, where they take time.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, Protocol

import attrs

from pyswarm._base.ids import new_id
from pyswarm._core.backups.founding import Founder, Restored
from pyswarm._core.backups.reader import Reader
from pyswarm._core.node import NodeMachine, NodeRecord
from pyswarm._core.node.formation import Join, NoAnswer, PeerState, is_forming, lacks_leader
from pyswarm._core.node.snapshots import replay_log
from pyswarm._core.replicas import requests
from pyswarm._core.replicas.requests import Listing, Pause, Procedure, Request
from pyswarm._core.replicas.startup import PAUSE_MAX_S, Arguments, NewNode, Resume, Startup
from pyswarm._core.replicas.supervisor import Supervisor
from pyswarm._core.sim.replica_backup import ReplicaBackup
from pyswarm._core.sim.world import Done, SimulatedHost, World
from pyswarm.errors import DiskFull, SwarmError
from pyswarm.model import Identity, NodeState, Role, RootCAState, Swarm
from pyswarm.model.replicas import REPLICA_LABEL
from pyswarm.model.requests import UpdateNode

POLL_S = 0.1
JOIN_S = 2.0  # how long a replica waits for the answer to its join request
EXCHANGE_S = (0.002, 0.02)  # how long a question or its answer travels, with the TLS handshake
CONNECT_TIMEOUT_S = 1.0
UNREACHABLE = NoAnswer("unreachable", "simulated")


class Platform(Protocol):
    """What a replica's process needs from its surroundings."""

    world: World
    root: RootCAState | None
    backup: ReplicaBackup | None
    on_refusal: Callable[[SimulatedHost], None]

    def resolve(self, host: SimulatedHost) -> list[str]:
        """Return the addresses that ``peers`` lists for this host."""

    def process_of(self, host: SimulatedHost) -> ReplicaProcess | None:
        """Return the process that runs on a host."""

    def on_founding(self, host: SimulatedHost, origin: Swarm | Restored) -> None:
        """Note that a replica is about to found or restore a swarm."""

    def on_exit(self, host: SimulatedHost, error: SwarmError) -> None:
        """Note that a process has failed."""


class ReplicaProcess:
    """One call of ``Cluster.form``, which lasts until its host crashes or its node stops."""

    def __init__(self, platform: Platform, host: SimulatedHost, arguments: Arguments) -> None:
        self._platform, self._world, self._host = platform, platform.world, host
        self._rng = self._world.rng.child(f"process {host.name} {host.life} {self._world.now}")
        self._life: int | None = host.life
        self._startup = Startup(arguments, self)
        self._supervisor: Supervisor | None = None
        self._answer: Callable[[str], PeerState] | None = None
        self._is_ready = False  # whether the current node has been ready
        self._founder: Founder | None = None
        self._swarm: Swarm | None = None  # the swarm that it would found
        self.problem: str = ""
        """What its health check says about a second swarm."""

    def now(self) -> float:
        return self._world.local(self._host)

    def entropy(self, size: int) -> bytes:
        return self._rng.bytes(size)

    def observe(self, event: str, level: str, **fields: object) -> None:
        """Drop an event. The workloads check what the replicas do instead."""

    @property
    def is_running(self) -> bool:
        return self._life == self._host.life

    @property
    def has_begun(self) -> bool:
        """Whether the application has entered its block."""
        return self._supervisor is not None and self._supervisor.has_begun

    # -- its nodes

    def start(self) -> None:
        """Choose a node and start it, unless one runs already."""
        if self._host.is_up:
            self._supervise()
            return
        disk, self._answer, self._founder = self._host.disk, None, None
        record = disk.record
        log = disk.log(record.member_id) if record is not None and record.member_id else None
        self._drive(self._startup.choose_node(record, log), self._start_node)

    def replace_node(self, machine: NodeMachine) -> None:
        """Go on after the node has halted because its disk is refused."""
        if self._supervisor is not None and self._supervisor.machine is machine:
            self._life, self._answer, self.problem = self._host.life, None, ""
            self._startup.refusal = machine.disk_refusal
            self._world.later(self._host, POLL_S, self.start)

    def _start_node(self, choice: Resume | NewNode) -> None:
        world, host, self._answer = self._world, self._host, None
        host.labels = {REPLICA_LABEL: self._startup.policy.label}
        if isinstance(choice, Resume):
            world.start(host)
            self._supervise()
            return
        if choice.refusal:
            world.noted("disks set aside", f"{host.name}: {choice.refusal}")
            host.set_aside.append(host.disk.copy())
        world.wipe(host)
        self._life = host.life
        if isinstance(choice.way, Join):
            self._join(choice.way)
            return
        if isinstance(choice.way, Restored):
            self._platform.on_founding(host, choice.way)
            waits = self._startup.policy.bootstrap_expect > 1
            record, log = choice.way.as_sole_manager(host.addr, self._rng, is_forming=waits)
            world.noted("restores", host.name)
            world.install(host, record, choice.way.store.swarm, log)
        else:
            swarm, self._swarm = self._new_swarm(), None
            self._platform.on_founding(host, swarm)
            identity = Identity(new_id(self._rng), Role.MANAGER, swarm.id)
            world.install(host, NodeRecord(identity, host.addr, member_id=1), swarm)
        self._supervise()

    def _new_swarm(self) -> Swarm:
        waits = self._startup.arguments.policy.bootstrap_expect > 1
        self._swarm = self._swarm or self._world.new_swarm(
            self._host, self._rng, self._platform.root, is_forming=waits
        )
        return self._swarm

    def _join(self, way: Join) -> None:
        world, host, life = self._world, self._host, self._host.life

        def answered(_: object, error: SwarmError | None) -> None:
            if error is None and host.life == life + 1:
                self._supervise()

        def give_up() -> None:
            world.cancel_join(host)
            world.later(host, PAUSE_MAX_S, self.start)

        if (via := world.host_at(way.managers[0])) is not None:
            world.join(host, Role.MANAGER, via, answered)
        world.later(host, JOIN_S, give_up)

    def _supervise(self) -> None:
        host, machine = self._host, self._host.machine
        if machine is None:
            return
        self._life = host.life
        supervisor = self._supervisor = self._supervisor or Supervisor(self._startup, machine)
        supervisor.prepare(machine)
        self._answer = supervisor.state
        supervisor.attach(partial(self._world.send_input, host))
        self._drive(supervisor.watch(self._anchors, partial(setattr, self, "problem")))
        self._is_ready = False
        self._drive(supervisor.report_delay(), is_over=lambda: self._is_ready)
        self._drive(self._wait_ready(supervisor))

    def _anchors(self) -> tuple[bytes, ...] | None:
        credentials = self._host.disk.credentials
        return None if credentials is None else tuple(credentials.anchors)

    def _wait_ready(self, supervisor: Supervisor) -> Procedure[None]:
        machine = supervisor.machine
        while not has_session(self._host) or is_forming(machine):
            node = machine.agent.node
            is_worker = machine.manager is None and node is not None and not node.should_be_manager
            if is_worker and (yield from supervisor.ask_for_promotion()):
                break
            yield Pause(POLL_S)
        supervisor.has_begun = self._is_ready = True
        yield from supervisor.rediscover()

    def recover(self, done: Done) -> None:
        """Call ``cluster.recover()`` on this replica, whose node must have run."""
        supervisor = self._supervisor
        assert supervisor is not None

        def procedure() -> Procedure[None]:
            try:
                addr, members = yield from supervisor.plan_recovery()
                yield from supervisor.recover(addr, members[addr].epoch)
            except SwarmError as error:
                done(None, error)
            else:
                done(None, None)

        self._drive(procedure(), outlives_node=True)

    # -- requests

    def _drive(
        self,
        procedure: Procedure[Any],
        then: Callable[[Any], None] = lambda result: None,
        *,
        outlives_node: bool = False,
        is_over: Callable[[], bool] = lambda: False,
    ) -> None:
        life = self._life

        def resume(result: Any = None, error: SwarmError | None = None) -> None:
            if not self.is_running or not (outlives_node or life == self._life) or is_over():
                return
            try:
                request = procedure.send(result) if error is None else procedure.throw(error)
            except StopIteration as end:
                then(end.value)
            except SwarmError as failure:
                self._world.crash(self._host)
                self._platform.on_exit(self._host, failure)
            else:
                self._perform(request, resume)

        resume()

    def _perform(self, request: Request, done: Done) -> None:
        world, host = self._world, self._host
        match request:
            case Pause(seconds):
                world.at(seconds, lambda: done(None, None))
            case requests.Resolve(_, only_first):
                addrs = self._platform.resolve(host)[: 1 if only_first else None]
                done(Listing(addrs, [addr for addr in addrs if addr == host.addr]), None)
            case requests.Ask():
                self._survey(request, done)
            case requests.RequestPromotion(addr, node_id):
                self._exchange(addr, lambda peer: peer._promote(node_id), done)
            case requests.RequestRecovery(addr, epoch):
                self._exchange(addr, lambda peer: peer._begin_recovery(epoch), done)
            case requests.ConfirmLeader() if host.is_up:
                world.barrier(host, lambda _, error: world.at(0.0, lambda: done(not error, None)))
            case requests.ConfirmLeader():
                done(False, None)
            case requests.Listen():
                self._answer = lambda _: self._startup.own
                done(None, None)
            case requests.Replay(log):
                done(replay_log(log), None)
            case requests.ClaimBackup(addr, may_found):
                backup, life = self._platform.backup, host.life
                assert backup is not None
                self._founder = self._founder or Founder(Reader(backup.codec), self.now)
                attempt = self._founder.attempt(self._new_swarm() if may_found else None, addr)
                backup.store.run(host, attempt, done, lambda: host.life == life)
            case _:
                self._write(request, done)

    def _write(self, request: requests.StoreRefusal | requests.ForceNewCluster, done: Done) -> None:
        disk, state = self._host.disk, self._host.disk.hard_state
        if disk.is_full:
            done(None, DiskFull("the simulated disk is full"))
        elif isinstance(request, requests.StoreRefusal):
            starts = attrs.evolve(state.starts, refusal=request.reason)
            disk.stored.write(None, attrs.evolve(state, starts=starts), ())
            self._platform.on_refusal(self._host)
            done(None, None)
        else:
            assert disk.record is not None
            applied = disk.commit_hint[1] if disk.commit_hint is not None else 0
            self._world.make_sole_member(self._host, request.epoch, applied)
            done(disk.log(disk.record.member_id), None)

    def _survey(self, request: requests.Ask, done: Done) -> None:
        answers: dict[str, PeerState | NoAnswer] = {}
        addrs, own = sorted(dict.fromkeys(request.addrs)), request.own

        def note(addr: str, answer: PeerState | NoAnswer, _: SwarmError | None) -> None:
            answers[addr] = answer
            if len(answers) == len(addrs):
                done({addr: answers[addr] for addr in addrs}, None)

        for addr in addrs:
            self._exchange(addr, lambda peer: peer._on_question(own), partial(note, addr))
        if not addrs:
            done({}, None)

    def _exchange(
        self, addr: str, question: Callable[[ReplicaProcess], PeerState | NoAnswer], done: Done
    ) -> None:
        """Put a question to the replica at ``addr``."""
        world, name = self._world, self._host.name

        def arrive() -> None:
            peer = world.host_at(addr)
            if peer is None or not world.network.connects(name, peer.name):
                world.at(CONNECT_TIMEOUT_S, lambda: done(UNREACHABLE, None))
                return
            process = self._platform.process_of(peer)
            outcome: tuple[PeerState | NoAnswer | None, SwarmError | None] = UNREACHABLE, None
            try:
                if process is not None and process._answer is not None:
                    outcome = question(process), None
            except SwarmError as error:
                outcome = None, error
            world.at(self._rng.uniform(*EXCHANGE_S), lambda: done(*outcome))

        world.at(self._rng.uniform(*EXCHANGE_S), arrive)

    # -- the questions of peers

    def _state(self, caller: str = "") -> PeerState | NoAnswer:
        return UNREACHABLE if self._answer is None else self._answer(caller)

    def _on_question(self, caller: PeerState) -> PeerState | NoAnswer:
        if self._host.is_up and self._supervisor is not None and caller.swarm_id:
            self._supervisor.note_peer(caller)
        return self._state(caller.node_id)

    def _begin_recovery(self, epoch: int) -> PeerState | NoAnswer:
        if self._host.is_up and self._supervisor is not None:
            self._supervisor.begin_recovery(epoch)
        return self._state()

    def _promote(self, node_id: str) -> PeerState | NoAnswer:
        machine, state = self._host.machine, self._state()
        node = machine.store.node(node_id) if machine is not None and machine.is_leader else None
        if node is None or isinstance(state, NoAnswer):
            return UNREACHABLE
        if not node.should_be_manager:
            spec = attrs.evolve(node.spec, desired_role=Role.MANAGER)
            self._world.request(
                self._host, UpdateNode(node.id, node.version, spec), lambda *_: None
            )
        return attrs.evolve(state, is_promoted=True)


def has_session(host: SimulatedHost) -> bool:
    """Return whether a host's node is a manager that its leader reports as ready."""
    machine = host.machine
    if machine is None or machine.manager is None or lacks_leader(machine):
        return False
    own = machine.store.node(host.node_id)
    return own is not None and own.state is NodeState.READY and own.addr == host.addr
