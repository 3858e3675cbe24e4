"""ICMP pings to other nodes at their addresses on the overlay networks; their kernels answer.

The sockets stay in the namespace in which they were opened, so the pings take the same path as the
networks' own traffic, and no host on that path can distinguish the pings from that traffic.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable
from contextlib import suppress

ECHO = {socket.AF_INET: b"\x08", socket.AF_INET6: b"\x80"}
"""The ICMP type of an echo request. The kernel fills in the other fields."""


class Pings:
    """ICMP sockets in the namespace of the thread that creates them. The methods do not block."""

    def __init__(self) -> None:
        self._sockets: dict[int, socket.socket] = {}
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

    def send(self, addresses: Iterable[str]) -> None:
        """Send a request to each address."""
        for address in addresses:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            if family in self._sockets:
                with suppress(OSError):  # no route: the missing reply reports this
                    self._sockets[family].sendto(ECHO[family] + bytes(7), (address, 0))

    def take_replies(self) -> dict[str, None]:
        """Return the addresses that have answered since the last call."""
        answered: dict[str, None] = {}
        for sock in self._sockets.values():
            while True:
                try:
                    answered[sock.recvfrom(64)[1][0]] = None
                except BlockingIOError:
                    break
                except OSError:
                    continue  # a router reports that an address is unreachable
        return answered

    def close(self) -> None:
        """Close the sockets."""
        for sock in self._sockets.values():
            sock.close()
