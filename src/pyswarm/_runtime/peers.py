"""Resolves the addresses of the peers of ``Cluster.form``, and asks each peer for its state."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import attrs
import trio

from pyswarm._base.arguments import check_count
from pyswarm._core.node.formation import NoAnswer, PeerState, states_of
from pyswarm._io.failures.errorgroups import first_error
from pyswarm._io.net.addresses import (
    HostPort,
    is_ip,
    is_local_address,
    is_loopback,
    peer_address,
    source_host,
    split,
)
from pyswarm._io.net.resolver import PATIENCE_S, Resolver
from pyswarm._io.net.shared_secret import derive_keys
from pyswarm._runtime.tls.forming import ask_peer
from pyswarm.errors import InvalidArgument, shown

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
    resolver: Resolver = attrs.field(factory=Resolver, repr=False, eq=False)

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
        check_count("managers", count)
        if count > len(entries) and not parsed.is_single_dns_name:
            raise InvalidArgument(f"managers is {count}, but there are only {len(entries)} peers")
        return parsed

    @property
    def is_single_dns_name(self) -> bool:
        """Whether a single DNS name resolves to all replicas."""
        return len(self.entries) == 1 and not is_ip(self.entries[0].host)

    async def resolve(self, wait_s: float = PATIENCE_S) -> tuple[list[str], dict[str, NoAnswer]]:
        """Return the peers' addresses, and the names that could not be resolved.

        A name whose lookup fails, or takes longer than ``wait_s``, keeps its last addresses.
        """
        addrs = [str(entry) for entry in self.entries if is_ip(entry.host)]
        named = [entry for entry in self.entries if not is_ip(entry.host)]
        answers = await self.resolver.answers((entry.host for entry in named), wait_s)
        resolved: list[HostPort] = []
        unresolved: dict[str, NoAnswer] = {}
        for entry in named:
            answer = answers[entry.host]
            usable = self._one_per_replica([HostPort(host, entry.port) for host in answer.hosts])
            resolved.extend(usable)
            if answer.failure or not usable:
                reason = answer.failure or self._missing_version()
                unresolved[str(entry)] = NoAnswer("unreachable", reason)
        # Debian maps a host's own name to 127.0.1.1, but its peers know it by another address.
        own_host = self.own_host([*addrs, *map(str, resolved)])
        for address in resolved:
            host = own_host if own_host is not None and is_loopback(address) else address.host
            addrs.append(str(HostPort(host, address.port)))
        return addrs, unresolved

    def _one_per_replica(self, found: Sequence[HostPort]) -> Sequence[HostPort]:
        """Choose among the addresses of a name, which lists a dual-stack replica twice.

        The IP version of ``listen`` is preferred. A replica that listens on all addresses takes the
        other version if it has no route for the first, or if the first lists too few replicas.
        """
        same = [addr for addr in found if (":" in addr.host) == (":" in self.listen.host)]
        other = [addr for addr in found if addr not in same]
        if not self.listen.is_any:
            return same
        routed = [addrs for addrs in (same, other) if any(map(source_host, addrs))]
        if len(routed) < 2:
            return routed[0] if routed else same or other
        needed = self.managers if self.is_single_dns_name else 1
        if len(same) >= needed or len(same) == len(other):
            return same
        return other if len(other) >= needed else found

    def _missing_version(self) -> str:
        ours, theirs = ("IPv6", "IPv4") if ":" in self.listen.host else ("IPv4", "IPv6")
        return f"the name has only {theirs} addresses, but listen_addr is an {ours} address"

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
        address = split(addr)  # a survey also lists the names that could not be resolved
        return address.port == self.listen.port and is_ip(address.host) and is_local_address(addr)

    def has_host(self, name: str) -> bool:
        """Return whether an entry refers to the host ``name``. For example, the entry ``web-0.app``
        refers to the host ``web-0``."""
        names = (entry.host for entry in self.entries if entry.port == self.listen.port)
        return any(not is_ip(host) and f"{host}.".startswith(f"{name.lower()}.") for host in names)

    async def survey(self, addrs: Iterable[str], own: PeerState) -> dict[str, PeerState | NoAnswer]:
        """Ask the replicas at ``addrs`` for their states. ``own`` is the asking replica's state.

        Behind a NAT, a replica may be unable to reach the address that it advertises, so it answers
        for that address itself. It still asks there, in case another replica has the address.
        """
        answers: dict[str, PeerState | NoAnswer] = dict.fromkeys(
            sorted(addrs), NoAnswer("unreachable", "timed out")
        )
        limiter = trio.CapacityLimiter(SURVEY_CONCURRENCY)
        is_behind_nat = own.addr in answers and not self.is_own(own.addr)
        awaited = set(answers) - ({own.addr} if is_behind_nat else set())

        def end_soon() -> None:
            scope = nursery.cancel_scope
            scope.deadline = min(scope.deadline, trio.current_time() + STRAGGLER_WAIT_S)

        async def ask(addr: str) -> None:
            async with limiter:
                answer = await ask_peer(addr, self.keys, node_id=own.node_id, caller=own)
            answers[addr] = answer
            awaited.discard(addr)
            is_manager = isinstance(answer, PeerState) and answer.token and answer.run != own.run
            if is_manager or not awaited:
                end_soon()

        with first_error():  # the leader may refuse this replica's release
            async with trio.open_nursery() as nursery:
                for addr in answers:
                    nursery.start_soon(ask, addr)
        if is_behind_nat and all(peer.run != own.run for peer in states_of(answers).values()):
            answer = answers[own.addr]
            if isinstance(answer, NoAnswer) and answer.cause == "unreachable":
                answers[own.addr] = own
        return answers


def _parse_entry(text: object, default_port: int) -> HostPort:
    if isinstance(text, str) and (address := peer_address(text, default_port)) is not None:
        return address
    raise InvalidArgument(f"{shown(text)} is not the address of a peer", hint=EXAMPLE)
