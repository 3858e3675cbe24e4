"""The base class of the TCP and UDP proxies, which decides when to open the port.

A port is open as long as its service exists. If another program has bound it, the node reports that
and tries again; the other nodes serve meanwhile. A task whose target port equals the published port
(``8080:8080``) may bind the port itself. So if such a task shares the host's network, the proxy
waits to see where the task listens, and then opens the port or leaves it to the task.
"""

import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from typing import ClassVar, Protocol

from pyswarm._base.env import Rng, system_entropy
from pyswarm._core.network import Balancer, Forward, Port, Target
from pyswarm._io.dataplane.host_ports import is_own_address
from pyswarm._io.dataplane.mesh.loop import PollLoop
from pyswarm._io.dataplane.mesh.sockets import SocketAddress, open_port
from pyswarm._io.dataplane.mesh.tunnel import Answered, StreamRequest
from pyswarm._io.dataplane.mesh.udp_flows import FlowTable
from pyswarm._io.net.addresses import is_local_address
from pyswarm._io.net.channel import Channel
from pyswarm.model.session import is_loopback

AVOID_REFUSED_S, AVOID_UNREACHABLE_S = 1.0, 10.0
"""How long a task is avoided after it has refused a connection, and after its node has failed to
answer."""

RETRY_S = 0.05  # the pause before tasks that do not listen yet are tried again
# How long a task of this node may take to listen before its published port is opened.
FIRST_LISTEN_S = 3.0
REBIND_S = 5.0  # the pause before retrying a port that another program has bound

PORT_TAKEN_HINT = "other nodes serve the port; stop what has it here, or publish another one"

Found = Callable[[SocketAddress | None], None]


class MeshCallbacks(Protocol):
    """The parts of the node that proxies and tunnels use, in the loop's thread."""

    shares_host: bool
    """Whether this node's tasks share the host's network with the proxy."""
    is_standalone: bool
    """Whether this node has no network, so that no other node can ever run a task."""
    unreachable_nodes: dict[str, float]
    """The nodes that did not answer, each with the time until which all ports avoid it."""
    udp_flows: FlowTable

    def locate(self, wanted: StreamRequest, found: Found, /, *, peer: str = "") -> None:
        """Find the address at which a task of this node listens, and call ``found`` with it in the
        loop's thread. ``peer`` is the id of the node that asks, or "" for this node."""
        ...

    def dial(self, target: Target, opened: Callable[[Channel | None], None], /) -> None:
        """Open a new connection to the task's node, and call ``opened`` in the loop's thread."""
        ...

    def is_revoked(self, node_id: str, /) -> bool:
        """Return whether the node was removed from the swarm."""
        ...

    def ask(self, target: Target, question: StreamRequest, answered: Answered, /) -> None:
        """Ask the task's node for a stream to the task."""
        ...

    def is_here(self, target: Target, /) -> bool:
        """Return whether this node runs the task."""
        ...

    def open_as_client(self, task_id: str, client: str, kind: int, /) -> socket.socket | None:
        """Return a socket that a task of this node sees at the address ``client``, if possible."""
        ...

    def refused(self, task_id: str, port: int, /) -> None:
        """Report that a task of this node has refused a TCP client at this target port."""
        ...

    def taken(self, port: Port, error: str, hint: str = PORT_TAKEN_HINT, /) -> None:
        """Report that the port cannot be opened here, or accepts no more clients."""
        ...


def occupies(address: SocketAddress, port: Port) -> bool:
    """Return whether a task that listens at ``address`` has bound the host's published port."""
    host, number = address
    return number == port.number and not is_own_address(host) and is_local_address(host)


class Proxy(ABC):
    """Forwards one port of this node. Runs in the loop's thread."""

    KIND: ClassVar[int]  # the type of its sockets

    def __init__(
        self, loop: PollLoop, callbacks: MeshCallbacks, hosts: Sequence[str], port: Port
    ) -> None:
        self.loop = loop
        self.callbacks = callbacks
        self.port = port
        rng = Rng(int.from_bytes(system_entropy(8), "big"))
        self.balancer: Balancer = Balancer(rng=rng, resting_nodes=callbacks.unreachable_nodes)
        self.forward: Forward = Forward("", "")
        self.is_closed: bool = False
        self._hosts = hosts
        self.is_published: bool = True
        """False for a loopback proxy, which does not report that another program has its port."""
        self._listeners: list[socket.socket] = []
        self._is_opening = False
        self._expects_task = False
        # whether a task may bind the port although its target port differs
        self._task_may_bind = False

    def use(self, forward: Forward, *, expects_task: bool = False) -> None:
        """Forward new clients by this rule. ``expects_task``: a task of the service is about to
        start on this node."""
        self._expects_task = expects_task
        self.forward = forward
        self.balancer.use(forward.targets)
        self._keep_only({target.task_id for target in forward.targets})
        self._open_soon()

    def close(self) -> None:
        """Accept no more clients."""
        self.is_closed = True
        self._stop_listening()

    def make_way(self) -> None:
        """Close the port for a moment, so that a program of this host that is about to start can
        bind it at all addresses."""
        self._task_may_bind = self.callbacks.is_standalone
        if not self._listeners:
            return
        self._stop_listening()
        self._is_opening = True

        def open_again() -> None:
            self._is_opening = False
            self._open_soon()

        self.loop.call_later(FIRST_LISTEN_S, open_again)

    def open(self) -> None:
        """Open the port now, and keep trying if it is taken."""
        self._is_opening = False
        if self.is_closed or self._listeners:
            return
        try:
            self._listeners = open_port(self.loop, self._hosts, self.port.number, self.KIND)
        except OSError as error:
            if self.is_published:
                self.callbacks.taken(self.port, error.strerror or str(error))
            self.loop.call_later(REBIND_S, self._open_soon)
        for listener in self._listeners:
            self._serve(listener)

    def open_as_client(self, task_id: str, client: str) -> socket.socket | None:
        """Return a socket with the client's address, if the task is to see that address.

        A task may trust its own loopback addresses, so it never sees those of the host. With the
        PROXY protocol it sees this node, since servers accept that header only from known proxies.
        """
        forward = self.forward
        if not forward.keeps_client_address or forward.proxy_protocol or is_loopback(client):
            return None
        return self.callbacks.open_as_client(task_id, client, self.KIND)

    @abstractmethod
    def end(self) -> None:
        """Close the port, and disconnect all clients at once."""

    @abstractmethod
    def _serve(self, listener: socket.socket) -> None:
        """Take clients from a socket of the port."""

    @abstractmethod
    def _keep_only(self, task_ids: set[str]) -> None:
        """Forget the tasks that are no longer targets."""

    def _open_soon(self) -> None:
        """Open now, unless a task of this host may need the published port for itself."""
        if self._listeners or self._is_opening or self.is_closed:
            return
        may_bind = self._task_may_bind or self.forward.target_port == self.port.number
        if not (may_bind and self.callbacks.shares_host):
            self.open()
        # else wait for the rule that lists the task
        elif self.forward.targets or not self._expects_task:
            self._is_opening = True
            self._open_after_task_listens(self.loop.now)

    def _open_after_task_listens(self, began: float) -> None:
        """Open the port when a task of this node listens elsewhere. Without other nodes there is
        nobody else to forward to, so the task may take as long as it needs."""
        local_targets = [
            target for target in self.forward.targets if self.callbacks.is_here(target)
        ]
        waited = self.loop.now - began
        if (
            self._listeners
            or self.is_closed
            or (self.callbacks.is_standalone and not local_targets)
        ):
            self._is_opening = False
            return
        if not local_targets or (waited >= FIRST_LISTEN_S and not self.callbacks.is_standalone):
            self.open()
            return

        def on_located(address: SocketAddress | None) -> None:
            if address is None:
                pause = min(max(RETRY_S, waited / 20), REBIND_S)
                self.loop.call_later(pause, lambda: self._open_after_task_listens(began))
            elif occupies(address, self.port):
                self._is_opening = False  # the task answers clients itself
                self.loop.call_later(REBIND_S, self._open_soon)
            else:
                self.open()

        self.callbacks.locate(
            StreamRequest(local_targets[0].task_id, local_targets[0].port, self.port.protocol),
            on_located,
        )

    def _stop_listening(self) -> None:
        for listener in self._listeners:
            self.loop.forget(listener.fileno())
            listener.close()
        self._listeners = []
