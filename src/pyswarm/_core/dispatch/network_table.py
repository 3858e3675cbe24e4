"""Computes the network state that a node needs for its tasks: the services and addresses on each
network.

All of it is derived from the store. A node is only sent its own networks, so the cost of a change
grows with the nodes on that network alone. The network ``ingress`` is left out:
published ports are forwarded by :mod:`pyswarm._core.dispatch.traffic`.
"""

import hmac
import re
from contextlib import suppress
from zlib import crc32

import attrs

from pyswarm._core.dispatch.shared_table import Rows, SharedTable
from pyswarm._core.dispatch.traffic import traffic_addr
from pyswarm._core.store import Reader
from pyswarm.model import Network, Node, NodeState, Service, Task, TaskState
from pyswarm.model.rules.causes import NodeCause, node_cause
from pyswarm.model.rules.deferred_updates import in_force
from pyswarm.model.session import (
    OVERLAY_LABEL,
    TUNNEL_LABEL,
    NetworkMember,
    NetworkNews,
    NetworkService,
    is_loopback,
)
from pyswarm.templating import TemplateError, expand
from pyswarm.templating.task import task_context

LOCAL_PORTS = range(10_000, 30_000, 2)
"""UDP ports of nodes at loopback addresses. Several nodes share such a host, so each needs its own
port. The following port is used for encrypted networks."""

Place = tuple[str, int]  # a host and a UDP port

HOST_NAME = re.compile(r"(?!localhost$)[\w.-]{1,253}", re.ASCII | re.IGNORECASE)
"""The host names that become DNS names. A template can expand to any string."""

CONTAINER_ID_DIGITS, SHORT_ID_DIGITS = 64, 12


def tunnel_endpoint(node: Node | None, view: Reader) -> Place:
    """Return where a node receives the traffic of networks; the host is "" if it has no overlay
    networking."""
    if node is None or node.description is None:
        return "", 0
    if OVERLAY_LABEL not in node.description.engine_labels:
        return "", 0
    addr = traffic_addr(node)
    host = addr.rpartition(":")[0].strip("[]")
    if is_loopback(host):
        return host, LOCAL_PORTS[crc32(addr.encode()) % len(LOCAL_PORTS)]
    return host, view.swarm.data_path_port if view.has_swarm else 0


def service_on(network_id: str, service: Service | None) -> NetworkService | None:
    """Return a service as tasks on this network see it; None if it is not there."""
    if service is None:
        return None
    service = in_force(service)
    configs = [config for config in service.spec.task.networks if config.target == network_id]
    if not configs:
        return None
    endpoint = service.endpoint
    vips = endpoint.virtual_ips if endpoint is not None else ()
    addresses = [without_prefix(vip.address) for vip in vips if vip.network_id == network_id]
    aliases = tuple(dict.fromkeys([name for config in configs for name in config.aliases]))
    ports = endpoint.ports if endpoint is not None else ()
    return NetworkService(service.id, service.spec.name, "".join(addresses[:1]), aliases, ports)


def task_on(network_id: str, task: Task | None, view: Reader) -> NetworkMember | None:
    """Return a task as a member of this network; None before it has a node and after its end."""
    if task is None or not TaskState.ASSIGNED <= task.state <= TaskState.RUNNING:
        return None
    for attachment in task.networks:
        if attachment.network_id == network_id and attachment.addresses:
            node = view.node(task.node_id)
            ports = tuple([port for port in task.port_status if not port.published_port])
            host, vxlan_port = tunnel_endpoint(node, view)
            # Outside its service, the task loses the connections that it has got from a virtual IP.
            is_lost = is_node_lost(node) and not task.takes_traffic
            is_early = task.state >= TaskState.STARTING and task.desired_state <= TaskState.COMPLETE
            return NetworkMember(
                task.id,
                task.node_id,
                host,
                tuple(map(without_prefix, attachment.addresses)),
                task.name,
                "" if is_lost else task.service_id,
                (*attachment.aliases, *task_host_names(task, node))
                if task.takes_traffic
                else attachment.aliases,
                task.takes_traffic,
                ports,
                traffic_addr(node) if ports and node is not None else "",
                vxlan_port,
                early_name=_host_name(task, node) if is_early and not task.takes_traffic else "",
            )
    return None


def task_host_names(task: Task, node: Node | None) -> list[str]:
    """Return a task's host name, and the short id of its container, which is the default host
    name."""
    names = [task.container_id[:SHORT_ID_DIGITS]] * (len(task.container_id) == CONTAINER_ID_DIGITS)
    return [*names, hostname] if (hostname := _host_name(task, node)) else names


def is_node_lost(node: Node | None) -> bool:
    """Return whether a node cannot close the connections of its tasks. A node that leaves the swarm
    is down at once, but its tasks still have their grace periods."""
    if node is None:
        return True
    return node.state is NodeState.DOWN and node_cause(node.message) is not NodeCause.LEFT


def _host_name(task: Task, node: Node | None) -> str:
    hostname = task.spec.container.hostname if task.spec.container is not None else ""
    if "{{" in hostname and node is not None and node.description is not None:
        with suppress(TemplateError):  # its node rejects the task
            hostname = expand(hostname, task_context(task, node.description))
    return hostname if HOST_NAME.fullmatch(hostname) else ""


def node_on(network_id: str, node: Node | None, view: Reader) -> NetworkMember | None:
    """Return a node's load balancer as a member of this network."""
    for attachment in node.attachments if node is not None else ():
        if node is not None and attachment.network_id == network_id:
            host, port = tunnel_endpoint(node, view)
            addresses = tuple(map(without_prefix, attachment.addresses))
            member = NetworkMember(
                node.id, node.id, host, addresses, node.hostname, vxlan_port=port
            )
            network = view.network(network_id)
            if host and node.description and network is not None and network.is_encrypted:
                key = node.description.engine_labels.get(TUNNEL_LABEL, "")
                return attrs.evolve(member, key=key)
            return member
    return None


def secret_of(network: Network | None, view: Reader) -> bytes:
    """Return the secret that the nodes of an encrypted network share until the next interval."""
    if network is None or not network.is_encrypted or not view.swarm.sealing_keys:
        return b""
    number = str(view.swarm.network_key_clock).encode()
    return hmac.digest(view.swarm.sealing_keys[-1].key, b"encrypted networks " + number, "sha256")


def without_prefix(address: str) -> str:
    """Return an address without its prefix length."""
    return address.partition("/")[0]


class NetworkTable(SharedTable[NetworkNews]):
    """The services and members of one network. The network itself and its secret are one more row,
    so that the digest covers them."""

    def __init__(self, network_id: str) -> None:
        super().__init__(NetworkNews, NetworkService, NetworkMember)
        self._id = network_id
        self.nodes: dict[str, None] = {}
        """The nodes that have an address on the network."""

    def note(self, kind: str, id: str, view: Reader) -> bool:
        """Read the row of an object again, and return whether it has changed."""
        if kind == "task":
            return self.put(NetworkMember, id, task_on(self._id, view.task(id), view))
        if kind == "service":
            return self.put(NetworkService, id, service_on(self._id, view.service(id)))
        if kind == "node":
            if (member := node_on(self._id, view.node(id), view)) is None:
                self.nodes.pop(id, None)
            else:
                self.nodes[id] = None
            return self.put(NetworkMember, id, member)
        old, network = self.get(NetworkNews, id), view.network(id)
        new = NetworkNews(id, network, secret=secret_of(network, view))
        has_changed = self.put(NetworkNews, id, new)
        if old is None or old.network != network:  # only a full update has the network
            self.forget_changes()
        return has_changed

    def _update(self, is_full: bool, rows: list[Rows]) -> NetworkNews:
        _, services, members = rows
        own = self.get(NetworkNews, self._id)
        network = own.network if is_full else None
        return NetworkNews(self._id, network, False, *services, *members, own.secret)
