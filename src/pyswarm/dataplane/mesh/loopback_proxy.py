"""Proxies at the loopback addresses that stand for overlay addresses on this host.

One proxy listens at each address and port that :mod:`pyswarm.network.loopback_rules` lists. It
prevents programs of this host from binding the same port at all addresses. So before a task starts
whose service is known to do that, the proxies at its ports are closed for a moment, and the task
binds them first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from pyswarm.dataplane.mesh.loop import PollLoop
from pyswarm.dataplane.mesh.tcp_proxy import ProxyCallbacks, TcpProxy
from pyswarm.dataplane.mesh.udp_proxy import DatagramGate
from pyswarm.model.session import WIDE
from pyswarm.network import Door, Forward, NetworksView, Port, doors
from pyswarm.network.topology import Subject


class LoopbackProxies:
    """Runs the loopback proxies that ``view`` calls for. Methods with ``loop`` in their name are
    called in the mesh's thread."""

    def __init__(
        self,
        view: NetworksView,
        node_id: Callable[[], str],
        place: Callable[[], tuple[PollLoop, ProxyCallbacks]],
    ) -> None:
        self.view = view
        self.rules: dict[Subject, dict[Door, Forward]] = {}  # the rules in force
        self._node_id = node_id
        self._place = place
        self._wide: dict[str, dict[Port, None]] = {}
        """Service → the ports at which its programs listen at all addresses."""
        self._gates: dict[Door, TcpProxy | DatagramGate] = {}  # used only in the mesh's thread

    def follow(self, touched: Iterable[Subject], tell: Callable[..., None], zone: str = "") -> None:
        """Apply the changes of these subjects; ``tell`` calls a function in the mesh's thread. For
        ``zone`` see :func:`pyswarm.network.doors`."""
        for subject, new in doors(self.view, self._node_id(), touched, zone).items():
            before = self.rules.pop(subject, {})
            if new:
                self.rules[subject] = new
            for door in before:
                if door not in new:
                    tell(self.close_in_loop, door)
            for door, forward in new.items():
                if before.get(door) != forward:
                    tell(self.use_in_loop, door, forward)
            self._note_wide(subject)

    def wide_ports(self, service_id: str) -> tuple[Port, ...]:
        """Return the ports that a new task of the service will bind at all addresses."""
        return tuple(self._wide.get(service_id, ()))

    def _note_wide(self, subject: Subject) -> None:
        network_id, kind, id = subject
        network = self.view.networks.get(network_id)
        if kind == "service" and (network is None or id not in network.services):
            self._wide.pop(id, None)
        elif kind == "member" and network is not None and id in network.members:
            member = network.members[id]
            found = [one for one in member.ports if one.name == WIDE]
            if found:
                ports = self._wide.setdefault(member.service_id, {})
                ports.update({Port(str(one.protocol), one.target_port): None for one in found})

    # -- in the mesh's thread

    def use_in_loop(self, door: Door, forward: Forward) -> None:
        """Forward connections to ``door`` by this rule."""
        gate = self._gates.get(door)
        if gate is None:
            make = TcpProxy if door.port.protocol == "tcp" else DatagramGate
            gate = make(*self._place(), (door.address,), door.port, is_published=False)
            self._gates[door] = gate
        gate.use(forward, expects_task=False)

    def close_in_loop(self, door: Door) -> None:
        """Accept no new clients at ``door``."""
        if (gate := self._gates.pop(door, None)) is not None:
            gate.close()

    def make_way_in_loop(self, ports: Iterable[Port]) -> None:
        """Close these ports for a moment, so that a program about to start can bind them."""
        wanted = dict.fromkeys(ports)
        for door, gate in self._gates.items():
            if door.port in wanted:
                gate.make_way()

    def end_in_loop(self) -> None:
        """Close all proxies and their connections at once."""
        for gate in self._gates.values():
            gate.end()
