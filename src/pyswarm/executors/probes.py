"""Performs the TCP and HTTP probes of :mod:`pyswarm.model.probes`, for any executor."""

from __future__ import annotations

import re
import socket
from collections.abc import Callable

import trio

from pyswarm.agent.abilities import ReachesTasks
from pyswarm.dataplane.rootless.node_networks import ROUTER_ZONE
from pyswarm.model.specs import Healthcheck

_STATUS = re.compile(rb"HTTP/1\.[01] (\d{3})")
_STATUS_BYTES = len(b"HTTP/1.1 200")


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
        self._addresses: dict[str, tuple[str, int]] = {}

    def forget(self, task_id: str) -> None:
        """Forget a task that has ended."""
        self._addresses.pop(task_id, None)

    async def probe(self, task_id: str, check: Healthcheck) -> str:
        """Probe a task once. Return why it failed, or "" if it succeeded."""
        form, port, *path = check.test
        address = self._addresses.pop(task_id, None)
        if address is None:
            if not isinstance(self._executor, ReachesTasks):
                return f"{type(self._executor).__name__} does not report where its tasks listen"
            address = await self._executor.reach(task_id, int(port), "tcp")
        if address is None:
            return f"nothing listens on port {port}"
        try:
            async with await _connect(*address, self._open_in_router) as stream:
                reason = await _get(stream, address[1], *path) if form == "HTTP" else ""
        except (OSError, trio.BrokenResourceError):
            return f"the connection to port {port} failed"
        if not reason:
            self._addresses[task_id] = address
        return reason


async def _connect(host: str, port: int, open_in_router: OpenSocket | None) -> trio.SocketStream:
    if open_in_router is None or not host.endswith(ROUTER_ZONE):
        return await trio.open_tcp_stream(host, port)
    opened = await trio.to_thread.run_sync(open_in_router, socket.SOCK_STREAM)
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
