"""Sends a request to the Linux kernel over netlink(7), and reads its replies."""

import os
import socket
import struct
import sys
from collections.abc import Iterator

REQUEST, DUMP = 0x1, 0x301  # the flags of a request for one entry, and for all entries

_HEADER = struct.Struct("=IHHII")  # length, type, flags, sequence number, port
_ERROR, _DONE = 2, 3
_READ_BYTES = 1 << 16  # the kernel fills at most half of it at a time
_TIMEOUT_S = 1.0  # a generous timeout: the kernel answers at once


def query(protocol: int, request_type: int, flags: int, body: bytes) -> Iterator[bytes]:
    """Yield the body of each reply. Raises ``OSError``, also if the kernel refuses the request."""
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, protocol) as kernel:  # type: ignore[attr-defined, unused-ignore]
        kernel.settimeout(_TIMEOUT_S)
        kernel.send(_HEADER.pack(_HEADER.size + len(body), request_type, flags, 1, 0) + body)
        while data := kernel.recv(_READ_BYTES):
            offset = 0
            while offset < len(data):
                length, reply_type, _, _, _ = _HEADER.unpack_from(data, offset)
                reply = data[offset + _HEADER.size : offset + length]
                if reply_type in (_ERROR, _DONE):
                    if error := -int.from_bytes(reply[:4], sys.byteorder, signed=True):
                        raise OSError(error, os.strerror(error))
                    return
                yield reply
                if flags != DUMP:
                    return
                offset += aligned(length)


def aligned(length: int) -> int:
    """Return the space that a message or an attribute of this length takes, with its padding."""
    return (length + 3) & ~3
