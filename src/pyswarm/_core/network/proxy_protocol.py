"""PROXY protocol, version 2: a header by which a task learns its client's address.

The format is that of HAProxy's ``proxy-protocol.txt``: a signature, version and command, the
families, the length of what follows, then addresses and ports.
"""

from __future__ import annotations

import struct
from ipaddress import ip_address

SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
_PROXY = 0x21  # version 2, command PROXY
_STREAM, _DATAGRAM = 1, 2
_INET, _INET6 = 1, 2

Address = tuple[str, int]


def proxy_header(client: Address, server: Address, *, datagram: bool = False) -> bytes:
    """Return the header for a connection from ``client`` to the published port at ``server``."""
    source, destination = ip_address(client[0]), ip_address(server[0])
    plain = [getattr(address, "ipv4_mapped", None) for address in (source, destination)]
    if plain[0] is not None and plain[1] is not None:  # IPv4 clients of a dual-stack socket
        source, destination = plain[0], plain[1]
    family = _INET if source.version == 4 and destination.version == 4 else _INET6
    packed = [_packed(address, family) for address in (source, destination)]
    body = b"".join(packed) + struct.pack(">HH", client[1], server[1])
    kind = family << 4 | (_DATAGRAM if datagram else _STREAM)
    return SIGNATURE + struct.pack(">BBH", _PROXY, kind, len(body)) + body


def _packed(address: object, family: int) -> bytes:
    packed: bytes = address.packed  # type: ignore[attr-defined]
    if family == _INET6 and len(packed) == 4:
        return bytes(10) + b"\xff\xff" + packed
    return packed
