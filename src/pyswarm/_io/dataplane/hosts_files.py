"""Service discovery for the tasks of this host, through the variables that
``docs/reference/networks.md`` lists. Each task has a DNS server at its own loopback address, at
port 53 where the node may open it.

A task with a mount namespace also finds the DNS server and the hosts file in ``/etc/resolv.conf``
and ``/etc/hosts``. Tasks on the same networks share one hosts file, so the cost of a change does
not grow with their number. The file is written in place, so that tasks that have it mounted or open
see the change.

A task that survives its node (live restore) keeps its file and the address of its DNS server, and
the next node serves both again.
"""

from __future__ import annotations

import os
import re
import socket
from collections.abc import AsyncIterator, Callable, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import lru_cache, partial
from itertools import islice
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import trio

from pyswarm._io.ioutil.waiter import RepeatingEvent

if TYPE_CHECKING:
    from pyswarm._io.dataplane.dns import Forwarder, NameServer
    from pyswarm._io.dataplane.dns.forwarder import OpenSocket

from pyswarm._core.agent import TaskContext, TaskRejected, parse_environment
from pyswarm._core.agent.context import own_addresses
from pyswarm._core.network import DnsClient, Names, NetworksView
from pyswarm._core.network.hosts import HostsTable
from pyswarm._core.network.loopback import loopback_of
from pyswarm._core.network.topology import ChangeKey
from pyswarm._io.dataplane.host_ports import ADDRESS, DNS, HAS_LOOPBACK_NETWORK
from pyswarm._io.dataplane.port_discovery import PortWatcher
from pyswarm._io.ioutil.clock import virtual_clock
from pyswarm._io.ioutil.host.host_report import HostReport
from pyswarm._io.ioutil.host.temporary import PREFIX, TemporaryDirectory, temporary_place
from pyswarm.model import PortConfig, Task

HOSTS, HOST = "PYSWARM_HOSTS", "PYSWARM_HOST_"

DNS_PORT = 53

# The DNS server in a task's own network namespace, as with Docker.
NAMESPACE_DNS_ADDRESS = "127.0.0.11"
# the minimum interval between two writes of the hosts files, which batches many changes
WRITE_INTERVAL_S = 0.1

OWN_FILES_MAX = 16
"""A task with a host name needs a line that no other task has, and so a file of its own. Beyond
this many, such tasks get the shared file, and their ``/etc/hosts`` leaves other names to DNS."""

HOST_FILE = Path("/etc/hosts")
HOST_LINES_MAX = 2000  # a longer file is a block list, which would slow down every update

LOOPBACK_HOSTS = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n"

_HOST_GATEWAY = re.compile(r"^\s*host-gateway(?=\s)")


def uses_host_gateway(task: TaskContext) -> bool:
    """Return whether one of the task's hosts entries asks for the address of its host."""
    return any(_HOST_GATEWAY.match(entry) for entry in task.container.hosts)


def with_host_gateway(task: TaskContext, address: str = "127.0.0.1") -> TaskContext:
    """Return the task with ``address`` in place of ``host-gateway`` in its hosts entries. The
    default is for a task on the host's network."""
    if not uses_host_gateway(task):
        return task
    hosts = tuple(_HOST_GATEWAY.sub(address, entry) for entry in task.container.hosts)
    return attrs.evolve(task, container=attrs.evolve(task.container, hosts=hosts))


def hosts_file(task: TaskContext, *, with_hostname: bool = True) -> str:
    """Return an ``/etc/hosts`` with localhost, the service's entries and the task's host name."""
    lines = [LOOPBACK_HOSTS.rstrip("\n")]
    for entry in with_host_gateway(task).container.hosts:
        words = entry.split()
        if len(words) < 2 or "\n" in entry:
            raise TaskRejected(f"invalid hosts entry: {entry!r} is not: IP NAME …")
        lines.append(f"{words[0]}\t{' '.join(words[1:])}")
    if with_hostname and task.container.hostname:
        addresses = own_addresses(task.task) or ["127.0.1.1"]
        lines += [f"{address}\t{task.container.hostname}" for address in addresses]
    return "\n".join(lines) + "\n"


def read_host_entries() -> str:
    """Return the host's own hosts file, or "" if it has none."""
    with suppress(OSError), HOST_FILE.open(encoding="utf-8-sig", errors="replace") as file:
        return "".join(islice(file, HOST_LINES_MAX))
    return ""


def with_host_entries(text: str, entries: str) -> str:
    """Append the host's ``entries`` to a task's hosts file, except for names that the file has."""
    taken = set(text.lower().split())
    for line in entries.splitlines():
        words = line.partition("#")[0].split()
        if names := [name for name in words[1:] if name.lower() not in taken]:
            text += f"{words[0]}\t{' '.join(names)}\n"
    return text


@attrs.define(eq=False)
class _HostsFile:
    """One hosts file: the fixed lines ``head``, followed by those of ``table`` and the host."""

    name: str
    head: str
    table: HostsTable
    host_entries: str
    users: int = 0
    written: str | None = None
    descriptors: list[int] = attrs.field(factory=list)
    """Open descriptors of the file. There are several if tasks still use a file that a cleaner has
    deleted, or that an earlier node created."""

    def create(self, directory: Path) -> Path:
        """Create the file if it is missing, bring it up to date, and return its path."""
        path = directory / self.name
        with suppress(FileExistsError):
            self.descriptors.append(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644))
            os.fchmod(self.descriptors[-1], 0o644)  # tasks may run as other users
            self.written = None
        self.write()
        return path

    def adopt(self, path: Path) -> None:
        """Keep an earlier node's file up to date too, if it still exists."""
        with suppress(OSError):
            if path.parent.lstat().st_uid != os.geteuid():
                return  # a cleaner removed the directory, and another user has taken its name
            if not any(os.path.samestat(os.fstat(fd), path.lstat()) for fd in self.descriptors):
                self.descriptors.append(os.open(path, os.O_WRONLY | os.O_NOFOLLOW))
                self.written = None

    def write(self) -> None:
        """Write the file if its names have changed."""
        text = self.table.text()
        if text == self.written:
            return
        data = with_host_entries(self.head + text, self.host_entries).encode()
        with suppress(OSError):  # on a full disk, the DNS server still answers
            for fd in self.descriptors:
                os.pwrite(fd, data, 0)
                os.ftruncate(fd, len(data))
            self.written = text

    def close(self) -> None:
        while self.descriptors:
            os.close(self.descriptors.pop())


class HostsFiles:
    """The hosts files of one node's tasks. Tasks with equal contents share a file."""

    def __init__(self, names: Names, state_dir: Path | None = None) -> None:
        self._names = names
        self._directory = TemporaryDirectory(temporary_place(state_dir), is_shared=True)
        self._tables: dict[DnsClient, HostsTable] = {}
        self._clients: dict[str, set[DnsClient]] = {}  # by the id of each of their networks
        self._files: dict[DnsClient, dict[str, _HostsFile]] = {}  # by client, then by `head`
        self._by_task: dict[str, tuple[DnsClient, _HostsFile]] = {}
        self._own: set[str] = set()  # the tasks that have a file to themselves
        self._stale: set[DnsClient] = set()

    def add(self, task: TaskContext, client: DnsClient, former: str = "") -> dict[str, str]:
        """Give a task a current hosts file, and return its environment variables. ``former`` is the
        file that an earlier node gave it."""
        is_own = bool(task.container.hostname) and len(self._own) < OWN_FILES_MAX
        if is_resumed := Path(former).parent.name.startswith(PREFIX):
            is_own = Path(former).name == task.id
        head = hosts_file(task, with_hostname=is_own)
        if client not in self._tables:
            self._tables[client], self._files[client] = HostsTable(self._names, client), {}
            for id in client.networks:
                self._clients.setdefault(id, set()).add(client)
        table = self._tables[client]
        name = task.id if is_own else f"{task.id}.shared"
        if head not in self._files[client]:
            self._files[client][head] = _HostsFile(name, head, table, read_host_entries())
        file = self._files[client][head]
        file.users += 1
        self._by_task[task.id] = client, file
        if is_own:
            self._own.add(task.id)
        try:
            if is_resumed:
                file.adopt(Path(former))
            path = file.create(self._directory.ensure())
        except BaseException:
            self.remove(task.id)
            raise
        env = {_variable(name): address for name, address in table.virtual_ips().items()}
        return {HOSTS: str(path), **env}

    def remove(self, task_id: str) -> None:
        """Forget a task, and delete its file unless another task uses it."""
        client, file = self._by_task.pop(task_id)
        self._own.discard(task_id)
        file.users -= 1
        if file.users:
            return
        file.close()
        if self._directory.path is not None:
            (self._directory.path / file.name).unlink(missing_ok=True)
        del self._files[client][file.head]
        if not self._files[client]:
            del self._files[client], self._tables[client]
            for id in set(client.networks):
                self._clients[id].remove(client)
                if not self._clients[id]:
                    del self._clients[id]

    def invalidate(self, keys: Iterable[ChangeKey]) -> None:
        """Mark the current names of these objects as changed in the hosts tables."""
        for key in keys:
            for client in self._clients.get(key[0], ()):
                self._tables[client].invalidate(key, self._names.of(key))
                self._stale.add(client)

    def follow_host(self) -> None:
        """Mark the files as stale that have an earlier version of the host's entries, or that a
        cleaner has deleted."""
        entries = read_host_entries() if self._files else ""
        for client, files in self._files.items():
            for file in files.values():
                exists = any(os.fstat(fd).st_nlink for fd in file.descriptors)
                if file.host_entries != entries or not exists:
                    file.host_entries, file.written = entries, None
                    self._stale.add(client)

    async def write(self) -> None:
        """Write the files whose names have changed, one in each step of the event loop."""
        stale, self._stale = self._stale, set()
        files = [file for client in stale for file in self._files.get(client, {}).values()]
        for file in files:
            if file.users:
                with suppress(OSError):
                    file.create(self._directory.ensure())
                file.write()
            await trio.lowlevel.checkpoint()

    def close(self) -> None:
        """Delete all files, unless surviving tasks need them."""
        while self._by_task:
            self._by_task.popitem()[1][1].close()
        self._directory.close()


@lru_cache(maxsize=4096)
def _variable(name: str) -> str:
    return HOST + re.sub(r"\W", "_", name, flags=re.ASCII).upper()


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

    def __init__(self, view: NetworksView, state_dir: Path | None = None) -> None:
        self.names: Names = Names(view)
        self._server: NameServer | None = None
        self._entries: dict[str, _TaskEntry] = {}
        self._former: dict[str, Mapping[str, str]] = {}  # the environments of adopted tasks
        self._hosts = HostsFiles(self.names, state_dir)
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

            self._server = NameServer(self.names, Forwarder(ResolvFile().read))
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
                self._hosts.close()

    def resume(self, task_id: str, env: Mapping[str, str]) -> None:
        """Record the environment that an earlier node gave a task, so that the task keeps its DNS
        address and hosts file."""
        self._former[task_id] = env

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
            entry.env[ADDRESS] = address
            former = self._former.get(task.id, {}).get(DNS, "").removeprefix(f"{address}:")
            if virtual_clock() is not None:  # nothing can send a query in virtual time
                entry.env[DNS] = f"{address}:{DNS_PORT}"
            elif sockets := open_dns_sockets(
                address, int(former) if former.isdecimal() else DNS_PORT
            ):
                host, port = sockets[0].getsockname()
                entry.env[DNS] = f"{host}:{port}"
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
        entry = self._entries.pop(task_id, None)
        if entry is not None:
            entry.serving.cancel()
            self._ports.remove(task_id)
            self._hosts.remove(task_id)

    # -- internals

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
