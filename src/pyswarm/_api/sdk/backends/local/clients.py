"""Serves the clients of ``pyswarm://`` on a manager's port, and tasks through their nodes.

The node's endpoint authenticates a client as part of its handshake, so a peer without a secret is
subject to the endpoint's limits on the number and duration of handshakes. The connections end as
soon as the node is demoted or begins to stop, and the clients then repeat their calls on another
manager. Those of limited callers also end when this manager may have missed a removal
(:mod:`pyswarm._api.control.freshness`).
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

import attrs
import trio

from pyswarm._api.control.authentication import (
    PROOF_FRAME_BYTES_MAX,
    UNCONFIRMED,
    Claim,
    Description,
    accept_credential,
    accept_secret,
    read_claim,
    refuse,
)
from pyswarm._api.control.frames import HEARTBEAT_S, REQUEST_BYTES_MAX, BadFrame, ByteStream, Frames
from pyswarm._api.control.freshness import CONFIRM_EVERY_S, Freshness
from pyswarm._api.control.guard import CONNECTIONS, Guard, GuardedFrames
from pyswarm._api.control.server import ControlServer
from pyswarm._api.sdk.backends.local.member import Member
from pyswarm._api.sdk.operations import target_class
from pyswarm._base.machine import Caller
from pyswarm._core.node.coordination.access import Access, find_access
from pyswarm._core.node.coordination.credentials import credential_of, find_credential
from pyswarm._core.node.formation import lacks_leader
from pyswarm._io.failures.errorgroups import contained
from pyswarm._io.net.tls_server import TlsStream
from pyswarm._io.observe import log_event
from pyswarm._runtime.commit_hint import wait_replayed
from pyswarm._runtime.relay import RelayStream
from pyswarm._runtime.tls.connection import HANDSHAKE_S, PeerConnection, PeerRefused
from pyswarm._runtime.tls.endpoint import TlsEndpoint
from pyswarm.errors import PermissionDenied, Unavailable, encode_error
from pyswarm.model.rules.limits import Limit
from pyswarm.model.settings.grants import VIA_CREDENTIAL, VIA_TASK
from pyswarm.secretstore.credential_keys import CredentialKeys

CLIENTS_MAX = 1024  # the limit per replica; further clients go to another replica

LIMITED_CLIENTS = {
    VIA_CREDENTIAL: Limit("connections of all credentials to one manager", 1024),
    VIA_TASK: Limit("connections of all tasks to one manager", 16_384),
}
"""These are counted apart, so that they never keep out a client with full rights."""

UNACKNOWLEDGED_MS = 60_000
"""The kernel closes a connection whose heartbeats stay unacknowledged for this long, because the
client's host is gone. A client that is only paused keeps its connection."""

NETWORK_CLIENT = Caller(via="network")


class ClientServer:
    """Serves the clients that know one of ``keys`` or have a credential, for as long as the node is
    a manager."""

    def __init__(self, member: Member, keys: Sequence[bytes] = ()) -> None:
        self._member = member
        self._keys = keys
        cluster_class: Any = target_class("cluster")
        self._control = ControlServer(self, cluster_class, manager=self)
        self._clients: dict[trio.CancelScope, None] = {}  # those with full rights
        self._limited: dict[str, dict[trio.CancelScope, None]] = {VIA_CREDENTIAL: {}, VIA_TASK: {}}
        self._guards: dict[str, Guard] = {}
        self._freshness = Freshness(member)
        self._first_guard = trio.lowlevel.ParkingLot()  # wakes the review from its long pause
        self._nursery: trio.Nursery | None = None

    async def run(self) -> None:
        """Serve clients on the node's port until cancelled."""
        endpoint = self._member.node.endpoint
        assert isinstance(endpoint, TlsEndpoint)
        await wait_replayed(self._member.node)
        async with trio.open_nursery() as self._nursery:
            endpoint.on_client = self.accept
            try:
                await self._review()
            finally:
                self._nursery = endpoint.on_client = None

    def run_in(self, nursery: trio.Nursery) -> None:
        """Serve the connections that are passed to :meth:`accept` or :meth:`serve_task`."""
        self._nursery = nursery
        nursery.start_soon(self._review)

    async def _review(self) -> None:
        """End the connections that this node may no longer serve."""
        while True:
            due_at = trio.current_time() + (CONFIRM_EVERY_S if self._guards else HEARTBEAT_S)
            if any(self._limited.values()) and not await self._freshness.renew():
                for scope in chain(*self._limited.values()):
                    scope.cancel()
            if not (can_serve := self.can_serve()):
                self._control.send_clients_away()
            for id, guard in list(self._guards.items()):
                if guard.is_idle:
                    del self._guards[id]
                elif can_serve and not guard.is_valid:
                    for end in list(guard.connections):
                        end()
            with trio.move_on_at(due_at):
                await self._first_guard.park()

    # -- clients of the port

    async def accept(self, connection: PeerConnection) -> None:
        """Authenticate a client, and take over its connection. Raises ``PeerRefused``."""
        self._check_available()
        stream = TlsStream(connection.channel)
        frames = Frames(stream, bytes_max=PROOF_FRAME_BYTES_MAX)
        try:
            with trio.fail_after(HANDSHAKE_S):
                claim = await read_claim(frames, connection.own_certificate)
                if claim.credential:
                    access = await self._accept_credential(frames, claim)
                else:
                    await self._accept_secret(frames, claim)
        except (BadFrame, trio.TooSlowError) as problem:
            raise PeerRefused(str(problem) or "a client's authentication took too long") from None
        self._check_available()
        assert self._nursery is not None
        with suppress(AttributeError, OSError):  # the option exists on Linux
            sock = connection.channel.sock
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, UNACKNOWLEDGED_MS)  # type: ignore[attr-defined, unused-ignore]
        if claim.credential:
            self._nursery.start_soon(self._serve_limited, stream, access, connection.close)
        else:
            frames.bytes_max = REQUEST_BYTES_MAX
            self._nursery.start_soon(self._serve, frames, None, connection.close)

    async def _accept_secret(self, frames: Frames, claim: Claim) -> None:
        if not self._keys:
            raise PeerRefused("this node was not started with Cluster.form, and has no secret")
        if len(self._clients) >= CLIENTS_MAX:
            raise PeerRefused(f"this replica already has {CLIENTS_MAX} clients")
        if not await accept_secret(frames, claim, self._keys, self._describe()):
            raise PeerRefused("a client has another secret")

    async def _accept_credential(self, frames: Frames, claim: Claim) -> Access:
        is_current = await self._catch_up()
        store = self._member.store
        if (resource := find_credential(store, claim.credential)) is not None:
            sealed, access = credential_of(resource).keys, find_access(store, resource.id)
            assert sealed is not None and access is not None
            keys = CredentialKeys(await self._member.open_sealed(sealed))
            if claim.is_signed_by(keys):
                endpoint = self._member.node.endpoint
                assert isinstance(endpoint, TlsEndpoint)
                root = store.swarm.root_ca.cert + endpoint.credentials.intermediates_pem
                description = attrs.evolve(self._admit(access, is_current), root=root)
                await accept_credential(frames, claim, keys, description)
                if description.refusal is not None:
                    raise PeerRefused(f"{access} is refused: {description.refusal['message']}")
                return access
        if is_current:  # otherwise the credential may be newer than this manager's state
            await refuse(frames)
        raise PeerRefused("a client has an unknown credential")

    def _check_available(self) -> None:
        if self._nursery is None or not self.can_serve():
            raise PeerRefused("this node cannot serve clients now")

    # -- tasks

    async def serve_task(self, stream: RelayStream) -> None:
        """Serve a connection that a node has opened for one of its tasks."""
        frames = Frames(stream, bytes_max=0)
        try:
            with suppress(PeerRefused, trio.BrokenResourceError, trio.TooSlowError):
                with trio.fail_after(HANDSHAKE_S):
                    task_id = (await stream.receive_some()).decode("ascii", "replace")
                is_current = await self._catch_up()
                task = self._member.store.task(task_id)
                access = find_access(self._member.store, task_id)
                if access is not None and task is not None and task.node_id == stream.node_id:
                    description = self._admit(access, is_current)
                    await frames.write(description.fields())
                    if description.refusal is None:
                        await self._serve_limited(stream, access, stream.close)
                elif is_current:
                    error = encode_error(PermissionDenied(f"task {task_id:.25} no longer runs"))
                    await frames.write(attrs.evolve(self._describe(), refusal=error).fields())
        finally:
            stream.close()

    # -- callers with limited rights

    async def _catch_up(self) -> bool:
        """Return whether the store has every creation and removal of a credential so far. Raises
        ``PeerRefused``."""
        self._check_available()
        is_current = await self._freshness.catch_up()
        self._check_available()
        return is_current

    def _admit(self, access: Access, is_current: bool) -> Description:
        """Return the description that accepts or refuses a caller's connection."""
        guard, via = self._guards.get(access.id), access.caller.via
        if not is_current:
            return attrs.evolve(self._describe(), refusal=encode_error(Unavailable(UNCONFIRMED)))
        own = guard.connections if guard else ()
        for limit, connections in ((CONNECTIONS, own), (LIMITED_CLIENTS[via], self._limited[via])):
            if len(connections) >= limit.maximum:
                limit.reached(self._member.node.observe)
                return attrs.evolve(self._describe(), refusal=encode_error(limit.exhausted(access)))
        return self._describe()

    @contained
    async def _serve_limited(
        self, stream: ByteStream, access: Access, close: Callable[[], None]
    ) -> None:
        if not self._guards:
            self._first_guard.unpark()
        guard = self._guards.setdefault(
            access.id, Guard(access, self._member, self._freshness, self._guards.values())
        )
        await self._serve(GuardedFrames(stream, guard), guard, close)

    @contained
    async def _serve(self, frames: Frames, guard: Guard | None, close: Callable[[], None]) -> None:
        caller = NETWORK_CLIENT if guard is None else guard.access.caller
        scopes = self._limited.get(caller.via, self._clients)
        scopes[scope := trio.CancelScope()] = None
        try:
            with scope:
                await self._control.serve_frames(frames, caller, guard)
        except Exception as problem:  # a bug ends this connection, not the node
            log_event(self._member.log_name, "control.failed", "error", {"exc": problem})
        finally:
            del scopes[scope]
            close()

    def _describe(self) -> Description:
        return Description(self._member.swarm_id, self.has_leader(), self.manager_addresses())

    # -- for the control server

    def can_serve(self) -> bool:
        """Return whether the node is a running manager."""
        member = self._member
        return member.node.halted is None and member.is_manager and member.store.has_swarm

    def has_leader(self) -> bool:
        """Return whether the node can serve clients, and can write through a leader."""
        machine = self._member.node.machine
        has_disk = machine.manager is not None and not machine.manager.disk_error
        return has_disk and self.can_serve() and not lacks_leader(machine)

    def manager_addresses(self) -> list[str]:
        """Return the addresses of the managers that the node knows."""
        return [manager.addr for manager in self._member.node.machine.managers]

    def node(self) -> Member:
        """Return the running node."""
        return self._member

    def member(self) -> Member:
        """Return the node. Raises ``Unavailable`` if it cannot answer for the swarm."""
        if not self.can_serve():
            raise Unavailable("the replica that served this client is no longer a running manager")
        return self._member
