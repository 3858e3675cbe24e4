"""Finds the ports at which a task that shares its host's network listens: other tasks reach it
there by name.

A program opens its port some time after it has started, and nothing reports when. So the node polls
a new task at growing intervals, and after that polls all tasks together every few seconds.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import aclosing

import attrs
import trio

from pyswarm.agent import Executor, TaskContext
from pyswarm.agent.abilities import ListsProcesses
from pyswarm.dataplane.host_ports import ADDRESS, DNS, port_name
from pyswarm.errors import SwarmError
from pyswarm.ioutil.process_table import listening
from pyswarm.ioutil.socket_table import listeners
from pyswarm.model import PortConfig, PublishMode, Task
from pyswarm.model.session import WIDE
from pyswarm.model.states import Protocol

FIRST_S, LAST_S = 0.05, 5.0  # between two polls, at first and at last
EPHEMERAL = 32_768  # from here on, the kernel gives UDP ports to clients
EVERYWHERE = ("0.0.0.0", "::")
PROTOCOLS = (Protocol.TCP, Protocol.UDP)

Socket = tuple[Protocol, str, int]  # a listening socket, with its address and port

REFUSED = (b"permission denied", b"address already in use")
"""The system's messages for a port that a program may not use, as most programs print them."""

LINES = 20  # the last lines of a task's output, which are searched for them


async def port_failure(executor: Executor, task: Task) -> str:
    """Return why a failed program that shares its host's network could not use its port; "" if that
    was not the reason."""
    ports = task.endpoint.ports if task.endpoint is not None else ()
    closed = next(filter(None, map(_closed, ports)), "")
    if closed:
        async with aclosing(executor.logs(task.id, tail=LINES)) as lines:
            async for line in lines:
                if any(words in line.data.lower() for words in REFUSED):
                    return closed
    return ""


def _closed(port: PortConfig) -> str:
    """Return why no program can now listen at a port on all addresses of this host; "" if one
    can."""
    if port.publish_mode is not PublishMode.INGRESS or port.protocol is Protocol.SCTP:
        return ""
    kind = socket.SOCK_DGRAM if port.protocol is Protocol.UDP else socket.SOCK_STREAM
    with socket.socket(socket.AF_INET, kind) as probe:
        try:
            probe.bind(("", port.target_port))
        except PermissionError:
            why = f"only root may listen on port {port.target_port} of its host"
        except OSError:
            why = f"port {port.target_port} of its host is taken"
        else:
            return ""
    return f"{why}, {port_name(port)} has a free one"


@attrs.define(eq=False)
class _Watch:
    """One task whose ports are polled. ``pids`` is None for a task in the node's own process."""

    task: TaskContext
    executor: ListsProcesses | None
    report: Callable[[tuple[PortConfig, ...]], None]
    pids: Collection[int] | None = None
    sockets: Sequence[Socket] = ()
    ports: tuple[PortConfig, ...] = ()


class PortWatcher:
    """Polls the ports of a node's tasks. :meth:`run` must be running."""

    def __init__(self) -> None:
        self._settled: dict[_Watch, None] = {}
        self._has_settled = trio.Event()

    async def follow(
        self, executor: object, task: TaskContext, report: Callable[[tuple[PortConfig, ...]], None]
    ) -> None:
        """Call ``report`` whenever the task's ports change, until this call is cancelled."""
        watch = _Watch(task, executor if isinstance(executor, ListsProcesses) else None, report)
        pause = FIRST_S
        while pause < LAST_S:
            if not await _poll([watch]):
                return
            await trio.sleep(pause)
            pause *= 2
        self._settled[watch] = None
        self._has_settled.set()
        try:
            await trio.sleep_forever()
        finally:
            watch.report = lambda _: None  # a poll may be in progress
            del self._settled[watch]

    async def run(self) -> None:
        """Poll the tasks that are no longer new, until this call is cancelled."""
        while True:
            await self._has_settled.wait()
            await _poll(list(self._settled))
            if not self._settled:
                self._has_settled = trio.Event()
            await trio.sleep(LAST_S)


async def _poll(watches: Sequence[_Watch]) -> bool:
    """Report the ports that have changed. Return whether any of the tasks still exists."""
    live = []
    for watch in watches:
        try:
            if watch.executor is not None:
                watch.pids = await watch.executor.processes(watch.task.id)
        except SwarmError:
            continue
        live.append(watch)
    for watch, sockets in zip(live, await trio.to_thread.run_sync(_sockets, live), strict=True):
        if sockets != watch.sockets:
            watch.sockets = sockets
            ports = own_ports(sockets, watch.task)
            if ports != watch.ports:
                watch.ports = ports
                watch.report(ports)
    return bool(live)


def _sockets(watches: Sequence[_Watch]) -> list[Sequence[Socket]]:
    """Return each task's sockets. Tasks in the node's process are told apart by their addresses."""
    addresses = [one.task.env.get(ADDRESS, "") for one in watches if one.pids is None]
    at: dict[str, list[Socket]] = {}
    for protocol in PROTOCOLS if addresses else ():
        try:
            found = listeners(str(protocol), addresses[0] if len(addresses) == 1 else "")
        except OSError:
            found = listening((os.getpid(),), str(protocol))
        for host, port in found:
            at.setdefault(host, []).append((protocol, host, port))
    return [
        at.get(one.task.env.get(ADDRESS, ""), ())
        if one.pids is None
        else [(kind, *end) for kind in PROTOCOLS for end in listening(one.pids, str(kind))]
        for one in watches
    ]


def own_ports(sockets: Iterable[Socket], task: TaskContext) -> tuple[PortConfig, ...]:
    """Return the ports at which other tasks can reach these sockets of a task. A port has the name
    :data:`WIDE` if it listens at all addresses, and the mode ``ingress`` if it stands for a free
    port that the task was given."""
    found = {}
    given = _given(task)
    for protocol, host, port in sockets:
        is_wide = host in EVERYWHERE
        is_own = is_wide or host == task.env.get(ADDRESS)
        if not is_own or f"{host}:{port}" == task.env.get(DNS):
            continue  # the DNS server is the node's
        if (meant := given.get((protocol, port))) is not None:
            found[protocol, meant] = PortConfig(meant, 0, protocol, PublishMode.INGRESS)
        elif protocol is Protocol.TCP or port < EPHEMERAL:
            own = PortConfig(port, 0, protocol, PublishMode.HOST, name=WIDE if is_wide else "")
            found.setdefault((protocol, port), own)
    return tuple(sorted(found.values(), key=lambda one: (one.target_port, str(one.protocol))))


def _given(task: TaskContext) -> Mapping[tuple[Protocol, int], int]:
    """Return the free ports that the task was given, and the target ports that they stand for."""
    ports = task.task.endpoint.ports if task.task.endpoint is not None else ()
    said = {(one.protocol, task.env.get(port_name(one), "")): one.target_port for one in ports}
    numbers = [(protocol, text, port) for (protocol, text), port in said.items()]
    return {(protocol, int(text)): port for protocol, text, port in numbers if text.isdecimal()}
