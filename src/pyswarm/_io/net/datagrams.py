"""Settings of UDP sockets."""

import socket
from contextlib import suppress

RECEIVE_BYTES = 1024 * 1024
"""Enough for a burst of over 2,000 small datagrams, where the default holds about 250. The kernel
takes this memory only while datagrams wait, and grants at most ``net.core.rmem_max``."""


def enlarge_receive_buffer(sock: socket.socket) -> None:
    """Let a burst of datagrams wait for its reader, unless the buffer is that large already."""
    with suppress(OSError):
        if sock.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) < RECEIVE_BYTES:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, RECEIVE_BYTES)
