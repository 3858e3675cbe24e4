"""The replicas of ``Cluster.form`` behind one DNS name, on a platform that keeps them running.

Each replica is a :class:`~pyswarm._core.sim.replica_process.ReplicaProcess`. The name's answers may
be out of date. The platform starts a process again whenever it exits, unless it was asked to stop.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

import attrs

from pyswarm._base.env import Rng
from pyswarm._core.backups.founding import Restored
from pyswarm._core.node import Halted, NodeMachine
from pyswarm._core.replicas.startup import Arguments
from pyswarm._core.sim.replica_backup import ReplicaBackup
from pyswarm._core.sim.replica_process import ReplicaProcess, has_session
from pyswarm._core.sim.steps import Steps, run_steps
from pyswarm._core.sim.world import SimulatedHost, World
from pyswarm.errors import ForeignPeer, SwarmError
from pyswarm.model import Identity, Role, RootCAState, Swarm
from pyswarm.model.replicas import ReplicaPolicy

POLL_S = 0.5
RESTART_S = 0.2  # how long the platform takes to start a process that has exited


class ReplicaSet:
    """All hosts of a world, as replicas. DNS answers are up to ``dns_lag_s`` seconds old."""

    def __init__(self, world: World, rng: Rng, policy: ReplicaPolicy, dns_lag_s: float) -> None:
        self.world = world
        self.policy = policy
        """The arguments of ``Cluster.form``, where ``bootstrap_expect`` may be 0. A change applies
        to each replica's next start."""
        self.root: RootCAState | None = None
        """The root certificate with which the swarm is founded."""
        self.backup: ReplicaBackup | None = None
        """The backup location of all replicas."""
        self.halted: Callable[[SimulatedHost, NodeMachine, Halted], None] = lambda *_: None
        """Called when a node has halted, before its process or the platform acts."""
        self.founding: Callable[[SimulatedHost, Swarm | Restored], None] = lambda *_: None
        """Called before a replica founds or restores a swarm, unless DNS has misled it."""
        self.on_refusal: Callable[[SimulatedHost], None] = lambda host: None
        """Called when a replica's start-up has refused its disk, which is not yet set aside."""
        self._rng, self._dns_lag_s = rng, dns_lag_s
        self._dns: list[tuple[float, list[str]]] = [(0.0, [])]
        self._misled_until: dict[str, float] = {}  # by host name
        self._processes: dict[str, ReplicaProcess] = {}  # by host name
        self._refused_in: dict[str, int] = {}  # the ``incarnation`` that was refused, by host name
        self._hosts_added = self._addresses = 0
        world.checks_node_ids = True
        world.identified = _as_manager
        world.halted = self._on_halt

    # -- what a platform can do

    def add(self, also_listed: Sequence[str] = ()) -> SimulatedHost:
        """Start a replica with an empty disk."""
        self._hosts_added += 1
        host = self.world.add_host(f"replica-{self._hosts_added}")
        self.world.move(host, self.new_address())
        self.update_dns(also_listed)
        self.world.at(0.0, partial(run_steps, self.world, self._run(host), POLL_S))
        return host

    def delete(self, host: SimulatedHost) -> None:
        """Kill a replica, and delete its disk."""
        self.world.remove_host(host)
        self.update_dns()

    def kill(self, host: SimulatedHost) -> None:
        """Kill the process of a replica, which the platform then starts again."""
        self.world.crash(host)
        self.on_exit(host, "killed")

    def move(self, hosts: Sequence[SimulatedHost], addrs: Sequence[str]) -> None:
        """Kill the replicas that still run, and start all of them at these addresses."""
        for host, addr in zip(hosts, addrs, strict=True):
            self.world.crash(host)
            self.world.move(host, addr)
        self.update_dns()
        for host in hosts:
            self.restart(host)

    def new_address(self) -> str:
        """Return an address that was never used."""
        self._addresses += 1
        return f"10.0.{self._addresses // 256}.{self._addresses % 256}:2377"

    def update_dns(self, also_listed: Sequence[str] = ()) -> None:
        """List the current addresses of all replicas."""
        listed = [host.addr for host in self.world.hosts.values()]
        self._dns.append((self.world.now, [*listed, *also_listed]))

    def mislead(self, host: SimulatedHost, seconds: float) -> None:
        """For ``seconds``, answer a replica's DNS queries with only its own address."""
        self._misled_until[host.name] = self.world.now + seconds

    def problem(self, host: SimulatedHost) -> str:
        """Return what the health check of a running replica says about a second swarm, or ""."""
        process = self.process_of(host)
        return process.problem if process is not None else ""

    def refuses_to_start(self, host: SimulatedHost) -> bool:
        """Return whether a replica keeps exiting with an error about a second swarm."""
        return not host.is_up and self._refused_in.get(host.name) == host.incarnation

    def restart(self, host: SimulatedHost) -> None:
        """Start the process of a replica, unless it runs."""
        if self._exists(host) and self.process_of(host) is None:
            expect = self.policy.bootstrap_expect
            arguments = Arguments(
                policy=attrs.evolve(self.policy, bootstrap_expect=max(expect, 1)),
                may_found=expect != 0,
                addr=host.addr,
                backup="" if self.backup is None else "simulated",
            )
            process = self._processes[host.name] = ReplicaProcess(self, host, arguments)
            process.start()

    # -- what a process needs

    def resolve(self, host: SimulatedHost) -> list[str]:
        """Return the addresses that the name has for this host."""
        if self._is_misled(host):
            return [host.addr]
        as_of = max(0.0, self.world.now - self._dns_lag_s * self._rng.random())
        return next(listed for since, listed in reversed(self._dns) if since <= as_of)

    def process_of(self, host: SimulatedHost) -> ReplicaProcess | None:
        """Return the process that runs on a host."""
        process = self._processes.get(host.name)
        return process if process is not None and process.is_running else None

    def on_founding(self, host: SimulatedHost, origin: Swarm | Restored) -> None:
        """Note that a replica is about to found or restore a swarm."""
        if self._is_misled(host):
            self.world.noted("stray swarms", host.name)
            host.is_stray = True
        else:
            self.founding(host, origin)

    def on_exit(self, host: SimulatedHost, error: SwarmError | str) -> None:
        """Start a process again that has failed."""
        if isinstance(error, ForeignPeer):
            self._refused_in[host.name] = host.incarnation
        self.world.noted("supervised restarts", f"{host.name}: {error}")
        self.world.at(RESTART_S, partial(self.restart, host))

    def _on_halt(self, host: SimulatedHost, machine: NodeMachine, halt: Halted) -> None:
        _save_commit_hint(host, machine)
        self.halted(host, machine, halt)
        if machine.disk_refusal and (process := self._processes.get(host.name)) is not None:
            process.replace_node(machine)
        if halt.reason != "stopped" and self.process_of(host) is None:
            self.on_exit(host, halt.error or halt.reason)
        if self.backup is not None:
            self.backup.flush(host, machine, halt)

    def _exists(self, host: SimulatedHost) -> bool:
        return self.world.hosts.get(host.name) is host

    def _is_misled(self, host: SimulatedHost) -> bool:
        return self.world.now < self._misled_until.get(host.name, 0.0)

    def _run(self, host: SimulatedHost) -> Steps:
        """Start a process for an empty disk, and for a node that an operator has started."""
        while self._exists(host):
            if host.is_up or host.disk.record is None:
                self.restart(host)
            if host.machine is not None:
                _save_commit_hint(host, host.machine)
                if self.backup is not None:
                    self.backup.write(host)
            yield


def is_ready(host: SimulatedHost) -> bool:
    """Return whether a replica is a ready manager of the swarm, and not of a stray one."""
    return has_session(host) and not host.is_stray


def _save_commit_hint(host: SimulatedHost, machine: NodeMachine) -> None:
    if machine.manager is not None and not host.disk.is_full:
        host.disk.commit_hint = machine.manager.replica.committed_position


def _as_manager(host: SimulatedHost) -> Identity | None:
    """Return a replica's identity. Its certificate has the manager role, even outside the Raft
    group."""
    return host.identity and attrs.evolve(host.identity, role=Role.MANAGER)
