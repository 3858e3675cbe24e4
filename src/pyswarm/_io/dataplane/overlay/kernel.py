"""Applies a node's network rules to the kernel, and connects tasks to their networks.

It combines the overlay networks (:mod:`.fabric`) with the route to the host (:mod:`.gateway`).
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import count
from typing import NamedTuple

import attrs
from pyroute2.netlink.exceptions import NetlinkError

from pyswarm._core.network.overlay import Rule, Segment, Tunnels
from pyswarm._io.dataplane.overlay import namespaces, transparent
from pyswarm._io.dataplane.overlay.fabric import Fabric, TaskInterface
from pyswarm._io.dataplane.overlay.gateway import Gateway
from pyswarm._io.dataplane.overlay.pings import Pings
from pyswarm._io.host import fork
from pyswarm._io.host.host_report import HostReport


class Connection(NamedTuple):
    """What connects a task or a container to its networks."""

    namespace: int  # a descriptor of its network namespace, which the caller closes
    ports: list[int]  # the indexes of its veth peers in the fabric
    address: str  # where the host reaches it; empty for a stand-alone container


@contextmanager
def _raises_os_error() -> Iterator[None]:
    """Convert netlink errors to ``OSError``."""
    try:
        yield
    except NetlinkError as error:
        raise OSError(error.code, os.strerror(error.code).lower()) from error


class Kernel:
    """Applies rules and connects tasks. It is created and used in one thread, which enters the
    fabric's namespace; only its attributes may be used from any thread. All methods raise
    ``OSError``."""

    @_raises_os_error()
    def __init__(self, node_id: str, key: str, peers: Iterable[str] = ()) -> None:
        self._fabric = Fabric(key)
        self.pings: Pings = self._fabric.pings
        self.mtus: dict[str, int] = {}  # by the network's id
        try:
            self._gateway = Gateway(self._fabric, node_id, peers)
        except BaseException:
            self._fabric.close()
            raise
        self.host_address: str = self._gateway.subnet.gateway

    @_raises_os_error()
    def close(self) -> None:
        """Remove the gateway and the fabric."""
        try:
            self._gateway.close()
        finally:
            self._fabric.close()

    @_raises_os_error()
    def apply(self, gone: Sequence[Rule], new: Sequence[Rule]) -> None:
        """Apply a difference between rules."""
        self._fabric.apply(gone, new)
        self.mtus = self._fabric.mtus()
        self._gateway.exempt_from_tracking(
            rule.port
            for rule in new
            if isinstance(rule, Tunnels) or (isinstance(rule, Segment) and not rule.is_encrypted)
        )

    @_raises_os_error()
    def repair(self, report: HostReport) -> None:
        """Repair the gateway. The fabric is out of the reach of the host's administration."""
        self._gateway.repair(report)

    def interface_on(self, network_id: str, mac: str, addresses: tuple[str, ...]) -> TaskInterface:
        """Return a task's interface on a network. It gets its name when it is connected."""
        return TaskInterface(self._fabric.bridge_of(network_id), "", mac, addresses)

    @_raises_os_error()
    def connect_task(
        self,
        interfaces: Iterable[TaskInterface],
        other: Iterable[str],
        namespace: int | None,
        *,
        has_default_route: bool,
    ) -> Connection:
        """Add a task's overlay interfaces, and a gateway interface to the host, which also gets the
        ``other`` addresses."""
        address = self._gateway.subnet.allocate()
        descriptor = (
            namespaces.new() if namespace is None else fork.close_on_fork(os.dup(namespace))
        )
        try:
            taken = self._fabric.clear(descriptor) if namespace is not None else []
            names = (name for number in count() if (name := f"eth{number}") not in taken)
            interfaces = [attrs.evolve(interface, name=next(names)) for interface in interfaces]
            gateway_interface = self._gateway.plug(
                next(names), address, has_default_route=has_default_route, more=other
            )
            ports = self._fabric.plug(descriptor, [*interfaces, gateway_interface])
            return Connection(descriptor, ports, address)
        except BaseException:
            os.close(descriptor)
            self._gateway.subnet.release(address)
            raise

    @_raises_os_error()
    def connect_container(self, interface: TaskInterface, namespace: int) -> Connection:
        """Add one overlay interface to a stand-alone container. It needs no gateway interface,
        because its engine provides one. The name is not ``ethN``, which the engine may need later.
        """
        interface = attrs.evolve(interface, name=f"overlay{interface.bridge[1:]}")
        self._fabric.clear(namespace, interface.name)
        ports = self._fabric.plug(namespace, [interface])
        return Connection(fork.close_on_fork(os.dup(namespace)), ports, address="")

    @_raises_os_error()
    def allow_client_addresses(self, namespace: int, address: str) -> None:
        """Prepare a task's namespace for the sockets of :mod:`.transparent`."""
        with namespaces.inside(namespace):
            transparent.route_replies(address)

    @_raises_os_error()
    def unplug(self, ports: Iterable[int], address: str) -> None:
        """Remove the interfaces of an ended task, and free its address."""
        self._fabric.unplug(ports)
        if address:
            self._gateway.subnet.release(address)
