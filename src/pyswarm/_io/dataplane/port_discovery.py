"""Finds the ports at which a task that shares its host's network listens, so that other tasks can
reach it there by name.

A program opens its port some time after it has started, and nothing reports when. So the node polls
each task at growing intervals. Polls fall on multiples of their interval, so that many tasks share
one query of the kernel.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from math import inf

import attrs
import trio

from pyswarm._core.agent import Executor, TaskContext
from pyswarm._core.agent.abilities import ListsProcesses
from pyswarm._io.clock import virtual_clock
from pyswarm._io.dataplane.host_ports import ADDRESS, DNS, port_name
from pyswarm._io.host.process_table import listening
from pyswarm._io.host.socket_table import listeners
from pyswarm._io.loops.thread import in_thread
from pyswarm.errors import SwarmError
from pyswarm.model import PortConfig, PublishMode, Task
from pyswarm.model.session import WILDCARD
from pyswarm.model.states import Protocol

TICK_S = 0.05  # the interval between a task's first two polls
TICKS_MAX = 100  # the interval between two polls of a task that has run for a while
FILTERED_MAX = 8  # for more addresses, one query for all sockets is cheaper than one for each
EPHEMERAL = 32_768  # unpublished UDP sockets from this port on belong to clients
WILDCARD_ADDRESSES = ("0.0.0.0", "::")
PROTOCOLS = (Protocol.TCP, Protocol.UDP)

Socket = tuple[Protocol, str, int]  # a listening socket, with its address and port

REFUSED = (b"permission denied", b"address already in use")
"""The system's messages for a port that a program may not use, as most programs print them."""

LINES = 20  # how many of a task's last output lines are searched for these messages


async def port_failure(executor: Executor, task: Task) -> str:
    """Return why a failed program that shares its host's network could not use its port; "" if that
    was not the reason."""
    if virtual_clock() is not None:  # the host's ports must not affect a seeded history
        return ""
    ports = task.endpoint.ports if task.endpoint is not None else ()
    bind_error = next(filter(None, map(_bind_error, ports)), "")
    return bind_error if bind_error and await could_not_bind(executor, task.id) else ""


async def could_not_bind(executor: Executor, task_id: str) -> bool:
    """Return whether a task's last output says that it was refused a port."""
    async with aclosing(executor.logs(task_id, tail=LINES)) as lines:
        async for line in lines:
            if any(words in line.data.lower() for words in REFUSED):
                return True
    return False


def _bind_error(port: PortConfig) -> str:
    """Return why no program can now listen at a port on all addresses of this host; "" if one
    can."""
    if port.publish_mode is not PublishMode.INGRESS or port.protocol is Protocol.SCTP:
        return ""
    kind = socket.SOCK_DGRAM if port.protocol is Protocol.UDP else socket.SOCK_STREAM
    with socket.socket(socket.AF_INET, kind) as probe:
        try:
            probe.bind(("", port.target_port))
        except PermissionError:
            reason = f"only root may listen on port {port.target_port} of its host"
        except OSError:
            reason = f"port {port.target_port} is in use on its host"
        else:
            return ""
    return f"{reason}, {port_name(port)} has a free one"


@attrs.define(eq=False)
class _Watch:
    """One task whose ports are polled. ``pids`` is None for a task in the node's own process."""

    task: TaskContext
    executor: ListsProcesses | None
    report: Callable[[tuple[PortConfig, ...]], None]
    pids: Collection[int] | None = None
    ticks: int = 1
    sockets: Sequence[Socket] = ()
    ports: tuple[PortConfig, ...] = ()


class PortWatcher:
    """Polls the ports of a node's tasks. :meth:`run` must be running."""

    def __init__(self) -> None:
        self._watches: dict[str, _Watch] = {}
        self._due: dict[int, list[str]] = {}  # the ids of tasks, by the tick of their next poll
        self._added = trio.Event()

    def add(
        self, executor: object, task: TaskContext, report: Callable[[tuple[PortConfig, ...]], None]
    ) -> None:
        """Call ``report`` whenever the task's ports change. In virtual time a task cannot open
        ports, so it is not watched."""
        if task.id not in self._watches and virtual_clock() is None:
            lister = executor if isinstance(executor, ListsProcesses) else None
            self._watches[task.id] = _Watch(task, lister, report)
            self._due.setdefault(int(trio.current_time() / TICK_S) - 1, []).append(task.id)
            self._added.set()

    def remove(self, task_id: str) -> None:
        """Stop polling a task."""
        self._watches.pop(task_id, None)

    @trio.lowlevel.enable_ki_protection
    async def run(self) -> None:
        """Poll the tasks until this call is cancelled."""
        while True:
            with trio.move_on_at(min(self._due, default=inf) * TICK_S):
                await self._added.wait()
            self._added = trio.Event()
            now = round(trio.current_time() / TICK_S)
            ids = [id for tick in list(self._due) if tick <= now for id in self._due.pop(tick)]
            for watch in await self._poll(ids):
                tick = (now // watch.ticks + 1) * watch.ticks
                self._due.setdefault(tick, []).append(watch.task.id)
                watch.ticks = min(2 * watch.ticks, TICKS_MAX)
            await trio.sleep(TICK_S / 2)  # tasks that start meanwhile share the next poll

    async def _poll(self, ids: Iterable[str]) -> list[_Watch]:
        """Report the ports that have changed, and return the tasks that still exist."""
        live = []
        for watch in filter(None, map(self._watches.get, ids)):
            with suppress(SwarmError):
                if watch.executor is not None:
                    watch.pids = await watch.executor.processes(watch.task.id)
                live.append(watch)
        sockets_by_task = await in_thread(_sockets, live) if live else []
        for watch, sockets in zip(live, sockets_by_task, strict=True):
            if sockets != watch.sockets and watch.task.id in self._watches:
                watch.sockets = sockets
                ports = own_ports(sockets, watch.task)
                if ports != watch.ports:
                    watch.ports = ports
                    watch.report(ports)
        return live


def _sockets(watches: Sequence[_Watch]) -> list[Sequence[Socket]]:
    """Return each task's sockets. Tasks in the node's process are told apart by their addresses."""
    addresses = [watch.task.env.get(ADDRESS, "") for watch in watches if watch.pids is None]
    by_address: dict[str, list[Socket]] = {}
    for protocol in PROTOCOLS if addresses else ():
        try:
            wanted = addresses if len(addresses) <= FILTERED_MAX else [""]
            listening_sockets = [
                endpoint for address in wanted for endpoint in listeners(str(protocol), address)
            ]
        except OSError:
            listening_sockets = listening((os.getpid(),), str(protocol))
        for host, port in listening_sockets:
            by_address.setdefault(host, []).append((protocol, host, port))
    return [
        by_address.get(watch.task.env.get(ADDRESS, ""), ())
        if watch.pids is None
        else [
            (kind, *endpoint) for kind in PROTOCOLS for endpoint in listening(watch.pids, str(kind))
        ]
        for watch in watches
    ]


def own_ports(sockets: Iterable[Socket], task: TaskContext) -> tuple[PortConfig, ...]:
    """Return the ports at which other tasks can reach these sockets of a task. A port has the name
    :data:`WILDCARD` if it listens at all addresses, and the mode ``ingress`` if it stands for a
    free port that the task was given."""
    by_port = {}
    assigned = _assigned_ports(task)
    published = task.task.endpoint.ports if task.task.endpoint is not None else ()
    udp_targets = {one.target_port for one in published if one.protocol is Protocol.UDP}
    for protocol, host, port in sockets:
        is_wildcard = host in WILDCARD_ADDRESSES
        is_own = is_wildcard or host == task.env.get(ADDRESS)
        if not is_own or f"{host}:{port}" == task.env.get(DNS):
            continue  # the DNS server is the node's
        if (target_port := assigned.get((protocol, port))) is not None:
            by_port[protocol, target_port] = PortConfig(
                target_port, 0, protocol, PublishMode.INGRESS
            )
        elif protocol is Protocol.TCP or port < EPHEMERAL or port in udp_targets:
            port_config = PortConfig(
                port, 0, protocol, PublishMode.HOST, name=WILDCARD if is_wildcard else ""
            )
            by_port.setdefault((protocol, port), port_config)
    return tuple(sorted(by_port.values(), key=lambda port: (port.target_port, str(port.protocol))))


def _assigned_ports(task: TaskContext) -> Mapping[tuple[Protocol, int], int]:
    """Return the free ports that the task was given, and the target ports that they stand for."""
    ports = task.task.endpoint.ports if task.task.endpoint is not None else ()
    targets = {
        (port.protocol, task.env.get(port_name(port), "")): port.target_port for port in ports
    }
    return {
        (protocol, int(text)): target_port
        for (protocol, text), target_port in targets.items()
        if text.isdecimal()
    }
