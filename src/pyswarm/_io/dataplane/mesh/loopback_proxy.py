"""Proxies at the loopback addresses that stand for overlay addresses on this host.

One proxy listens at each address and port that :mod:`pyswarm._core.network.loopback_rules` lists.
Such a proxy prevents programs of this host from binding the same port at the wildcard address. So
if a service is known to bind the wildcard address, the proxies at its ports are closed briefly
while one of its tasks starts, which lets the task bind first.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from pyswarm._core.network import Forward, LoopbackListener, NetworksView, Port, listener_rules
from pyswarm._core.network.topology import Subject
from pyswarm._io.dataplane.mesh.loop import PollLoop
from pyswarm._io.dataplane.mesh.proxy import Proxy, ProxyCallbacks
from pyswarm._io.dataplane.mesh.tcp_proxy import TcpProxy
from pyswarm._io.dataplane.mesh.udp_proxy import UdpProxy
from pyswarm.model.session import WIDE


class LoopbackProxies:
    """Runs the loopback proxies that ``view`` calls for. Methods with ``loop`` in their name are
    called in the mesh's thread."""

    def __init__(
        self,
        view: NetworksView,
        node_id: Callable[[], str],
        get_loop: Callable[[], tuple[PollLoop, ProxyCallbacks]],
    ) -> None:
        self.view = view
        self.rules: dict[Subject, dict[LoopbackListener, Forward]] = {}  # the rules in force
        self._node_id = node_id
        self._get_loop = get_loop
        self._wildcard_ports: dict[str, dict[Port, None]] = {}
        """Service → the ports at which its programs listen at all addresses."""
        self._proxies: dict[LoopbackListener, Proxy] = {}  # used only in the mesh's thread

    def follow(self, touched: Iterable[Subject], post: Callable[..., None], zone: str = "") -> None:
        """Apply the changes of these subjects; ``post`` calls a function in the mesh's thread. For
        ``zone`` see :func:`pyswarm._core.network.listener_rules`."""
        for subject, new in listener_rules(self.view, self._node_id(), touched, zone).items():
            old = self.rules.pop(subject, {})
            if new:
                self.rules[subject] = new
            for listener in old:
                if listener not in new:
                    post(self.close_in_loop, listener)
            for listener, forward in new.items():
                if old.get(listener) != forward:
                    post(self.use_in_loop, listener, forward)
            self._update_wildcard_ports(subject)

    def wildcard_ports(self, service_id: str) -> tuple[Port, ...]:
        """Return the ports that a new task of the service will bind at all addresses."""
        return tuple(self._wildcard_ports.get(service_id, ()))

    def _update_wildcard_ports(self, subject: Subject) -> None:
        network_id, kind, id = subject
        network = self.view.networks.get(network_id)
        if kind == "service" and (network is None or id not in network.services):
            self._wildcard_ports.pop(id, None)
        elif kind == "member" and network is not None and id in network.members:
            member = network.members[id]
            wildcard = [port for port in member.ports if port.name == WIDE]
            if wildcard:
                ports = self._wildcard_ports.setdefault(member.service_id, {})
                ports.update(
                    {Port(str(port.protocol), port.target_port): None for port in wildcard}
                )

    # -- in the mesh's thread

    def use_in_loop(self, listener: LoopbackListener, forward: Forward) -> None:
        """Forward connections to ``listener`` by this rule."""
        proxy = self._proxies.get(listener)
        if proxy is None:
            proxy_class = TcpProxy if listener.port.protocol == "tcp" else UdpProxy
            proxy = proxy_class(
                *self._get_loop(), (listener.address,), listener.port, is_published=False
            )
            self._proxies[listener] = proxy
        proxy.use(forward, expects_task=False)

    def close_in_loop(self, listener: LoopbackListener) -> None:
        """Accept no new clients at ``listener``."""
        if (proxy := self._proxies.pop(listener, None)) is not None:
            proxy.close()

    def make_way_in_loop(self, ports: Iterable[Port]) -> None:
        """Close these ports for a moment, so that a program about to start can bind them."""
        wanted = dict.fromkeys(ports)
        for listener, proxy in self._proxies.items():
            if listener.port in wanted:
                proxy.make_way()

    def end_in_loop(self) -> None:
        """Close all proxies and their connections at once."""
        for proxy in self._proxies.values():
            proxy.end()
