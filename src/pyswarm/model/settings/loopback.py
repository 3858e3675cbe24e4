"""Loopback addresses by which tasks that share their host's network reach each other.

Overlay addresses do not exist on such a host. Each overlay address is replaced by an address in
127.128.0.0/9, which is the same on every host, and at which every program of the host can listen
and connect. Its last bits are the host part of the overlay address. The other bits are a hash of
the network's id, so that swarms which share a host do not collide.
"""

from __future__ import annotations

from functools import lru_cache
from ipaddress import IPv4Address, ip_address, ip_network
from zlib import crc32

from pyswarm.model.objects import Network

FIRST = int(IPv4Address("127.128.0.0"))
BITS = 23

_subnet = lru_cache(maxsize=256)(ip_network)  # parsing it again for each address is slow


def loopback_of(network: Network, address: str) -> str:
    """Return the loopback address for an IPv4 address of ``network``, or "" for IPv6."""
    return _loopback_of(network.id, tuple(config.subnet for config in network.ipam), address)


@lru_cache(maxsize=4096)  # names, listeners and probes each need the addresses of all tasks
def _loopback_of(network_id: str, cidrs: tuple[str, ...], address: str) -> str:
    parsed = ip_address(address)
    if parsed.version == 6:
        return ""
    subnets = (_subnet(cidr, strict=False) for cidr in cidrs)
    prefix = max((subnet.prefixlen for subnet in subnets if parsed in subnet), default=0)
    host_mask = (1 << min(32 - prefix, BITS)) - 1
    network_hash = crc32(network_id.encode()) >> (32 - BITS)
    return str(IPv4Address(FIRST + (network_hash & ~host_mask | int(parsed) & host_mask)))


def is_of_network(address: str) -> bool:
    """Return whether ``address`` is in the range that :func:`loopback_of` uses."""
    parsed = ip_address(address)
    return parsed.version == 4 and int(parsed) >> BITS == FIRST >> BITS
