"""Performs the TCP and HTTP probes of :mod:`pyswarm.model.settings.probes`, for any executor.

A task that binds a published port itself must also accept connections at its node's address, since
``cluster.address`` sends clients there.
"""

from __future__ import annotations

import math
import os
import re
import socket
from collections.abc import Callable
from contextlib import suppress

import trio

from pyswarm._core.agent.abilities import ListsProcesses, ReachesTasks
from pyswarm._io.dataplane.rootless.node_networks import ROUTER_ZONE
from pyswarm._io.host.process_table import listening
from pyswarm._io.loops.thread import in_thread
from pyswarm._io.net.addresses import HostPort, is_local_address
from pyswarm.errors import SwarmError
from pyswarm.executors.function import CallableExecutor
from pyswarm.model.specs import Healthcheck

_STATUS = re.compile(rb"HTTP/1\.[01] (\d{3})")
_STATUS_BYTES = len(b"HTTP/1.1 200")

LIST_INTERVAL_S = 1.0  # listing all sockets of a task is too slow for each probe of a starting task
LISTED_MAX = 3  # the number of sockets in a reason, which is replicated to every manager

Address = tuple[str, int]

Expected = Callable[[int, Address], Address | None]
"""Takes a target port and the address at which the task serves it. Returns the address at which
clients expect the task itself to listen, if there is one."""

OpenSocket = Callable[[int], socket.socket]
"""Opens a socket of the given type in the router namespace of a rootless node. It may block."""


class NetworkProbes:
    """Probes the tasks of one executor.

    Finding where a task listens costs much more than a probe, so an address is reused until a
    probe of it fails.
    """

    def __init__(self, executor: object, open_in_router: OpenSocket | None = None) -> None:
        self._executor = executor
        self._open_in_router = open_in_router
        self._addresses: dict[str, Address] = {}
        self._expected: dict[str, Expected] = {}
        self._listed: dict[str, tuple[float, str]] = {}  # when and where each task last listened

    def expect(self, task_id: str, expected: Expected) -> None:
        """Let a task's probes succeed only if it also accepts connections where clients go."""
        self._expected[task_id] = expected

    def forget(self, task_id: str) -> None:
        """Forget a task that has ended."""
        for table in (self._addresses, self._expected, self._listed):
            table.pop(task_id, None)

    async def probe(self, task_id: str, check: Healthcheck) -> str:
        """Probe a task once. Return why it failed, or "" if it succeeded."""
        form, port, *path = check.test
        address = self._addresses.pop(task_id, None)
        if address is None:
            if not isinstance(self._executor, ReachesTasks):
                return f"{type(self._executor).__name__} does not report where its tasks listen"
            address = await self._executor.reach(task_id, int(port), "tcp")
            if address is None:
                return await self._explain(task_id, port, f"nothing listens on port {port}")
            if missed := await self._missed_address(task_id, int(port), address):
                problem = f"clients cannot reach the task at {HostPort(*missed)}"
                reason = await self._explain(task_id, port, problem, address)
                addresses = f"all {'IPv6' if ':' in missed[0] else 'IPv4'} addresses"
                return f"{reason}; listen on {addresses}, at the port in PYSWARM_PORT_{port}_TCP"
        try:
            async with await _connect(*address, self._open_in_router) as stream:
                reason = await _get(stream, address[1], *path) if form == "HTTP" else ""
        except OSError, trio.BrokenResourceError:
            return await self._explain(task_id, port, f"the connection to port {port} failed")
        if not reason:
            self._addresses[task_id] = address
        return reason

    async def _missed_address(self, task_id: str, port: int, reached: Address) -> Address | None:
        """Return the address at which clients expect the task, if it does not lead there."""
        find = self._expected.get(task_id)
        expected = find(port, reached) if find is not None else None
        if expected is None or expected == reached:
            return None
        if reached[1] == port != expected[1] and is_local_address(reached[0]):
            return expected  # whatever accepts connections there is another program
        try:
            async with await _connect(*expected, None):
                return None
        except OSError:
            return expected

    async def _explain(self, task_id: str, port: str, problem: str, *known: Address) -> str:
        """Add to a problem where the task listens, as far as this host can tell."""
        listed_at, text = self._listed.get(task_id, (-math.inf, ""))
        if trio.current_time() - listed_at >= LIST_INTERVAL_S or (known and not text):
            sockets = sorted(await self._sockets(task_id, int(port)) or known)[:LISTED_MAX]
            text = ", ".join(str(HostPort(*address)) for address in sockets)
            self._listed[task_id] = trio.current_time(), text
        if text and isinstance(self._executor, CallableExecutor) and not known:
            return (  # the socket may belong to another function
                f"no function is known to serve port {port}: this process listens on {text}, but "
                f"a function must use the port in PYSWARM_PORT_{port}_TCP"
            )
        return f"{problem}; the task listens on {text}" if text else problem

    async def _sockets(self, task_id: str, port: int) -> list[Address]:
        """Return where a task listens. Functions share this process, so only its sockets at the
        target port count for them."""
        if isinstance(self._executor, CallableExecutor):
            sockets = await in_thread(listening, (os.getpid(),), "tcp", (port,))
            return [address for address in sockets if address[1] == port]
        if isinstance(self._executor, ListsProcesses):
            with suppress(SwarmError):
                pids = await self._executor.processes(task_id)
                return await in_thread(listening, pids, "tcp")
        return []


async def _connect(host: str, port: int, open_in_router: OpenSocket | None) -> trio.SocketStream:
    if open_in_router is None or not host.endswith(ROUTER_ZONE):
        return await trio.open_tcp_stream(host, port)
    opened = await in_thread(open_in_router, socket.SOCK_STREAM)
    sock = trio.socket.from_stdlib_socket(opened)
    try:
        await sock.connect((host.removesuffix(ROUTER_ZONE), port))
        return trio.SocketStream(sock)
    except BaseException:
        sock.close()
        raise


async def _get(stream: trio.SocketStream, port: int, path: str) -> str:
    request = f"GET {path} HTTP/1.1\r\nHost: localhost:{port}\r\nConnection: close\r\n\r\n"
    await stream.send_all(request.encode())
    head = b""
    while len(head) < _STATUS_BYTES and (data := await stream.receive_some()):
        head += data
    # Closing with unread data resets the connection, which servers report as an error.
    with trio.move_on_after(0.1):
        while await stream.receive_some():
            pass
    status = _STATUS.match(head)
    if status is None:
        return f"GET {path} got no HTTP response"
    return "" if 200 <= int(status[1]) < 400 else f"GET {path} returned {int(status[1])}"
