"""Lets the tasks of this host find each other by name, with these variables:

======================= ============================================================================
``PYSWARM_DNS``          ``address:port`` of a DNS server for this task alone, at the task's own
                         loopback address; at port 53 where the node may open it
``PYSWARM_HOSTS``        a file like ``/etc/hosts``, which follows every change
``PYSWARM_HOST_DB``      the address of the service ``db``, for each service with a virtual IP that
                         was there when the task was made; it stays as long as the service does
======================= ============================================================================

A task with mounts of its own finds both at ``/etc/resolv.conf`` and ``/etc/hosts``. The file is
written in place, so that tasks that have it mounted or open see the change.
"""

from __future__ import annotations

import os
import re
import shutil
import socket
import tempfile
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import attrs
import trio

if TYPE_CHECKING:
    from pyswarm.dataplane.dns import Forwarder, NameServer

from pyswarm.agent import TaskContext, parse_environment
from pyswarm.dataplane.host_ports import ADDRESS, DNS, HAS_LOOPBACK_NETWORK
from pyswarm.dataplane.port_discovery import follow_ports
from pyswarm.executors.directories import locked_directory
from pyswarm.executors.process.sandbox_plan import hosts_file
from pyswarm.model import PortConfig, Task
from pyswarm.network import Asker, Names, NetworksView, answer
from pyswarm.network.answers import TASKS
from pyswarm.network.loopback import loopback_of
from pyswarm.network.topology import Subject

HOSTS, HOST = "PYSWARM_HOSTS", "PYSWARM_HOST_"

DNS_PORT = 53

INSIDE = "127.0.0.11"  # the DNS server in a task's own network namespace, as with Docker
PAUSE_S = 0.1  # between two versions of the hosts files: a large update is many changes
LINES_MAX = 5000  # of one hosts file. The DNS server knows the rest.


@attrs.define(eq=False)
class _Given:
    """What one task was given."""

    task: TaskContext
    asker: Asker
    path: Path
    head: str
    forwarder: Forwarder | None
    text: str = ""
    env: dict[str, str] = attrs.field(factory=dict)
    tells_ports: bool = False
    serving: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    telling: trio.CancelScope = attrs.field(factory=trio.CancelScope)


class TaskNames:
    """Serves names to this host's tasks, as the module's docstring says. ``view`` is the node's
    view of its tasks' networks."""

    def __init__(self, view: NetworksView) -> None:
        self.names = Names(view)
        self._server: NameServer | None = None
        self._given: dict[str, _Given] = {}
        self._folder: tuple[Path, int] | None = None
        self._nursery: trio.Nursery | None = None
        self._changed = trio.Event()

    def update(self, touched: Iterable[Subject]) -> None:
        """Take in a change of the view at ``touched``."""
        self.names.update(touched)
        if self._server is not None:
            self._server.changed()
        self._changed.set()

    @property
    def server(self) -> NameServer:
        """The DNS server, for sockets at which tasks ask."""
        if self._server is None:
            from pyswarm.dataplane.dns import Forwarder, NameServer, ResolvFile  # when first used

            self._server = NameServer(self.names, Forwarder(ResolvFile().read))
        return self._server

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Serve tasks as long as the block lasts."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            nursery.start_soon(self._follow)
            try:
                yield
            finally:
                self._nursery = None
                nursery.cancel_scope.cancel()
                if self._folder is not None:
                    path, lock = self._folder
                    shutil.rmtree(path, ignore_errors=True)
                    os.close(lock)

    def on_host(self, task: TaskContext) -> Mapping[str, str]:
        """Return the variables for a task that shares this host's network, and serve it; none
        without a network, or without loopback addresses to stand for the network's."""
        address = self._address(task.task) if HAS_LOOPBACK_NETWORK else ""
        if self._nursery is None or not address:
            return {}
        if task.id not in self._given:
            given = self._make(task, Asker.of(task.task, on_loopback=True))
            given.tells_ports = True
            given.env[ADDRESS] = address
            if sockets := opened(address):
                host, port = sockets[0].getsockname()
                given.env[DNS] = f"{host}:{port}"
                self.serve(task.id, sockets)
        return self._told(task)

    def in_namespace(self, task: TaskContext, *, tells_ports: bool = False) -> Mapping[str, str]:
        """Return the variables for a task with a network namespace of its own. It is served at
        :data:`INSIDE`, as soon as :meth:`serve` has the sockets. With ``tells_ports``, its ports
        are reported to the swarm, and others reach it there."""
        if task.id not in self._given:
            given = self._make(task, Asker.of(task.task))
            given.tells_ports = tells_ports
            given.env |= {DNS: f"{INSIDE}:{DNS_PORT}", ADDRESS: "0.0.0.0"}
        return self._told(task)

    def serve(self, task_id: str, sockets: Sequence[socket.socket]) -> None:
        """Answer the task at these sockets, bound for UDP or listening for TCP, until it is
        removed. The server closes them."""
        given = self._given.get(task_id)
        if given is None or self._nursery is None:
            for sock in sockets:
                sock.close()
            return
        self._nursery.start_soon(self._serve, given, sockets)

    def begun(
        self, task_id: str, executor: object, tell: Callable[[tuple[PortConfig, ...]], None]
    ) -> None:
        """Report to the swarm at which ports the task listens, if others reach it there."""
        given = self._given.get(task_id)
        if given is not None and given.tells_ports and self._nursery is not None:
            shared = given.task.host_env if given.asker.on_loopback else {}
            env = {**given.task.env, **shared, **given.env}
            task = attrs.evolve(given.task, env=env)
            self._nursery.start_soon(self._tell, given, partial(follow_ports, executor, task, tell))

    def forget(self, task_id: str) -> None:
        """Stop serving a removed task."""
        given = self._given.pop(task_id, None)
        if given is not None:
            given.serving.cancel()
            given.telling.cancel()
            given.path.unlink(missing_ok=True)

    # -- internals

    def _told(self, task: TaskContext) -> Mapping[str, str]:
        """Return the variables, except those that the service sets itself."""
        own = parse_environment(task.container.env)
        return {name: one for name, one in self._given[task.id].env.items() if name not in own}

    def _address(self, task: Task) -> str:
        """Return the loopback address for the task's first address on a network; "" if it has
        none."""
        for one in task.networks:
            network = self.names.view.networks.get(one.network_id)
            for address in one.addresses if network is not None else ():
                assert network is not None
                if found := loopback_of(network.network, address.partition("/")[0]):
                    return found
        return ""

    def _make(self, task: TaskContext, asker: Asker) -> _Given:
        if self._folder is None:
            self._folder = locked_directory(Path(tempfile.gettempdir()))
        path = self._folder[0] / task.id
        given = _Given(task, asker, path, hosts_file(task), _forwarder(task))
        given.env |= {HOSTS: str(path), **self._hosts(asker)}
        self._write(given)
        self._given[task.id] = given
        return given

    def _hosts(self, asker: Asker) -> dict[str, str]:
        found = {}
        for name in self.names.all_of(asker.networks):
            holders = self.names.find(asker.networks, name)
            if any(one.has_virtual_ip for one in holders):
                said = answer(self.names, asker, name, "A")
                variable = HOST + re.sub(r"\W", "_", name, flags=re.ASCII).upper()
                if said is not None and said.records:
                    found[variable] = said.records[0].value
        return found

    async def _tell(self, given: _Given, follow: Callable[[], Awaitable[None]]) -> None:
        with given.telling:
            await follow()

    async def _serve(self, given: _Given, sockets: Sequence[socket.socket]) -> None:
        with given.serving:
            await self.server.serve(given.asker, sockets, given.forwarder)

    async def _follow(self) -> None:
        """Write hosts files anew when names have changed."""
        while True:
            await self._changed.wait()
            self._changed = trio.Event()
            for given in self._given.values():
                self._write(given)
            await trio.sleep(PAUSE_S)

    def _write(self, given: _Given) -> None:
        text = given.head + "".join(self._lines(given.asker))
        if text == given.text:
            return
        given.text = text
        data = text.encode()
        with suppress(OSError):  # a full disk: the DNS server answers all the same
            fd = os.open(given.path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o644)
            try:
                os.fchmod(fd, 0o644)  # tasks may be of other users
                os.pwrite(fd, data, 0)
                os.ftruncate(fd, len(data))
            finally:
                os.close(fd)

    def _lines(self, asker: Asker) -> Iterator[str]:
        left = LINES_MAX
        for name in self.names.all_of(asker.networks):
            is_service = any(one.is_service for one in self.names.find(asker.networks, name))
            for one in (name, f"{TASKS}{name}") if is_service else (name,):
                found = answer(self.names, asker, one, "A")
                for record in found.records if found is not None else ():
                    left -= 1
                    if left < 0:
                        return
                    yield f"{record.value}\t{one}\n"


def opened(
    address: str,
    wanted: int = DNS_PORT,
    make: Callable[[int], socket.socket] = partial(socket.socket, socket.AF_INET),
) -> list[socket.socket]:
    """Open sockets for a DNS server at ``address``, UDP first, at the port ``wanted`` if possible;
    return none if the host does not have the address. ``make`` creates a socket of a given type."""
    for port in (wanted, *[0] * 8):
        made: list[socket.socket] = []
        try:
            for kind in (socket.SOCK_DGRAM, socket.SOCK_STREAM):
                made.append(make(kind))
                made[-1].bind((address, port))
                port = made[-1].getsockname()[1]
            made[-1].listen()
            return made
        except OSError:
            for sock in made:
                sock.close()
    return []


def _forwarder(task: TaskContext) -> Forwarder | None:
    """Return a forwarder for a service that sets its own DNS servers; ``None`` for any other."""
    from pyswarm.dataplane.dns import Forwarder, ResolvConf

    dns = task.container.dns
    if dns is None or not dns.nameservers:
        return None
    text = "\n".join([f"nameserver {one}" for one in dns.nameservers])
    conf = ResolvConf.parse(f"{text}\noptions {' '.join(dns.options)}")
    return Forwarder(lambda: conf)
