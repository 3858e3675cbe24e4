"""Serves the clients of ``pyswarm://`` on a replica's port.

The node's endpoint authenticates a client as part of its handshake, so a peer without the secret is
subject to the endpoint's limits on the number and duration of handshakes. The connections end as
soon as the node begins to stop, and the clients then repeat their calls on another replica.
"""

from __future__ import annotations

import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import trio

from pyswarm.control.authentication import PROOF_FRAME_BYTES_MAX, Description, authenticate_client
from pyswarm.control.frames import PULSE_S, REQUEST_BYTES_MAX, BadFrame, Frames
from pyswarm.control.server import ControlServer
from pyswarm.errors import Unavailable
from pyswarm.ioutil.observe import log_event
from pyswarm.ioutil.tls_server import TlsStream
from pyswarm.machine import Caller
from pyswarm.node.formation import lacks_leader
from pyswarm.runtime.commit_hint import wait_replayed
from pyswarm.runtime.tls.connection import HANDSHAKE_S, PeerConnection, PeerRefused
from pyswarm.runtime.tls.endpoint import TlsEndpoint
from pyswarm.sdk.backends.local.member import Member
from pyswarm.sdk.operations import target_class

CLIENTS_MAX = 1024  # the limit per replica; further clients go to another replica

UNACKNOWLEDGED_MS = 60_000
"""The kernel closes a connection whose heartbeats stay unacknowledged for this long, because the
client's host is gone. A client that is only paused keeps its connection."""

NETWORK_CLIENT = Caller(via="network")


class ClientServer:
    """Serves the clients that know one of ``keys``, for as long as the node is a manager."""

    def __init__(self, member: Member, keys: Sequence[bytes]) -> None:
        self._member = member
        self._keys = keys
        cluster_class: Any = target_class("cluster")
        self._control = ControlServer(self, cluster_class, has_leader=self._has_leader)
        self._clients: dict[PeerConnection, trio.CancelScope] = {}
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        """Serve clients until cancelled."""
        endpoint = self._member.node.endpoint
        assert isinstance(endpoint, TlsEndpoint)
        await wait_replayed(self._member.node)
        async with trio.open_nursery() as self._nursery:
            endpoint.on_client = self._accept
            try:
                while True:
                    await trio.sleep(PULSE_S)
                    if not self._can_serve():
                        for scope in self._clients.values():
                            scope.cancel()
            finally:
                self._nursery = endpoint.on_client = None

    async def _accept(self, connection: PeerConnection) -> None:
        """Authenticate a client, and take over its connection. Raises ``PeerRefused``."""
        self._check_available()
        frames = Frames(TlsStream(connection.channel), bytes_max=PROOF_FRAME_BYTES_MAX)
        try:
            with trio.fail_after(HANDSHAKE_S):
                certificate = connection.own_certificate
                is_authenticated = await authenticate_client(
                    frames, self._keys, certificate, self._describe
                )
        except (BadFrame, trio.TooSlowError) as problem:
            raise PeerRefused(str(problem) or "a client's authentication took too long") from None
        if not is_authenticated:
            raise PeerRefused("a client has another secret")
        self._check_available()
        assert self._nursery is not None
        frames.bytes_max = REQUEST_BYTES_MAX
        self._clients[connection] = trio.CancelScope()
        self._nursery.start_soon(self._serve, connection, frames)

    def _check_available(self) -> None:
        if self._nursery is None or not self._can_serve():
            raise PeerRefused("this replica cannot serve clients now")
        if len(self._clients) >= CLIENTS_MAX:
            raise PeerRefused(f"this replica already has {CLIENTS_MAX} clients")

    async def _serve(self, connection: PeerConnection, frames: Frames) -> None:
        try:
            with suppress(AttributeError, OSError):  # the option exists on Linux
                sock = connection.channel.sock
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)
            with self._clients[connection]:
                await self._control.serve_frames(frames, NETWORK_CLIENT)
        except Exception as problem:  # a bug ends this connection, not the node
            log_event(self._member.log_name, "control.failed", "error", {"exc": problem})
        finally:
            del self._clients[connection]
            connection.close()

    def _can_serve(self) -> bool:
        member = self._member
        return member.node.halted is None and member.is_manager and member.store.has_swarm

    def _has_leader(self) -> bool:
        return self._can_serve() and not lacks_leader(self._member.node.machine)

    def _describe(self) -> Description:
        managers = [manager.addr for manager in self._member.node.machine.managers]
        return Description(self._member.swarm_id, self._has_leader(), managers)

    # -- for the control server

    def node(self) -> Member:
        """Return the running node."""
        return self._member

    def member(self) -> Member:
        """Return the node. Raises ``Unavailable`` if it cannot answer for the swarm."""
        if not self._can_serve():
            raise Unavailable("the replica that served this client is no longer a running manager")
        return self._member
