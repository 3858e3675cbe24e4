"""PROXY protocol, version 2: a header by which a task learns its client's address.

The format is that of HAProxy's ``proxy-protocol.txt``: a signature, version and command, the
families, the length of what follows, then addresses and ports.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable
from ipaddress import ip_address

from pyswarm.model import PortConfig, PublishMode

SIGNATURE = b"\r\n\r\n\0\r\nQUIT\n"
_PROXY = 0x21  # version 2, command PROXY
_STREAM, _DATAGRAM = 1, 2
_INET, _INET6 = 1, 2
_MAPPED = bytes(10) + b"\xff\xff"  # the prefix of an IPv4 address in IPv6

Address = tuple[str, int]


def proxy_header(client: Address, server: Address, *, datagram: bool = False) -> bytes:
    """Return the header for a connection from ``client`` to the published port at ``server``."""
    source, destination = ip_address(client[0]).packed, ip_address(server[0]).packed
    # IPv4 clients of a dual-stack socket
    if source.startswith(_MAPPED) and destination.startswith(_MAPPED):
        source, destination = source[-4:], destination[-4:]
    elif len(source) != len(destination):
        source, destination = _as_ipv6(source), _as_ipv6(destination)
    family = _INET if len(source) == 4 else _INET6
    body = source + destination + struct.pack(">HH", client[1], server[1])
    kind = family << 4 | (_DATAGRAM if datagram else _STREAM)
    return SIGNATURE + struct.pack(">BBH", _PROXY, kind, len(body)) + body


def _as_ipv6(packed: bytes) -> bytes:
    return _MAPPED + packed if len(packed) == 4 else packed


def gets_header(target: int, protocol: str, ports: Iterable[PortConfig]) -> bool:
    """Return whether the PROXY protocol of a service with these ports applies to a target port.

    If the service uses the routing mesh, it applies only to the mesh's targets. A further port in
    ``host`` mode, such as one for metrics, does not expect the header.
    """
    ingress = [port for port in ports if port.publish_mode is PublishMode.INGRESS]
    targets = [(port.target_port, str(port.protocol)) for port in ingress]
    return not targets or (target, protocol) in targets
