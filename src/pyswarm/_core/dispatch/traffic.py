"""The routing state that every node needs to forward connections to published ports.

All of it is derived from the store. A *frontend* is a service with ingress ports, a *backend* a
task of such a service that accepts connections. :class:`TrafficTable` keeps the full state for new
sessions, and collects the changes of each commit for the existing ones. A change that concerns no
published service costs one check, whatever the size of the swarm.
"""

from __future__ import annotations

from typing import TypeVar

from pyswarm._core.store import Change, Reader
from pyswarm.model import Node, PortConfig, PublishMode, Service, Task
from pyswarm.model.formats import format_of
from pyswarm.model.label_settings import PROXY_LABEL
from pyswarm.model.session import Backend, Frontend, Traffic

T = TypeVar("T")

TRAFFIC_FORMAT = 2
"""The first message format with traffic. Nodes that read only older ones forward nothing."""


def ingress_ports(ports: tuple[PortConfig, ...]) -> tuple[PortConfig, ...]:
    """Return the ports that are open on every node."""
    return tuple(
        [port for port in ports if port.publish_mode is PublishMode.INGRESS and port.published_port]
    )


def frontend_of(service: Service | None) -> Frontend | None:
    """Return the frontend of a service; None if it publishes no ingress port."""
    if service is None or service.endpoint is None or not service.endpoint.ports:
        return None
    ports = ingress_ports(service.endpoint.ports)
    wants_address = service.spec.labels.get(PROXY_LABEL) == "v2"
    return Frontend(service.id, service.spec.name, ports, wants_address) if ports else None


def backend_of(task: Task | None, view: Reader) -> Backend | None:
    """Return the backend of a task; None while it accepts no connections from other nodes."""
    if task is None or task.endpoint is None or not task.endpoint.ports or not task.takes_traffic:
        return None
    node = view.node(task.node_id)
    if node is None or format_of(node.description) < TRAFFIC_FORMAT:
        return None
    ports = ingress_ports(task.endpoint.ports)
    return Backend(task.id, task.service_id, node.id, traffic_addr(node), ports) if ports else None


def traffic_addr(node: Node) -> str:
    """Return the address for forwarded connections, with the data path address if there is one."""
    host = node.description.data_path_addr if node.description is not None else ""
    if not host:
        return node.addr
    port = node.addr.rpartition(":")[2]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class TrafficTable:
    """All frontends and backends, and what changed since the last difference."""

    def __init__(self, view: Reader) -> None:
        self._frontends: dict[str, Frontend] = {}
        self._backends: dict[str, Backend] = {}
        self._changed: dict[tuple[str, str], None] = {}
        for service in view.services():
            self._put("service", self._frontends, service.id, frontend_of(service))
        for task in view.tasks():
            self._put("task", self._backends, task.id, backend_of(task, view))
        self._changed.clear()

    def note(self, change: Change, view: Reader) -> None:
        """Apply one change of a commit; ``view`` is the store after the commit."""
        if change.kind == "task":
            self._put("task", self._backends, change.id, backend_of(change.new, view))
        elif change.kind == "service":
            self._put("service", self._frontends, change.id, frontend_of(change.new))
        elif change.kind == "node" and _has_moved(change.old, change.new):
            for task in view.tasks_of_node(change.id):
                self._put("task", self._backends, task.id, backend_of(task, view))

    def difference(self) -> Traffic | None:
        """Return the changes since the last call; None if there are none."""
        if not self._changed:
            return None
        changed, self._changed = self._changed, {}
        services = [id for kind, id in changed if kind == "service"]
        tasks = [id for kind, id in changed if kind == "task"]
        return Traffic(
            frontends=tuple([self._frontends[id] for id in services if id in self._frontends]),
            removed_frontends=tuple([id for id in services if id not in self._frontends]),
            backends=tuple([self._backends[id] for id in tasks if id in self._backends]),
            removed_backends=tuple([id for id in tasks if id not in self._backends]),
        )

    def full(self) -> Traffic:
        """Return all frontends and backends, for a new session."""
        frontends, backends = tuple(self._frontends.values()), tuple(self._backends.values())
        return Traffic(full=True, frontends=frontends, backends=backends)

    def _put(self, kind: str, table: dict[str, T], id: str, new: T | None) -> None:
        if table.get(id) != new:
            self._changed[kind, id] = None
            if new is None:
                del table[id]
            else:
                table[id] = new


def _has_moved(old: Node | None, new: Node | None) -> bool:
    """Return whether the tasks of a node are now reached at another address, or not at all."""
    if old is None or new is None:
        return True
    has_new_description = old.description is not new.description
    return has_new_description or traffic_addr(old) != traffic_addr(new)
