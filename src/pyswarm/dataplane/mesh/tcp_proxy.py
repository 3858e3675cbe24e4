"""One published TCP port of this node: its listeners, waiting clients and joined connections.

The port is open as long as the service exists; a client waits a few seconds for a task. If another
program has the port, the node reports that and tries again; the other nodes serve meanwhile. A task
whose target port equals the published port (``8080:8080``) may bind it itself at all addresses. So
if such a task is about to start, the proxy opens the port only after the task has started, or
leaves the port to the task.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable, Sequence
from typing import Protocol

from pyswarm.dataplane.host_ports import is_own_address
from pyswarm.dataplane.mesh.loop import IN, PollLoop
from pyswarm.dataplane.mesh.relay import SWEEP_S, Relay, Side
from pyswarm.dataplane.mesh.sockets import Place, connect, open_port, send_at_once
from pyswarm.dataplane.mesh.tunnel import Answered, Stream, StreamRequest
from pyswarm.env import Rng, system_entropy
from pyswarm.ioutil import fork
from pyswarm.network import Balancer, Forward, Port, Target
from pyswarm.network.proxy_protocol import proxy_header

PATIENCE_S = 10.0
"""How long a client waits for a task: a task that has just started may not listen yet."""

REFUSED_S, UNREACHED_S = 1.0, 10.0
"""How long other tasks are preferred to one that refuses, or whose node does not answer."""

RETRY_S = 0.05  # the pause between two rounds through all tasks
ACCEPTS_PER_EVENT = 64  # clients accepted before other sockets get their turn
FIRST_S = 3.0  # how long a task of this node may take to listen before its published port is opened
TAKEN_S = 5.0  # the pause before a port that another program has is tried again

CALLS_MAX = 256
"""Clients that wait for a task at once. More would overflow the task's own backlog and be refused,
so they stay in the backlog of the published port."""

FULL_S = 0.5  # the pause in accepting clients when this process can open no more files
FULL = "too many connections for the open files that this process may have (ulimit -n)"
ROOM = "further clients wait; raise the limit (ulimit -Hn, or LimitNOFILE= of a systemd unit)"
OTHERS = "other nodes serve the port; stop what has it here, or publish another one"

_NO_ROOM = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)

Found = Callable[[Place | None], None]


class ProxyCallbacks(Protocol):
    """The functions of the node that a proxy calls, in the loop's thread."""

    @property
    def shares_host(self) -> bool:
        """Whether this node's tasks share the host's network with the proxy."""
        ...

    def locate(self, wanted: StreamRequest, found: Found, /) -> None:
        """Find the address at which a task of this node listens, and call ``found`` with it in the
        loop's thread."""
        ...

    def ask(self, target: Target, question: StreamRequest, answered: Answered, /) -> None:
        """Ask the task's node for a stream to the task."""
        ...

    def is_here(self, target: Target, /) -> bool:
        """Return whether this node runs the task."""
        ...

    def taken(self, port: Port, error: str, hint: str = OTHERS, /) -> None:
        """Report that the port cannot be opened here, or accepts no more clients."""
        ...


class TcpProxy:
    """One published port. Runs in the loop's thread."""

    def __init__(
        self,
        loop: PollLoop,
        around: ProxyCallbacks,
        hosts: Sequence[str],
        port: Port,
        *,
        is_published: bool = True,
    ) -> None:
        self.loop = loop
        self.around = around
        self.port = port
        self.balancer: Balancer = Balancer(rng=Rng(int.from_bytes(system_entropy(8), "big")))
        self.forward: Forward = Forward("", "")
        self.places: dict[str, Place] = {}  # task of this node → where it listens
        self.calls: dict[PendingClient, None] = {}  # clients that wait for a task
        self.relays: dict[Relay, str] = {}  # joined connections → task
        self._hosts = hosts
        self._is_published = is_published
        """If not, a program of this host may have the port, and this is not reported."""
        self._listeners: list[socket.socket] = []
        self.is_closed: bool = False
        self._is_opening = False
        self._is_busy = False  # whether accepting pauses because CALLS_MAX clients wait
        self._expects_task = False
        loop.later(SWEEP_S, self._sweep)

    @property
    def is_open(self) -> bool:
        """Whether clients are accepted here."""
        return bool(self._listeners)

    def use(self, forward: Forward, *, expects_task: bool) -> None:
        """Forward new connections by this rule; existing ones continue. ``expects_task``: a task of
        the service is about to start on this node."""
        self._expects_task = expects_task
        self.forward = forward
        self.balancer.use(forward.targets)
        known = {one.task_id for one in forward.targets}
        self.places = {id: place for id, place in self.places.items() if id in known}
        self._open_soon()

    def close(self) -> None:
        """Accept no more clients. Joined connections continue until they end."""
        self.is_closed = True
        self._stop_listening()

    def end(self) -> None:
        """End all connections at once."""
        self.close()
        for call in list(self.calls):
            call.give_up()
        for relay in list(self.relays):
            relay.close()

    # -- the port

    def make_way(self) -> None:
        """Close the port for a moment, so that a program of this host that is about to start can
        bind it at all addresses."""
        if not self._listeners:
            return
        self._stop_listening()
        self._is_opening = True

        def open_again() -> None:
            self._is_opening = False
            self._open_soon()

        self.loop.later(FIRST_S, open_again)

    def _open_soon(self) -> None:
        """Open now, unless a task of this host may need the published port for itself."""
        if self._listeners or self._is_opening or self.is_closed:
            return
        if self.forward.target_port != self.port.number or not self.around.shares_host:
            self._open()
            return
        if self._expects_task and not self.forward.targets:
            return  # the task is about to start, and a new rule follows
        self._is_opening = True
        self._find_first(self.loop.now + FIRST_S)

    def _find_first(self, deadline: float) -> None:
        here = [one for one in self.forward.targets if self.around.is_here(one)]
        if not here or self.loop.now >= deadline:
            self._open()
            return

        def found(place: Place | None) -> None:
            if place is None:
                self.loop.later(RETRY_S, lambda: self._find_first(deadline))
            elif place[1] == self.port.number and not is_own_address(place[0]):
                self._is_opening = False  # the task has bound the port, and answers clients itself
                self.loop.later(TAKEN_S, self._open_soon)
            else:
                self._open()

        self.around.locate(StreamRequest(here[0].task_id, here[0].port), found)

    def _open(self) -> None:
        self._is_opening = False
        if self.is_closed or self._listeners:
            return
        try:
            self._listeners = open_port(
                self.loop, self._hosts, self.port.number, socket.SOCK_STREAM
            )
        except OSError as error:
            if self._is_published:
                self.around.taken(self.port, error.strerror or str(error))
            self.loop.later(TAKEN_S, self._open_soon)
        for listener in self._listeners:
            self._go_on(listener)

    def _stop_listening(self) -> None:
        for listener in self._listeners:
            self.loop.forget(listener.fileno())
            listener.close()
        self._listeners = []

    def _accept(self, listener: socket.socket) -> None:
        for _ in range(ACCEPTS_PER_EVENT):
            if len(self.calls) >= CALLS_MAX:
                self._is_busy = True
                for one in self._listeners:
                    self.loop.forget(one.fileno())
                return
            if self.loop.is_full:
                self._pause(listener, FULL, ROOM)
                return
            try:
                client, _address = listener.accept()
            except OSError as error:
                if error.errno in _NO_ROOM:
                    self._pause(listener, error.strerror or str(error), ROOM)
                return
            fork.close_on_fork(client).setblocking(False)
            call = PendingClient(self, client)
            self.calls[call] = None
            call.begin()

    def _pause(self, listener: socket.socket, error: str, hint: str) -> None:
        """Stop accepting for a moment; further clients wait in the kernel's backlog."""
        self.around.taken(self.port, error, hint)
        self.loop.forget(listener.fileno())
        self.loop.later(FULL_S, lambda: self._go_on(listener))

    def _go_on(self, listener: socket.socket) -> None:
        """Accept clients again."""
        if listener in self._listeners and not self._is_busy:
            self.loop.forget(listener.fileno())
            self.loop.watch(listener.fileno(), IN, lambda _: self._accept(listener))

    # -- connections

    def over(self, call: PendingClient) -> None:
        """Forget a call whose client has found its task or was given up."""
        self.calls.pop(call, None)
        if self._is_busy and len(self.calls) < CALLS_MAX // 2:
            self._is_busy = False
            for listener in self._listeners:
                self._go_on(listener)

    def join(self, client: Side, task: Side, task_id: str, first: bytes) -> None:
        """Join a client and its task; the task receives ``first`` before the client's data."""
        relay = Relay(client, task, self._ended)
        self.relays[relay] = task_id
        if first:
            task.put(first)
        client.pump()  # most clients have sent data by now

    def _ended(self, relay: Relay) -> None:
        self.balancer.ended(self.relays.pop(relay))

    def _sweep(self) -> None:
        for relay in [one for one in self.relays if one.is_stale()]:
            relay.close()
        if not self.is_closed or self.relays:
            self.loop.later(SWEEP_S, self._sweep)


class PendingClient:
    """One client that waits for a task. Tasks are tried in turn until one accepts."""

    __slots__ = ("client", "deadline", "proxy", "target", "tried")

    def __init__(self, proxy: TcpProxy, client: socket.socket) -> None:
        self.proxy: TcpProxy = proxy
        self.client: socket.socket = client
        self.deadline: float = proxy.loop.now + PATIENCE_S
        self.tried: dict[str, None] = {}
        self.target: Target | None = None

    def begin(self) -> None:
        """Try the next task; after all of them, pause and start over."""
        proxy = self.proxy
        target = self.target = proxy.balancer.choose(self.tried, proxy.loop.now)
        if target is None:
            if proxy.loop.now > self.deadline or proxy.is_closed:
                self.give_up()
            else:
                self.tried.clear()
                proxy.loop.later(RETRY_S, self.begin)
        elif not proxy.around.is_here(target):
            proxy.around.ask(target, StreamRequest(target.task_id, target.port), self._answered)
        elif (place := proxy.places.get(target.task_id)) is not None:
            connect(proxy.loop, place, self._connected)
        else:
            proxy.around.locate(StreamRequest(target.task_id, target.port), self._located)

    def give_up(self) -> None:
        """Close the client's connection, since no task accepts it."""
        self.proxy.over(self)
        self.client.close()

    # -- a task of this node

    def _located(self, place: Place | None) -> None:
        assert self.target is not None
        if place is None:
            self._refused()
            return
        self.proxy.places[self.target.task_id] = place
        connect(self.proxy.loop, place, self._connected)

    def _connected(self, task: socket.socket | None) -> None:
        assert self.target is not None
        if task is None:
            self.proxy.places.pop(self.target.task_id, None)
            self._refused()
        else:
            self._join(Side(self.proxy.loop, task))

    # -- a task of another node

    def _answered(self, stream: Stream | None, is_reached: bool) -> None:
        if stream is None:
            self._refused(REFUSED_S if is_reached else UNREACHED_S)
        else:
            self._join(stream)

    # -- either

    def _join(self, task: Side) -> None:
        """Join the client and its task."""
        target, self.target = self.target, None
        assert target is not None
        self.proxy.over(self)
        send_at_once(self.client)
        header = b""
        if self.proxy.forward.proxy_protocol:
            try:
                header = proxy_header(self.client.getpeername(), self.client.getsockname())
            except OSError:
                pass  # the client has gone already: the relay will notice
        self.proxy.join(Side(self.proxy.loop, self.client), task, target.task_id, header)

    def _refused(self, rest: float = REFUSED_S) -> None:
        target, self.target = self.target, None
        assert target is not None
        self.proxy.balancer.rest(target.task_id, self.proxy.loop.now + rest)
        self.proxy.balancer.ended(target.task_id)
        self.tried[target.task_id] = None
        self.begin()
