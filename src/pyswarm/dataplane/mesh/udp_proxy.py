"""One published UDP port of this node.

All datagrams of a client go to one task, whose answers return to the client. This is a *flow*; it
ends when it has been idle for :data:`FLOW_IDLE_S`, or when the task ends. The client's next
datagram then starts another flow. Datagrams for tasks of other nodes go through tunnels, each as a
frame.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import ClassVar

from pyswarm.dataplane.mesh.loop import IN, PollLoop
from pyswarm.dataplane.mesh.proxy import AVOID_UNREACHABLE_S, Proxy, ProxyCallbacks
from pyswarm.dataplane.mesh.sockets import SocketAddress, open_socket
from pyswarm.dataplane.mesh.tunnel import StreamRequest, TunnelStream
from pyswarm.network import Port, Target
from pyswarm.network.proxy_protocol import Address, proxy_header

FLOW_IDLE_S = 60.0
"""The idle timeout of a flow; Linux's connection tracking uses 30 to 120 s."""

FLOWS_MAX = 16_384  # the most flows of one port; a new flow evicts the least recently used
SWEEP_S = 5.0  # the interval between searches for idle flows
DATAGRAMS_PER_EVENT = 64  # datagrams read from one socket before others get their turn

QUEUED_MAX = 16
"""Datagrams of a client that are queued until its task is found; more are dropped, which UDP
allows."""


class Flow:
    """One client and its task. ``send`` queues datagrams until the task is found."""

    __slots__ = ("close", "has_ended", "last_active_at", "queued", "send", "target")

    def __init__(self, target: Target, at: float) -> None:
        self.target: Target = target
        self.last_active_at: float = at
        self.has_ended: bool = False
        self.queued: list[bytes] = []
        self.send: Callable[[bytes], None] = self._enqueue
        self.close: Callable[[], None] = lambda: None

    def _enqueue(self, data: bytes) -> None:
        if len(self.queued) < QUEUED_MAX:
            self.queued.append(data)

    def found(self, send: Callable[[bytes], None], close: Callable[[], None]) -> None:
        """Set the functions that send to the task and close that connection, and send the queued
        datagrams. If the flow has ended meanwhile, only call ``close``."""
        if self.has_ended:
            close()
            return
        self.send, self.close = send, close
        early, self.queued = self.queued, []
        for data in early:
            send(data)


class UdpProxy(Proxy):
    """Forwards the datagrams of one port."""

    KIND: ClassVar[int] = socket.SOCK_DGRAM

    def __init__(
        self,
        loop: PollLoop,
        callbacks: ProxyCallbacks,
        hosts: Sequence[str],
        port: Port,
        *,
        is_published: bool = True,
    ) -> None:
        super().__init__(loop, callbacks, hosts, port, is_published=is_published)
        self.flows: dict[tuple[socket.socket, Address], Flow] = {}
        loop.call_later(SWEEP_S, self._sweep)

    def close(self) -> None:
        """Close the port and end all flows at once, since UDP has no end of a connection."""
        self._keep_only(set())
        super().close()

    end = close

    def _keep_only(self, task_ids: set[str]) -> None:
        for key in [key for key, flow in self.flows.items() if flow.target.task_id not in task_ids]:
            self._drop(key)

    def _serve(self, listener: socket.socket) -> None:
        self.loop.watch(listener.fileno(), IN, partial(self._receive, listener))

    # -- datagrams

    def _receive(self, sock: socket.socket, _: int) -> None:
        for _ in range(DATAGRAMS_PER_EVENT):
            try:
                data, client = sock.recvfrom(65_535)
            except OSError:
                return
            flow = self.flows.get((sock, client)) or self._start_flow(sock, client)
            if flow is not None:
                flow.last_active_at = self.loop.now
                flow.send(data)

    def _start_flow(self, sock: socket.socket, client: Address) -> Flow | None:
        target = self.balancer.choose(now=self.loop.now)
        if target is None:
            return None
        if len(self.flows) >= FLOWS_MAX:
            self._drop(min(self.flows, key=lambda key: self.flows[key].last_active_at))
        flow = self.flows[sock, client] = Flow(target, self.loop.now)
        if self.forward.proxy_protocol:
            flow.send(proxy_header(client, sock.getsockname(), datagram=True))
        request = StreamRequest(target.task_id, target.port, "udp")

        def answer(data: bytes) -> None:
            flow.last_active_at = self.loop.now
            with suppress(OSError):
                sock.sendto(data, client)

        def lost() -> None:
            self.balancer.rest(target.task_id, self.loop.now + AVOID_UNREACHABLE_S)
            if self.flows.get((sock, client)) is flow:
                self._drop((sock, client))

        def answered(stream: TunnelStream | None, is_reached: bool) -> None:
            if stream is None:
                if not is_reached:
                    self.balancer.cool_down_node(
                        target.node_id, self.loop.now + AVOID_UNREACHABLE_S
                    )
                lost()
                return
            stream.on_datagram, stream.on_lost = answer, lost
            flow.found(stream.send_datagram, stream.drop)

        if self.callbacks.is_here(target):
            self.callbacks.locate(
                request, lambda address: self._on_located(address, flow, answer, lost)
            )
        else:
            self.callbacks.ask(target, request, answered)
        return flow

    def _on_located(
        self,
        address: SocketAddress | None,
        flow: Flow,
        answer: Callable[[bytes], None],
        lost: Callable[[], None],
    ) -> None:
        send_and_close = (
            connect_datagrams(self.loop, address, answer) if address is not None else None
        )
        if send_and_close is None:
            lost()
        else:
            flow.found(*send_and_close)

    def _drop(self, key: tuple[socket.socket, Address]) -> None:
        flow = self.flows.pop(key)
        self.balancer.ended(flow.target.task_id)
        flow.has_ended = True
        flow.close()

    def _sweep(self) -> None:
        cutoff = self.loop.now - FLOW_IDLE_S
        for key in [key for key, flow in self.flows.items() if flow.last_active_at < cutoff]:
            self._drop(key)
        if not self.is_closed:
            self.loop.call_later(SWEEP_S, self._sweep)


def connect_datagrams(
    loop: PollLoop, address: SocketAddress, answer: Callable[[bytes], None]
) -> tuple[Callable[[bytes], None], Callable[[], None]] | None:
    """Return functions that send to a task of this host and that end the flow, or None. ``answer``
    receives the task's datagrams.
    """
    try:
        sock, host = open_socket(loop, address[0], socket.SOCK_DGRAM)
        sock.setblocking(False)
        sock.connect((host, address[1]))
    except OSError:
        return None

    def on_readable(_: int) -> None:
        for _ in range(DATAGRAMS_PER_EVENT):
            try:
                data = sock.recv(65_535)
            except OSError:
                return
            answer(data)

    def send(data: bytes) -> None:
        with suppress(OSError):  # refused, or the buffer is full: UDP may lose datagrams
            sock.send(data)

    def close() -> None:
        if sock.fileno() >= 0:
            loop.forget(sock.fileno())
            sock.close()

    loop.watch(sock.fileno(), IN, on_readable)
    return send, close
