"""A node's *fabric*: a network namespace with a bridge and a VXLAN link for each overlay network.

The node holds the only reference to that namespace, so the kernel removes everything in it when the
node ends, in whatever way. The host sees only the gateway (:mod:`.gateway`), so overlay addresses
never conflict with the host's addresses. All methods run in one thread, which has entered the
namespace.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Any

import attrs
from pyroute2 import IPRoute
from pyroute2.netlink.exceptions import NetlinkDumpInterrupted, NetlinkError

from pyswarm._core.network.overlay import (
    LoadBalancingRule,
    Neighbour,
    OwnAddress,
    Peer,
    Rule,
    Segment,
    Tunnels,
)
from pyswarm._io.dataplane.overlay import filters, namespaces, tunnels
from pyswarm._io.dataplane.overlay.flows import forget_flows
from pyswarm._io.dataplane.overlay.pings import Pings
from pyswarm._io.host import fork

VXLAN_BYTES = 50, 70
"""The bytes that VXLAN adds to each packet, between hosts with IPv4 and with IPv6."""

MTU_MAX, MTU_USUAL = 65_535, 1500

SETTINGS = {
    "ipv4/ip_forward": "1",
    "ipv6/conf/all/forwarding": "1",
    "ipv4/conf/all/send_redirects": "0",
    "ipv4/conf/default/send_redirects": "0",
    "bridge/bridge-nf-call-iptables": "0",
    "bridge/bridge-nf-call-ip6tables": "0",
    "ipv6/conf/default/accept_dad": "0",
    "ipv4/ping_group_range": f"{os.getegid()} {os.getegid()}",  # the group that may send pings
}
TASK_SETTINGS = {
    "ipv4/ip_unprivileged_port_start": "0",
    "ipv6/conf/default/accept_dad": "0",
    "ipv6/conf/all/accept_dad": "0",
}
"""A task has all ports of its namespace to itself, so those below 1024 need no privilege."""

DUMP_ATTEMPTS = 20
"""How often to retry a netlink dump that a concurrent change has interrupted. Dumping a thousand
addresses takes only milliseconds."""

ALIAS = "pyswarm"  # marks the interfaces that a node gives to tasks

NTF_SELF = 2


@attrs.frozen
class TaskInterface:
    """One interface of a task, with its bridge and addresses."""

    bridge: str
    name: str
    mac: str
    addresses: tuple[str, ...]
    """The addresses, with prefix lengths."""
    gateway: str = ""
    """The address of the default route; "" if the route does not use this interface."""
    is_isolated: bool = False
    """Whether the interface reaches only the host, and no other task on its bridge."""


class Fabric:
    """The namespace, bridges and VXLAN links of one node."""

    def __init__(self, key: str = "") -> None:
        """Make the namespace. ``key`` is the node's private key, for encrypted networks."""
        self._key = key
        self._tunnels: tunnels.WireGuardInterface | None = None
        self.host: int = namespaces.current()
        """The host's own namespace, in which VXLAN packets are sent and received."""
        namespaces.enter_new()
        self.namespace: int = namespaces.current()
        namespaces.set_sysctls(SETTINGS)
        self.links: Any = IPRoute()
        with namespaces.inside(self.host):
            self._on_host = IPRoute()
        self.links.link("set", index=1, state="up")
        filters.apply(filters.OVERLAY_TABLE)
        self.pings: Pings = Pings()
        self._segments: dict[str, Segment] = {}
        self._indexes: dict[str, int] = {}
        self._mtus: dict[str, int] = {}
        self._ports = 0
        namespaces.close_sockets_on_fork(self.namespace)

    def close(self) -> None:
        """Release the namespace: the kernel removes everything in it."""
        if self._tunnels is not None:
            self._tunnels.close()
        self.pings.close()
        self.links.close()
        self._on_host.close()
        namespaces.enter(self.host)
        fork.close(self.namespace)
        fork.close(self.host)

    def apply(self, gone: Sequence[Rule], new: Sequence[Rule]) -> None:
        """Apply a difference between rules; see :func:`pyswarm._core.network.difference`. After an
        error the same call may be repeated."""
        balances = [
            [item for item in rules if isinstance(item, LoadBalancingRule)] for rules in (gone, new)
        ]
        filters.apply(filters.balancer_script(*balances))
        forget_flows(*balances)
        replaced = [added.network_id for added in new if isinstance(added, Segment)]
        for rule in gone:
            if isinstance(rule, Segment):
                self._remove_segment(rule, keeps_bridge=rule.network_id in replaced)
            else:
                self._remove(rule)
        for rule in new:
            self._add(rule)

    def bridge_of(self, network_id: str) -> str:
        """Return the name of a network's bridge, or "" if this node does not have the network."""
        segment = self._segments.get(network_id)
        return _bridge(segment) if segment is not None else ""

    def mtus(self) -> dict[str, int]:
        """Return the MTU of each network's tasks, by the network's id."""
        return {id: self._mtus[_bridge(segment)] for id, segment in self._segments.items()}

    def add_bridge(self, name: str, mtu: int = MTU_USUAL) -> int:
        """Make a bridge that is up; return its index."""
        self.links.link("add", ifname=name, kind="bridge", br_mcast_snooping=0)
        index = self._indexes[name] = self._index(name)
        self.links.link("set", index=index, mtu=mtu, state="up")
        self._mtus[name] = mtu
        return index

    def adopt(self, link: str, bridge: str) -> None:
        """Attach a link, which was moved to this namespace, to a bridge."""
        index = self._index(link)
        self.links.link("set", index=index, master=self._indexes[bridge], state="up")

    def plug(self, namespace: int, plugs: Iterable[TaskInterface]) -> list[int]:
        """Add interfaces to a task's namespace; return the indexes of their other ends here."""
        plugs, ports = tuple(plugs), []
        for plug in plugs:
            self._ports += 1
            name = f"p{self._ports}"
            mtu = self._mtus[plug.bridge]
            peer = {"ifname": plug.name, "net_ns_fd": namespace, "address": plug.mac, "mtu": mtu}
            self.links.link("add", ifname=name, kind="veth", mtu=mtu, peer=peer)
            index = self._index(name)
            ports.append(index)
            self.links.link("set", index=index, master=self._indexes[plug.bridge], state="up")
            if plug.is_isolated:
                self.links.brport("set", index=index, isolated=1)
        with namespaces.inside(namespace):
            namespaces.set_sysctls(TASK_SETTINGS)
            with IPRoute() as links:
                links.link("set", index=1, state="up")
                for plug in plugs:
                    _configure(links, plug)
        return ports

    def clear(self, namespace: int, name: str = "") -> list[str]:
        """Remove the interfaces that an earlier node gave a task (only ``name``, if given), which
        the kernel may not have removed yet. Return the names of the other interfaces, such as those
        that a container engine added."""
        others = []
        with namespaces.inside(namespace), IPRoute() as links:
            for link in dump_consistently(links.get_links):
                if link.get("ifalias") == ALIAS and name in ("", link.get("ifname")):
                    _ignore_errno(errno.ENODEV, links.link, "del", index=link["index"])
                else:
                    others.append(link.get("ifname"))
        return others

    def unplug(self, ports: Iterable[int]) -> None:
        """Remove the interfaces of a task, even if a process still holds its namespace."""
        for index in ports:
            _ignore_errno(errno.ENODEV, self.links.link, "del", index=index)

    # -- helpers

    def _add(self, rule: Rule) -> None:
        """Apply a new rule. A rule whose segment does not exist yet is skipped:
        :func:`~pyswarm._core.network.difference` repeats it with the segment."""
        match rule:
            case Tunnels():
                if self._tunnels is None:
                    mtu = (
                        self._host_mtu(self._on_host, rule.host)
                        - tunnels.OVERHEAD_BYTES[":" in rule.host]
                    )
                    handles = self.links, self._on_host, self.namespace
                    self._tunnels = tunnels.WireGuardInterface(rule, self._key, *handles, mtu)
                    namespaces.close_sockets_on_fork(self.namespace)
                self._tunnels.set_secret(rule.secret)
            case Peer() if self._tunnels is not None:
                self._tunnels.add_peer(rule)
            case Segment() if rule.network_id not in self._segments:
                self._add_segment(rule)
            case OwnAddress() if rule.network_id in self._segments:
                self._change_own_address("replace", rule)
            case Neighbour() if rule.network_id in self._segments:
                _check_same_version(self._segments[rule.network_id].host, rule.host)
                self._change_neighbour("replace", rule)

    def _remove(self, rule: Rule) -> None:
        match rule:
            case Peer() if self._tunnels is not None:
                self._tunnels.remove_peer(rule)
            case OwnAddress() if rule.network_id in self._segments:
                _ignore_errno(errno.EADDRNOTAVAIL, self._change_own_address, "del", rule)
            case Neighbour() if rule.network_id in self._segments:
                _ignore_errno(errno.ENOENT, self._change_neighbour, "del", rule)

    def _remove_segment(self, rule: Segment, *, keeps_bridge: bool) -> None:
        """Remove a segment. ``keeps_bridge`` keeps its bridge, to which tasks may be attached."""
        name = _bridge(rule)
        for link in (_tunnel(rule),) if keeps_bridge else (_tunnel(rule), name):
            if (index := self._indexes.pop(link, 0)) != 0:
                _ignore_errno(errno.ENODEV, self.links.link, "del", index=index)
        self._segments.pop(rule.network_id, None)
        if not keeps_bridge:
            filters.apply(filters.forwarding_script(name, is_on=False))

    def _add_segment(self, rule: Segment) -> None:
        is_ipv6 = ":" in rule.host
        links = self.links if rule.is_encrypted else self._on_host
        mtu = min(self._host_mtu(links, rule.host) - VXLAN_BYTES[is_ipv6], rule.mtu or MTU_MAX)
        bridge, tunnel = _bridge(rule), _tunnel(rule)
        if index := self._indexes.pop(tunnel, 0):  # an earlier attempt has failed halfway
            _ignore_errno(errno.ENODEV, self.links.link, "del", index=index)
        source = rule.host
        if not dump_consistently(lambda: links.get_addr(address=rule.host)):
            source = "::" if is_ipv6 else "0.0.0.0"  # behind a NAT, the kernel chooses the source
        # The link is made from the host's namespace, which sends and receives its packets, but
        # directly in this namespace, so that it never appears on the host.
        links.link(
            "add",
            ifname=tunnel,
            kind="vxlan",
            net_ns_fd=self.namespace,
            vxlan_id=rule.vxlan_id,
            vxlan_port=rule.port,
            vxlan_learning=False,
            vxlan_proxy=True,
            **{"vxlan_local6" if is_ipv6 else "vxlan_local": source},
        )
        self._indexes[tunnel] = self._index(tunnel)
        self.links.link("set", index=self._indexes[tunnel], mtu=mtu)
        master = self._indexes.get(bridge) or self.add_bridge(bridge, mtu)
        try:
            self.links.link("set", index=self._indexes[tunnel], master=master, state="up")
        except NetlinkError as error:
            if error.code != errno.EADDRINUSE:
                raise
            raise OSError(
                error.code,
                f"another program uses UDP port {rule.port}, which VXLAN needs; stop that program "
                "(such as Docker's swarm mode), or create the swarm with another data path port",
            ) from error
        filters.apply(filters.forwarding_script(bridge, is_on=True))
        self._segments[rule.network_id] = rule

    def _change_own_address(self, action: str, rule: OwnAddress) -> None:
        """Add or remove an address of the node itself."""
        index = self._indexes[_bridge(self._segments[rule.network_id])]
        plain, _, prefix = rule.address.partition("/")
        if action != "del" and rule.mac:
            self.links.link("set", index=index, address=rule.mac)
        self.links.addr(action, index=index, address=plain, prefixlen=int(prefix))

    def _change_neighbour(self, action: str, rule: Neighbour) -> None:
        """Add or remove a neighbour's forwarding entry, and its addresses' ARP or NDP entries."""
        index = self._indexes[_tunnel(self._segments[rule.network_id])]
        self.links.fdb(
            action,
            ifindex=index,
            lladdr=rule.mac,
            dst=rule.host,
            port=rule.port,
            flags=NTF_SELF,
        )
        fields = {"state": "permanent"} if action != "del" else {}
        for address in rule.addresses:
            self.links.neigh(action, ifindex=index, dst=address, lladdr=rule.mac, **fields)

    def _host_mtu(self, links: IPRoute, host: str) -> int:
        """Return the MTU of the interface with this address, or else of the default route."""
        indexes = [
            info.get("index") for info in dump_consistently(lambda: links.get_addr(address=host))
        ]
        if not indexes:
            indexes = [route.get("oif") for route in dump_consistently(links.get_default_routes)]
        for index in indexes:
            if index:
                return int(links.get_links(index)[0].get("mtu"))
        return MTU_USUAL

    def _index(self, name: str) -> int:
        return int(self.links.link_lookup(ifname=name)[0])


def dump_consistently(ask: Callable[[], Iterable[Any]]) -> list[Any]:
    """Return the kernel's complete list. The kernel sends long lists in parts, and marks a list
    that changed meanwhile (``NLM_F_DUMP_INTR``): then it is read again, as in Docker."""
    for _ in range(DUMP_ATTEMPTS):
        with suppress(NetlinkDumpInterrupted):
            return list(ask())
    return list(ask())


def _check_same_version(own: str, other: str) -> None:
    if (":" in own) != (":" in other):
        raise OSError(
            errno.EAFNOSUPPORT,
            f"an overlay network cannot connect this node at {own} with the node at {other}, "
            "because one uses IPv4 and the other IPv6; give all nodes a data_path_addr of the "
            "same IP version",
        )


def _bridge(segment: Segment) -> str:
    return f"b{segment.vxlan_id}"


def _tunnel(segment: Segment) -> str:
    return f"x{segment.vxlan_id}"


def _configure(links: IPRoute, plug: TaskInterface) -> None:
    """Configure the task's end of an interface, from within its namespace."""
    index = links.link_lookup(ifname=plug.name)[0]
    if any(":" in address for address in plug.addresses):  # Docker disables IPv6 in its namespaces
        sysctl_dir = f"ipv6/conf/{plug.name}"
        namespaces.set_sysctls({f"{sysctl_dir}/accept_dad": "0", f"{sysctl_dir}/disable_ipv6": "0"})
    for address in plug.addresses:
        plain, _, prefix = address.partition("/")
        links.addr("add", index=index, address=plain, prefixlen=int(prefix))
    links.link("set", index=index, ifalias=ALIAS, state="up")
    if plug.gateway:
        links.route("replace", dst="default", gateway=plug.gateway, oif=index)


def _ignore_errno(number: int, function: Any, *words: Any, **fields: Any) -> None:
    """Call ``function``, and ignore the kernel's error ``number``: there was nothing to do."""
    try:
        function(*words, **fields)
    except NetlinkError as error:
        if error.code != number:
            raise
