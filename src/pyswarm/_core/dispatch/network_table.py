"""Computes the network state that a node needs for its tasks: the services and addresses on each
network.

All of it is derived from the store. :class:`NetworkTable` remembers only which nodes are on which
network, and what changed since the last update. A node is only sent its own networks, so the cost
of a change grows with the nodes on that network alone. The network ``ingress`` is left out:
published ports are forwarded by :mod:`pyswarm._core.dispatch.traffic`.
"""

from __future__ import annotations

import hmac
import re
from collections.abc import Iterable
from contextlib import suppress
from zlib import crc32

import attrs

from pyswarm._core.dispatch.traffic import traffic_addr
from pyswarm._core.store import Change, Reader
from pyswarm.model import Network, Node, Service, Task, TaskState
from pyswarm.model.session import (
    OVERLAY_LABEL,
    TUNNEL_LABEL,
    NetworkMember,
    NetworkNews,
    NetworkService,
    is_loopback,
)
from pyswarm.templating import TemplateError, expand, task_context

Key = tuple[str, str]  # (kind, id) of an object that changed on a network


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
            return NetworkMember(
                task.id,
                task.node_id,
                host,
                tuple(map(without_prefix, attachment.addresses)),
                task.name,
                task.service_id,
                (*attachment.aliases, *task_host_names(task, node))
                if task.takes_traffic
                else attachment.aliases,
                task.takes_traffic,
                ports,
                traffic_addr(node) if ports and node is not None else "",
                vxlan_port,
            )
    return None


def task_host_names(task: Task, node: Node | None) -> list[str]:
    """Return a task's host name, and the short id of its container, which is the default host
    name."""
    names = [task.container_id[:SHORT_ID_DIGITS]] * (len(task.container_id) == CONTAINER_ID_DIGITS)
    hostname = task.spec.container.hostname if task.spec.container is not None else ""
    if "{{" in hostname and node is not None and node.description is not None:
        with suppress(TemplateError):  # its node rejects the task
            hostname = expand(hostname, task_context(task, node.description))
    return [*names, hostname] if HOST_NAME.fullmatch(hostname) else names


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


class NetworkTable:
    """The nodes on each network, and what changed there since the last update."""

    def __init__(self, view: Reader) -> None:
        self._nodes: dict[str, dict[str, None]] = {}
        """Network → the nodes that have an address there."""
        self._changed: dict[str, dict[Key, None]] = {}
        self._moved: dict[str, dict[str, None]] = {}
        """Node → the networks that it joined or left."""
        self._full_states: dict[str, NetworkNews] = {}
        """Network → its full state, cached until it changes, because a new leader sends it to every
        node."""
        for node in view.nodes():
            self._on_node_changed(None, node, view)
        self._changed.clear()
        self._moved.clear()

    def note(self, change: Change, view: Reader) -> None:
        """Apply one change of a commit; ``view`` is the store after the commit."""
        old, new = change.old, change.new
        if change.kind == "task":
            attachments = (old.networks if old else ()) + (new.networks if new else ())
            if not attachments:
                return
            for id in dict.fromkeys([attachment.network_id for attachment in attachments]):
                if id in self._nodes and task_on(id, old, view) != task_on(id, new, view):
                    self._note(id, "task", change.id)
        elif change.kind == "service":
            before = old.spec.task.networks if old else ()
            after = new.spec.task.networks if new else ()
            for id in dict.fromkeys([config.target for config in before + after]):
                if id in self._nodes and service_on(id, old) != service_on(id, new):
                    self._note(id, "service", change.id)
        elif change.kind == "node":
            self._on_node_changed(old, new, view)
        elif change.kind == "swarm":
            self._full_states.clear()
            if old and (
                old.network_key_clock != new.network_key_clock
                or old.keys_version != new.keys_version
            ):
                for id in self._nodes:
                    if secret_of(view.network(id), view):
                        self._note(id, "network", id)

    def take_updates(self, view: Reader) -> dict[str, tuple[NetworkNews, ...]]:
        """Return the update for each node, with the changes since the last call."""
        if not (self._changed or self._moved):
            return {}
        changed, self._changed = self._changed, {}
        moved, self._moved = self._moved, {}
        by_node: dict[str, list[NetworkNews]] = {}
        for node_id, networks in moved.items():
            for id in networks:
                is_member = node_id in self._nodes.get(id, {})
                update = self.full_state(id, view) if is_member else NetworkNews(id, is_gone=True)
                by_node.setdefault(node_id, []).append(update)
        for id, keys in changed.items():
            difference: NetworkNews | None = None
            for node_id in self._nodes.get(id, {}):
                if id not in moved.get(node_id, {}):
                    difference = difference or self._difference(id, keys, view)
                    by_node.setdefault(node_id, []).append(difference)
        return {node_id: tuple(updates) for node_id, updates in by_node.items()}

    def full(self, node: Node, view: Reader) -> tuple[NetworkNews, ...]:
        """Return the full network state for a node's new session."""
        ids = [id for id in _networks(node) if node.id in self._nodes.get(id, {})]
        return tuple([self.full_state(id, view) for id in ids])

    def full_state(self, network_id: str, view: Reader) -> NetworkNews:
        """Return a network with all its services, tasks and nodes."""
        state = self._full_states.get(network_id)
        if state is None or state.network is not view.network(network_id):
            state = self._full_states[network_id] = self._build_full_state(network_id, view)
        return state

    def _build_full_state(self, network_id: str, view: Reader) -> NetworkNews:
        tasks = [task_on(network_id, task, view) for task in view.tasks_using_network(network_id)]
        nodes = [node_on(network_id, view.node(id), view) for id in self._nodes.get(network_id, {})]
        services = [
            service_on(network_id, service)
            for service in view.services_using("network", network_id)
        ]
        return NetworkNews(
            network_id,
            view.network(network_id),
            services=tuple([service for service in services if service is not None]),
            members=tuple([member for member in (*nodes, *tasks) if member is not None]),
            secret=secret_of(view.network(network_id), view),
        )

    def _difference(self, network_id: str, keys: Iterable[Key], view: Reader) -> NetworkNews:
        ids: dict[str, list[str]] = {"network": [], "service": [], "task": [], "node": []}
        for kind, id in keys:
            ids[kind].append(id)
        services = {id: service_on(network_id, view.service(id)) for id in ids["service"]}
        members = {id: task_on(network_id, view.task(id), view) for id in ids["task"]}
        members |= {id: node_on(network_id, view.node(id), view) for id in ids["node"]}
        return NetworkNews(
            network_id,
            services=tuple([service for service in services.values() if service is not None]),
            removed_services=tuple([id for id, service in services.items() if service is None]),
            members=tuple([member for member in members.values() if member is not None]),
            removed_members=tuple([id for id, member in members.items() if member is None]),
            secret=secret_of(view.network(network_id), view),
        )

    def _on_node_changed(self, old: Node | None, new: Node | None, view: Reader) -> None:
        """Note the networks that a node joined or left and, if its address changed, its tasks."""
        node = new if new is not None else old
        assert node is not None
        before = [id for id in _networks(old) if node.id in self._nodes.get(id, {})]
        after = [id for id in _networks(new) if not _is_ingress(view.network(id))]
        for id in dict.fromkeys([*before, *after]):
            if id not in after:
                del self._nodes[id][node.id]
                if not self._nodes[id]:
                    del self._nodes[id]
            elif id not in before:
                self._nodes.setdefault(id, {})[node.id] = None
            if id not in before or id not in after:
                self._moved.setdefault(node.id, {})[id] = None
            if node_on(id, old, view) != node_on(id, new, view):
                self._note(id, "node", node.id)
        if old is not None and (new is None or _has_moved(old, new, view)):
            for task in view.tasks_of_node(node.id):
                for attachment in task.networks:
                    if attachment.network_id in self._nodes:
                        self._note(attachment.network_id, "task", task.id)

    def _note(self, network_id: str, kind: str, id: str) -> None:
        self._full_states.pop(network_id, None)
        self._changed.setdefault(network_id, {})[kind, id] = None


def _has_moved(old: Node, new: Node, view: Reader) -> bool:
    """Return whether the tasks of a node are now reached elsewhere."""
    has_new_tunnel = tunnel_endpoint(old, view) != tunnel_endpoint(new, view)
    return has_new_tunnel or traffic_addr(old) != traffic_addr(new)


def _networks(node: Node | None) -> list[str]:
    """Return the networks that a node has an address on."""
    return [attachment.network_id for attachment in node.attachments] if node is not None else []


def _is_ingress(network: Network | None) -> bool:
    return network is not None and network.spec.ingress
