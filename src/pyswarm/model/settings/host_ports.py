"""Fixed host ports, which can block an update that starts new tasks first.

Only one task on a node can publish a given host port. So its successor cannot be placed beside it,
and an update with the order start-first waits forever unless another node is available.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from pyswarm.model.specs import EndpointSpec, PortConfig
from pyswarm.model.states import Protocol, PublishMode


def fixed_host_ports(endpoint: EndpointSpec | None) -> tuple[tuple[int, Protocol], ...]:
    """Return the host ports that a task needs for itself."""
    if endpoint is None:
        return ()
    return tuple(
        (port.published_port, port.protocol)
        for port in endpoint.ports
        if port.publish_mode is PublishMode.HOST and port.published_port
    )


def published_on_host(ports: tuple[PortConfig, ...]) -> tuple[PortConfig, ...]:
    """Return the ports in a task's ``port_status`` that its node publishes. The other entries have
    no published port: the task listens on them directly, in the network that it shares with its
    host."""
    return tuple([port for port in ports if port.published_port])


def published_for(
    reported: Iterable[PortConfig],
    ports: Sequence[PortConfig],
    target: int,
    protocol: str,
    host: str,
) -> PortConfig | None:
    """Return the published port that leads to a task's target port: one that its node has
    ``reported``, or else one of its service's ``ports``. Of these, the last one in host mode is
    preferred, since the task's variable names it. Docker may choose another number for IPv6, which
    is reported last, so the result depends on the node's address ``host``."""
    on_host = [port for port in reversed(ports) if port.publish_mode is PublishMode.HOST]
    for port in (*(reversed([*reported]) if ":" in host else reported), *on_host, *ports):
        if port.published_port and (port.target_port, str(port.protocol)) == (target, protocol):
            return port
    return None
