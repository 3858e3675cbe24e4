"""Forwarding rules of the routing mesh: each published port, and the tasks behind it.

``data_plane(view)`` is a pure function of the updates that the node received. After a change of one
service it is called with that service's id, and only the differences from the current rules are
applied.
"""

from __future__ import annotations

from collections.abc import Iterable

import attrs

from pyswarm._core.network.view import TrafficView
from pyswarm.model.session import Backend, Frontend
from pyswarm.model.specs import PortConfig
from pyswarm.model.states import Protocol


@attrs.frozen(order=True)
class Port:
    """A port that is open on this node: ``protocol`` is ``tcp`` or ``udp``."""

    protocol: str
    number: int

    def __str__(self) -> str:
        return f"{self.number}/{self.protocol}"


@attrs.frozen
class Target:
    """A task behind a published port, on any node; it listens at ``port``."""

    task_id: str
    node_id: str
    addr: str
    port: int
    node_name: str = attrs.field(default="", eq=False)


@attrs.frozen
class Forward:
    """The forwarding rule for connections to one published port."""

    service_id: str
    service_name: str
    target_port: int = 0
    targets: tuple[Target, ...] = ()
    proxy_protocol: bool = False
    keeps_client_address: bool = False
    is_loopback: bool = False


def data_plane(view: TrafficView, services: Iterable[str] | None = None) -> dict[Port, Forward]:
    """Return the rules for all published ports, or only for the ports of ``services``."""
    rules: dict[Port, Forward] = {}
    for id in view.frontends if services is None else services:
        frontend = view.frontends.get(id)
        if frontend is not None:
            rules.update(_forwards(frontend, view.backends(id)))
    return rules


def _forwards(frontend: Frontend, backends: Iterable[Backend]) -> Iterable[tuple[Port, Forward]]:
    for port in frontend.ports:
        if port.protocol is Protocol.SCTP:
            continue  # the routing mesh does not forward SCTP
        ports = [(backend, target_port(backend, port)) for backend in backends]
        targets = [
            Target(backend.task_id, backend.node_id, backend.addr, number, backend.node_name)
            for backend, number in ports
            if number
        ]
        yield (
            Port(str(port.protocol), port.published_port),
            Forward(
                frontend.service_id,
                frontend.name,
                port.target_port,
                tuple(targets),
                frontend.proxy_protocol,
                is_loopback=port.is_loopback,
            ),
        )


def target_port(backend: Backend, port: PortConfig) -> int:
    """Return the port at which a task serves the published ``port``, or 0 if it does not.

    While a service's published ports change, some of its tasks still have the old ports. A task
    that has this published port serves it at the target port in the task's own configuration. Any
    other task serves it only if the task has the same target port.
    """
    task_ports = [config for config in backend.ports if config.protocol is port.protocol]
    for config in task_ports:
        if config.published_port == port.published_port:
            return config.target_port
    has_target_port = any(config.target_port == port.target_port for config in task_ports)
    return port.target_port if has_target_port else 0
