"""The sockets that listen in this network namespace, from sock_diag(7) on Linux.

The kernel filters by state, and by address or port. Reading ``/proc/net/tcp`` takes about forty
times as long, because it walks the table of all connections and formats every socket.
"""

import socket
import struct
from collections.abc import Iterator

from pyswarm._io.host import netlink

NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY = 4, 20
INET_DIAG_REQ_BYTECODE, INET_DIAG_BC_S_COND = 1, 7
LOCAL_END = struct.Struct("!B3xH2x16s")  # the family, port and address in ``struct inet_diag_msg``
INODE = struct.Struct("68xI")  # in the same structure

# The protocol's number, and the state of its listening sockets (TCP_LISTEN, TCP_CLOSE).
PROTOCOLS = {"tcp": (socket.IPPROTO_TCP, 10), "udp": (socket.IPPROTO_UDP, 7)}


def listeners(protocol: str, address: str = "") -> list[tuple[str, int]]:
    """Return the IPv4 addresses and ports that listen for ``tcp`` or ``udp``, or only those at
    ``address``. Raises ``OSError`` if the kernel does not support the query."""
    body = _request(socket.AF_INET, protocol, 0)
    if address:
        # A match jumps to the end of the program, and a mismatch beyond it. -1 is any port.
        program = struct.pack("BBHBBxxi", INET_DIAG_BC_S_COND, 16, 20, socket.AF_INET, 32, -1)
        body += struct.pack("HH", 20, INET_DIAG_REQ_BYTECODE) + program + socket.inet_aton(address)
    return [(host, port) for host, port, _ in _query(body)]


def listeners_at(protocol: str, port: int) -> list[tuple[str, int, int]]:
    """Return the address, port and inode of each IPv4 or IPv6 socket that listens at ``port``.
    Raises ``OSError`` if the kernel does not support the query."""
    families = (socket.AF_INET, socket.AF_INET6)
    return [sock for family in families for sock in _query(_request(family, protocol, port))]


def _request(family: int, protocol: str, port: int) -> bytes:
    """Return a ``struct inet_diag_req_v2``. Port 0 is any port."""
    number, state = PROTOCOLS[protocol]
    return struct.pack("BBxxIH46x", family, number, 1 << state, socket.htons(port))


def _query(body: bytes) -> Iterator[tuple[str, int, int]]:
    for reply in netlink.query(NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, netlink.DUMP, body):
        family, port, packed = LOCAL_END.unpack_from(reply)
        (inode,) = INODE.unpack_from(reply)
        packed = packed[:4] if family == socket.AF_INET else packed
        yield socket.inet_ntop(family, packed), port, inode
