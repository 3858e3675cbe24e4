"""The tunnels of a node: an outgoing tunnel to each node whose tasks it forwards to, and an
incoming tunnel from each node that forwards to its tasks.

A removed node's tunnels are closed with all their streams. A tunnel whose certificate has expired,
or whose root was replaced, gets no new streams. Its clients may finish, so that a rotation
interrupts nobody: a node that has a new certificate opens new tunnels for further clients.
"""

import socket
from collections.abc import Callable, Collection
from functools import partial

from pyswarm._core.network import Target
from pyswarm._io.dataplane.mesh.loop import PollLoop
from pyswarm._io.dataplane.mesh.proxy import MeshCallbacks
from pyswarm._io.dataplane.mesh.relay import SWEEP_S, Relay, RelayEnd
from pyswarm._io.dataplane.mesh.sockets import SocketAddress, connect
from pyswarm._io.dataplane.mesh.tunnel import (
    ANSWER_TIMEOUT_S,
    Answered,
    StreamRequest,
    Tunnel,
    TunnelStream,
)
from pyswarm._io.dataplane.mesh.udp_flows import TunnelFlow
from pyswarm._io.host import open_files
from pyswarm._io.net.channel import Channel

IDLE_TUNNEL_S = 300.0  # how long a tunnel without clients is kept

SILENCE_MAX_S = 7.0
"""How long a node may be silent before the clients of its withdrawn tasks are reset. The clients of
other tasks keep waiting, so that they survive an outage of the network."""


class TunnelPool:
    """All tunnels of this node, in both directions. Runs in the loop's thread."""

    def __init__(self, loop: PollLoop, node: MeshCallbacks) -> None:
        self.loop = loop
        self.relays: dict[Relay, str] = {}  # connections from other nodes → task of this node
        self.places: dict[tuple[str, StreamRequest], SocketAddress] = {}
        """Where this node's tasks listen, by the requesting node and its request; cleared with
        every change of rules."""
        self._node = node
        self._by_node: dict[str, Tunnel] = {}  # the tunnel for new clients to each node
        self._open: dict[Tunnel, tuple[str, float]] = {}
        """All open tunnels, with their peers' ids and how long each is kept without clients."""
        self._dial_waiters: dict[str, list[Callable[[Tunnel | None], None]]] = {}
        """Callbacks that wait for a tunnel to a node."""
        loop.call_later(SWEEP_S, self._sweep)

    # -- to other nodes

    def ask(self, target: Target, request: StreamRequest, answered: Answered) -> None:
        """Ask the task's node for a stream to the task."""

        def on_tunnel(tunnel: Tunnel | None) -> None:
            if tunnel is None:
                answered(None, False)
            else:
                self._open_stream(tunnel, target, request, answered)

        if (known := self._by_node.get(target.node_id)) is not None:
            on_tunnel(known)
            return
        waiting = self._dial_waiters.setdefault(target.node_id, [])
        waiting.append(on_tunnel)
        if len(waiting) == 1:
            self._node.dial(target, lambda channel: self._on_opened(target.node_id, channel))

    def _on_opened(self, node_id: str, channel: Channel | None) -> None:
        tunnel = None
        if channel is not None and self._node.is_revoked(node_id):
            channel.sock.close()
        elif channel is not None:
            tunnel = self._by_node[node_id] = Tunnel(
                self.loop, channel, on_closed=lambda: self._forget(node_id, tunnel)
            )
            self._open[tunnel] = node_id, IDLE_TUNNEL_S
        for on_tunnel in self._dial_waiters.pop(node_id):
            on_tunnel(tunnel)

    def _forget(self, node_id: str, tunnel: Tunnel | None) -> None:
        """Send no more clients through this tunnel."""
        if tunnel is not None and not tunnel.is_open:
            self._open.pop(tunnel, None)
        if self._by_node.get(node_id) is tunnel:
            del self._by_node[node_id]

    def _open_stream(
        self, tunnel: Tunnel, target: Target, request: StreamRequest, answered: Answered
    ) -> None:
        is_pending = True

        def on_answer(is_accepted: bool, *, is_reached: bool = True) -> None:
            nonlocal is_pending
            if not is_pending:
                return
            is_pending = False
            if not is_accepted:
                stream.drop()
            answered(stream if is_accepted else None, is_reached)

        def on_timeout() -> None:
            if is_pending:  # existing clients keep the tunnel, but new clients must not wait for it
                self._forget(target.node_id, tunnel)
                on_answer(False, is_reached=False)

        stream = tunnel.ask(request, on_answer)
        stream.on_lost = on_timeout
        self.loop.call_later(ANSWER_TIMEOUT_S, on_timeout)

    def watch_withdrawn(self, targets: Collection[Target]) -> None:
        """Reset the remaining clients of these tasks as soon as their node stops answering."""
        nodes, tasks = {one.node_id for one in targets}, {one.task_id for one in targets}
        for tunnel, (peer, _) in self._open.items():
            if peer in nodes:
                self._probe(tunnel, [s for s in tunnel.streams.values() if s.task_id in tasks])

    def _probe(self, tunnel: Tunnel, streams: list[TunnelStream]) -> None:
        if not streams or not tunnel.is_open:
            return
        heard_at = tunnel.heard_at
        probe = tunnel.ask(StreamRequest("", 0), lambda _: None)  # no task has this id

        def check() -> None:
            probe.drop()
            remaining = [stream for stream in streams if stream.is_open]
            if tunnel.heard_at > heard_at:
                self._probe(tunnel, remaining)
                return
            for stream in remaining:
                stream.drop()
                stream.lost()

        self.loop.call_later(SILENCE_MAX_S, check)

    # -- for other nodes

    def serve(self, channel: Channel, peer: str, is_valid: Callable[[], bool]) -> None:
        """Serve the node ``peer``, which has opened ``channel`` to reach tasks of this node, for as
        long as its certificate ``is_valid``."""

        def on_request(stream: TunnelStream, encoded: bytes) -> None:
            if self._node.is_revoked(peer):
                tunnel.close()
            elif is_valid():
                self._on_request(stream, peer, encoded)
            elif len(tunnel.streams) > 1:
                stream.answer(is_accepted=False)
            else:
                tunnel.close()  # so that the peer opens one with its current certificate

        tunnel = Tunnel(
            self.loop, channel, on_request, on_closed=lambda: self._open.pop(tunnel, None)
        )
        # The limit is longer here, so that the opening node closes the tunnel first.
        self._open[tunnel] = peer, 2 * IDLE_TUNNEL_S

    def _on_request(self, stream: TunnelStream, peer: str, encoded: bytes) -> None:
        try:
            request = StreamRequest.from_bytes(encoded)
        except ValueError:
            stream.tunnel.close()
            return
        if not request.port:  # a probe, which needs no lookup
            stream.answer(is_accepted=False)
            return

        def on_located(task_address: SocketAddress | None) -> None:
            if task_address is None:
                self._answer(stream, peer, request, None)
            elif not stream.is_open:
                pass  # the other node has given up
            elif request.protocol == "udp":
                TunnelFlow(self._node.udp_flows, stream, task_address)
            elif self.loop.lacks_files():  # the client waits at its own node, for any task
                self.loop.report(open_files.shortage())
                stream.answer(is_accepted=False)
            else:
                self.places[peer, request] = task_address
                connect(self.loop, task_address, partial(self._answer, stream, peer, request))

        address = self.places.get((peer, request))
        if address is not None:
            on_located(address)
        else:
            self._node.locate(request, on_located, peer=peer)

    def _answer(
        self, stream: TunnelStream, peer: str, request: StreamRequest, task: socket.socket | None
    ) -> None:
        if task is None:
            self.places.pop((peer, request), None)
            if request.protocol == "tcp":
                self._node.refused(request.task_id, request.port)
        if not stream.is_open:
            if task is not None:
                task.close()
            return
        stream.answer(is_accepted=task is not None)
        if task is not None:
            relay = Relay(stream, RelayEnd(self.loop, task), on_end=self.relays.pop)
            self.relays[relay] = request.task_id

    # -- both

    def review(self, has_new_credentials: bool) -> None:
        """Close the tunnels of removed nodes. With new credentials, further clients get new
        tunnels."""
        for tunnel, (peer, _) in list(self._open.items()):
            if self._node.is_revoked(peer):
                tunnel.close()
        if has_new_credentials:
            self._by_node.clear()

    def _sweep(self) -> None:
        for relay in [relay for relay in self.relays if relay.is_stale()]:
            relay.close()
        for tunnel, (_, idle_limit) in list(self._open.items()):
            if not tunnel.streams and self.loop.now - tunnel.since > idle_limit:
                tunnel.close()
        self.loop.call_later(SWEEP_S, self._sweep)

    def end(self) -> None:
        """Close all relays and tunnels at once."""
        for relay in list(self.relays):
            relay.close()
        for tunnel in list(self._open):
            tunnel.close()
