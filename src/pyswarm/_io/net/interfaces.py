"""Lists this host's network interfaces with all their addresses.

On Linux this uses rtnetlink, because the older ioctl returns only the first address of an
interface. On other systems it uses psutil.
"""

from __future__ import annotations

import ipaddress
import socket
import struct
from collections.abc import Iterator

import attrs

from pyswarm._io.host import netlink

# psutil does not report kinds. macOS and Windows give these names to VPNs and to virtual switches.
_VIRTUAL_PREFIXES = ("utun", "bridge", "vmnet", "vEthernet")

_LINK = struct.Struct("=BxHiII")  # family, type, index, flags, change
_ADDRESS = struct.Struct("=BBBBI")  # family, prefix, flags, scope, index
_ATTRIBUTE = struct.Struct("=HH")  # length, type

_ROUTE = 0  # the protocol
_GET_LINK, _GET_ADDRESS = 18, 22
_ATTRIBUTE_MASK = 0x3FFF
_LINK_NAME, _LINK_INFO, _LINK_INFO_KIND = 3, 18, 1
_REMOTE_ADDRESS, _LOCAL_ADDRESS = 1, 2  # they differ on point-to-point links only
_UP, _LOOPBACK = 1, 8


@attrs.frozen
class Interface:
    """A network interface."""

    name: str
    is_up: bool
    is_loopback: bool
    kind: str
    """``bridge``, ``veth``, ``vlan`` …; "" for a hardware device."""
    addresses: tuple[str, ...]
    """IPv4 and IPv6, as the kernel orders them."""
    prefixes: tuple[int, ...] = attrs.field(default=(), eq=False)
    """The prefix length of each address; known only on Linux."""

    def usable(self, version: int) -> tuple[str, ...]:
        """Return the addresses of IP ``version`` that other hosts can use, which excludes
        link-local ones."""
        parsed = [ipaddress.ip_address(address) for address in self.addresses]
        return tuple(
            str(address)
            for address in parsed
            if address.version == version and not address.is_link_local
        )


def interfaces() -> tuple[Interface, ...]:
    """Return all interfaces in the kernel's order; none if they cannot be read."""
    try:
        if not hasattr(socket, "AF_NETLINK"):
            return tuple(_from_psutil())
        links = list(_dump(_GET_LINK, _LINK))
        addresses = list(_dump(_GET_ADDRESS, _ADDRESS))
    except OSError:
        return ()
    addresses_by_index: dict[int, dict[str, int]] = {}
    for (family, prefix, _, _, index), attributes in addresses:
        packed = attributes.get(_LOCAL_ADDRESS, attributes.get(_REMOTE_ADDRESS))
        if packed is not None and family in (socket.AF_INET, socket.AF_INET6):
            addresses_by_index.setdefault(index, {})[socket.inet_ntop(family, packed)] = prefix
    return tuple(
        Interface(
            name=attributes[_LINK_NAME].rstrip(b"\0").decode(errors="replace"),
            is_up=bool(flags & _UP),
            is_loopback=bool(flags & _LOOPBACK),
            kind=_link_kind(attributes.get(_LINK_INFO, b"")),
            addresses=tuple(addresses_by_index.get(index, ())),
            prefixes=tuple(addresses_by_index.get(index, {}).values()),
        )
        for (_, _, index, flags, _), attributes in links
    )


def _from_psutil() -> Iterator[Interface]:
    import psutil  # it is not installed on Linux

    states = psutil.net_if_stats()
    for name, entries in psutil.net_if_addrs().items():
        addresses = tuple(
            entry.address.partition("%")[0]
            for entry in entries
            if entry.family in (socket.AF_INET, socket.AF_INET6)
        )
        yield Interface(
            name=name,
            is_up=name in states and states[name].isup,
            is_loopback=any(ipaddress.ip_address(address).is_loopback for address in addresses),
            kind=next(filter(name.startswith, _VIRTUAL_PREFIXES), ""),
            addresses=addresses,
        )


def _link_kind(link_info: bytes) -> str:
    return _attributes(link_info).get(_LINK_INFO_KIND, b"").strip(b"\0").decode()


def _dump(
    request_type: int, layout: struct.Struct
) -> Iterator[tuple[tuple[int, ...], dict[int, bytes]]]:
    """Yield the kernel's entries of one kind: the fields of ``layout``, and attributes by type."""
    for reply in netlink.query(_ROUTE, request_type, netlink.DUMP, bytes(layout.size)):
        yield layout.unpack_from(reply), _attributes(reply[layout.size :])


def _attributes(data: bytes) -> dict[int, bytes]:
    attributes: dict[int, bytes] = {}
    while len(data) >= _ATTRIBUTE.size:
        length, type = _ATTRIBUTE.unpack_from(data)
        if length < _ATTRIBUTE.size:
            break
        attributes[type & _ATTRIBUTE_MASK] = data[_ATTRIBUTE.size : length]
        data = data[netlink.aligned(length) :]
    return attributes
