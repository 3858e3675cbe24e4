"""Resolves the addresses of the peers of ``Cluster.form``, and asks each peer for its state."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Sequence

import attrs
import trio

from pyswarm.errors import InvalidArgument, shown
from pyswarm.ioutil.addresses import (
    HostPort,
    is_ip,
    is_local_address,
    is_loopback,
    peer_address,
    source_host,
    split,
)
from pyswarm.ioutil.shared_secret import derive_keys
from pyswarm.node.formation import NoAnswer, PeerState
from pyswarm.runtime.tls.forming import ask_peer

RESOLVE_S = 5.0  # the timeout for resolving one name, equal to one attempt of the resolver
STRAGGLER_WAIT_S = 1.0
"""How long a survey waits for the other peers once a manager has answered. DNS may still list
replicas that are gone, and connections to such replicas only fail by timing out."""
SURVEY_CONCURRENCY = 32  # half of the unauthenticated connections that a node accepts
EXAMPLE = 'pass a list such as ["10.0.0.5", "10.0.0.6:2377"], or one DNS name'


@attrs.frozen
class PeerList:
    """The validated arguments that identify the peers. Use :meth:`parse` to create them."""

    entries: tuple[HostPort, ...]
    managers: int
    listen: HostPort
    keys: tuple[bytes, ...] = attrs.field(repr=False)

    @classmethod
    def parse(
        cls,
        peers: str | Sequence[str],
        managers: int | None,
        secret: str | Sequence[str],
        listen: HostPort,
    ) -> PeerList:
        """Check the arguments. A peer's default port is the port of ``listen``. Raises
        ``InvalidArgument``."""
        given = [peers] if isinstance(peers, str) else peers
        if not isinstance(given, Sequence) or not given:
            raise InvalidArgument(f"invalid peers: {shown(peers)}", hint=EXAMPLE)
        if not listen.port:
            raise InvalidArgument("listen_addr needs a fixed port, at which the peers find it")
        entries = tuple(dict.fromkeys(_parse_entry(peer, listen.port) for peer in given))
        count = len(entries) if managers is None else managers
        parsed = cls(entries, count, listen, derive_keys(secret))
        if parsed.is_single_dns_name and managers is None:
            raise InvalidArgument(
                f"the number of replicas behind the DNS name {entries[0].host} is unknown",
                hint="pass the number of managers, such as managers=3",
            )
        if type(count) is not int or count < 1:
            raise InvalidArgument(f"managers must be a positive integer, not {shown(count)}")
        if count > len(entries) and not parsed.is_single_dns_name:
            raise InvalidArgument(f"managers is {count}, but there are only {len(entries)} peers")
        return parsed

    @property
    def is_single_dns_name(self) -> bool:
        """Whether a single DNS name resolves to all replicas."""
        return len(self.entries) == 1 and not is_ip(self.entries[0].host)

    async def resolve(self) -> tuple[list[str], dict[str, NoAnswer]]:
        """Return the peers' current addresses, and the names that could not be resolved."""
        addrs: list[str] = []
        resolved: list[HostPort] = []
        family = socket.AF_INET6 if ":" in self.listen.host else socket.AF_INET
        unresolved: dict[str, NoAnswer] = {}

        async def resolve(entry: HostPort) -> None:
            try:
                with trio.fail_after(RESOLVE_S):
                    address_infos = await trio.socket.getaddrinfo(
                        entry.host, entry.port, family, socket.SOCK_STREAM
                    )
            except (OSError, trio.TooSlowError):
                unresolved[str(entry)] = NoAnswer("unreachable", "the name does not resolve")
            else:
                resolved.extend(HostPort(str(addr[4][0]), entry.port) for addr in address_infos)

        async with trio.open_nursery() as nursery:
            for entry in self.entries:
                if is_ip(entry.host):
                    addrs.append(str(entry))
                else:
                    nursery.start_soon(resolve, entry)
        # Debian maps a host's own name to 127.0.1.1, but its peers know it by another address.
        own_host = self.own_host([*addrs, *map(str, resolved)])
        for address in resolved:
            host = own_host if own_host is not None and is_loopback(address) else address.host
            addrs.append(str(HostPort(host, address.port)))
        return addrs, unresolved

    def own_host(self, addrs: Iterable[str]) -> str | None:
        """Return the IP address at which the replicas at ``addrs`` would reach this replica, or
        None if they are all on the loopback interface."""
        remote = [addr for addr in map(split, sorted(addrs)) if not is_loopback(addr)]
        if not remote or is_loopback(self.listen):
            return None
        if not self.listen.is_any:
            return self.listen.host
        return next(filter(None, map(source_host, remote)), None)

    def is_own(self, addr: str) -> bool:
        """Return whether this replica listens at ``addr``."""
        if not self.listen.is_any:
            return addr == str(self.listen)
        return split(addr).port == self.listen.port and is_local_address(addr)

    def has_host(self, name: str) -> bool:
        """Return whether an entry refers to the host ``name``. For example, the entry ``web-0.app``
        refers to the host ``web-0``."""
        names = (entry.host for entry in self.entries if entry.port == self.listen.port)
        return any(not is_ip(host) and f"{host}.".startswith(f"{name.lower()}.") for host in names)

    async def survey(
        self, addrs: Iterable[str], node_id: str = ""
    ) -> dict[str, PeerState | NoAnswer]:
        """Ask the replicas at ``addrs`` for their states. ``node_id`` is the id of the asking
        replica."""
        answers: dict[str, PeerState | NoAnswer] = dict.fromkeys(
            sorted(addrs), NoAnswer("unreachable", "timed out")
        )
        limiter = trio.CapacityLimiter(SURVEY_CONCURRENCY)

        async def ask(addr: str) -> None:
            async with limiter:
                answer = answers[addr] = await ask_peer(addr, self.keys, node_id=node_id)
            if isinstance(answer, PeerState) and answer.token and answer.node_id != node_id:
                scope = nursery.cancel_scope
                scope.deadline = min(scope.deadline, trio.current_time() + STRAGGLER_WAIT_S)

        async with trio.open_nursery() as nursery:
            for addr in answers:
                nursery.start_soon(ask, addr)
        return answers


def _parse_entry(text: object, default_port: int) -> HostPort:
    if isinstance(text, str) and (address := peer_address(text, default_port)) is not None:
        return address
    raise InvalidArgument(f"{shown(text)} is not the address of a peer", hint=EXAMPLE)
