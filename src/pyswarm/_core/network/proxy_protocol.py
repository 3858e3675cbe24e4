"""PROXY protocol, version 2: a header by which a task learns its client's address.

The format is that of HAProxy's ``proxy-protocol.txt``: a signature, version and command, the
families, the length of what follows, then addresses and ports.
"""

import struct
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import ip_address

from pyswarm.model import PortConfig, PublishMode, TaskSpec
from pyswarm.model.settings.label_settings import HOST_PROXY_LABEL, PROXY_LABEL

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


def version_on_host(spec: TaskSpec) -> str | None:
    """Return the version of the protocol that a task asks for at its ports in ``host`` mode."""
    return spec.container.labels.get(HOST_PROXY_LABEL) if spec.container is not None else None


def ignored_on_host(
    name: str, labels: Mapping[str, str], spec: TaskSpec, ports: Iterable[PortConfig]
) -> Iterator[str]:
    """Yield a warning for each port of the service ``name`` that its label does not cover."""
    for port in ports if labels.get(PROXY_LABEL) == "v2" and version_on_host(spec) is None else ():
        if port.publish_mode is PublishMode.HOST:
            yield (
                f"service {name}: the label {PROXY_LABEL} is ignored for port "
                f"{port.target_port}/{port.protocol} in host mode; if the program expects the "
                f"header there, add the container label {HOST_PROXY_LABEL}=v2"
            )
