"""The budget that all UDP flows of a node share, and their sockets towards its tasks.

Every new source port is a new flow, so a busy DNS server has thousands that will never be used
again. Each takes a file and an ephemeral port on the task's node. At the budget, a new flow
displaces the least recently used one of the port that has the most flows. The quiet clients of
another port therefore keep theirs.
"""

import socket
from collections import OrderedDict, defaultdict
from collections.abc import Callable, Hashable
from contextlib import suppress
from pathlib import Path
from typing import Protocol

import attrs

from pyswarm._io.dataplane.mesh.loop import IN, SOCKETS_MIN, PollLoop
from pyswarm._io.dataplane.mesh.relay import SWEEP_S
from pyswarm._io.dataplane.mesh.sockets import SocketAddress, open_socket
from pyswarm._io.dataplane.mesh.tunnel import TunnelStream
from pyswarm._io.host import open_files
from pyswarm._io.net.datagrams import enlarge_receive_buffer
from pyswarm.model.rules.limits import Limit

FLOWS = Limit(
    "UDP flows of a node",
    16_384,
    "this is harmless for short exchanges such as DNS; otherwise spread the clients over more "
    "nodes, or raise a low limit on open files",
)

FLOW_IDLE_S = 60.0
"""The idle timeout of a flow; Linux's connection tracking uses 30 to 120 s."""

DATAGRAMS_PER_EVENT = 64  # datagrams read from one socket before others get their turn

PLACE_S = 1.0
"""How long a task's address is used for new flows, unless a datagram is refused. A lookup makes the
kernel walk all UDP sockets, so it must not happen for each client."""

PORT_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")
DEFAULT_PORT_COUNT = 16_384  # the range of RFC 6335, which macOS uses

Send = Callable[[bytes], None]
Close = Callable[[], None]


class TableFlow(Protocol):
    """What the table needs of a flow."""

    port: Hashable
    """Identifies the port that the flow belongs to."""

    def give_up(self) -> None:
        """End the flow, and remove it from the table."""
        ...


def count_ephemeral_ports() -> int:
    """Return the number of ports from which the system chooses that of an unbound socket."""
    try:
        first, last = map(int, PORT_RANGE.read_bytes().split())
    except OSError, ValueError:
        return DEFAULT_PORT_COUNT
    return last - first + 1


class FlowTable:
    """The flows of all ports and tunnels of a node. Runs in the loop's thread."""

    def __init__(self, loop: PollLoop) -> None:
        self.loop = loop
        budget = min(FLOWS.maximum, loop.files_max // 2, count_ephemeral_ports() * 2 // 3)
        self._limit = attrs.evolve(FLOWS, maximum=max(budget, 1))
        self._by_port: dict[Hashable, OrderedDict[TableFlow, float]] = {}
        """Each port's flows with the time of their last use, the oldest first."""
        self._by_size: defaultdict[int, OrderedDict[Hashable, None]] = defaultdict(OrderedDict)
        """The ports by their number of flows, since a range can have thousands of ports."""
        self._count = self._largest_size = 0
        self.places: dict[Hashable, SocketAddress] = {}  # the results of recent lookups
        loop.call_later(SWEEP_S, self._sweep)

    def add(self, flow: TableFlow) -> None:
        """Add a flow, perhaps in exchange for another."""
        if self._count >= self._limit.maximum:
            self._displace(self._limit)
        self._by_port.setdefault(flow.port, OrderedDict())[flow] = self.loop.now
        self._note_growth(flow.port, 1)

    def touch(self, flow: TableFlow) -> None:
        """Note that a flow was used."""
        flows = self._by_port[flow.port]
        flows[flow] = self.loop.now
        flows.move_to_end(flow)

    def remove(self, flow: TableFlow) -> None:
        """Forget a flow that has ended."""
        del self._by_port[flow.port][flow]
        self._note_growth(flow.port, -1)

    def _note_growth(self, port: Hashable, growth: int) -> None:
        self._count += growth
        size = len(self._by_port[port])
        self._by_size[size - growth].pop(port, None)
        if not self._by_size[size - growth]:
            del self._by_size[size - growth]
        if size:
            self._by_size[size][port] = None
        else:
            del self._by_port[port]
        if size > self._largest_size or self._largest_size not in self._by_size:
            self._largest_size = size

    def remember(self, lookup: Hashable, address: SocketAddress) -> None:
        """Keep the result of a lookup for a moment."""

        def forget() -> None:
            self.places.pop(lookup, None)

        self.places[lookup] = address
        self.loop.call_later(PLACE_S, forget)

    def connect(
        self, address: SocketAddress, answer: Send, source: socket.socket | None = None
    ) -> tuple[Send, Close] | None:
        """Return functions that send to a task of this host and that close the socket, or None.
        ``answer`` receives the task's datagrams. ``source`` is used in place of a new socket."""
        loop, (host, port) = self.loop, address
        try:
            sock, host = (source, host) if source else open_socket(loop, host, socket.SOCK_DGRAM)
        except OSError:
            return None
        sock.setblocking(False)
        if sock.connect_ex((host, port)):
            sock.close()
            return None
        enlarge_receive_buffer(sock)

        def on_readable(_: int) -> None:
            for _ in range(DATAGRAMS_PER_EVENT):
                try:
                    data = sock.recv(65_535)
                except ConnectionRefusedError:
                    self.places.clear()
                    return
                except OSError:
                    return
                answer(data)

        def send(data: bytes) -> None:
            with suppress(OSError):  # refused, or the buffer is full: UDP may lose datagrams
                sock.send(data)

        def close() -> None:
            loop.forget(sock.fileno())
            sock.close()

        loop.watch(sock.fileno(), IN, on_readable)
        return send, close

    def free_a_file(self) -> None:
        """Displace flows before one opens a socket, if others have left less than the budget."""
        for_tcp = open_files.reserve()  # or a stream of new flows would keep every TCP client out
        while self._count > SOCKETS_MIN // 2 and self.loop.lacks_files(for_tcp):
            self._displace(open_files.shortage())

    def _displace(self, limit: Limit) -> None:
        self.loop.report(limit)
        port = next(iter(self._by_size[self._largest_size]))
        next(iter(self._by_port[port])).give_up()

    def _sweep(self) -> None:
        cutoff = self.loop.now - FLOW_IDLE_S
        for flows in list(self._by_port.values()):
            while flows and flows[oldest := next(iter(flows))] < cutoff:
                oldest.give_up()
        self.loop.call_later(SWEEP_S, self._sweep)


class TunnelFlow:
    """A flow from another node to the task at ``address``. It answers that node's request."""

    __slots__ = ("_close", "_send", "_stream", "_table", "port")

    def __init__(self, table: FlowTable, stream: TunnelStream, address: SocketAddress) -> None:
        self.port: Hashable = address
        self._table, self._stream = table, stream
        table.free_a_file()
        opened = table.connect(address, self._answer)
        if opened is not None:
            self._send, self._close = opened
            stream.on_datagram, stream.on_lost = self._forward, self.give_up
            table.add(self)
        stream.answer(is_accepted=opened is not None)

    def give_up(self) -> None:
        """End the flow on both nodes."""
        self._table.remove(self)
        self._close()
        self._stream.drop()

    def _forward(self, data: bytes) -> None:
        self._table.touch(self)
        self._send(data)

    def _answer(self, data: bytes) -> None:
        self._table.touch(self)
        self._stream.send_datagram(data)
