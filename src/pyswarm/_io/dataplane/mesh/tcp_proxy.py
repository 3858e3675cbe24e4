"""One published TCP port of this node: its listeners, waiting clients and joined connections.

A client waits a few seconds for a task that accepts its connection.
"""

import errno
import socket
from collections.abc import Sequence
from typing import ClassVar

from pyswarm._core.network import Port
from pyswarm._core.network.proxy_protocol import proxy_header
from pyswarm._io.dataplane.mesh.loop import IN, PollLoop
from pyswarm._io.dataplane.mesh.proxy import MeshCallbacks, Proxy
from pyswarm._io.dataplane.mesh.relay import SWEEP_S, Relay, RelayEnd
from pyswarm._io.dataplane.mesh.sockets import (
    SocketAddress,
    connect,
    connect_socket,
    disable_buffering,
)
from pyswarm._io.dataplane.mesh.task_search import TaskSearch
from pyswarm._io.dataplane.mesh.tunnel import StreamRequest
from pyswarm._io.host import fork, open_files
from pyswarm.model.rules.limits import Limit

ACCEPTS_PER_EVENT = 64  # clients accepted before other sockets get their turn

PENDING = Limit(
    "TCP clients of a port that wait for a task", 256, "check that the service's tasks accept them"
)
"""More would overflow the task's own backlog and be refused, so they stay in the backlog of the
published port."""

ACCEPT_PAUSE_S = 0.5  # the pause in accepting clients when this process can open no more files
TOO_MANY_FILES = "too many connections for the open files that this process may have (ulimit -n)"
TOO_MANY_FILES_HINT = (
    "further clients wait; raise the limit (ulimit -Hn, or LimitNOFILE= of a systemd unit)"
)

_EXHAUSTED_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOBUFS, errno.ENOMEM)


class TcpProxy(Proxy):
    """One published port. Closing it lets joined connections continue until they end."""

    KIND: ClassVar[int] = socket.SOCK_STREAM

    def __init__(
        self, loop: PollLoop, callbacks: MeshCallbacks, hosts: Sequence[str], port: Port
    ) -> None:
        super().__init__(loop, callbacks, hosts, port)
        self.places: dict[str, SocketAddress] = {}  # task of this node → where it listens
        self.pending_clients: dict[PendingClient, None] = {}  # clients that wait for a task
        self.relays: dict[Relay, str] = {}  # joined connections → task
        self._is_busy = False  # whether accepting pauses because too many clients wait
        loop.call_later(SWEEP_S, self._sweep)

    def end(self) -> None:
        """End all connections at once."""
        self.close()
        for pending in list(self.pending_clients):
            pending.give_up()
        for relay in list(self.relays):
            relay.close()

    def _keep_only(self, task_ids: set[str]) -> None:
        self.places = {id: address for id, address in self.places.items() if id in task_ids}

    # -- the port

    def _accept(self, listener: socket.socket) -> None:
        for _ in range(ACCEPTS_PER_EVENT):
            if len(self.pending_clients) >= PENDING.maximum:
                self.loop.report(PENDING)
                self._is_busy = True
                for sock in self._listeners:
                    self.loop.forget(sock.fileno())
                return
            if self.loop.lacks_files(2 * len(self.pending_clients)):
                self._pause(listener, TOO_MANY_FILES)
                return
            try:
                client, (host, *_) = listener.accept()
            except OSError as error:
                if error.errno in _EXHAUSTED_ERRNOS:
                    self._pause(listener, error.strerror or str(error))
                return
            fork.close_on_fork(client).setblocking(False)
            pending = PendingClient(self, client, host)
            self.pending_clients[pending] = None
            pending.begin()

    def _pause(self, listener: socket.socket, error: str) -> None:
        """Stop accepting for a moment; further clients wait in the kernel's backlog."""
        self.loop.report(open_files.shortage())
        self.callbacks.taken(self.port, error, TOO_MANY_FILES_HINT)
        self.loop.forget(listener.fileno())
        self.loop.call_later(ACCEPT_PAUSE_S, lambda: self._serve(listener))

    def _serve(self, listener: socket.socket) -> None:
        if listener in self._listeners and not self._is_busy:
            self.loop.forget(listener.fileno())
            self.loop.watch(listener.fileno(), IN, lambda _: self._accept(listener))

    # -- connections

    def remove_pending(self, pending: PendingClient) -> None:
        """Forget a pending client that has found its task or was given up."""
        self.pending_clients.pop(pending, None)
        if self._is_busy and len(self.pending_clients) < PENDING.maximum // 2:
            self._is_busy = False
            for listener in self._listeners:
                self._serve(listener)

    def join(self, client: RelayEnd, task: RelayEnd, task_id: str, first: bytes) -> None:
        """Join a client and its task; the task receives ``first`` before the client's data."""
        relay = Relay(client, task, self._on_relay_end)
        self.relays[relay] = task_id
        if first:
            task.put(first)
        client.pump()  # most clients have sent data by now

    def _on_relay_end(self, relay: Relay) -> None:
        self.balancer.ended(self.relays.pop(relay))

    def _sweep(self) -> None:
        for relay in [relay for relay in self.relays if relay.is_stale()]:
            relay.close()
        if not self.is_closed or self.relays:
            self.loop.call_later(SWEEP_S, self._sweep)


class PendingClient(TaskSearch[TcpProxy]):
    """One connection that waits for a task."""

    __slots__ = ("client", "host")

    def __init__(self, proxy: TcpProxy, client: socket.socket, host: str) -> None:
        super().__init__(proxy)
        self.client: socket.socket = client
        self.host: str = host  # the client's address

    def give_up(self) -> None:
        """Close the client's connection, since no task accepts it."""
        self.proxy.remove_pending(self)
        self.client.close()

    def _connect_locally(self, request: StreamRequest) -> None:
        if (address := self.proxy.places.get(request.task_id)) is not None:
            self._connect(request.task_id, address)
        else:
            self.proxy.callbacks.locate(request, self._on_located)

    def _on_located(self, address: SocketAddress | None) -> None:
        assert self.target is not None
        if address is None:
            self._on_connected(None)
            return
        self.proxy.places[self.target.task_id] = address
        self._connect(self.target.task_id, address)

    def _connect(self, task_id: str, address: SocketAddress) -> None:
        loop = self.proxy.loop

        def fall_back_to_ipv4(task: socket.socket | None) -> None:
            if task is None:
                connect(loop, address, self._on_connected)
            else:
                self._on_connected(task)

        if (sock := self.proxy.open_as_client(task_id, self.host)) is None:
            connect(loop, address, self._on_connected)
        elif sock.family == socket.AF_INET:
            connect_socket(loop, sock, address, self._on_connected)
        else:  # the task has no IPv6 address, but accepts this socket at any if it listens on "::"
            dialled = self.client.getsockname()[0]
            connect_socket(loop, sock, (dialled, address[1]), fall_back_to_ipv4)

    def _on_connected(self, task: socket.socket | None) -> None:
        assert self.target is not None
        if task is None:
            self.proxy.places.pop(self.target.task_id, None)
            self.proxy.callbacks.refused(self.target.task_id, self.target.port)
            self._on_refused()
        else:
            self._join(RelayEnd(self.proxy.loop, task))

    def _join(self, task: RelayEnd) -> None:
        """Join the client and its task."""
        target = self.target
        assert target is not None
        self.proxy.remove_pending(self)
        disable_buffering(self.client)
        header = b""
        if self.proxy.forward.proxy_protocol:
            try:
                header = proxy_header(self.client.getpeername(), self.client.getsockname())
            except OSError:
                pass  # the client has gone already: the relay will notice
        self.proxy.join(RelayEnd(self.proxy.loop, self.client), task, target.task_id, header)
