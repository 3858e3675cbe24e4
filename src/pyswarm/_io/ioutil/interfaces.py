"""Lists this host's network interfaces with all their addresses, by rtnetlink.

The older ioctl returns only the first address of an interface.
"""

from __future__ import annotations

import ipaddress
import socket
import struct
from collections.abc import Iterator

import attrs

_HEADER = struct.Struct("=IHHII")  # length, type, flags, sequence number, port
_LINK = struct.Struct("=BxHiII")  # family, type, index, flags, change
_ADDRESS = struct.Struct("=BBBBI")  # family, prefix, flags, scope, index
_ATTRIBUTE = struct.Struct("=HH")  # length, type

_ERROR, _DONE = 2, 3
_NEW_LINK, _GET_LINK, _NEW_ADDRESS, _GET_ADDRESS = 16, 18, 20, 22
_DUMP = 0x301  # flags of a request for all entries
_ATTRIBUTE_MASK = 0x3FFF
_LINK_NAME, _LINK_INFO, _LINK_INFO_KIND = 3, 18, 1
_REMOTE_ADDRESS, _LOCAL_ADDRESS = 1, 2  # they differ on point-to-point links only
_UP, _LOOPBACK = 1, 8

_READ_BYTES = 1 << 16  # the kernel fills at most half of it at a time
_TIMEOUT_S = 1.0  # a generous timeout: the kernel answers at once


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
    if not hasattr(socket, "AF_NETLINK"):
        return ()
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 0) as kernel:
            kernel.settimeout(_TIMEOUT_S)
            links = list(_dump(kernel, _GET_LINK, _NEW_LINK, _LINK))
            addresses = list(_dump(kernel, _GET_ADDRESS, _NEW_ADDRESS, _ADDRESS))
    except OSError:
        return ()
    addresses_by_index: dict[int, list[str]] = {}
    for (family, _, _, _, index), attributes in addresses:
        packed = attributes.get(_LOCAL_ADDRESS, attributes.get(_REMOTE_ADDRESS))
        if packed is not None and family in (socket.AF_INET, socket.AF_INET6):
            addresses_by_index.setdefault(index, []).append(socket.inet_ntop(family, packed))
    return tuple(
        Interface(
            name=attributes[_LINK_NAME].rstrip(b"\0").decode(errors="replace"),
            is_up=bool(flags & _UP),
            is_loopback=bool(flags & _LOOPBACK),
            kind=_link_kind(attributes.get(_LINK_INFO, b"")),
            addresses=tuple(addresses_by_index.get(index, ())),
        )
        for (_, _, index, flags, _), attributes in links
    )


def _link_kind(link_info: bytes) -> str:
    return _attributes(link_info).get(_LINK_INFO_KIND, b"").strip(b"\0").decode()


def _dump(
    kernel: socket.socket, request_type: int, reply_type: int, layout: struct.Struct
) -> Iterator[tuple[tuple[int, ...], dict[int, bytes]]]:
    """Yield the kernel's entries of one kind: the fields of ``layout``, and attributes by type."""
    size = _HEADER.size + layout.size
    kernel.send(_HEADER.pack(size, request_type, _DUMP, request_type, 0) + bytes(layout.size))
    while True:
        data = kernel.recv(_READ_BYTES)
        while data:
            length, type, _, sequence, _ = _HEADER.unpack_from(data)
            message, data = data[:length], data[_aligned(length) :]
            if sequence != request_type:
                continue
            if type == _DONE:
                return
            if type == _ERROR:
                raise OSError("the kernel does not list its network interfaces")
            if type == reply_type:
                yield layout.unpack_from(message, _HEADER.size), _attributes(message[size:])


def _attributes(data: bytes) -> dict[int, bytes]:
    attributes: dict[int, bytes] = {}
    while len(data) >= _ATTRIBUTE.size:
        length, type = _ATTRIBUTE.unpack_from(data)
        if length < _ATTRIBUTE.size:
            break
        attributes[type & _ATTRIBUTE_MASK] = data[_ATTRIBUTE.size : length]
        data = data[_aligned(length) :]
    return attributes


def _aligned(length: int) -> int:
    return (length + 3) & ~3
