"""The node's side of the routing mesh: turns the leader's messages into rules for the forwarding
thread.

Its rules follow only from the leader's updates. Each message gives new rules for the services that
it concerns, and the differences from the current rules are applied.

The tasks of an executor that cannot report where they listen (it lacks
:class:`~pyswarm._core.agent.ReachesTasks`) bind the published ports themselves. Such a node leaves
these ports to its tasks.

A *standalone* node was given no network, so it has no peers. It opens published ports as any other
node does, but it has no tunnels, overlay networks or loopback proxies.
"""

import logging
import math
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Container, Iterable, Sequence
from contextlib import asynccontextmanager, suppress
from ipaddress import ip_address
from typing import Any, Protocol, runtime_checkable
from weakref import WeakSet

import attrs
import trio

from pyswarm._core.agent import Agent, Executor
from pyswarm._core.agent.abilities import ReachesTasks
from pyswarm._core.agent.executor import SPEC_ERROR
from pyswarm._core.network import Forward, Port, Target, TrafficView, data_plane
from pyswarm._core.network.loopback_rules import LoopbackListener, LoopbackRules
from pyswarm._core.network.proxy_protocol import version_on_host
from pyswarm._core.network.topology import ChangeKey
from pyswarm._io.dataplane.host_ports import HAS_LOOPBACK_NETWORK, connect_address, free_port
from pyswarm._io.dataplane.mesh.loop import PollLoop
from pyswarm._io.dataplane.mesh.peer_probes import PROBE, PeerProbes
from pyswarm._io.dataplane.mesh.proxy import (
    AVOID_REFUSED_S,
    AVOID_UNREACHABLE_S,
    PORT_TAKEN_HINT,
    REBIND_S,
    Found,
    Proxy,
    occupies,
)
from pyswarm._io.dataplane.mesh.sockets import SocketAddress
from pyswarm._io.dataplane.mesh.tcp_proxy import TcpProxy
from pyswarm._io.dataplane.mesh.tunnel import Answered, StreamRequest
from pyswarm._io.dataplane.mesh.tunnels import TunnelPool
from pyswarm._io.dataplane.mesh.udp_flows import FlowTable
from pyswarm._io.dataplane.mesh.udp_proxy import UdpProxy
from pyswarm._io.dataplane.overlay.task_networks import Observe
from pyswarm._io.dataplane.port_discovery import WILDCARD_ADDRESSES, could_not_bind
from pyswarm._io.dataplane.rootless import NodeNetworks, host_network_reason
from pyswarm._io.dataplane.rootless.node_networks import ROUTER_ZONE
from pyswarm._io.host.platforms import IS_WINDOWS, WINDOWS_HINT
from pyswarm._io.net.addresses import is_local_address, source_host, split
from pyswarm._io.net.channel import Channel
from pyswarm.errors import SwarmError, TaskRejected, Unavailable
from pyswarm.model import PortConfig, PublishMode, Task, TaskState
from pyswarm.model.rules.limits import Limit
from pyswarm.model.rules.stopping import WITHDRAWAL_S
from pyswarm.model.session import Traffic, is_loopback
from pyswarm.model.settings.host_ports import published_for
from pyswarm.model.settings.node_addresses import publish_addr_of
from pyswarm.model.states import Protocol as Transport

logger: logging.Logger = logging.getLogger("pyswarm.mesh")

LOOPBACK = "127.0.0.1"
NEEDS_UNIX = "publishing a port needs Linux or macOS"
START_RETRY_S = 1.0  # the interval between attempts to start the loop without free file descriptors
REPORT_INTERVAL_S = 300.0  # the pause before the same port is reported again
DRAIN_NOTICE_S = 0.3  # how long other nodes may take to learn that a task stops
DRAIN_QUIET_S = 0.5  # a connection without a byte for this long counts as idle
DRAIN_POLL_S = 0.05  # the interval between two checks of a task's connections


@runtime_checkable
class CarriesTraffic(Protocol):
    """An endpoint that can open connections for traffic."""

    on_tunnel: Callable[[Channel, str], None]
    """Called with each tunnel that another node opens to reach this node's tasks, and with that
    node's id."""

    @property
    def host(self) -> str:
        """The address at which the node listens."""
        ...

    async def open_tunnel(self, node_id: str, addr: str) -> Channel | None:
        """Open a connection to another node for traffic only, or return None."""
        ...


@runtime_checkable
class ChecksTunnels(Protocol):
    """An endpoint that can tell whether a tunnel's peer is still a member."""

    on_trust_changed: Callable[[bool], None]
    """Called when tunnels must be checked again, with whether this node's own certificate or roots
    have changed."""

    def is_revoked(self, node_id: str) -> bool:
        """Return whether the node was removed from the swarm. Any thread may call this."""
        ...

    def tunnel_check(self, channel: Channel) -> Callable[[], bool]:
        """Return a function that tells whether the certificate of a new tunnel is still valid."""
        ...


def published_at(host: str) -> tuple[str, ...]:
    """Return the addresses at which a node that listens at ``host`` opens published ports. These
    are the wildcard addresses, as in Docker. But if ``host`` is a loopback address, only ``host``
    is used, since such nodes share a machine."""
    if ip_address(host.partition("%")[0]).is_loopback:
        return (host,)
    return WILDCARD_ADDRESSES


def _ingress_ports(task: Task) -> dict[Port, int]:
    """Return the ports that the mesh publishes for a task, each with its target port."""
    return {
        Port(str(port.protocol), port.published_port): port.target_port
        for port in (task.endpoint.ports if task.endpoint is not None else ())
        if port.publish_mode is PublishMode.INGRESS
    }


def _same_number_ports(task: Task) -> list[Port]:
    """Return the task's ingress ports whose published port equals their target port."""
    return [port for port, target in _ingress_ports(task).items() if port.number == target]


class Mesh:
    """Forwards connections to published ports while :meth:`running`."""

    udp_flows: FlowTable  # exists once the loop has started

    def __init__(
        self,
        agent: Agent,
        endpoint: object,
        observe: Observe,
        networks: NodeNetworks,
        *,
        is_standalone: bool = False,
    ) -> None:
        self.has_tunnels: bool = isinstance(endpoint, CarriesTraffic)
        self.is_standalone: bool = is_standalone
        self.is_on: bool = self.has_tunnels or is_standalone
        self.view: TrafficView = TrafficView()
        self.rules: dict[Port, Forward] = {}  # the rules in force
        self._hosts: Sequence[str] = WILDCARD_ADDRESSES if is_standalone else ()
        self._own_host = ""
        self.shares_host: bool = True
        self._endpoint: CarriesTraffic | None = None
        if isinstance(endpoint, CarriesTraffic):
            self._hosts = published_at(endpoint.host)
            self._own_host = connect_address(endpoint.host)
            self._endpoint = endpoint
            endpoint.on_tunnel = self._serve
        self._checks = endpoint if isinstance(endpoint, ChecksTunnels) else None
        if self._checks is not None:
            self._checks.on_trust_changed = self._review_tunnels
        self._observe = observe
        self._agent = agent
        self._on_host: dict[Port, Forward] = {}
        """The rules for ports that tasks publish on this node alone."""
        self._by_service: dict[str, tuple[Port, ...]] = {}
        self._proxies: dict[Port | LoopbackListener, Proxy] = {}
        """Used only in the loop's thread."""
        self._closed_proxies: WeakSet[Proxy] = WeakSet()  # their last connections keep them alive
        self.unreachable_nodes: dict[str, float] = {}  # used only in the loop's thread
        self._networks = networks
        self._loopback_rules = LoopbackRules(networks.view)
        self._pending_lookups: dict[tuple[str, StreamRequest], list[Found]] = {}
        """Callbacks that wait for a task's address; used only in the loop's thread."""
        self._tunnels: TunnelPool | None = None
        self._loop: PollLoop | None = None
        self._deferred: list[tuple[Callable[..., None], tuple[Any, ...]]] = []
        """Calls that wait until the loop can be started."""
        self._dial_turn = trio.Lock()
        self._executor: object = None
        self._nursery: trio.Nursery | None = None
        self._token: trio.lowlevel.TrioToken | None = None
        self._reported_at: dict[Port, float] = {}
        # the time and message of each port's latest failure
        self._failures: dict[Port, tuple[float, str]] = {}
        self.probes: PeerProbes = PeerProbes(
            lambda: (*self.rules.values(), *self._loopback_rules.forwards()), self._probe
        )
        self.on_refused: Callable[[str, int], None] = lambda task_id, port: None
        """Called when a task of this node has refused a TCP client at this target port."""
        self._recently_refused: set[tuple[str, int]] = set()  # used only in the loop's thread

    def problems(self) -> list[str]:
        """Describe the published ports at which this node has just failed to accept clients."""
        since = trio.current_time() - 1.5 * REBIND_S  # a proxy fails again after each pause
        self._failures = {port: last for port, last in self._failures.items() if last[0] > since}
        return [message for _, message in self._failures.values()]

    def learn(self, news: Traffic) -> None:
        """Apply the differences in the leader's update."""
        if not self.is_on:
            return
        touched = self.view.learn(news)
        self.probes.note_change()
        if touched and self._loop is not None:
            assert self._tunnels is not None
            self._loop.post(self._tunnels.places.clear)
        new = data_plane(self.view, touched)
        for id in touched:
            for port in self._by_service.pop(id, ()):
                rule = self.rules.get(port)
                if port not in new and rule is not None and rule.service_id == id:
                    del self.rules[port]
                    self._post(self._close, port)
        for port, forward in new.items():
            service_ports = self._by_service.get(forward.service_id, ())
            self._by_service[forward.service_id] = (*service_ports, port)
            if self.rules.get(port) != forward:
                self.rules[port] = forward
                if IS_WINDOWS:  # the service was created through another node
                    self._report_taken(port, NEEDS_UNIX, WINDOWS_HINT)
                self._post(self._apply_rule, port, forward, self._expects_task(forward.service_id))

    def follow(self, touched: Iterable[ChangeKey]) -> None:
        """Apply the changes of these objects in the networks of this node's tasks."""
        if self.is_on and HAS_LOOPBACK_NETWORK:
            zone = ROUTER_ZONE if self._networks.space is not None else ""
            for listener, rule in self._loopback_rules.update(self._agent.node_id, touched, zone):
                self.probes.note_change()
                if rule is None:
                    self._post(self._close, listener)
                else:
                    self._post(self._apply_rule, listener, rule, False, (listener.address,))

    def publish(self, task: Task) -> tuple[PortConfig, ...]:
        """Forward the ports that a task publishes on its own node alone to its network namespace.
        Return them with their numbers; :meth:`withdraw` closes them."""
        opened: list[PortConfig] = []
        for published in task.endpoint.ports if task.endpoint is not None and self._hosts else ():
            if (
                published.publish_mode is not PublishMode.HOST
                or published.protocol is Transport.SCTP
            ):
                continue
            number = (
                published.published_port
                or self._previous_port(task, published)
                or free_port(str(published.protocol))
            )
            opened.append(attrs.evolve(published, published_port=number))
            port = Port(str(published.protocol), number)
            target = Target(task.id, self._agent.node_id, "", published.target_port)
            forward = self._on_host.get(port) or Forward(
                task.service_id, task.service_name, published.target_port, keeps_client_address=True
            )
            self._set_host_targets(port, forward, (*forward.targets, target))
        return tuple(opened)

    async def forward_locally(self, task: Task, target_port: int, protocol: str) -> SocketAddress:
        """Forward a loopback port to a task in a rootless network, which only this node can
        reach. Return that port's address; :meth:`withdraw` closes it."""
        targets = (Target(task.id, self._agent.node_id, "", target_port),)
        known = (port for port, rule in self._on_host.items() if rule.targets == targets)
        port = next((port for port in known if port.protocol == protocol), None)
        if not self._networks.has(task.id):  # nothing would close its port
            raise Unavailable(f"task {task.name} has no address, because it has ended")
        if port is None:
            port = Port(protocol, free_port(protocol))
            rule = Forward(task.service_id, task.service_name, target_port, targets)
            self._on_host[port] = rule
            self._post(self._apply_rule, port, rule, False, (LOOPBACK,))
        if self._loop is not None:
            await self._flush(self._loop)
        return LOOPBACK, port.number

    def forwards(self, task: Task, port: PortConfig, reached: SocketAddress | None) -> bool:
        """Return whether this node forwards a published port to a task that listens at ``reached``.
        Otherwise the task or its container engine binds the port."""
        if self._networks.has(task.id):
            return True
        if not self.is_on or port.publish_mode is PublishMode.HOST:
            return False
        return reached is None or not occupies(
            reached, Port(str(port.protocol), port.published_port)
        )

    def expected_address(
        self, task: Task, chosen: Iterable[PortConfig], target: int, reached: SocketAddress
    ) -> SocketAddress | None:
        """Return the address at which other hosts expect a task's TCP port ``target``, unless this
        node forwards that port. ``chosen`` are the host ports that the executor has reported."""
        ports = task.endpoint.ports if task.endpoint is not None else ()
        if self._endpoint is None:
            return None
        advertised = split(getattr(self._endpoint, "addr", self._own_host))
        port = published_for(chosen, ports, target, "tcp", advertised.host)
        if port is None or self.forwards(task, port, reached):
            return None
        # Behind a NAT, clients arrive at the address by which this host reaches the outside.
        host = advertised.host if is_local_address(str(advertised)) else source_host(advertised)
        host = publish_addr_of(self._agent.description) or host
        return (host, port.published_port) if host else None

    def _previous_port(self, task: Task, port: PortConfig) -> int:
        """Return the number that this node chose for a task's port before it restarted, or 0."""
        status = self._agent.status(task.id)
        for reported in status.ports if status is not None else ():
            if reported.published_port and attrs.evolve(reported, published_port=0) == port:
                return reported.published_port
        return 0

    def withdraw(self, task_id: str) -> None:
        """Close the ports that an ended task published on this node, unless another task has them
        too."""
        for port, forward in tuple(self._on_host.items()):
            remaining = tuple([target for target in forward.targets if target.task_id != task_id])
            if remaining != forward.targets:
                self._set_host_targets(port, forward, remaining)

    def _set_host_targets(self, port: Port, forward: Forward, targets: tuple[Target, ...]) -> None:
        if not targets:
            del self._on_host[port]
            self._post(self._close, port)
            return
        task = self._agent.task(targets[-1].task_id)
        has_header = task is not None and version_on_host(task.spec) == "v2"
        self._on_host[port] = attrs.evolve(forward, targets=targets, proxy_protocol=has_header)
        self._post(self._apply_rule, port, self._on_host[port], False)

    async def make_way(self, task: Task) -> None:
        """Close ports for a moment before a task starts, so that the task can bind them. This
        applies to the ports that its service is known to bind, and to published ports that a failed
        task of the service may have tried to bind."""
        if IS_WINDOWS and self.is_on and task.endpoint is not None and task.endpoint.ports:
            raise TaskRejected(NEEDS_UNIX, details=SPEC_ERROR)
        wildcard_ports = self._loopback_rules.wildcard_ports if self.shares_host else {}
        ports = frozenset(wildcard_ports.get(task.service_id, ()))
        contested = await self._contested_ports(task)
        if not (ports or contested) or self._loop is None:
            return
        self._loop.post(self._make_way, contested, ports)
        await self._flush(self._loop)

    async def open_for(self, task: Task) -> None:
        """Open the published ports that were left free for a starting task, unless the task has
        bound them itself. They then accept clients by the time the task is reported as running."""
        executor, ports = self._executor, _same_number_ports(task)
        if ports and self.shares_host and isinstance(executor, ReachesTasks):
            for port in ports:
                with suppress(SwarmError):
                    address = await executor.reach(task.id, port.number, port.protocol)
                    if address is not None and not occupies(address, port):
                        self._post(self._open, port)
        if self._loop is not None and task.endpoint is not None and task.endpoint.ports:
            await self._flush(self._loop)

    async def _flush(self, loop: PollLoop) -> None:
        """Wait until the loop's thread has run everything that was posted to it."""
        finished = trio.Event()
        loop.post(self._post_to_node, finished.set)
        await finished.wait()

    async def wait_withdrawn(self, task: Task, limit: float) -> None:
        """Give all nodes the time to take a stopping task out of its virtual IPs, but at most
        ``limit`` seconds. There is no wait if no other task could take its clients."""

        def may_divert_clients(network_id: str) -> bool:
            network = self._networks.view.networks.get(network_id)
            tasks = network.tasks_of(task.service_id) if network is not None else ()
            # While this task counts itself, the update that adds its successor is still to come.
            return len(tasks) > 1 and any(other.takes_traffic for other in tasks)

        ids = [attachment.network_id for attachment in task.networks]
        with trio.move_on_after(min(limit, WITHDRAWAL_S)):
            while any(map(may_divert_clients, ids)):  # noqa: ASYNC110 - the view has no event
                await trio.sleep(DRAIN_NOTICE_S)

    async def drain(self, task_id: str, limit: float) -> None:
        """Wait until the task's connections are idle, for at most ``limit`` seconds, before it is
        stopped.

        By then the leader has told every node to send new clients elsewhere. A short delay covers
        nodes that learn this late. After it, only connections on which data flows delay the stop.
        """
        task = self._agent.task(task_id)
        if self._loop is None or self._token is None or task is None or task.endpoint is None:
            return
        if not any(port.publish_mode is PublishMode.INGRESS for port in task.endpoint.ports):
            return
        finished = trio.Event()
        with trio.move_on_after(limit):
            self._loop.post(self._drain, task_id, limit, lambda: self._post_to_node(finished.set))
            await finished.wait()

    async def _contested_ports(self, task: Task) -> list[Port]:
        """Return the published ports that a failed task of the service may have tried to bind.

        These are the published ports that equal their target port. On a standalone node, if a
        task's output shows that it could not bind a port, all published ports are returned. That
        keeps programs working that were written for releases in which a standalone node opened no
        ports.
        """
        ports = _ingress_ports(task)
        if not ports or TaskState.FAILED not in self._agent.states_of(task.service_id):
            return []
        if self.is_standalone and isinstance(self._executor, Executor):
            for id, status in self._agent.tasks():
                other = self._agent.task(id) if status.state is TaskState.FAILED else None
                with suppress(SwarmError):
                    is_sibling = other is not None and other.service_id == task.service_id
                    if is_sibling and await could_not_bind(self._executor, id):
                        return list(ports)
        return _same_number_ports(task)

    def _expects_task(self, service_id: str) -> bool:
        """Return whether a task of the service is about to start on this node."""
        return any(state < TaskState.RUNNING for state in self._agent.states_of(service_id))

    @asynccontextmanager
    async def running(self, executor: object) -> AsyncIterator[None]:
        """Forward connections to the tasks of ``executor`` for the duration of the block."""
        if self.is_standalone and not isinstance(executor, ReachesTasks):
            self.is_on = False  # its tasks bind the published ports, and no peer asks for them
        if not self.is_on or IS_WINDOWS:
            yield
            return
        self._executor = executor
        self.shares_host = self.is_standalone or bool(host_network_reason(executor))
        if not isinstance(executor, ReachesTasks):
            self._hosts = ()
        elif publish_addr := publish_addr_of(self._agent.description):
            self._hosts = (publish_addr,)
        self._token = trio.lowlevel.current_trio_token()
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            if self.has_tunnels and self._hosts:
                nursery.start_soon(self.probes.run, self._agent.node_id)
            try:
                yield
            finally:
                self._nursery = None
                nursery.cancel_scope.cancel()
                if (loop := self._loop) is not None:
                    self._loop = None
                    loop.post(self._end)
                    loop.stop()

    # -- the loop's thread

    def _post(self, function: Callable[..., None], *args: Any) -> None:
        """Call a function in the loop's thread, which the first call starts."""
        if self._loop is not None:
            self._loop.post(function, *args)
        elif self._nursery is not None:
            self._deferred.append((function, args))
            if len(self._deferred) == 1 and not self._start_loop():
                self._nursery.start_soon(self._start_loop_later)

    def _start_loop(self) -> bool:
        """Start the loop with the deferred calls; return False if no file descriptor is free."""
        try:
            loop = self._loop = PollLoop("pyswarm mesh", self._networks.open_socket, self._on_limit)
        except OSError:
            return False
        self._tunnels, self.udp_flows = TunnelPool(loop, self), FlowTable(loop)
        loop.start()
        for function, args in self._deferred:
            loop.post(function, *args)
        self._deferred.clear()
        return True

    async def _start_loop_later(self) -> None:
        logger.warning("The routing mesh cannot start until file descriptors are free.")
        while self._nursery is not None and not self._start_loop():  # noqa: ASYNC110 - no event
            await trio.sleep(START_RETRY_S)

    def _apply_rule(
        self,
        key: Port | LoopbackListener,
        forward: Forward,
        expects_task: bool,
        hosts: Sequence[str] = (),
    ) -> None:
        proxy = self._proxies.get(key)
        if proxy is not None and proxy.forward.is_loopback != forward.is_loopback:
            self._close(key)
            proxy = None
        if forward.is_loopback and not all(map(is_loopback, self._hosts)):
            hosts = LOOPBACK, "::1"
        if proxy is None:
            assert self._loop is not None
            port = key if isinstance(key, Port) else key.port
            proxy_class = TcpProxy if port.protocol == "tcp" else UdpProxy
            proxy = self._proxies[key] = proxy_class(self._loop, self, hosts or self._hosts, port)
            proxy.is_published = isinstance(key, Port)
        else:
            self._watch_withdrawn(proxy, forward.targets)
        proxy.use(forward, expects_task=expects_task)

    def _watch_withdrawn(self, proxy: Proxy, remaining: Iterable[Target]) -> None:
        assert self._tunnels is not None
        ids = {target.task_id for target in remaining}
        if withdrawn := [target for target in proxy.forward.targets if target.task_id not in ids]:
            self._tunnels.watch_withdrawn(withdrawn)

    def _open(self, port: Port) -> None:
        if proxy := self._proxies.get(port):
            proxy.open()

    def _close(self, key: Port | LoopbackListener) -> None:
        if proxy := self._proxies.pop(key, None):
            self._watch_withdrawn(proxy, ())
            proxy.close()
            self._closed_proxies.add(proxy)

    def _make_way(self, published: Container[Port], on_loopback: Container[Port]) -> None:
        for proxy in self._proxies.values():
            if proxy.port in (published if proxy.is_published else on_loopback):
                proxy.make_way()

    def _accept_tunnel(self, channel: Channel, peer: str, is_valid: Callable[[], bool]) -> None:
        assert self._tunnels is not None
        self._tunnels.serve(channel, peer, is_valid)

    def _drain(self, task_id: str, limit: float, done: Callable[[], None]) -> None:
        loop = self._loop
        assert loop is not None
        assert self._tunnels is not None
        published = (proxy for proxy in self._proxies.values() if proxy.is_published)
        all_relays = [proxy.relays for proxy in published if isinstance(proxy, TcpProxy)]
        all_relays.append(self._tunnels.relays)
        noticed_at, deadline = loop.now + DRAIN_NOTICE_S, loop.now + limit

        def poll() -> None:
            relays = (relay for group in all_relays for relay, id in group.items() if id == task_id)
            is_busy = any(loop.now - relay.last_active_at < DRAIN_QUIET_S for relay in relays)
            if loop.now >= deadline or (loop.now >= noticed_at and not is_busy):
                done()
            else:
                loop.call_later(DRAIN_POLL_S, poll)

        poll()

    def _finish_lookup(self, key: tuple[str, StreamRequest], address: SocketAddress | None) -> None:
        if address is not None and key[1].protocol == "udp":
            self.udp_flows.remember(key, address)
        for callback in self._pending_lookups.pop(key):
            callback(address)

    def _end(self) -> None:
        for proxy in (*self._proxies.values(), *self._closed_proxies):
            proxy.end()
        if self._tunnels is not None:
            self._tunnels.end()

    # -- the methods of `MeshCallbacks`, in the loop's thread

    def is_here(self, target: Target) -> bool:
        return target.node_id == self._agent.node_id

    def is_revoked(self, node_id: str) -> bool:
        return self._checks is not None and self._checks.is_revoked(node_id)

    def locate(self, wanted: StreamRequest, found: Found, *, peer: str = "") -> None:
        """Ask the executor where a task of this node listens, once for all callers that wait."""
        if wanted.protocol == "udp" and (address := self.udp_flows.places.get((peer, wanted))):
            found(address)
            return
        waiting = self._pending_lookups.setdefault((peer, wanted), [])
        waiting.append(found)
        if len(waiting) == 1:
            self._post_to_node(self._start, self._find, peer, wanted)

    def ask(self, target: Target, question: StreamRequest, answered: Answered) -> None:
        assert self._tunnels is not None
        self._tunnels.ask(target, question, answered)

    def dial(self, target: Target, opened: Callable[[Channel | None], None]) -> None:
        self._post_to_node(self._start, self._dial, target, opened)

    def open_as_client(self, task_id: str, client: str, kind: int) -> socket.socket | None:
        return self._networks.open_as_client(task_id, client, kind)

    def refused(self, task_id: str, port: int) -> None:
        key, loop = (task_id, port), self._loop
        if key not in self._recently_refused and loop is not None:  # each client retries often
            self._recently_refused.add(key)
            loop.call_later(AVOID_REFUSED_S, lambda: self._recently_refused.discard(key))
            self._post_to_node(self.on_refused, task_id, port)

    def taken(self, port: Port, error: str, hint: str = PORT_TAKEN_HINT) -> None:
        self._post_to_node(self._report_taken, port, error, hint)

    def _on_limit(self, limit: Limit) -> None:
        self._post_to_node(limit.reached, self._observe)

    def _post_to_node(self, function: Callable[..., None], *args: Any) -> None:
        assert self._token is not None
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(function, *args)

    # -- in the node's loop

    def _start(self, function: Callable[..., Awaitable[None]], *args: Any) -> None:
        if self._nursery is not None:
            self._nursery.start_soon(function, *args)

    def _serve(self, channel: Channel, peer: str) -> None:
        if self._token is not None:
            is_valid = self._checks.tunnel_check(channel) if self._checks else lambda: True
            self._post(self._accept_tunnel, channel, peer, is_valid)
        else:
            channel.close()

    def _review_tunnels(self, has_new_credentials: bool) -> None:
        if self._loop is not None and self._tunnels is not None:
            self._loop.post(self._tunnels.review, has_new_credentials)

    async def _dial(self, target: Target, opened: Callable[[Channel | None], None]) -> None:
        assert self._endpoint is not None
        # One dial starts in each step of the node's loop, so that many handshakes cannot stall it.
        # Their number needs no limit: there is one for each node, and silent nodes cost no time.
        async with self._dial_turn:
            pass
        channel = await self._endpoint.open_tunnel(target.node_id, target.addr)
        if channel is None:
            self.probes.tracker.suspect(target.node_id)
        if self._loop is not None:
            self._loop.post(opened, channel)

    async def _probe(self, target: Target) -> bool:
        """Return whether a task's node answers on its tunnel. If not, clients avoid that node."""
        loop, finished, has_answered = self._loop, trio.Event(), False
        if loop is None:
            return False

        def on_answer(_: object, is_reached: bool) -> None:  # in the loop's thread
            nonlocal has_answered
            has_answered = is_reached
            if not is_reached:
                self.unreachable_nodes[target.node_id] = loop.now + AVOID_UNREACHABLE_S
            self._post_to_node(finished.set)

        loop.post(self.ask, target, PROBE, on_answer)
        await finished.wait()
        return has_answered

    async def _find(self, peer: str, wanted: StreamRequest) -> None:
        address: SocketAddress | None = None
        port = self._published_port(wanted, is_own=not peer)
        if peer and port is None and not self._shares_network(peer, wanted):
            pass  # other nodes reach only published ports, and tasks on their own networks
        elif not isinstance(self._executor, ReachesTasks):
            address = (self._own_host, port.published_port) if port is not None else None
        else:
            try:
                address = await self._executor.reach(wanted.task_id, wanted.port, wanted.protocol)
            except SwarmError:
                pass  # the task has ended
            except Exception:
                logger.exception("executor: where task %s listens is not known", wanted.task_id)
        if self._loop is not None:
            self._loop.post(self._finish_lookup, (peer, wanted), address)

    def _shares_network(self, peer: str, wanted: StreamRequest) -> bool:
        """Return whether the task is on a network of the node that asks."""
        task = self._agent.task(wanted.task_id)
        known = self._networks.view.networks
        ids = [network.network_id for network in task.networks] if task is not None else []
        return any(id in known and peer in known[id].members for id in ids)

    def _published_port(self, wanted: StreamRequest, *, is_own: bool) -> PortConfig | None:
        task = self._agent.task(wanted.task_id)
        ports = task.endpoint.ports if task is not None and task.endpoint is not None else ()
        for port in ports:
            is_wanted = (port.target_port, str(port.protocol)) == (wanted.port, wanted.protocol)
            if is_wanted and (is_own or port.publish_mode is PublishMode.INGRESS):
                return port
        return None

    def _report_taken(self, port: Port, error: str, hint: str) -> None:
        now = trio.current_time()
        self._failures[port] = now, f"published port {port} accepts no clients: {error}; {hint}"
        if now - self._reported_at.get(port, -math.inf) < REPORT_INTERVAL_S:
            return
        self._reported_at[port] = now
        forward = self.rules.get(port)
        fields = {
            "port": str(port),
            "service": forward.service_name if forward is not None else "",
            "error": error,
            "hint": hint,
        }
        self._observe("port.taken", "warning", fields)
