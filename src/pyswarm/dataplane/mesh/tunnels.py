"""The tunnels of a node: one to each node whose tasks it needs, and one from each that needs its
own tasks."""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Protocol

from pyswarm.dataplane.mesh.loop import PollLoop
from pyswarm.dataplane.mesh.relay import SWEEP_S, Relay, RelayEnd
from pyswarm.dataplane.mesh.sockets import Place, connect
from pyswarm.dataplane.mesh.tunnel import ANSWER_S, Answered, StreamRequest, Tunnel, TunnelStream
from pyswarm.dataplane.mesh.udp_proxy import connect_datagrams
from pyswarm.ioutil.channel import Channel
from pyswarm.network import Target

FREE_S = 300.0  # how long a tunnel without clients is kept

Found = Callable[[Place | None], None]


class TunnelCallbacks(Protocol):
    """The functions of the node that tunnels call. Calls and callbacks run in the loop's thread."""

    def dial(self, target: Target, opened: Callable[[Channel | None], None], /) -> None:
        """Open a connection to the task's node."""
        ...

    def locate(self, wanted: StreamRequest, found: Found, /, *, peer: str = "") -> None:
        """Find a task of this node, for the node ``peer``."""
        ...


class Tunnels:
    """All tunnels of this node, in both directions. Runs in the loop's thread."""

    def __init__(self, loop: PollLoop, node: TunnelCallbacks) -> None:
        self.loop = loop
        self.relays: dict[Relay, str] = {}  # connections from other nodes → task of this node
        self.places: dict[tuple[str, StreamRequest], Place] = {}
        """Where those tasks listen, by the node that asks; cleared with every change of rules."""
        self._node = node
        self._to: dict[str, Tunnel] = {}  # the tunnel for new clients to each node
        self._open: dict[Tunnel, float] = {}
        """All open tunnels, and how long each is kept without clients."""
        self._dialled: dict[str, list[Callable[[Tunnel | None], None]]] = {}
        """Callbacks that wait for a tunnel to a node."""
        loop.later(SWEEP_S, self._sweep)

    # -- to other nodes

    def ask(self, target: Target, question: StreamRequest, answered: Answered) -> None:
        """Ask the task's node for a stream to the task."""

        def got(tunnel: Tunnel | None) -> None:
            if tunnel is None:
                answered(None, False)
            else:
                self._ask(tunnel, target, question, answered)

        if (known := self._to.get(target.node_id)) is not None:
            got(known)
            return
        waiting = self._dialled.setdefault(target.node_id, [])
        waiting.append(got)
        if len(waiting) == 1:
            self._node.dial(target, lambda channel: self._opened(target.node_id, channel))

    def _opened(self, node_id: str, channel: Channel | None) -> None:
        tunnel = None
        if channel is not None:
            tunnel = self._to[node_id] = Tunnel(
                self.loop, channel, on_closed=lambda: self._forget(node_id, tunnel)
            )
            self._open[tunnel] = FREE_S
        for got in self._dialled.pop(node_id):
            got(tunnel)

    def _forget(self, node_id: str, tunnel: Tunnel | None) -> None:
        """Send no more clients through this tunnel."""
        if tunnel is not None and not tunnel.is_open:
            self._open.pop(tunnel, None)
        if self._to.get(node_id) is tunnel:
            del self._to[node_id]

    def _ask(
        self, tunnel: Tunnel, target: Target, question: StreamRequest, answered: Answered
    ) -> None:
        waits = [True]

        def heard(is_yes: bool, *, is_reached: bool = True) -> None:
            if not waits:
                return
            waits.clear()
            if not is_yes:
                stream.drop()
            answered(stream if is_yes else None, is_reached)

        def silent() -> None:
            if waits:  # existing clients keep the tunnel; new ones must not wait for it as well
                self._forget(target.node_id, tunnel)
                heard(False, is_reached=False)

        stream = tunnel.ask(question, heard)
        stream.on_lost = silent
        self.loop.later(ANSWER_S, silent)

    # -- for other nodes

    def serve(self, channel: Channel, peer: str) -> None:
        """Serve the node ``peer``, which has opened ``channel`` to reach tasks of this node."""

        def asked(stream: TunnelStream, word: bytes) -> None:
            self._asked(stream, peer, word)

        tunnel = Tunnel(self.loop, channel, asked, on_closed=lambda: self._open.pop(tunnel, None))
        self._open[tunnel] = 2 * FREE_S  # longer, so that the node that opened it ends it

    def _asked(self, stream: TunnelStream, peer: str, word: bytes) -> None:
        try:
            question = StreamRequest.from_bytes(word)
        except ValueError:
            stream.tunnel.close()
            return

        def found(place: Place | None) -> None:
            if place is None:
                self._answer(stream, peer, question, None)
                return
            if question.protocol == "udp":
                self._serve_datagrams(stream, place)
                return
            self.places[peer, question] = place
            connect(self.loop, place, lambda sock: self._answer(stream, peer, question, sock))

        place = self.places.get((peer, question))
        if place is not None:
            found(place)
        else:
            self._node.locate(question, found, peer=peer)

    def _serve_datagrams(self, stream: TunnelStream, place: Place) -> None:
        way = connect_datagrams(self.loop, place, stream.send_datagram) if stream.is_open else None
        if way is None:
            stream.drop()
            return
        stream.on_datagram, stream.on_lost = way
        stream.answer(is_yes=True)

    def _answer(
        self, stream: TunnelStream, peer: str, question: StreamRequest, task: socket.socket | None
    ) -> None:
        if task is None:
            self.places.pop((peer, question), None)
        if not stream.is_open:
            if task is not None:
                task.close()
            return
        stream.answer(is_yes=task is not None)
        if task is not None:
            relay = Relay(stream, RelayEnd(self.loop, task), self._ended)
            self.relays[relay] = question.task_id

    def _ended(self, relay: Relay) -> None:
        self.relays.pop(relay, None)

    # -- both

    def _sweep(self) -> None:
        for relay in [one for one in self.relays if one.is_stale()]:
            relay.close()
        for tunnel, kept in list(self._open.items()):
            if not tunnel.streams and self.loop.now - tunnel.since > kept:
                tunnel.close()
        self.loop.later(SWEEP_S, self._sweep)

    def end(self) -> None:
        """Close all relays and tunnels at once."""
        for relay in list(self.relays):
            relay.close()
        for tunnel in list(self._open):
            tunnel.close()
