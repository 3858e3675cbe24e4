"""ICMP pings to other nodes at their addresses on the overlay networks; their kernels answer.

The sockets stay in the namespace in which they were opened, so the pings take the same path as the
networks' own traffic, and no host on that path can distinguish the pings from that traffic.
"""

import errno
import socket
import sys
from collections.abc import Iterable

ECHO = {socket.AF_INET: b"\x08", socket.AF_INET6: b"\x80"}
"""The ICMP type of an echo request. The kernel fills in the other fields."""

IP_HEADER_BYTES = {socket.AF_INET: 20, socket.AF_INET6: 40}

IP_MTU_DISCOVER, IP_PMTUDISC_DO, IP_RECVFRAGSIZE = 10, 2, 25  # on Linux
IPV6_MTU_DISCOVER, IPV6_RECVFRAGSIZE, SO_RCVBUFFORCE = 23, 77, 33
OPTIONS = {
    socket.AF_INET: (socket.IPPROTO_IP, IP_MTU_DISCOVER, IP_RECVFRAGSIZE),
    socket.AF_INET6: (socket.IPPROTO_IPV6, IPV6_MTU_DISCOVER, IPV6_RECVFRAGSIZE),
}
BUFFER_BYTES = 4 * 1024 * 1024  # enough for the replies of one round, also with jumbo frames


class Pings:
    """ICMP sockets in the namespace of the thread that creates them. The methods do not block."""

    def __init__(self) -> None:
        self._sockets: dict[socket.AddressFamily, socket.socket] = {}
        self._refused: dict[str, int] = {}  # the sizes above each address's discovered MTU
        kinds = {socket.AF_INET: socket.IPPROTO_ICMP, socket.AF_INET6: socket.IPPROTO_ICMPV6}
        for family, protocol in kinds.items():
            try:
                opened = socket.socket(family, socket.SOCK_DGRAM, protocol)
            except OSError as error:
                if family == socket.AF_INET6 and error.errno == errno.EAFNOSUPPORT:
                    continue  # this kernel has no IPv6
                self.close()
                raise
            opened.setblocking(False)
            self._sockets[family] = opened
            level, discover_mtu, report_fragments = OPTIONS[family]
            opened.setsockopt(level, discover_mtu, IP_PMTUDISC_DO)
            opened.setsockopt(level, report_fragments, 1)
            try:
                opened.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, BUFFER_BYTES)
            except PermissionError:  # in a user namespace, the host's limit applies
                opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, BUFFER_BYTES)

    def send(self, pings: Iterable[tuple[str, int]]) -> None:
        """Send a request to each address, in one IP packet of the given size."""
        self._refused = {}
        for address, size in pings:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            if family not in self._sockets:
                continue
            request = ECHO[family].ljust(size - IP_HEADER_BYTES[family], b"\0")
            try:
                self._sockets[family].sendto(request, (address, 0))
            except OSError as error:  # without a route, the missing reply reports the failure
                if error.errno == errno.EMSGSIZE:
                    self._refused[address] = size

    def take_replies(self) -> dict[str, int]:
        """Return the largest size that has worked since the last call, by address.

        A reply in fragments counts with their size, because the peer's tasks have that smaller MTU.
        A size that path MTU discovery has refused counts as working, because tasks adapt too.
        """
        sizes: dict[str, int] = {}
        for family, sock in self._sockets.items():
            while True:
                try:
                    data, ancillary, _, (address, *_) = sock.recvmsg(65_535, 64)
                except BlockingIOError:
                    break
                except OSError:
                    continue  # a router reports that an address is unreachable
                size = IP_HEADER_BYTES[family] + len(data)
                for _, _, fragment_size in ancillary:
                    size = int.from_bytes(fragment_size, sys.byteorder)
                sizes[address] = max(size, sizes.get(address, 0), self._refused.get(address, 0))
        return sizes

    def close(self) -> None:
        """Close the sockets."""
        for sock in self._sockets.values():
            sock.close()
