"""The addresses at which a node listens, and that it advertises to others.

A listening address is ``host``, ``host:port`` or ``interface[:port]``; without a port it is 2377.
As in Docker, both wildcard addresses cover IPv4 and IPv6.
The advertised address defaults to the listening address if that names one host, else to the only
address of this system; with several, the user must choose. The error messages are Docker's.
"""

from __future__ import annotations

import ipaddress
import re
import socket
from contextlib import suppress
from itertools import product

import attrs

from pyswarm._base.arguments import check_type
from pyswarm._io.host.platforms import IS_WINDOWS
from pyswarm._io.net.interfaces import interfaces
from pyswarm.errors import InvalidArgument, shown
from pyswarm.model.strings import trimmed

DEFAULT_PORT = 2377
DEFAULT_LISTEN = f"0.0.0.0:{DEFAULT_PORT}"
SWARM_SCHEME = "pyswarm://"
HOST_NAME = re.compile(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?", re.ASCII)

BAD_LISTEN = "listen address must be an IP address or network interface (with optional port number)"
BAD_ADVERTISE = (
    "advertise address must be a non-zero IP address or network interface "
    "(with optional port number)"
)
BAD_DATA_PATH = (
    "data path address must be a non-zero IP address or network interface (without a port number)"
)
NO_ADDRESS = "could not find the system's IP address"

CONTAINER_INTERFACES = re.compile(
    r"docker\d+|docker_gwbridge|br-[0-9a-f]{12}|(cni-)?podman\d+|pyswarm_[0-9a-f]{6}"
)
"""The names that Docker, Podman and pyswarm give to their interfaces."""


@attrs.frozen
class HostPort:
    """A host's address and a port."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def is_any(self) -> bool:
        """Whether this is the wildcard address, which covers all addresses of the system."""
        return ipaddress.ip_address(self.host).is_unspecified


def split(text: str, default_port: int = DEFAULT_PORT) -> HostPort:
    """Split ``host[:port]``. Raises ``InvalidArgument``. The host is not checked."""
    host, colon, port = text.rpartition(":")
    if not colon or text.endswith("]") or (":" in host and not host.startswith("[")):
        host, port = text, str(default_port)
    if not host or not (port.isascii() and port.isdigit() and int(port) < 65536):
        raise InvalidArgument(f"{text!r} is not an address")
    return HostPort(host.removeprefix("[").removesuffix("]"), int(port))


def peer_address(text: str, default_port: int) -> HostPort | None:
    """Return the canonical form of an IP address or host name with an optional port, or None if
    nothing could be reached there. Raises ``InvalidArgument`` for a malformed port."""
    address = split(trimmed(text), default_port)
    if not address.port:
        return None
    if is_ip(address.host):
        address = HostPort(str(ipaddress.ip_address(address.host)), address.port)
        return None if address.is_any else address
    return (
        HostPort(address.host.lower(), address.port) if HOST_NAME.fullmatch(address.host) else None
    )


def is_ip(host: str) -> bool:
    """Return whether ``host`` is an IP address, not a name."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def is_swarm_url(url: object) -> bool:
    """Return whether ``url`` names the replicas of a swarm, as ``pyswarm://app.internal`` does."""
    return isinstance(url, str) and trimmed(url).lower().startswith(SWARM_SCHEME)


def listen_address(text: str | None, preferred: str | None = None) -> HostPort:
    """Return the listening address; ``preferred`` is the one advertised before a restart."""
    if text is None and preferred is not None:
        text = preferred if _can_listen_at(split(preferred).host) else None
    text = text or DEFAULT_LISTEN
    check_type("listen_addr", text, str, f'a string such as "{DEFAULT_LISTEN}"')
    try:
        address = split(text)
    except InvalidArgument:
        raise InvalidArgument(f"could not parse listen address {_quote(text)}") from None
    return attrs.evolve(address, host=_resolve(address.host, BAD_LISTEN))


def bind_tcp(address: HostPort) -> socket.socket:
    """Return a TCP socket that is bound to the address. Raises ``OSError``.

    A wildcard address covers both IP versions, unless IPv6 is missing or has the port in use.
    """
    if address.host == "0.0.0.0":
        with suppress(OSError):
            return bind_tcp(HostPort("::", address.port))
    sock = socket.socket(socket.AF_INET6 if ":" in address.host else socket.AF_INET)
    try:
        # Windows reuses a closed port anyway, and the option would let it bind one that is in use.
        if not IS_WINDOWS:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if address.host == "::":
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        sock.bind((address.host, address.port))
    except OSError:
        sock.close()
        raise
    return sock


def advertise_address(text: str | None, listen: HostPort, preferred: str | None = None) -> HostPort:
    """Return the address to advertise. Raises ``InvalidArgument`` with the candidates."""
    if text is not None:
        check_type("advertise_addr", text, str, 'a string such as "192.0.2.1:2377"')
        try:
            address = split(text, listen.port)
        except InvalidArgument:
            raise InvalidArgument(BAD_ADVERTISE) from None
        address = attrs.evolve(address, host=_resolve(address.host, BAD_ADVERTISE))
        if address.is_any or not address.port:
            raise InvalidArgument(BAD_ADVERTISE)
        return address
    if not listen.is_any:
        return listen
    if preferred is not None:
        return split(preferred)
    return HostPort(_only_address(system_addresses(_version(listen.host))), listen.port)


def is_local_address(text: str) -> bool:
    """Return whether this system itself has the address ``host:port``, as opposed to a NAT in front
    of it."""
    return _can_listen_at(split(text).host)


def is_loopback(address: HostPort) -> bool:
    """Return whether only this system can reach the address."""
    return ipaddress.ip_address(address.host).is_loopback


def source_host(target: HostPort) -> str | None:
    """Return this system's address on its route to ``target``, or None if it has no route."""
    family = socket.AF_INET6 if ":" in target.host else socket.AF_INET
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as probe:
            probe.connect((target.host, target.port))  # this sends nothing
            return str(probe.getsockname()[0])
    except OSError:
        return None


def moved_address(text: str) -> str:
    """Return the new address of a node whose system no longer has the address ``text``.

    This is the system's only address. If the system has several or none, it is the old address.
    """
    if is_local_address(text):
        return text
    try:
        old = split(text)
        return str(HostPort(_only_address(system_addresses(_version(old.host))), old.port))
    except InvalidArgument:
        return text


def data_path_address(text: str) -> str:
    """Return the address for the traffic of a node's networks, or "" for an empty string. Raises
    ``InvalidArgument``."""
    if not text:
        return ""
    check_type("data_path_addr", text, str, 'a string such as "192.0.2.1"')
    host = _resolve(text, BAD_DATA_PATH)
    if ipaddress.ip_address(host).is_unspecified:
        raise InvalidArgument(BAD_DATA_PATH)
    return host


def publish_address(text: str) -> str:
    """Return the address for a node's published ports, or "" for a wildcard. Raises
    ``InvalidArgument``."""
    check_type("publish_addr", text, str, 'a string such as "192.0.2.1"')
    expected = "an IP address without a port, or a network interface of this host"
    host = text[1:-1] if text.startswith("[") and text.endswith("]") else text
    host = _resolve(host, f"publish_addr must be {expected}, not {shown(text)}")
    address = ipaddress.ip_address(host)
    if address.is_unspecified:
        return ""
    if address.is_multicast or not _can_listen_at(host):
        raise InvalidArgument(
            f"publish_addr is {host}, but this host does not have that address",
            hint="name one of its addresses, or 0.0.0.0 for all; a node keeps its last value",
        )
    return host


def host_addresses() -> list[str]:
    """Return the addresses, with prefix lengths, at which this system is connected to others."""
    return [
        f"{address}/{prefix}"
        for interface in interfaces()
        if not (interface.is_loopback or CONTAINER_INTERFACES.fullmatch(interface.name))
        for address, prefix in zip(interface.addresses, interface.prefixes, strict=False)
    ]


def _only_address(candidates: list[tuple[str, str]]) -> str:
    if not candidates:
        raise InvalidArgument(
            NO_ADDRESS,
            hint="specify the address to advertise",
            details={"missing": "advertise_addr"},
        )
    if len(candidates) == 1:
        return candidates[0][1]
    (interface, first), (other, second) = candidates[:2]
    where = (
        f"on interface {interface} ({first} and {second})"
        if interface == other
        else f"on different interfaces ({first} on {interface} and {second} on {other})"
    )
    raise InvalidArgument(
        "could not choose an IP address to advertise since this system has multiple addresses "
        f"{where}",
        hint="specify the address to advertise",
        details={"missing": "advertise_addr", "candidates": [address for _, address in candidates]},
    )


def _resolve(host: str, error_message: str) -> str:
    """Return ``host`` if it is an IP address, and otherwise the address of the interface with that
    name."""
    if is_ip(host):
        return str(ipaddress.ip_address(host))
    named = next((interface for interface in interfaces() if interface.name == host), None)
    if named is None:
        raise InvalidArgument(error_message)
    usable = named.usable(4) or named.usable(6)
    if not usable:
        raise InvalidArgument(f"interface {host} has no usable IPv4 or IPv6 address")
    if len(usable) > 1:
        raise InvalidArgument(
            f"interface {host} has more than one IPv{_version(usable[0])} address "
            f"({usable[0]} and {usable[1]})",
            hint="name the address instead of the interface",
            details={"candidates": list(usable)},
        )
    return usable[0]


def _can_listen_at(host: str) -> bool:
    """Return whether this system can listen at ``host``."""
    try:
        with socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET) as probe:
            probe.bind((host, 0))
    except OSError:
        return False
    return True


def system_addresses(version: int = 4) -> list[tuple[str, str]]:
    """Return (interface, address) for the addresses that this system may advertise. They are of IP
    ``version``, unless only the other version leads to other hosts.

    As in Docker, virtual interfaces (mostly bridges to containers) are used only if no physical
    interface has an address, as is the case inside a container. The bridges of container engines
    and the gateways of nodes come last: they lead to no other host.
    """
    up = [interface for interface in interfaces() if interface.is_up and not interface.is_loopback]
    devices = [interface for interface in up if not interface.kind]
    others = [interface for interface in up if not CONTAINER_INTERFACES.fullmatch(interface.name)]
    versions = (version, 6 if version == 4 else 4)
    for wanted, chosen in (*product(versions, (devices, others)), *product(versions, (up,))):
        if found := [(one.name, address) for one in chosen for address in one.usable(wanted)]:
            return found
    return []


def _version(host: str) -> int:
    return ipaddress.ip_address(host).version


def _quote(text: str) -> str:
    return '"' + text.replace('"', '\\"') + '"'
