"""Parsing and formatting of addresses and subnets, and the rules for a network's IPAM settings.

Internally, a subnet is (bits of its address family, first address, prefix length). As in Docker, a
CIDR text with host bits means its network. Forms that only Python's ``ipaddress`` accepts (no
prefix, a netmask, a zone) are refused.
"""

from __future__ import annotations

import re
from functools import lru_cache
from ipaddress import AddressValueError, IPv4Address, IPv4Network, IPv6Address, IPv6Network

from pyswarm._base.arguments import check_type
from pyswarm.errors import InvalidArgument

IPV4_BITS = 32
IPV6_BITS = 128

AddressLike = str | IPv4Address | IPv6Address
SubnetLike = str | IPv4Network | IPv6Network

_IPV4 = re.compile(r"\.".join([r"(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])"] * 4))


def address_text(name: str, address: AddressLike) -> str:
    """Return the argument ``name``, an address, as a string. Raises ``InvalidArgument``."""
    check_type(name, address, AddressLike, "a string or an ip_address")
    return str(address)


def subnet_text(name: str, subnet: SubnetLike) -> str:
    """Return the argument ``name``, a subnet, as a string. Raises ``InvalidArgument``."""
    check_type(name, subnet, SubnetLike, "a CIDR string or an ip_network")
    return str(subnet)


@lru_cache(maxsize=4096)  # an address is parsed when it is leased, checked and released
def parse_address(text: str) -> tuple[int, int]:
    """Parse an address to (bits of its family, number). Raises ValueError."""
    if match := _IPV4.fullmatch(text):  # several times as fast as ``IPv4Address``
        a, b, c, d = match.groups()
        return IPV4_BITS, int(a) << 24 | int(b) << 16 | int(c) << 8 | int(d)
    if ":" not in text:
        return IPV4_BITS, int(IPv4Address(text))
    if "%" in text:
        raise AddressValueError(f"zones are not allowed in {text!r}")
    return IPV6_BITS, int(IPv6Address(text))


def parse_cidr(text: str) -> tuple[int, int, int]:
    """Parse a CIDR text to (bits, first address, prefix length). Raises ValueError."""
    address, slash, prefix_text = text.partition("/")
    if not slash or not (prefix_text.isascii() and prefix_text.isdigit()):
        raise ValueError(f"invalid CIDR address: {text}")
    bits, number = parse_address(address)
    prefix = int(prefix_text)
    if prefix > bits or len(prefix_text) > 3:
        raise ValueError(f"invalid CIDR address: {text}")
    host_bits = bits - prefix
    return bits, number >> host_bits << host_bits, prefix


def parse_subnet(subnet: SubnetLike) -> tuple[int, int, int]:
    """Parse a user's subnet as :func:`parse_cidr` does. Raises ``InvalidArgument``."""
    try:
        return parse_cidr(subnet_text("subnet", subnet))
    except ValueError:
        raise InvalidArgument(f"ipam configuration: invalid subnet {subnet}") from None


def format_address(bits: int, number: int) -> str:
    if bits == IPV4_BITS:
        return f"{number >> 24}.{number >> 16 & 255}.{number >> 8 & 255}.{number & 255}"
    return str(IPv6Address(number))


def format_cidr(bits: int, number: int, prefix: int) -> str:
    """Format a subnet, or an address with its network's prefix length."""
    return f"{format_address(bits, number)}/{prefix}"


def _contains(outer: tuple[int, int, int], bits: int, number: int) -> bool:
    shift = outer[0] - outer[2]
    return outer[0] == bits and outer[1] >> shift == number >> shift


def check_ipam_config(
    subnet: SubnetLike, gateway: AddressLike | None = None, range: SubnetLike | None = None
) -> None:
    """Check the IPAM settings of a network.

    Raises:
        InvalidArgument: a setting is invalid; the message is Docker's, ``ipam configuration: …``.
    """
    outer = parse_subnet(subnet)
    if range:
        try:
            inner = parse_cidr(subnet_text("range", range))
        except ValueError:
            raise InvalidArgument(f"ipam configuration: invalid range {range}") from None
        if not _contains(outer, *inner[:2]) or inner[2] < outer[2]:
            raise InvalidArgument(
                f"ipam configuration: subnet {subnet} does not contain range {range}"
            )
    if gateway:
        try:
            bits, number = parse_address(address_text("gateway", gateway))
        except ValueError:
            raise InvalidArgument(f"ipam configuration: invalid gateway {gateway}") from None
        if not _contains(outer, bits, number):
            raise InvalidArgument(
                f"ipam configuration: subnet {subnet} does not contain gateway {gateway}"
            )
