"""Service discovery for the tasks of this host, through the variables that
``docs/reference/dns.md`` lists. Each task has a hosts file (:mod:`.hosts_files`), and a DNS
server at its own loopback address, at port 53 where the node may open it. A task with a mount
namespace also finds them in ``/etc/hosts`` and ``/etc/resolv.conf``.

A task that survives its node (live restore) keeps its file and the address of its DNS server, and
the next node serves both again.
"""

from __future__ import annotations

import socket
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import trio

from pyswarm._core.agent import TaskContext, parse_environment
from pyswarm._core.network import DnsClient, Names, NetworksView
from pyswarm._core.network.topology import ChangeKey
from pyswarm._io.clock import virtual_clock
from pyswarm._io.dataplane.host_ports import ADDRESS, DNS, HAS_LOOPBACK_NETWORK
from pyswarm._io.dataplane.hosts_files import HOSTS, HostsFiles
from pyswarm._io.dataplane.port_discovery import PortWatcher
from pyswarm._io.host.host_report import HostReport
from pyswarm._io.loops.waiter import RepeatingEvent
from pyswarm.model import PortConfig, Task
from pyswarm.model.rules.limits import Observe
from pyswarm.model.settings.loopback import loopback_of

if TYPE_CHECKING:
    from pyswarm._io.dataplane.dns import Forwarder, NameServer
    from pyswarm._io.dataplane.dns.forwarder import OpenSocket

DNS_PORT = 53

# The DNS server in a task's own network namespace, as with Docker.
NAMESPACE_DNS_ADDRESS = "127.0.0.11"
# the minimum interval between two writes of the hosts files, which batches many changes
WRITE_INTERVAL_S = 0.1


@attrs.define(eq=False)
class _TaskEntry:
    """The name services of one task."""

    task: TaskContext
    client: DnsClient
    env: dict[str, str]
    reports_ports: bool
    serving: trio.CancelScope = attrs.field(factory=trio.CancelScope)


class TaskNames:
    """Provides DNS, hosts files and service variables to this host's tasks. ``view`` is the node's
    view of its tasks' networks."""

    def __init__(self, view: NetworksView, state_dir: Path | None, observe: Observe) -> None:
        self._observe = observe
        self.names: Names = Names(view)
        self._server: NameServer | None = None
        self._on_host: dict[str, tuple[_TaskEntry, list[socket.socket]]] = {}  # by address
        self._entries: dict[str, _TaskEntry] = {}
        self._former: dict[str, Mapping[str, str]] = {}  # the environments of adopted tasks
        self._hosts = HostsFiles(self.names, state_dir, observe)
        self._ports = PortWatcher()
        self._nursery: trio.Nursery | None = None
        self._changed = RepeatingEvent()

    def update(self, touched: Iterable[ChangeKey]) -> None:
        """Update the names after the objects in ``touched`` have changed in the view."""
        touched = tuple(touched)
        self._hosts.invalidate(touched)  # the names that go away
        self.names.update(touched)
        self._hosts.invalidate(touched)
        if self._server is not None:
            self._server.changed()
        self._changed.set()

    async def repair_host(self, report: HostReport) -> None:
        """Bring the tasks' hosts files up to date with the host."""
        self._hosts.follow_host()
        await self._hosts.write()

    @property
    def server(self) -> NameServer:
        """The DNS server, which is created on first use."""
        if self._server is None:
            from pyswarm._io.dataplane.dns import (  # when first used
                Forwarder,
                NameServer,
                ResolvFile,
            )

            self._server = NameServer(self.names, Forwarder(ResolvFile().read), self._observe)
        return self._server

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Serve tasks as long as the block lasts."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._follow)
            nursery.start_soon(self._ports.run)
            try:
                yield
            finally:
                self._nursery = None
                nursery.cancel_scope.cancel()
                self._entries.clear()
                self._on_host.clear()
                self._hosts.close()

    def resume(self, task_id: str, env: Mapping[str, str]) -> None:
        """Record the environment that an earlier node gave a task, so that the task keeps its DNS
        address and hosts file."""
        self._former[task_id] = env
        if DNS in env:
            self._hosts.without_dns.add(task_id)

    def on_host(self, task: TaskContext) -> Mapping[str, str]:
        """Start serving a task that shares this host's network, and return its variables. There are
        no variables if the task has no network, or if the host has no loopback addresses to stand
        for overlay addresses."""
        address = self._address(task.task) if HAS_LOOPBACK_NETWORK else ""
        if self._nursery is None or not address:
            return {}
        if task.id not in self._entries:
            entry = self._add_entry(
                task, DnsClient.of(task.task, on_loopback=True), reports_ports=True
            )
            self._free_dns_port(address)
            entry.env[ADDRESS] = address
            former = self._former.get(task.id, {}).get(DNS, "").removeprefix(f"{address}:")
            if virtual_clock() is not None:  # nothing can send a query in virtual time
                entry.env[DNS] = f"{address}:{DNS_PORT}"
            elif sockets := open_dns_sockets(
                address, int(former) if former.isdecimal() else DNS_PORT
            ):
                host, port = sockets[0].getsockname()
                entry.env[DNS] = f"{host}:{port}"
                self._on_host[address] = entry, sockets
                self.serve(task.id, sockets)
        return self._variables(task)

    def in_namespace(self, task: TaskContext, *, reports_ports: bool = False) -> Mapping[str, str]:
        """Return the variables for a task with a network namespace of its own. It is served at
        :data:`NAMESPACE_DNS_ADDRESS`, as soon as :meth:`serve` has the sockets. With
        ``reports_ports``, its ports are reported to the swarm, so that other tasks can reach it at
        those ports."""
        if task.id not in self._entries:
            entry = self._add_entry(task, DnsClient.of(task.task), reports_ports=reports_ports)
            entry.env |= {DNS: f"{NAMESPACE_DNS_ADDRESS}:{DNS_PORT}", ADDRESS: "0.0.0.0"}
        return self._variables(task)

    def serve(
        self,
        task_id: str,
        sockets: Sequence[socket.socket],
        forwarder: Forwarder | None = None,
        *,
        open_inside: OpenSocket | None = None,
    ) -> None:
        """Answer the task at these sockets, bound for UDP or listening for TCP, until it is
        removed. The server closes them. ``forwarder`` overrides the task's default forwarder, which
        reaches DNS servers on the task's networks through ``open_inside``."""
        entry = self._entries.get(task_id)
        if entry is None or self._nursery is None:
            for sock in sockets:
                sock.close()
            return
        forwarder = forwarder or _forwarder(entry.task, open_inside)
        self._nursery.start_soon(self._serve, entry.serving, entry.client, sockets, forwarder)
        if sockets:
            self._stop_awaiting_dns(task_id)

    def serve_client(
        self, client: DnsClient, sockets: Sequence[socket.socket], forwarder: Forwarder
    ) -> trio.CancelScope:
        """Answer a client that is not a task, until the returned scope is cancelled."""
        scope = trio.CancelScope()
        if self._nursery is not None:
            self._nursery.start_soon(self._serve, scope, client, sockets, forwarder)
        else:
            for sock in sockets:
                sock.close()
        return scope

    def watch_ports(
        self, task_id: str, executor: object, report: Callable[[tuple[PortConfig, ...]], None]
    ) -> None:
        """Report to the swarm at which ports the task listens, if other tasks need them to reach
        it."""
        entry = self._entries.get(task_id)
        if entry is not None and entry.reports_ports and self._nursery is not None:
            shared = entry.task.host_env if entry.client.on_loopback else {}
            env = {**entry.task.env, **shared, **entry.env}
            task = attrs.evolve(entry.task, env=env)
            self._ports.add(executor, task, report)

    def forget(self, task_id: str) -> None:
        """Stop serving a removed task."""
        self._former.pop(task_id, None)
        self._stop_awaiting_dns(task_id)
        entry = self._entries.pop(task_id, None)
        if entry is not None:
            entry.serving.cancel()
            if self._on_host.get(address := entry.env.get(ADDRESS, ""), (None,))[0] is entry:
                self._free_dns_port(address)
            self._ports.remove(task_id)
            self._hosts.remove(task_id)

    # -- internals

    def _free_dns_port(self, address: str) -> None:
        """Close the DNS sockets at an address at once. The swarm can give the address of an ended
        task to another before this node has removed the first."""
        if (served := self._on_host.pop(address, None)) is not None:
            entry, sockets = served
            entry.serving.cancel()
            for sock in sockets:
                sock.close()

    def _stop_awaiting_dns(self, task_id: str) -> None:
        if task_id in self._hosts.without_dns:
            self._hosts.without_dns.remove(task_id)
            self._hosts.invalidate_all()
            self._changed.set()

    def _variables(self, task: TaskContext) -> Mapping[str, str]:
        """Return the variables, except those that the service sets itself."""
        service_env = parse_environment(task.container.env)
        return {
            name: value
            for name, value in self._entries[task.id].env.items()
            if name not in service_env
        }

    def _address(self, task: Task) -> str:
        """Return the loopback address for the task's first address on a network; "" if it has
        none."""
        for attachment in task.networks:
            network = self.names.view.networks.get(attachment.network_id)
            for address in attachment.addresses if network is not None else ():
                assert network is not None
                if loopback := loopback_of(network.network, address.partition("/")[0]):
                    return loopback
        return ""

    def _add_entry(
        self, task: TaskContext, client: DnsClient, *, reports_ports: bool
    ) -> _TaskEntry:
        # If the service sets the variable, it names the user's file, which must not be overwritten.
        is_set = HOSTS in parse_environment(task.container.env)
        former = "" if is_set else self._former.get(task.id, {}).get(HOSTS, "")
        entry = _TaskEntry(task, client, self._hosts.add(task, client, former), reports_ports)
        self._entries[task.id] = entry
        return entry

    async def _serve(
        self,
        scope: trio.CancelScope,
        client: DnsClient,
        sockets: Sequence[socket.socket],
        forwarder: Forwarder | None,
    ) -> None:
        if scope.cancel_called:
            for sock in sockets:
                sock.close()
            return
        with scope:
            await self.server.serve(client, sockets, forwarder)

    @trio.lowlevel.enable_ki_protection
    async def _follow(self) -> None:
        """Rewrite the hosts files when names have changed."""
        while True:
            await self._changed.wait()
            await self._hosts.write()
            await trio.sleep(WRITE_INTERVAL_S)


def open_dns_sockets(
    address: str,
    wanted: int = DNS_PORT,
    make: Callable[[int], socket.socket] = partial(socket.socket, socket.AF_INET),
) -> list[socket.socket]:
    """Open sockets for a DNS server at ``address``, UDP first, at the port ``wanted`` if possible;
    return none if the host does not have the address. ``make`` creates a socket of a given type."""
    for port in (wanted, *[0] * 8):
        sockets: list[socket.socket] = []
        try:
            for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
                sockets.append(make(kind))
                if kind == socket.SOCK_STREAM:  # an earlier node's connections may linger
                    sockets[-1].setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
                sockets[-1].bind((address, port))
                port = sockets[-1].getsockname()[1]
            sockets[-1].listen()
            return sockets
        except OSError:
            for sock in sockets:
                sock.close()
    return []


def _forwarder(task: TaskContext, open_inside: OpenSocket | None) -> Forwarder | None:
    """Return a forwarder for a service that sets its own DNS servers; ``None`` for any other
    service."""
    from pyswarm._io.dataplane.dns import Forwarder, ResolvConf

    dns = task.container.dns
    if dns is None or not dns.nameservers:
        return None
    text = "\n".join([f"nameserver {nameserver}" for nameserver in dns.nameservers])
    conf = ResolvConf.parse(f"{text}\noptions {' '.join(dns.options)}")
    return Forwarder(lambda: conf, open_inside=open_inside)
