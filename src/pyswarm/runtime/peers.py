"""The peers of ``Cluster.form``: their addresses, and a survey of their states."""

from __future__ import annotations

import ipaddress
import re
import socket
from collections.abc import Iterable, Sequence

import attrs
import trio

from pyswarm.errors import InvalidArgument, shown
from pyswarm.ioutil.addresses import Address, split
from pyswarm.model.strings import trimmed
from pyswarm.node.formation import NoAnswer, PeerState
from pyswarm.runtime.tls.forming import ask_peer, derive_keys

RESOLVE_S = 5.0  # the timeout of resolving one name: the resolver's own for one attempt
SURVEYED_AT_ONCE = 32  # half of the unauthenticated connections that a node accepts
HOST_NAME = re.compile(r"([\w-]{1,63}\.)*[\w-]{1,63}\.?", re.ASCII)
EXAMPLE = 'pass a list such as ["10.0.0.5", "10.0.0.6:2377"], or one DNS name'


@attrs.frozen
class PeerList:
    """The checked arguments that say who the peers are; :meth:`parse` creates them."""

    entries: tuple[Address, ...]
    managers: int
    family: socket.AddressFamily
    keys: tuple[bytes, ...] = attrs.field(repr=False)

    @classmethod
    def parse(
        cls,
        peers: str | Sequence[str],
        managers: int | None,
        secret: str | Sequence[str],
        listen: Address,
    ) -> PeerList:
        """Check the arguments. A peer's default port is that of ``listen``. Raises
        ``InvalidArgument``."""
        given = [peers] if isinstance(peers, str) else peers
        if not isinstance(given, Sequence) or not given:
            raise InvalidArgument(f"invalid peers: {shown(peers)}", hint=EXAMPLE)
        if not listen.port:
            raise InvalidArgument("listen_addr needs a fixed port, at which the peers find it")
        entries = tuple(dict.fromkeys(_entry(one, listen.port) for one in given))
        family = socket.AF_INET6 if ":" in listen.host else socket.AF_INET
        count = len(entries) if managers is None else managers
        parsed = cls(entries, count, family, derive_keys(secret))
        if parsed.is_one_name and managers is None:
            raise InvalidArgument(
                f"the number of replicas behind the DNS name {entries[0].host} is unknown",
                hint="pass the number of managers, such as managers=3",
            )
        if type(count) is not int or count < 1:
            raise InvalidArgument(f"managers must be a positive integer, not {shown(count)}")
        if count > len(entries) and not parsed.is_one_name:
            raise InvalidArgument(f"managers is {count}, but there are only {len(entries)} peers")
        return parsed

    @property
    def is_one_name(self) -> bool:
        """Whether one DNS name stands for all replicas."""
        return len(self.entries) == 1 and not _is_ip(self.entries[0].host)

    async def resolve(self) -> tuple[list[str], dict[str, NoAnswer]]:
        """Return the peers' present addresses, and the names that have none."""
        addrs: list[str] = []
        unresolved: dict[str, NoAnswer] = {}

        async def resolve(entry: Address) -> None:
            try:
                with trio.fail_after(RESOLVE_S):
                    found = await trio.socket.getaddrinfo(
                        entry.host, entry.port, self.family, socket.SOCK_STREAM
                    )
            except (OSError, trio.TooSlowError):
                unresolved[str(entry)] = NoAnswer("unreachable", "the name does not resolve")
            else:
                addrs.extend(str(Address(str(one[4][0]), entry.port)) for one in found)

        async with trio.open_nursery() as nursery:
            for entry in self.entries:
                if _is_ip(entry.host):
                    addrs.append(str(entry))
                else:
                    nursery.start_soon(resolve, entry)
        return addrs, unresolved

    async def survey(self, addrs: Iterable[str]) -> dict[str, PeerState | NoAnswer]:
        """Ask the replicas at ``addrs`` for their states."""
        answers: dict[str, PeerState | NoAnswer] = {}
        limiter = trio.CapacityLimiter(SURVEYED_AT_ONCE)

        async def ask(addr: str) -> None:
            async with limiter:
                answers[addr] = await ask_peer(addr, self.keys)

        async with trio.open_nursery() as nursery:
            for addr in set(addrs):
                nursery.start_soon(ask, addr)
        return {addr: answers[addr] for addr in sorted(answers)}


def _entry(text: object, default_port: int) -> Address:
    if isinstance(text, str):
        address = split(trimmed(text), default_port)
        if _is_ip(address.host):
            address = Address(str(ipaddress.ip_address(address.host)), address.port)
            if address.port and not address.is_any:
                return address
        elif address.port and HOST_NAME.fullmatch(address.host):
            return Address(address.host.lower(), address.port)
    raise InvalidArgument(f"{shown(text)} is not the address of a peer", hint=EXAMPLE)


def _is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True
