"""The variables that tell a container where to listen."""

from __future__ import annotations

import pytest

from pyswarm._core.agent import parse_environment, task_context
from pyswarm.executors.container.creation import create_body
from pyswarm.model import ContainerSpec, Endpoint, EndpointSpec, PortConfig, Task, TaskSpec
from pyswarm.model.states import Protocol, PublishMode

PORTS = PortConfig(80, 8080), PortConfig(53, 5353, Protocol.UDP, PublishMode.HOST)


def environment(container: ContainerSpec, network: str = "") -> dict[str, str]:
    task = Task("t", "s", TaskSpec(container), endpoint=Endpoint(EndpointSpec(), PORTS))
    body = create_body(task_context(task, hostname="node-1"), "x", {}, network=network)
    return parse_environment(body["Env"])


@pytest.mark.parametrize("network", ["", "container:holder"])
def test_a_container_is_told_to_listen_on_its_target_ports(network: str) -> None:
    env = environment(ContainerSpec("x"), network)
    assert (env["PYSWARM_PORT_80_TCP"], env["PYSWARM_PORT_53_UDP"]) == ("80", "53")
    assert env["PYSWARM_TASK_PORTS"] == "8080:80/tcp@ingress,5353:53/udp@host"


def test_a_container_in_the_hosts_network_binds_a_host_port_itself() -> None:
    env = environment(ContainerSpec("x"), "host")
    assert (env["PYSWARM_PORT_80_TCP"], env["PYSWARM_PORT_53_UDP"]) == ("80", "5353")


def test_a_service_overrides_a_port_variable() -> None:
    env = environment(ContainerSpec("x", env=("PYSWARM_PORT_80_TCP=81",)))
    assert env["PYSWARM_PORT_80_TCP"] == "81"
