"""A hosting platform that runs the replicas of ``Cluster.form``.

The platform starts the first replicas behind a DNS name whose answers may be out of date. Then it
takes one step after another: a deployment that starts each new replica first, scaling, restarts at
new addresses, a changed ``managers``, a lost disk, a long outage. Clients write throughout.

Each replica runs the real :class:`~pyswarm.node.formation.Formation` and the real node. The usual
faults occur in addition. They can keep a stopping replica from handing over its vote, and the
platform then brings that replica back with its disk. Without such faults, a failed handover is a
violation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property, partial
from math import inf
from typing import Any

import attrs

from pyswarm.env import Rng
from pyswarm.errors import ForeignPeer, SwarmError
from pyswarm.machine import Effect
from pyswarm.model import (
    ConfigSpec,
    ContainerSpec,
    Identity,
    NodeState,
    Replicated,
    Role,
    RootCAState,
    Sealed,
    ServiceSpec,
    TaskSpec,
    TaskState,
)
from pyswarm.model.replicas import REPLICA_LABEL, ReplicaPolicy
from pyswarm.model.requests import CreateConfig, CreateService, RemoveNode
from pyswarm.node import Halted, Observed, Published
from pyswarm.node.formation import (
    Formation,
    FoundSwarm,
    Join,
    NoAnswer,
    PeerState,
    Survey,
    check_member,
    lacks_leader,
    member_state,
    peers_found,
)
from pyswarm.node.machine import INIT_UNFINISHED
from pyswarm.node.membership import node_of_member
from pyswarm.raft import Configuration
from pyswarm.sim.faults import Faults
from pyswarm.sim.workloads.services import Setting, Workload, forced_update, node_update
from pyswarm.sim.world import SimulatedHost, World
from pyswarm.store import Commit, Store

REPLICAS_MAX = 7
POLL_S = 0.1  # the interval at which the platform polls its replicas
SURVEY_EVERY_S = 0.5
SUPERVISOR_S = 0.2  # how long the supervisor takes to start a process that has exited
JOIN_S = 2.0  # how long a replica waits for the answer to its join request
DNS_LAG_MAX_S = 4.0
REMOVE_AFTER_S = 5.0  # shorter than in production, so that it expires within a history
OUTAGE_S = 25.0  # long enough for a replica to be declared down, and then removed
# Allows for a stale DNS answer, a join and the leader's timeout, with some slack.
REPLACED_WITHIN_S = 12.0
RESTART_S = 2.0  # the length of a restart that must not cost a replica its vote
UNREACHABLE = NoAnswer("unreachable", "simulated")

Steps = Iterator[None]
"""A part of the platform's work. It continues after each ``yield``, a moment later."""


class ReplicaWorkload(Workload):
    """The platform and its clients; see the module's docstring."""

    starts_hosts = True
    root: RootCAState | None = None
    """The root certificate with which the swarm is founded."""

    @classmethod
    def setting(cls, rng: Rng) -> Setting:
        """Half of the histories have no faults other than the platform's own steps."""
        faults = Faults.none() if rng.chance(0.5) else attrs.evolve(Faults.drawn(rng), old=0.0)
        return Setting(lasts_s=60.0, faults=faults)

    def __init__(self, world: World, rng: Rng) -> None:
        super().__init__(world, rng, every_s=0.4)
        self._platform_rng = rng = rng.child("platform")
        managers = rng.choice((3, 3, 5))
        expect = rng.choice((managers, managers, 1))
        is_elastic = rng.chance(0.75)
        self._policy = ReplicaPolicy(managers, expect, is_elastic, remove_after_s=REMOVE_AFTER_S)
        self._dns_lag_s = rng.choice((0.0, DNS_LAG_MAX_S))
        self._dns: list[tuple[float, list[str]]] = [(0.0, [])]
        self._replicas_max = REPLICAS_MAX
        self._hosts_added = self._addresses = 0
        self._forming: dict[str, Formation] = {}  # by host name
        self._stopped_at: dict[str, float] = {}
        """The time of each node's clean stop, by node id, until it starts again."""
        self._protected = ""  # the id of a node that must keep its vote now
        self._acknowledged: list[str] = []
        self._seen = 0
        self._step = "the first start"
        self.steps_taken: list[str] = []
        world.checks_node_ids = True
        world.identified = _as_manager
        world.observers.append(self._observe)
        world.halted = self._on_halt

    def start(self) -> None:
        """Begin the platform's work and the clients' requests."""
        super().start()
        self._run(self._operate(), POLL_S)

    def _run(self, steps: Steps, every_s: float) -> None:
        for _ in steps:
            self._world.at(every_s, partial(self._run, steps, every_s))
            return

    # -- the platform

    def _operate(self) -> Steps:
        yield from self._first_start()
        while True:
            yield from until(self._is_healthy)
            self._step = ""
            yield from self._pause(self._platform_rng.uniform(0.0, 2.0))
            if self._stopped:
                return
            rng = self._world.decisions.take("step")
            if rng is not None and self._is_healthy():
                step = rng.choice(self._possible_steps())
                self._step = step.__name__.strip("_").replace("_", " ")
                self.steps_taken.append(self._step)
                yield from step(rng)

    def _possible_steps(self) -> list[Callable[[Rng], Steps]]:
        count, policy = len(self._world.hosts), self._policy
        steps: list[Callable[[Rng], Steps]] = [self._surge, self._move_each, self._move_all]
        if count < self._replicas_max:
            steps.append(self._scale_up)
        if count > (1 if policy.is_elastic else policy.managers):
            steps += [self._scale_down, self._scale_down]
        if min(count, policy.managers) >= 3:  # then the swarm survives the loss of any replica
            steps += [self._lose_disk, self._outage, self._restart]
        return steps

    def _first_start(self) -> Steps:
        rng = self._platform_rng
        if rng.chance(0.35):  # a replica is listed for a moment, but never starts
            self._dns.append((self._world.now, [self._new_address()]))
            self._add_replica(also_listed=self._dns[-1][1])
            yield from self._pause(DNS_LAG_MAX_S + 1.0)
            self._update_dns()
        while len(self._world.hosts) < self._policy.managers:
            host = self._add_replica()
            if self._policy.bootstrap_expect == 1:
                yield from until(partial(is_ready, host))

    def _surge(self, rng: Rng) -> Steps:
        """Replace replicas with new replicas that have empty disks. Each new replica starts before
        the old replica stops."""
        for old in self._shuffled(rng)[:3]:
            yield from until(partial(is_ready, self._add_replica()))
            yield from self._terminate([old])

    def _scale_up(self, rng: Rng) -> Steps:
        for _ in range(1 + rng.below(self._replicas_max - len(self._world.hosts))):
            self._add_replica()
        yield

    def _scale_down(self, rng: Rng) -> Steps:
        least = 1 if self._policy.is_elastic else self._policy.managers
        hosts = self._shuffled(rng)
        yield from self._terminate(hosts[least + rng.below(len(hosts) - least) :])

    def _move_each(self, rng: Rng) -> Steps:
        """Restart one replica after another at a new address, perhaps with another ``managers``."""
        managers = rng.choice((1, 3, 3, 5))
        if self._policy.is_elastic or managers <= len(self._world.hosts):
            self._policy = attrs.evolve(self._policy, managers=managers)
        for host in self._shuffled(rng):
            yield from self._stop([host])
            self._start_again([host], [self._new_address()])
            yield from until(partial(is_ready, host))

    def _move_all(self, rng: Rng) -> Steps:
        """Stop all replicas at once, cleanly or not. They return at new addresses, or at each
        other's addresses."""
        hosts = self._shuffled(rng)
        if rng.chance(0.5):
            yield from self._stop(hosts)
        addrs = [host.addr for host in self._shuffled(rng)]
        self._start_again(hosts, addrs if rng.chance(0.3) else [self._new_address() for _ in hosts])

    def _lose_disk(self, rng: Rng) -> Steps:
        """Kill a replica. Its successor has the same name, or a new name."""
        host = rng.choice(self._shuffled(rng))
        if rng.chance(0.5):
            self._world.wipe(host)
            self._world.move(host, self._new_address())
            self._update_dns()
        else:
            self._delete(host)
            self._add_replica()
        yield from self._pause(REPLACED_WITHIN_S, self._is_healthy)
        if self._is_calm and not self._is_healthy():
            self._violate("a failed voter is replaced", f"{host.name} still has its vote")

    def _outage(self, rng: Rng) -> Steps:
        """Take a replica away until the swarm has given up on it. It may keep running meanwhile."""
        host, world = rng.choice(self._shuffled(rng)), self._world
        is_running = rng.chance(0.5)
        if is_running:
            world.network.partition(
                [host.name], [node_name for node_name in world.hosts if node_name != host.name]
            )
        else:
            world.crash(host)
        yield from self._pause(OUTAGE_S)
        if is_running:
            world.network.heal()
        else:
            self._start_again([host], [self._new_address()])

    def _restart(self, rng: Rng) -> Steps:
        """Let a replica crash, and start it again soon."""
        host = rng.choice(self._shuffled(rng))
        self._protected = host.node_id
        self._world.crash(host)
        yield from self._pause(RESTART_S)
        self._start_again([host], [host.addr])
        yield from until(partial(is_ready, host))
        self._protected = ""

    # -- building blocks of the steps

    def _add_replica(self, also_listed: Sequence[str] = ()) -> SimulatedHost:
        self._hosts_added += 1
        host = self._world.add_host(f"replica-{self._hosts_added}")
        host.labels = {REPLICA_LABEL: self._policy.label}
        host.clock_skew_s = self.faults.clock_offset(self._world.rng.child(f"clock {host.name}"))
        self._world.move(host, self._new_address())
        self._update_dns(also_listed)
        self._run(self._replica(host), SURVEY_EVERY_S)
        return host

    def _stop(self, hosts: Sequence[SimulatedHost]) -> Steps:
        runs = [(host, host.life) for host in hosts if host.is_up]
        for host, _ in runs:
            self._world.stop(host)
        yield from until(lambda: all(host.life != life for host, life in runs))
        for host, _ in runs:
            record = host.disk.record
            if self._is_calm and not (record and record.member_id and host.disk.last_index):
                self._violate("a stopped replica keeps its state", host.name)

    def _terminate(self, hosts: Sequence[SimulatedHost]) -> Steps:
        """Stop replicas, and delete them with their disks."""
        yield from self._stop(hosts)
        yield from self._pause(RESTART_S, lambda: self._world.leader() is not None)
        for host in hosts:
            if not self._may_vote(host):
                self._delete(host)
                continue
            if self._is_calm:
                self._violate("a clean stop hands over the vote", f"{host.name} in {self._step}")
            self._start_again([host], [host.addr])

    def _start_again(self, hosts: Sequence[SimulatedHost], addrs: Sequence[str]) -> None:
        for host, addr in zip(hosts, addrs, strict=True):
            self._world.crash(host)
            self._world.move(host, addr)
            host.labels = {REPLICA_LABEL: self._policy.label}
        self._update_dns()
        for host in hosts:
            self._stopped_at.pop(host.node_id, None)
            self.restart(host)

    def _delete(self, host: SimulatedHost) -> None:
        self._world.remove_host(host)
        self._update_dns()

    def _new_address(self) -> str:
        self._addresses += 1
        return f"10.0.{self._addresses // 256}.{self._addresses % 256}:2377"

    def _shuffled(self, rng: Rng) -> list[SimulatedHost]:
        hosts = list(self._world.hosts.values())
        rng.shuffle(hosts)
        return hosts

    def _pause(self, seconds: float, is_over: Callable[[], bool] = lambda: False) -> Steps:
        """Wait for ``seconds``, or until ``is_over`` returns True."""
        end = self._world.now + seconds
        yield from until(lambda: self._world.now >= end or is_over())

    def _update_dns(self, also_listed: Sequence[str] = ()) -> None:
        listed = [host.addr for host in self._world.hosts.values()]
        self._dns.append((self._world.now, [*listed, *also_listed]))

    def _resolve(self, host: SimulatedHost) -> list[str]:
        as_of = max(0.0, self._world.now - self._dns_lag_s * self._platform_rng.random())
        return next(listed for since, listed in reversed(self._dns) if since <= as_of)

    # -- one replica

    def _replica(self, host: SimulatedHost) -> Steps:
        """Do what ``Cluster.form`` does around the node, for as long as the host exists."""
        while self._world.hosts.get(host.name) is host:
            if host.disk.record is None and not host.is_up:
                yield from self._form(host)
            elif host.machine is not None and lacks_leader(host.machine):
                survey = self._survey(host, self._resolve(host))
                self._world.send_input(host, peers_found(_own_state(host), survey))
            elif host.machine is not None and host.machine.manager is None:
                self._request_promotion(host)
            yield

    def restart(self, host: SimulatedHost) -> None:
        """Start a replica that has state, unless ``Cluster.form`` refuses to. In that case the
        supervisor tries again."""
        if host.is_up or host.disk.record is None:
            return
        try:
            check_member(_own_state(host), self._survey(host, self._resolve(host)))
        except ForeignPeer:
            self._world.at(SUPERVISOR_S, partial(self.restart, host))
        else:
            self._world.start(host)

    def _on_halt(self, host: SimulatedHost, halt: Halted) -> None:
        """Have the supervisor start a replica again, unless the platform has stopped it."""
        if halt.reason == "stopped":
            self._stopped_at[host.node_id] = self._world.now
        elif halt.error is not None and halt.error.message == INIT_UNFINISHED:
            self._world.wipe(host)  # it crashed while it was founding the swarm
        else:
            self._world.noted("supervised restarts", f"{host.name}: {halt.error or halt.reason}")
            if not self._may_halt(host):
                self._violate("replicas keep running", f"{host.name}: {halt.error or halt.reason}")
            self._world.at(SUPERVISOR_S, partial(self.restart, host))

    def _may_halt(self, host: SimulatedHost) -> bool:
        return False

    def _request_promotion(self, host: SimulatedHost) -> None:
        """Have the leader promote a replica that is a worker, as after a forced recovery."""
        leader = self._world.leader()
        if leader is None or leader.machine is None:
            return
        node = leader.machine.store.node(host.node_id)
        is_worker = node is not None and not node.should_be_manager
        if node is not None and is_worker and self._world.network.connects(host.name, leader.name):
            promotion = node_update(node, desired_role=Role.MANAGER)
            self._world.request(leader, promotion, super()._on_answer)

    def _form(self, host: SimulatedHost) -> Steps:
        world = self._world
        own = PeerState(f"{host.name} at {world.now}", host.addr)
        formation = self._forming[host.name] = Formation(own, self._policy.bootstrap_expect)
        decision = None
        while not isinstance(decision, FoundSwarm | Join):
            yield
            if world.hosts.get(host.name) is not host:
                return
            formation.list_peers(self._resolve(host), world.now)
            try:
                decision = formation.step(self._survey(host, formation.own.peers))
            except ForeignPeer:  # the process exits, and the supervisor starts it again
                return
        del self._forming[host.name]
        if isinstance(decision, Join):
            via = world.host_at(decision.managers[0])
            assert via is not None
            world.join(host, Role.MANAGER, via)
            yield from self._pause(JOIN_S, lambda: host.is_up)
            world.cancel_join(host)
        else:
            self._found(host)

    def _found(self, host: SimulatedHost) -> None:
        if any(known_host.disk.record is not None for known_host in self._world.hosts.values()):
            self._violate("one swarm", f"{host.name} founds another")
        self._world.found(host, self.root, is_forming=self._policy.bootstrap_expect > 1)

    def _survey(self, host: SimulatedHost, addrs: Iterable[str]) -> Survey:
        def answer(peer: SimulatedHost | None) -> PeerState | NoAnswer:
            if peer is None or not self._world.network.connects(host.name, peer.name):
                return UNREACHABLE
            if peer.machine is not None:
                return member_state(_own_state(peer), peer.machine)
            formation = self._forming.get(peer.name)
            return UNREACHABLE if formation is None else formation.own

        return {addr: answer(self._world.host_at(addr)) for addr in addrs}

    # -- the clients

    def _next_request(self, host: SimulatedHost) -> Any:
        assert host.machine is not None
        service = host.machine.store.by_name("service", "web")
        if service is None:
            task = TaskSpec(container=ContainerSpec(image="web"))
            return CreateService(ServiceSpec(name="web", task=task, mode=Replicated(3)))
        if self._rng.chance(0.15):
            return forced_update(service)
        payload = Sealed(1, b"nonce", b"data", 4, b"digest")
        return CreateConfig(ConfigSpec(name=f"config-{self.asked}"), payload)

    def _on_answer(self, value: Any, error: SwarmError | None) -> None:
        super()._on_answer(value, error)
        if error is not None or value is None:
            return
        holders = sum(host.disk.last_index > 0 for host in self._world.hosts.values())
        if not self.steps_taken and holders < self._policy.bootstrap_expect:
            self._violate("the expected replicas hold a new swarm", f"only {holders} do")
        self._acknowledged.append(value.spec.name)

    # -- the checks

    @cached_property
    def _is_calm(self) -> bool:
        """Whether there are no faults other than the platform's steps and wrong clocks, on which no
        duration may depend."""
        others = attrs.evolve(
            self.faults, log_entries=0, clock_skew_max_s=0.0, clock_jump_every_s=0.0, wrong_year=0.0
        )
        return others == Faults.none()

    def _observe(self, now: float, host: SimulatedHost, effect: Effect) -> None:
        if type(effect) is Observed and effect.event == "voter.added":
            self._check_promotion(host, effect.fields["replica"])
        elif type(effect) is Observed and effect.event == "voter.removed":
            if self._is_calm and effect.fields["replica"] == self._protected:
                self._violate("no flapping", "a short restart has cost a replica its vote")
        elif type(effect) is Published and effect.commit is not None and self._is_calm:
            self._check_assignments(effect.commit)

    def _check_promotion(self, leader: SimulatedHost, node_id: str) -> None:
        assert leader.machine is not None
        node = leader.machine.store.node(node_id)
        for host in self._world.hosts.values():
            if host.node_id == node_id and node and host.disk.last_index < node.version:
                self._violate("a voter has caught up", f"{host.name} has {host.disk.last_index}")

    def _check_assignments(self, commit: Commit) -> None:
        if commit.version <= self._seen:
            return
        self._seen = commit.version
        for kind, old, new, _ in commit.changes:
            if kind != "task" or new is None or new.state is not TaskState.ASSIGNED:
                continue
            is_new = old is None or old.state is not TaskState.ASSIGNED
            if is_new and self._world.now > self._stopped_at.get(new.node_id, inf) + POLL_S:
                self._violate("a stopped node gets no tasks", f"task {new.id}")

    def _may_vote(self, host: SimulatedHost) -> bool:
        """Return False if the leader knows that a replica has no vote."""
        leader = self._world.leader()
        if leader is None or leader.machine is None or leader.machine.manager is None:
            return True
        replica = leader.machine.manager.replica
        configurations = replica.configuration, replica.committed_configuration
        return any(host.node_id in _voter_ids(configuration) for configuration in configurations)

    def _voters(self) -> list[SimulatedHost]:
        """Return the hosts that vote, according to the leader. The list is empty if there is no
        leader, or while the membership changes."""
        leader = self._world.leader()
        if leader is None or leader.machine is None or leader.machine.manager is None:
            return []
        replica = leader.machine.manager.replica
        is_stable = replica.configuration is replica.committed_configuration
        voters = _voter_ids(replica.configuration) if is_stable else []
        return [host for host in self._world.hosts.values() if host.node_id in voters]

    def _is_healthy(self) -> bool:
        """Return whether all replicas are ready, and the right number of them vote."""
        leader, hosts = self._world.leader(), list(self._world.hosts.values())
        if leader is None or leader.machine is None or leader.machine.manager is None:
            return False
        replica, store = leader.machine.manager.replica, leader.machine.store
        return (
            all(map(is_ready, hosts))
            and not any(map(self._world.is_outsider, hosts))
            and not self._world.network.is_cut
            and not store.swarm.is_forming
            and len(self._voters()) == len(replica.configuration.voters)
            and len(replica.configuration.voters) == min(self._policy.managers, len(hosts))
        )

    def unsettled(self, store: Store) -> list[str]:
        """Return the step in progress, the lost writes, and the dead nodes that are still there."""
        if not self._is_healthy() or self._step:
            return [f"the voters do not return to their number after {self._step or 'a fault'}"]
        names = [name for name in self._acknowledged if name != "web"]
        reasons = [f"{name} was lost" for name in names if store.by_name("config", name) is None]
        return reasons + super().unsettled(store)

    def mend(self, host: SimulatedHost, store: Store) -> bool:
        """Remove dead nodes as an operator would, except for the managers that an elastic swarm
        removes by itself."""
        if self._step:
            return False
        host_node_ids = [known_host.node_id for known_host in self._world.hosts.values()]
        dead = [node for node in store.nodes() if node.id not in host_node_ids]
        dead = [node for node in dead if not (self._policy.is_elastic and node.should_be_manager)]
        for node in dead:
            demotion = node_update(node, desired_role=Role.WORKER)
            body = demotion if node.should_be_manager else RemoveNode(node.id, True)
            self._world.request(host, body, super()._on_answer)
        return bool(dead)


def until(condition: Callable[[], bool]) -> Steps:
    while not condition():
        yield


def is_ready(host: SimulatedHost) -> bool:
    """Return whether ``Cluster.form`` would have finished starting this replica, and entered the
    user's ``with`` block."""
    machine = host.machine
    if machine is None or machine.manager is None or lacks_leader(machine) or host.is_stray:
        return False
    own = machine.store.node(host.node_id)
    return own is not None and own.state is NodeState.READY and own.addr == host.addr


def _voter_ids(configuration: Configuration) -> list[str]:
    return [node_of_member(member).node_id for member in configuration.members if member.voter]


def _own_state(host: SimulatedHost) -> PeerState:
    assert host.identity is not None
    run = f"{host.name} {host.life}"
    return PeerState(run, host.addr, node_id=host.node_id, swarm_id=host.identity.swarm_id)


def _as_manager(host: SimulatedHost) -> Identity | None:
    """Return a replica's identity. Its certificate has the manager role, even outside the Raft
    group."""
    return host.identity and attrs.evolve(host.identity, role=Role.MANAGER)
