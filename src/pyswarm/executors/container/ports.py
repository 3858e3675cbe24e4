"""Finds the host addresses of a container's ports.

The engine publishes ports in ``host`` mode. The routing mesh opens ports in ``ingress`` mode on
every node, and needs the task's address. That is the container's address if this host is its
gateway. Otherwise (with a rootless engine, or one in a virtual machine) it is a loopback port that
the engine forwards to the container.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from pyswarm._core.agent import TaskContext, parse_environment
from pyswarm._io.dataplane.host_ports import port_name
from pyswarm._io.docker_client.engine import fields, items
from pyswarm._io.net.addresses import is_local_address
from pyswarm.model.specs import PortConfig
from pyswarm.model.states import Protocol, PublishMode

LOOPBACK = "127.0.0.1"


def port_variables(task: TaskContext, *, is_on_host: bool) -> dict[str, str]:
    """Return the variables that tell a container to listen on its target ports, unless the service
    sets them. In the host's network, nothing forwards a port in ``host`` mode, so its variable
    keeps the published port."""
    service_env = parse_environment(task.container.env)
    return {
        port_name(port): str(port.target_port)
        for port in (task.task.endpoint.ports if task.task.endpoint else ())
        if port_name(port) not in service_env
        and not (is_on_host and port.publish_mode is PublishMode.HOST and port.published_port)
    }


def bindings(task: TaskContext) -> dict[str, list[dict[str, str]]]:
    """Return the ports for the engine to publish: all of them if there is no mesh."""
    by_port: dict[str, list[dict[str, str]]] = {}
    has_mesh = bool(task.host_env)  # host_env is set only if the node has a routing mesh
    for port in task.task.endpoint.ports if task.task.endpoint else ():
        public = by_port.setdefault(f"{port.target_port}/{port.protocol}", [])
        if not has_mesh or port.publish_mode is not PublishMode.INGRESS:
            address = LOOPBACK if port.is_loopback else task.publish_addr
            host = {"HostIp": address} if address else {}
            public.append({**host, "HostPort": str(port.published_port or "")})
    # The mesh can use any binding. Docker 28 gives the same free port to all bindings of a target
    # that ask for one, so a second would collide with the first.
    return {
        target: public or [{"HostIp": LOOPBACK, "HostPort": ""}]
        for target, public in by_port.items()
    }


def host_ports(details: Mapping[str, Any]) -> tuple[PortConfig, ...]:
    """Return the ports that the engine published for other hosts, from its answer."""
    ports = []
    for name, published in fields(details, "NetworkSettings", "Ports").items():
        target, _, protocol = name.partition("/")
        public = [binding for binding in items(published) if binding.get("HostIp") != LOOPBACK]
        # Docker may choose another number for IPv6, which `published_for` expects last.
        public.sort(key=lambda binding: ":" in str(binding.get("HostIp")))
        numbers = [int(binding["HostPort"]) for binding in public if binding.get("HostPort")]
        for port in dict.fromkeys(numbers):
            port_protocol = Protocol(protocol or "tcp")
            ports.append(PortConfig(int(target), port, port_protocol, PublishMode.HOST))
    return tuple(ports)


def address_of_port(details: Mapping[str, Any], port: int, protocol: str) -> tuple[str, int] | None:
    """Return the address at which this host reaches a port of a container."""
    if fields(details, "HostConfig").get("NetworkMode") == "host":
        # Nothing forwards a port there, so the container listens where its variable says.
        env = parse_environment(items(fields(details, "Config").get("Env")))
        named = env.get(port_name(PortConfig(port, protocol=Protocol(protocol))), "")
        return LOOPBACK, int(named) if named.isdecimal() else port
    for network in fields(details, "NetworkSettings", "Networks").values():
        address, gateway = fields(network).get("IPAddress"), fields(network).get("Gateway")
        if address and gateway and is_local_address(gateway):
            return address, port
    published: Sequence[Any] = items(
        fields(details, "NetworkSettings", "Ports").get(f"{port}/{protocol}")
    )
    for binding in published:
        if binding.get("HostPort"):
            host = binding.get("HostIp")
            return LOOPBACK if host in (None, "", "0.0.0.0", "::") else host, int(
                binding["HostPort"]
            )
    return None
