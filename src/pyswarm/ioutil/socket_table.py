"""The IPv4 sockets that listen in this network namespace, from sock_diag(7) on Linux.

The kernel filters by state and address. Reading ``/proc/net/tcp`` takes about forty times as long,
because it walks the table of all connections and formats every socket.
"""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Iterator

NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY = 4, 20
REQUEST_DUMP = 0x301  # NLM_F_REQUEST | NLM_F_DUMP
NLMSG_ERROR, NLMSG_DONE = 2, 3
INET_DIAG_REQ_BYTECODE, INET_DIAG_BC_S_COND = 1, 7
HEADER = struct.Struct("IHHII")
LOCAL_END = struct.Struct("!4xH2x4s")  # the port and the address in ``struct inet_diag_msg``

# The protocol's number, and the state of its listening sockets (TCP_LISTEN, TCP_CLOSE).
PROTOCOLS = {"tcp": (socket.IPPROTO_TCP, 10), "udp": (socket.IPPROTO_UDP, 7)}


def listeners(protocol: str, address: str = "") -> list[tuple[str, int]]:
    """Return the addresses and ports that listen for ``tcp`` or ``udp``, or only those at
    ``address``. Raises ``OSError`` if the kernel does not support the query."""
    number, state = PROTOCOLS[protocol]
    body = struct.pack("BBxxI48x", socket.AF_INET, number, 1 << state)
    if address:
        # A match jumps to the end of the program, and a mismatch beyond it. -1 is any port.
        program = struct.pack("BBHBBxxi", INET_DIAG_BC_S_COND, 16, 20, socket.AF_INET, 32, -1)
        body += struct.pack("HH", 20, INET_DIAG_REQ_BYTECODE) + program + socket.inet_aton(address)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as kernel:
        kernel.setblocking(True)
        header = HEADER.pack(HEADER.size + len(body), SOCK_DIAG_BY_FAMILY, REQUEST_DUMP, 0, 0)
        kernel.send(header + body)
        return list(_replies(kernel))


def _replies(kernel: socket.socket) -> Iterator[tuple[str, int]]:
    while data := kernel.recv(65536):
        offset = 0
        while offset < len(data):
            size, kind, *_ = HEADER.unpack_from(data, offset)
            if kind in (NLMSG_ERROR, NLMSG_DONE):
                if error := -struct.unpack_from("i", data, offset + HEADER.size)[0]:
                    raise OSError(error, os.strerror(error))
                return
            port, packed = LOCAL_END.unpack_from(data, offset + HEADER.size)
            yield socket.inet_ntoa(packed), port
            offset += size
