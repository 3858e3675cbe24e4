"""One published UDP port of this node.

All datagrams of a client go to one task, whose answers return to the client. This is a *flow*; it
ends when it is idle or displaced (:mod:`.udp_flows`), or when the task ends. The client's next
datagram then starts another flow. Datagrams for tasks of other nodes go through tunnels, each as a
frame.
"""

import socket
from collections.abc import Hashable, Sequence
from contextlib import suppress
from functools import partial
from typing import ClassVar

from pyswarm._core.network import Port
from pyswarm._core.network.proxy_protocol import Address, proxy_header
from pyswarm._io.dataplane.mesh.loop import IN, PollLoop
from pyswarm._io.dataplane.mesh.proxy import AVOID_UNREACHABLE_S, MeshCallbacks, Proxy
from pyswarm._io.dataplane.mesh.sockets import SocketAddress
from pyswarm._io.dataplane.mesh.task_search import TaskSearch
from pyswarm._io.dataplane.mesh.tunnel import StreamRequest, TunnelStream
from pyswarm._io.dataplane.mesh.udp_flows import DATAGRAMS_PER_EVENT, Close, Send
from pyswarm._io.net.datagrams import enlarge_receive_buffer
from pyswarm.model.rules.limits import MIB, Limit

WAITING = Limit(
    "UDP clients of a port that wait for a task", 256, "check that the service has a healthy task"
)
"""Each keeps trying while no task accepts it, which takes processor time."""

QUEUED_BYTES = Limit("bytes of a port's datagrams that wait for a task", 8 * MIB, WAITING.hint)
QUEUE_SHARES = 8  # one client can take one of so many parts
DATAGRAM_OVERHEAD = 64  # the memory that even an empty datagram takes in a queue

LATE_ANSWER_S = 5.0  # how long the answers of a stopping task are still forwarded

PKTINFO_SPACE = 64  # enough for the ancillary data of either IP version

FlowKey = tuple[socket.socket, Address, bytes]
"""The port's socket, the client's address, and the packed address to which the client has sent. A
connected client accepts answers only from that address."""


class UdpProxy(Proxy):
    """Forwards the datagrams of one port."""

    KIND: ClassVar[int] = socket.SOCK_DGRAM

    def __init__(
        self, loop: PollLoop, callbacks: MeshCallbacks, hosts: Sequence[str], port: Port
    ) -> None:
        super().__init__(loop, callbacks, hosts, port)
        self.flows: dict[FlowKey, Flow] = {}
        self.waiting: set[Flow] = set()  # flows that every task has refused so far
        self.draining: set[Flow] = set()  # flows of stopping tasks, which only forward answers
        self.task_ids: set[str] = set()
        self.queued_bytes: int = 0

    def close(self) -> None:
        """Close the port and end all flows at once, since UDP has no end of a connection."""
        for flow in [*self.flows.values(), *self.draining]:
            flow.give_up()
        super().close()

    end = close

    def _keep_only(self, task_ids: set[str]) -> None:
        self.task_ids = task_ids
        for key, flow in list(self.flows.items()):
            if flow.task_id and flow.task_id not in task_ids:
                self.draining.add(self.flows.pop(key))
                self.loop.call_later(LATE_ANSWER_S, flow.give_up)

    def _serve(self, listener: socket.socket) -> None:
        with suppress(OSError, AttributeError):  # without it, the system chooses the source
            if listener.family == socket.AF_INET6:
                listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 1)
            else:
                listener.setsockopt(socket.IPPROTO_IP, socket.IP_PKTINFO, 1)
        enlarge_receive_buffer(listener)
        self.loop.watch(listener.fileno(), IN, partial(self._receive, listener))

    # -- datagrams

    def _receive(self, sock: socket.socket, _: int) -> None:
        for _ in range(DATAGRAMS_PER_EVENT):
            try:
                data, ancillary, _, client = sock.recvmsg(65_535, PKTINFO_SPACE)
            except OSError:
                return
            key = sock, client, _destination(ancillary)
            if (flow := self.flows.get(key)) is None:
                self._start_flow(key, data)
            else:
                self.callbacks.udp_flows.touch(flow)
                flow.send(data)

    def _start_flow(self, key: FlowKey, data: bytes) -> None:
        flow = self.flows[key] = Flow(self, key)
        self.callbacks.udp_flows.add(flow)
        flow.send(data)
        flow.begin()


class Flow(TaskSearch[UdpProxy]):
    """One client and its task. ``send`` queues datagrams until the task is found."""

    __slots__ = ("_close", "_has_ended", "_key", "_queued", "_size", "port", "send", "task_id")

    def __init__(self, proxy: UdpProxy, key: FlowKey) -> None:
        super().__init__(proxy)
        self.port: Hashable = proxy
        self.task_id: str = ""  # set once a task has accepted the client
        self.send: Send = self._enqueue
        self._key = key
        self._has_ended = False
        self._queued: list[bytes] = []
        self._size = 0  # of the queue
        self._close: Close | None = None

    def begin(self) -> None:
        """Try the next task, unless the flow has ended meanwhile."""
        if not self._has_ended:
            super().begin()

    def give_up(self) -> None:
        """End the flow. The client's next datagram starts another."""
        if self._has_ended:
            return
        self._has_ended = True
        self._stop_waiting()
        self.proxy.callbacks.udp_flows.remove(self)
        if self in self.proxy.draining:
            self.proxy.draining.remove(self)
        else:
            del self.proxy.flows[self._key]
        if self._close is not None:
            self.proxy.balancer.ended(self.task_id)
            self._close()

    def _enqueue(self, data: bytes) -> None:
        size = len(data) + DATAGRAM_OVERHEAD
        has_room = self.proxy.queued_bytes + size <= QUEUED_BYTES.maximum
        if has_room and self._size < QUEUED_BYTES.maximum // QUEUE_SHARES:
            self.proxy.queued_bytes += size
            self._size += size
            self._queued.append(data)
        else:
            self.proxy.loop.report(QUEUED_BYTES)

    def _may_wait(self) -> bool:
        self.proxy.waiting.add(self)
        if len(self.proxy.waiting) > WAITING.maximum:
            self.proxy.loop.report(WAITING)
            return False
        return super()._may_wait()

    def _stop_waiting(self) -> list[bytes]:
        """Release this flow's share of the port's limits, and return its queued datagrams."""
        queued, self._queued = self._queued, []
        self.proxy.queued_bytes -= self._size
        self._size = 0
        self.proxy.waiting.discard(self)
        return queued

    def _connect_locally(self, request: StreamRequest) -> None:
        self.proxy.callbacks.locate(request, self._on_located)

    def _on_located(self, address: SocketAddress | None) -> None:
        assert self.target is not None
        _, client, _ = self._key
        table, opened = self.proxy.callbacks.udp_flows, None
        if address and not self._has_ended:
            table.free_a_file()
            sock = self.proxy.open_as_client(self.target.task_id, client[0])
            opened = table.connect(address, self._answer, sock)
        if opened:
            self._on_connected(*opened)
        else:
            self._on_refused()

    def _join(self, task: TunnelStream) -> None:
        task.on_datagram, task.on_lost = self._answer, partial(self._on_lost, task)
        self._on_connected(task.send_datagram, task.drop)

    def _on_connected(self, send: Send, close: Close) -> None:
        assert self.target is not None
        if self._has_ended or self.target.task_id not in self.proxy.task_ids:
            close()
            self._on_refused()
            return
        self.task_id, self.send, self._close = self.target.task_id, send, close
        if self.proxy.forward.proxy_protocol:
            sock, client, local = self._key
            with suppress(OSError):  # the port may have been closed for a task to bind it
                host, port, *_ = sock.getsockname()
                host = socket.inet_ntop(sock.family, local) if local else host
                send(proxy_header(client, (host, port), datagram=True))
        for data in self._stop_waiting():
            send(data)

    def _answer(self, data: bytes) -> None:
        sock, client, local = self._key
        self.proxy.callbacks.udp_flows.touch(self)
        with suppress(OSError):
            sock.sendmsg([data], _from_address(local), 0, client)

    def _on_lost(self, stream: TunnelStream) -> None:
        if not stream.tunnel.is_open:  # otherwise the task's node has only displaced the flow
            self.proxy.balancer.rest(self.task_id, self.proxy.loop.now + AVOID_UNREACHABLE_S)
        self.give_up()


def _destination(ancillary: list[tuple[int, int, bytes]]) -> bytes:
    """Return the local address from which a datagram is to be answered, or b"" for any."""
    for level, _, info in ancillary:
        if level == socket.IPPROTO_IP:
            return info[4:8] if any(info[4:8]) else info[8:12]  # macOS leaves the first empty
        return b"" if info[0] == 0xFF else info[:16]  # a multicast address cannot be a source
    return b""


def _from_address(local: bytes) -> list[tuple[int, int, bytes]]:
    """Return the ancillary data that sends a datagram from ``local``, on any interface."""
    if len(local) == 16:
        return [(socket.IPPROTO_IPV6, socket.IPV6_PKTINFO, local + bytes(4))]
    return [(socket.IPPROTO_IP, socket.IP_PKTINFO, bytes(4) + local + bytes(4))] if local else []
