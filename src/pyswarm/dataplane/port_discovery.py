"""Finds the ports at which a task that shares its host's network listens: other tasks reach it
there by name.

A program opens its port some time after it has started, and nothing reports when. So the node polls
for it, less often as time goes by.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import aclosing

import trio

from pyswarm.agent import Executor, TaskContext
from pyswarm.agent.abilities import ListsProcesses
from pyswarm.dataplane.host_ports import ADDRESS, DNS, port_name
from pyswarm.errors import SwarmError
from pyswarm.ioutil.process_table import listening
from pyswarm.model import PortConfig, PublishMode, Task
from pyswarm.model.session import WIDE
from pyswarm.model.states import Protocol

FIRST_S, LAST_S = 0.05, 5.0  # between two polls, at first and at last
EPHEMERAL = 32_768  # from here on, the kernel gives UDP ports to clients
EVERYWHERE = ("0.0.0.0", "::")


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


async def follow_ports(
    executor: object, task: TaskContext, tell: Callable[[tuple[PortConfig, ...]], None]
) -> None:
    """Call ``tell`` whenever the task listens at other ports, until it has ended."""
    pause = FIRST_S
    known: tuple[PortConfig, ...] = ()
    while True:
        pids: Collection[int] = (os.getpid(),)
        is_alone = isinstance(executor, ListsProcesses)
        if isinstance(executor, ListsProcesses):
            try:
                pids = await executor.processes(task.id)
            except SwarmError:
                return
        found = await trio.to_thread.run_sync(own_ports, pids, task, is_alone)
        if found != known:
            known = found
            tell(found)
        await trio.sleep(pause)
        pause = min(2 * pause, LAST_S)


def own_ports(
    pids: Iterable[int], task: TaskContext, is_alone: bool = True
) -> tuple[PortConfig, ...]:
    """Return where the processes of a task listen for others. Without ``is_alone`` they are shared
    with other tasks, and only ports at the task's own address count. A port has the name
    :data:`WIDE` if it listens at all addresses, and the mode ``ingress`` if it stands for a free
    port that the task was given."""
    pids, found = tuple(pids), {}
    given = _given(task)
    for protocol in (Protocol.TCP, Protocol.UDP):
        for host, port in listening(pids, str(protocol)):
            is_wide = host in EVERYWHERE
            is_own = host == task.env.get(ADDRESS) or (is_wide and is_alone)
            if not is_own or f"{host}:{port}" == task.env.get(DNS):
                continue  # the DNS server is the node's
            if (meant := given.get((protocol, port))) is not None:
                found[protocol, meant] = PortConfig(meant, 0, protocol, PublishMode.INGRESS)
            elif protocol is Protocol.TCP or port < EPHEMERAL:
                name = WIDE if is_wide else ""
                own = PortConfig(port, 0, protocol, PublishMode.HOST, name=name)
                found.setdefault((protocol, port), own)
    return tuple(sorted(found.values(), key=lambda one: (one.target_port, str(one.protocol))))


def _given(task: TaskContext) -> Mapping[tuple[Protocol, int], int]:
    """Return the free ports that the task was given, and the target ports that they stand for."""
    ports = task.task.endpoint.ports if task.task.endpoint is not None else ()
    said = {(one.protocol, task.env.get(port_name(one), "")): one.target_port for one in ports}
    numbers = [(protocol, text, port) for (protocol, text), port in said.items()]
    return {(protocol, int(text)): port for protocol, text, port in numbers if text.isdecimal()}
