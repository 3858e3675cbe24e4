"""Assigns addresses and ports to tasks that share their host's network, and finds where they
listen.

Each task gets an address of its own (127.x.y.z, where the host has the whole 127.0.0.0/8, as Linux
does) and, for each published port, a port that is free on the host. A program may use either: the
node finds where its processes really listen. A program that ignores both and listens at its target
port is found as well, as long as it is the only such program on its host.
"""

import os
import socket
import sys
from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import IPv4Address, ip_address
from random import Random
from zlib import crc32

import attrs

from pyswarm._core.agent import TaskContext, parse_environment
from pyswarm._io.host.process_table import listening
from pyswarm.model import PortConfig, PublishMode, Task
from pyswarm.model.settings.loopback import is_of_network
from pyswarm.model.states import Protocol

FIRST_PORT, LAST_PORT = 20_000, 29_999
"""The range of the ports given to tasks: below the automatically published ports (from 30000) and
the kernel's ephemeral ports (from 32768)."""

OWN_NETWORK = int(IPv4Address("127.64.0.0"))
OWN_BITS = 22  # tasks use 127.64.0.0/10, away from the addresses that users give to nodes
ADDRESS = "PYSWARM_LISTEN_ADDR"
DNS = "PYSWARM_DNS"  # the variable with the address and port of the task's DNS server

HAS_LOOPBACK_NETWORK = sys.platform == "linux"
"""Whether this host has all of 127.0.0.0/8. Other systems have only 127.0.0.1, unless root adds
more."""


def own_address(task_id: str) -> str:
    """Return the task's own loopback address; collisions between tasks are very rare."""
    if not HAS_LOOPBACK_NETWORK:
        return "127.0.0.1"
    number = crc32(task_id.encode()) % (2**OWN_BITS - 2) + 1
    return str(IPv4Address(OWN_NETWORK + number))


def is_own_address(address: str) -> bool:
    """Return whether this is a task's own loopback address: from :func:`own_address`, or standing
    for an overlay address."""
    parsed = ip_address(address)
    in_range = parsed.version == 4 and int(parsed) >> OWN_BITS == OWN_NETWORK >> OWN_BITS
    return in_range or is_of_network(address)


def port_name(port: PortConfig) -> str:
    """Return the name of the variable that holds the port for a target port."""
    return f"PYSWARM_PORT_{port.target_port}_{str(port.protocol).upper()}"


def _is_forwarded(port: PortConfig) -> bool:
    """Return whether the routing mesh binds this published port. Otherwise the task binds it."""
    return port.publish_mode is PublishMode.INGRESS and port.protocol is not Protocol.SCTP


class HostPorts:
    """The ports given to the tasks of one node."""

    def __init__(self) -> None:
        self._random = Random()
        self._by_task: dict[str, dict[str, str]] = {}
        self._used: dict[int, None] = {}

    def env(self, task: Task) -> dict[str, str]:
        """Return the variables that tell a task where to listen, unless the service sets them."""
        if task.id not in self._by_task:
            ports = task.endpoint.ports if task.endpoint is not None else ()
            # The mesh finds a task at any port, but nothing forwards a port in host mode.
            bound = {port_name(p): p.published_port for p in ports if not _is_forwarded(p)}
            env = {
                port_name(port): str(bound.get(port_name(port)) or self._free_port(port.protocol))
                for port in filter(_is_forwarded, ports)
            }
            self._by_task[task.id] = env | ({ADDRESS: own_address(task.id)} if env else {})
        container = task.spec.container
        service_env = parse_environment(container.env) if container is not None else {}
        return {
            name: value for name, value in self._by_task[task.id].items() if name not in service_env
        }

    def resume(self, task_id: str, env: Mapping[str, str]) -> None:
        """Reserve the ports that an earlier node gave to a task with this environment."""
        given = {name: text for name, text in env.items() if name.startswith("PYSWARM_PORT_")}
        self._used |= {int(value): None for value in given.values() if value.isdecimal()}
        self._by_task[task_id] = given | ({ADDRESS: env[ADDRESS]} if ADDRESS in env else {})

    def forget(self, task_id: str) -> None:
        """Release the task's ports."""
        for text in self._by_task.pop(task_id, {}).values():
            if text.isdecimal():
                self._used.pop(int(text), None)

    def _free_port(self, protocol: Protocol) -> int:
        kind = socket.SOCK_DGRAM if protocol is Protocol.UDP else socket.SOCK_STREAM
        for _ in range(LAST_PORT - FIRST_PORT):
            port = self._random.randint(FIRST_PORT, LAST_PORT)
            if port in self._used:
                continue
            with socket.socket(socket.AF_INET, kind) as probe, suppress(OSError):
                probe.bind(("", port))
                self._used[port] = None
                return port
        return 0


def free_port(protocol: str) -> int:
    """Return a port that is currently unused on this host."""
    kind = socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM
    with socket.socket(socket.AF_INET, kind) as probe:
        probe.bind(("", 0))
        return int(probe.getsockname()[1])


def _unnumbered_ports(task: TaskContext) -> list[PortConfig]:
    """Return the host-mode ports whose number is left to the node, unless the service sets their
    variable itself."""
    ports = task.task.endpoint.ports if task.task.endpoint is not None else ()
    service_env = parse_environment(task.container.env)
    return [
        port
        for port in ports
        if port.publish_mode is PublishMode.HOST
        and not (
            port.published_port or port.protocol is Protocol.SCTP or port_name(port) in service_env
        )
    ]


def on_host(task: TaskContext) -> TaskContext:
    """Return the task's context for running in its host's network, with a free port for each
    unnumbered host port."""
    task = task.on_host()
    chosen = {
        port_name(port): str(free_port(str(port.protocol))) for port in _unnumbered_ports(task)
    }
    return attrs.evolve(task, env={**task.env, **chosen}) if chosen else task


def chosen_ports(task: TaskContext) -> tuple[PortConfig, ...]:
    """Return the ports that :func:`on_host` has chosen."""
    ports = _unnumbered_ports(task) if task.attach is None else ()
    return tuple(attrs.evolve(p, published_port=int(task.env[port_name(p)])) for p in ports)


def in_namespace(task: TaskContext) -> TaskContext:
    """Return the task's context for running in its own network namespace, where it may listen at
    all addresses."""
    variables = {ADDRESS: "0.0.0.0"} if ADDRESS in task.host_env else {}
    variables |= {port_name(port): str(port.target_port) for port in _unnumbered_ports(task)}
    return attrs.evolve(
        task, env={**task.env, **variables, **task.names_env()}, host_env={}, names_env=dict
    )


def find_address(
    pids: Iterable[int], task: TaskContext, wanted: tuple[int, str], *, is_alone: bool = True
) -> tuple[str, int] | None:
    """Return where the processes ``pids`` of a task serve the target port ``wanted`` (with its
    protocol).

    The processes may listen at the port that their environment names, at the target port or at the
    published port. If other tasks share the processes (``is_alone=False``), the last two ports
    count only at the task's own address.
    """
    number, protocol = wanted
    env = task.env
    ports = task.task.endpoint.ports if task.task.endpoint is not None else ()
    matching = [p for p in ports if p.target_port == number and str(p.protocol) == protocol]
    named = env.get(f"PYSWARM_PORT_{number}_{protocol.upper()}", "")
    assigned = int(named) if named.isdecimal() else number
    if sys.platform == "linux" and not os.path.isdir("/proc/self/net"):
        return "127.0.0.1", assigned
    candidates = dict.fromkeys(
        filter(None, (assigned, number, *(port.published_port for port in matching)))
    )
    sockets = listening(pids, protocol, candidates)
    address = env.get(ADDRESS, "")
    for port in candidates:
        hosts = [host for host, listen_port in sockets if listen_port == port]
        if address in hosts:
            return address, port
        if hosts and (is_alone or port == assigned):
            return connect_address(hosts[0]), port
    return None


def connect_address(host: str) -> str:
    """Return the address that reaches a socket bound to ``host``, which may be a wildcard."""
    return {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
