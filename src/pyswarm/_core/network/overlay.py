"""Computes a node's kernel configuration for overlay networks, as plain values (*rules*).

``overlay_rules(view, node_id)`` is a pure function of the updates that the node received. The
driver compares its result with the rules in force (:func:`difference`) and applies the changes, so
no stale rule remains, and the order of the updates does not matter.

Each network is a VXLAN segment. The segment never floods packets: each member on another node has a
static entry with its MAC address and its host.

Segments of encrypted networks run through WireGuard tunnels between the nodes; their entries name
hosts by their addresses inside the tunnels.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import lru_cache
from hashlib import sha256
from ipaddress import IPv6Address, ip_address, ip_network
from typing import TypeAlias
from zlib import crc32

import attrs

from pyswarm._core.network.topology import ChangeKey, NetworksView, NetworkView
from pyswarm.model.objects import VXLAN_OPTION, Network
from pyswarm.model.session import NetworkMember

MTU_OPTION = "com.docker.network.driver.mtu"
INNER_PORT = 4789
"""The UDP port of VXLAN inside the tunnels."""


@attrs.frozen
class Tunnels:
    """This node's end of the tunnels of its encrypted networks, at ``host`` and the UDP port
    ``port``. All nodes share ``secret``."""

    network_id: str
    address: str
    host: str
    port: int
    secret: bytes = attrs.field(repr=False)


@attrs.frozen
class Segment:
    """A network on this node, which receives its traffic at ``host`` and the UDP port ``port``.
    ``mtu`` is the user's choice, or 0 for the largest that the hosts' own networks support."""

    network_id: str
    vxlan_id: int
    host: str
    port: int
    mtu: int = 0
    is_encrypted: bool = False


@attrs.frozen
class Peer:
    """The other end of a tunnel: a node with this public key, and its address inside the
    tunnels."""

    network_id: str
    key: str
    address: str
    host: str
    port: int


@attrs.frozen
class OwnAddress:
    """An address of this node itself on a network, with prefix length: either the address of the
    node's load balancer or a virtual IP. Other nodes know the load balancer by the hardware address
    ``mac``."""

    network_id: str
    address: str
    mac: str = ""


@attrs.frozen
class Neighbour:
    """A member on another node: its hardware address and addresses, and the host and port at which
    its node receives VXLAN traffic."""

    network_id: str
    mac: str
    addresses: tuple[str, ...]
    host: str
    port: int


@attrs.frozen
class LoadBalancingRule:
    """The targets of connections to a virtual IP; without targets they fail. Tasks in ``leaving``
    are stopping, or unreachable from here: they keep their connections but get no new ones."""

    network_id: str
    address: str
    targets: tuple[str, ...] = ()
    leaving: tuple[str, ...] = ()


Rule: TypeAlias = Tunnels | Peer | Segment | OwnAddress | Neighbour | LoadBalancingRule
Rules: TypeAlias = Mapping[ChangeKey, tuple[Rule, ...]]

_ORDER = (Tunnels, Peer, Segment, OwnAddress, Neighbour, LoadBalancingRule)
"""The order in which rules are added. Each kind of rule depends on the kinds before it."""

_NEED_SEGMENT = (Peer, OwnAddress, Neighbour)
"""The kinds of rules that need the network's segment on this node."""


def overlay_rules(
    view: NetworksView,
    node_id: str,
    subjects: Iterable[ChangeKey] | None = None,
    *,
    encrypts: bool = True,
) -> dict[ChangeKey, tuple[Rule, ...]]:
    """Return the rules for every network, member and service in ``view``, or only for those whose
    keys are in ``subjects``. An object without rules has an empty tuple. Without ``encrypts`` there
    are no rules for encrypted networks."""
    rules: dict[ChangeKey, tuple[Rule, ...]] = {}
    for key in view.change_keys() if subjects is None else subjects:
        network = view.networks.get(key[0])
        is_here = network is not None and (encrypts or not network.network.is_encrypted)
        rules[key] = tuple(_rules(network, node_id, key)) if network and is_here else ()
    return rules


def difference(
    there: Rules, wanted: Rules, doubtful: Rules | None = None
) -> tuple[list[Rule], list[Rule]]:
    """Return the rules to remove and the rules to add, each list in a valid order, to get from the
    rules in force (``there``) to ``wanted``. Objects that ``wanted`` does not name stay as they
    are, except that the rules that belong to a new segment are added again: the kernel could not
    accept them before the segment existed.

    ``doubtful`` has the rules of objects whose last change was applied only in part. It is unknown
    whether these rules are in force."""
    gone: list[Rule] = []
    new: list[Rule] = []
    for key, rules in wanted.items():
        before = there.get(key, ())
        uncertain = (doubtful or {}).get(key, ())
        gone += [rule for rule in dict.fromkeys((*before, *uncertain)) if rule not in rules]
        new += [rule for rule in rules if rule not in before or uncertain]
    if segments := {rule.network_id for rule in new if isinstance(rule, Segment)}:
        known = set(new)
        for key, rules in {**there, **wanted}.items():
            if key[0] in segments:
                new += [
                    rule for rule in rules if isinstance(rule, _NEED_SEGMENT) and rule not in known
                ]
    gone.sort(key=lambda rule: -_ORDER.index(type(rule)))
    new.sort(key=lambda rule: _ORDER.index(type(rule)))
    return gone, new


@lru_cache(4096)  # every change of a network needs the same addresses again
def mac_of(address: str) -> str:
    """Derive the hardware address from ``address``, so that nodes need not exchange it."""
    parsed = ip_address(address)
    number = int(parsed) if parsed.version == 4 else crc32(parsed.packed)
    kind = 0x42 if parsed.version == 4 else 0x46
    octets = (0x02, kind, *number.to_bytes(4, "big"))  # 0x02 means locally administered
    return ":".join(f"{octet:02x}" for octet in octets)


def inner_address(node_id: str) -> str:
    """Return the address of a node inside the tunnels."""
    return str(IPv6Address(b"\xfd" + sha256(node_id.encode()).digest()[:15]))


def vxlan_id(network: Network) -> int:
    """Return the network's VXLAN id, or 0 if it has none."""
    option = network.driver_state.get(VXLAN_OPTION, "").partition(",")[0]
    return int(option) if option.isdecimal() else 0


def with_prefix(network: Network, address: str) -> str:
    """Return ``address`` with the prefix length of its subnet in this network."""
    parsed = ip_address(address)
    for config in network.ipam:
        subnet = ip_network(config.subnet, strict=False)
        if parsed in subnet:
            return f"{address}/{subnet.prefixlen}"
    return f"{address}/{parsed.max_prefixlen}"


def _rules(view: NetworkView, node_id: str, key: ChangeKey) -> Iterable[Rule]:
    network_id, kind, id = key
    if not vxlan_id(view.network):
        return
    if kind == "network":
        local_member = next(
            (member for member in view.members.values() if member.node_id == node_id), None
        )
        if local_member is not None and local_member.host:
            yield from _segment(view, local_member)
    elif kind == "member" and (member := view.members.get(id)) is not None and member.addresses:
        if member.id == node_id:
            for address in member.addresses:
                mac = mac_of(member.addresses[0])
                yield OwnAddress(network_id, with_prefix(view.network, address), mac)
        elif member.node_id != node_id and member.host:
            yield from _neighbour(view.network, member)
    elif kind == "service" and (service := view.services.get(id)) is not None and service.address:
        is_v6 = ":" in service.address
        yield OwnAddress(network_id, f"{service.address}/{128 if is_v6 else 32}")
        yield LoadBalancingRule(network_id, service.address, *view.backends(id, is_v6=is_v6))


def _segment(view: NetworkView, local_member: NetworkMember) -> Iterable[Rule]:
    network = view.network
    option = network.spec.driver_options.get(MTU_OPTION, "")
    mtu = int(option) if option.isdecimal() else 0
    host, port = local_member.host, local_member.vxlan_port
    if network.is_encrypted:
        inner = inner_address(local_member.node_id)
        yield Tunnels(network.id, inner, host, port + 1, view.secret)
        host, port = inner, INNER_PORT
    yield Segment(network.id, vxlan_id(network), host, port, mtu, network.is_encrypted)


def _neighbour(network: Network, member: NetworkMember) -> Iterable[Rule]:
    host, port = member.host, member.vxlan_port
    if network.is_encrypted:
        inner = inner_address(member.node_id)
        if member.key:
            yield Peer(network.id, member.key, inner, host, port + 1)
        host, port = inner, INNER_PORT
    yield Neighbour(network.id, mac_of(member.addresses[0]), member.addresses, host, port)
