"""The route between a host and the tasks that have network namespaces of their own.

Each task gets an interface on one bridge. The host sees only a link to that bridge, whose name is
unique to the node. Over this link the host reaches the tasks, for their published ports, and they
reach the outside with the host's address. Tasks do not reach each other over it.

The link disappears with the node. Its firewall rules remain after a ``kill -9``; they have the
link's name, so the next node recognizes and removes them.
"""

import os
import socket
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Address, IPv4Network
from zlib import crc32

from pyroute2 import IPRoute
from pyroute2.netlink.exceptions import NetlinkError

from pyswarm._core.network.overlay import mac_of
from pyswarm._io.dataplane.dns.resolvconf import ResolvFile
from pyswarm._io.dataplane.overlay import filters, namespaces
from pyswarm._io.dataplane.overlay.fabric import Fabric, TaskInterface, dump_consistently
from pyswarm._io.dataplane.overlay.firewall import Firewall
from pyswarm._io.dataplane.overlay.gateway_subnet import (
    POOL_VARIABLE,
    PREFIX,
    configured_pools,
    free_subnet,
)
from pyswarm._io.host.host_report import HostReport
from pyswarm.ipam import Subnet

BRIDGE, UPLINK = "gateway", "uplink"


class Gateway:
    """The gateway of one node. Methods run in the fabric's thread. ``subnet`` has the addresses at
    which the host reaches the tasks."""

    def __init__(self, fabric: Fabric, node_id: str, peers: Iterable[str] = ()) -> None:
        self._fabric = fabric
        self.name: str = f"{filters.NAME}{crc32(node_id.encode()) & 0xFFFFFF:06x}"
        fabric.add_bridge(BRIDGE)
        with namespaces.inside(fabric.host), IPRoute() as links:
            # The kernel removes the link of this node's last run only some time after a kill.
            for index in links.link_lookup(ifname=self.name):
                with suppress(NetlinkError):
                    links.link("del", index=index)
            filters.sweep()
            pools = configured_pools(os.environ)
            used = _used_networks(links, peers)
            self.subnet: Subnet = Subnet(str(free_subnet(pools, used, crc32(node_id.encode()))))
            self._set_up_link(links)
            self._firewall = Firewall(self.name, self.subnet.cidr)

    def _set_up_link(self, links: IPRoute) -> None:
        """Create whatever is missing of the link, its address and its route."""
        address = self.subnet.gateway
        if not links.link_lookup(ifname=self.name):
            peer = {"ifname": UPLINK, "net_ns_fd": self._fabric.namespace}
            # With a fixed MAC address, the tasks' ARP entries stay valid for a new link.
            links.link("add", ifname=self.name, kind="veth", peer=peer, address=mac_of(address))
        with namespaces.inside(self._fabric.namespace):
            self._fabric.adopt(UPLINK, BRIDGE)
        index = links.link_lookup(ifname=self.name)[0]
        links.addr("replace", index=index, address=address, prefixlen=PREFIX)
        links.link("set", index=index, state="up")
        if not self._is_routed():
            links.route("replace", dst=self.subnet.cidr, oif=index, scope="link", prefsrc=address)

    def _is_routed(self) -> bool:
        """Return whether the host's route to the tasks uses the link. This sends no packet."""
        with socket.socket(type=socket.SOCK_DGRAM) as sock:
            error = sock.connect_ex((str(IPv4Address(self.subnet.gateway) + 1), 1))
            return not error and sock.getsockname()[0] == self.subnet.gateway

    def repair(self, report: HostReport) -> None:
        """Set up again whatever has been removed from the host."""
        with namespaces.inside(self._fabric.host):
            if not self._is_routed():
                with IPRoute() as links:
                    self._set_up_link(links)
                if self._is_routed():
                    report.repaired.append(f"the link {self.name}")
                else:
                    report.problems.append(
                        f"another route hides its tasks' addresses {self.subnet.cidr}; remove that "
                        f"route, or set {POOL_VARIABLE} to unused ranges and restart the node"
                    )
            self._firewall.repair(report)

    def plug(
        self, name: str, address: str, *, has_default_route: bool, more: Iterable[str] = ()
    ) -> TaskInterface:
        """Return a task's interface, with its leased ``address`` and ``more`` addresses."""
        gateway = self.subnet.gateway if has_default_route else ""
        addresses = (f"{address}/{PREFIX}", *more)
        return TaskInterface(
            BRIDGE, name, mac_of(address), addresses, gateway=gateway, is_isolated=True
        )

    def exempt_from_tracking(self, ports: Iterable[int]) -> None:
        """Exempt packets between hosts to these UDP ports from connection tracking."""
        with namespaces.inside(self._fabric.host):
            self._firewall.exempt_from_tracking(ports)

    def close(self) -> None:
        """Remove the link and its rules from the host, and restore its forwarding setting."""
        with namespaces.inside(self._fabric.host), IPRoute() as links:
            for index in links.link_lookup(ifname=self.name):
                links.link("del", index=index)
            self._firewall.close()


def _used_networks(links: IPRoute, peers: Iterable[str]) -> list[IPv4Network]:
    """Return the IPv4 addresses of peers and name servers, and the destinations of the host's
    routes except the default."""
    networks = []
    for host in (*peers, *(host for host, _ in ResolvFile().read().servers)):
        with suppress(ValueError):  # a name or an IPv6 address
            networks.append(IPv4Network(host))
    for route in dump_consistently(lambda: links.get_routes(family=socket.AF_INET)):
        if (destination := route.get("dst")) and route.get("dst_len"):
            networks.append(IPv4Network(f"{destination}/{route['dst_len']}", strict=False))
    return networks
