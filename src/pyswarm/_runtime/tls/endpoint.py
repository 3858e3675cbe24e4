"""A node's connections: links to its peers, and callers without a certificate.

A :class:`PeerLink` leads to one peer. Its key is the peer's node id, or the given address while the
id is unknown. It sends on at most one connection, opened by either side: if both sides open a
connection at the same time, the connection from the node with the smaller id is kept. A link
connects when it has a message to send. After a failure it waits a random part of a back-off that
grows to 2 s, and refuses messages meanwhile. :mod:`pyswarm._core.node.members.silence` decides when
it replaces a connection that has gone silent.

**Only the certificate identifies a peer**, never a message. A message for a node id is sent only on
a connection whose certificate names that node, whatever address the peer claims. Callers without a
certificate have no address: they get answers on their own connection.

**A peer has the rights of its present role** (:mod:`pyswarm._core.node.members.rights`). They are
applied here, to new and open connections, so the rest of the node never sees a former manager as a
manager. A removed node's connection belongs to no link, and only tells that node of its removal.
"""

from __future__ import annotations

import os
import socket
import ssl
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from math import inf
from typing import Any

import attrs
import trio

from pyswarm._base.backoff import backoff
from pyswarm._base.env import Rng, system_entropy
from pyswarm._core.node import SessionBroken
from pyswarm._core.node.base.join import REMOVED_CODE
from pyswarm._core.node.base.lanes import FRAGMENT_BYTES, TransferAdvanced
from pyswarm._core.node.base.messages import RaftPacket
from pyswarm._core.node.members.rights import Rights
from pyswarm._core.node.members.silence import CHECK_EVERY_S, PROBE_AFTER_S, Remedy, SilenceDetector
from pyswarm._io.clock import wall_time
from pyswarm._io.failures.errorgroups import cause_of, contained
from pyswarm._io.net.addresses import split
from pyswarm._io.net.channel import Channel
from pyswarm._io.net.shared_secret import CONTROL_PROTOCOL
from pyswarm._runtime.network import OnBroken, Receive
from pyswarm._runtime.tls import wire
from pyswarm._runtime.tls.clones import Clones
from pyswarm._runtime.tls.connection import (
    CONNECTION_ERRORS,
    PeerConnection,
    PeerRefused,
    keep_alive,
)
from pyswarm._runtime.tls.credentials import Credentials, certificate_of
from pyswarm._runtime.tls.exchange import (
    FormChallenge,
    FormOpen,
    FormQuestion,
    Hello,
    Ping,
    RootRequest,
    RootResponse,
)
from pyswarm._runtime.tls.external import SigningFunction
from pyswarm._runtime.tls.frames import SendQueue
from pyswarm.errors import InvalidArgument
from pyswarm.model import Identity
from pyswarm.model.session import Heartbeat, OpenSession, ReportStatus, SessionRefused

CONNECT_S = 3.0
"""The timeout for connecting. A running host needs a fraction of this time, even on another
continent."""

BACKOFF_FIRST_S = 0.1
BACKOFF_MAX_S = 2.0  # a manager that restarts is connected again within an election or two

HANDSHAKES_MAX = 64
"""The limit of concurrent incoming handshakes. Beyond it the oldest handshake is dropped, since
normal handshakes are short. A manager allows at least one for each node, because all connect at
once after an election, and would otherwise keep displacing each other."""

ANONYMOUS_PEERS_MAX = 64
"""The limit of concurrent callers without a certificate. Beyond it the oldest caller is dropped."""

MEMBERS_MAX = 16_384
"""The limit of connections to members: enough for 5,000 agents that all replace theirs at once."""

LINKS_MAX = 16_384  # links to peers; beyond that, idle links are dropped
ANONYMOUS = "stranger:"  # the prefix of the placeholder addresses of callers without a certificate

CONNECT_ERRORS = (*CONNECTION_ERRORS, PeerRefused, InvalidArgument, ValueError)
"""The errors of a failed connection attempt. ``ValueError`` is among them because a peer may claim
an address that is not a valid host name."""

TRUST_ERROR_MARKERS = ("CERTIFICATE", "UNKNOWN_CA", "UNKNOWN CA")
"""Parts of OpenSSL's error messages when one side rejects the other's certificate, whether this
side (``CERTIFICATE_VERIFY_FAILED``) or the peer, by an alert."""

REMOVED = "Permission denied: node {} was removed from swarm"


OnFormation = Callable[[PeerConnection, FormOpen | FormQuestion, trio.Nursery], None]


@attrs.define(eq=False, weakref_slot=False)
class PeerLink:
    """The queue and the connection to one peer."""

    node_id: str
    addr: str
    queue: SendQueue = attrs.field(factory=SendQueue)
    connection: PeerConnection | None = None
    dialing: bool = False
    failures: int = 0
    retry_at: float = 0.0
    silence: SilenceDetector = attrs.field(factory=SilenceDetector)
    is_watched: bool = False

    @property
    def is_idle(self) -> bool:
        return self.connection is None and not self.dialing


class TlsEndpoint:
    """A node's end of all its connections. Use it in the node's loop."""

    def __init__(
        self, listener: socket.socket, addr: str, credentials: Credentials, receive: Receive
    ) -> None:
        self._addr = addr
        self._host: str = listener.getsockname()[0]
        self.refused: Counter[str] = Counter()  # counts of refusals, by reason
        self.clones: Clones = Clones()
        self.rights: Rights = Rights()
        self.on_refused: Callable[[str, dict[str, Any]], None] = lambda reason, fields: None
        self.present_root: Callable[[], bytes] = lambda: self.credentials.root_pem
        """Returns the root that join tokens name now; the registrar replaces this default, since a
        manager's store learns of a new root first."""
        self.external_ca: SigningFunction | None = None
        """Signs certificates if the root key is kept outside the swarm."""
        self.on_tunnel: Callable[[Channel, str], None] = lambda channel, _: channel.close()
        """Called with each connection that carries traffic to tasks of this node, and the id of the
        node that opened it; the function takes over the connection."""
        self.on_trust_changed: Callable[[bool], None] = lambda _: None
        """Called when tunnels must be checked again, with whether this node's own certificate or
        roots have changed."""
        self.on_transfer: Callable[[TransferAdvanced], None] = lambda transfer: None
        self.on_formation: OnFormation | None = None
        """Answers the peers of a node that ``Cluster.form`` started."""
        self.on_client: Callable[[PeerConnection], Awaitable[None]] | None = None
        """Authenticates a client of ``pyswarm://`` and takes over its connection, or raises
        ``PeerRefused``. Until it returns, the connection counts as a handshake."""
        self.has_more: bool = False
        """Whether further messages have arrived with the request that is being received."""
        self._listener = listener
        self.tunnel_listener: socket.socket | None = None
        """A further listener, at the data path address, which accepts only tunnels."""
        self._receive = receive
        self._on_broken: OnBroken = lambda broken: None
        self._by_node: dict[str, PeerLink] = {}
        self._by_addr: dict[str, PeerLink] = {}
        self._anonymous_peers: dict[str, PeerConnection] = {}
        self.count_nodes: Callable[[], int] = lambda: 0  # those that may connect to this one
        self._handshakes: dict[PeerConnection, trio.CancelScope] = {}
        self._members: dict[PeerConnection, None] = {}
        self._managers: dict[PeerConnection, None] = {}  # those of the members that are managers
        self._next_anonymous = 0
        self._rng = Rng(int.from_bytes(system_entropy(16), "big"))
        self._nursery: trio.Nursery | None = None
        self.use(credentials)

    # -- the interface for the node

    @property
    def addr(self) -> str:
        """The node's address for other nodes."""
        return self._addr

    @property
    def host(self) -> str:
        """The host address at which the node was told to listen."""
        return self._host

    @host.setter
    def host(self, host: str) -> None:
        self._host = host

    @property
    def port(self) -> int:
        """The port at which the node listens."""
        return int(self._listener.getsockname()[1])

    def use(self, credentials: Credentials, *, reconnect: bool = False) -> None:
        """Use these credentials and roots from the next connection on.

        After a change of this node's role, or with ``reconnect``, all connections are replaced at
        once, so that peers see the new certificate. A connection also ends if its peer's root is no
        longer trusted: the peer has another certificate by now, or is no longer a member.
        """
        previous: Credentials | None = getattr(self, "credentials", None)
        # Assigned together, because each call opens a file and may fail.
        self._server, self._client, self._for_traffic = (
            credentials.server_context(),
            credentials.client_context(),
            credentials.client_context(for_traffic=True),
        )
        self.credentials = credentials
        self.identity: Identity = credentials.identity
        if previous is None:
            return
        reconnect |= previous.identity != self.identity
        for connection in list(self._members):
            if reconnect or self._has_retired_root(connection):
                self._replace(connection)
        self.on_trust_changed(True)

    def restrict(self, rights: Rights) -> None:
        """Give peers these rights from now on, also on the connections that are open."""
        self.rights = rights
        for connection in self._members:
            was_removed = connection.is_removed
            self._apply_rights(connection)
            self._index_manager(connection)
            if connection.is_removed and not was_removed:
                self._detach(connection)
        self.on_trust_changed(False)

    def is_revoked(self, node_id: str) -> bool:
        """Return whether the node was removed from the swarm. Any thread may call this."""
        return self.rights.is_removed(node_id)

    def tunnel_check(self, channel: Channel) -> Callable[[], bool]:
        """Return a function for any thread, which tells whether the certificate that has just
        opened ``channel`` is still valid and has a trusted root."""
        leaf, root_pem = channel.peer_certificate, self.credentials.root_pem
        valid_until = certificate_of(leaf).not_after

        def is_valid() -> bool:
            nonlocal root_pem
            credentials = self.credentials
            if credentials.root_pem != root_pem and credentials.has_signed(leaf):
                root_pem = credentials.root_pem
            return credentials.root_pem == root_pem and wall_time() <= valid_until

        return is_valid

    def _apply_rights(self, connection: PeerConnection) -> None:
        certificate = connection.certificate
        assert certificate is not None
        connection.identity = self.rights.identity_of(certificate.identity, certificate.not_before)
        connection.is_removed = self.rights.is_removed(certificate.identity.node_id)

    def _index_manager(self, connection: PeerConnection) -> None:
        if connection.identity is not None and connection.identity.is_manager:
            self._managers[connection] = None
        else:
            self._managers.pop(connection, None)

    def _detach(self, connection: PeerConnection) -> None:
        """Send nothing more to a node that was just removed, except for that fact."""
        assert connection.identity is not None
        link = self._by_node.pop(connection.identity.node_id, None)
        self._by_addr = {addr: other for addr, other in self._by_addr.items() if other is not link}
        connection.queue.take_unsent()
        if self.identity.is_manager:
            _notify_of_removal(connection, "")

    def _has_retired_root(self, connection: PeerConnection) -> bool:
        """Return whether the root that verified the peer has been replaced since."""
        credentials = self.credentials
        is_same = connection.root_pem == credentials.root_pem
        return not is_same and not credentials.has_signed(connection.leaf)

    def _replace(self, connection: PeerConnection) -> None:
        """Move waiting and future messages of this connection to a new connection."""
        for link in self._by_node.values():
            if link.connection is connection:
                link.connection, link.queue = None, SendQueue()
                connection.queue.move_to(link.queue)
                if link.queue and not link.dialing and self._nursery is not None:
                    link.dialing = True
                    self._nursery.start_soon(self._dial, link)
        connection.retire()

    def send(self, addr: str, message: Any, node_id: str = "") -> bool:
        """Queue ``message`` for the node ``node_id`` at ``addr``, without waiting.

        Return False if the node cannot be reached or its queue is full. True does not promise
        delivery.
        """
        kind = wire.kind_of(type(message))
        lane, data = kind.lane(message), wire.encode(message)
        if len(data) > wire.MESSAGE_BYTES_MAX:
            self._refuse("oversized", addr=addr, kind=kind.cls.__name__, bytes=len(data))
            return False
        if addr.startswith(ANONYMOUS) and not node_id:
            connection = self._anonymous_peers.get(addr)
            return connection is not None and connection.put_bytes(lane, data)
        link = self._link(node_id, addr)
        if link is None:
            return False
        if link.connection is not None:
            is_manager = link.connection in self._managers
            if kind.is_for_managers and not is_manager:
                return False
            now = link.connection.last_message_at = trio.current_time()
            if is_manager and now < link.silence.waiting_since:
                link.silence.on_sent(now, message)
                if not link.is_watched and self._nursery is not None:
                    link.is_watched = True
                    self._nursery.start_soon(self._watch, link, self._nursery)
            return link.connection.put_bytes(lane, data, now) or lane < wire.Lane.COMMON
        if not link.dialing:
            is_backing_off = link.failures and trio.current_time() < link.retry_at
            if is_backing_off or self._nursery is None:
                return False
            link.dialing = True
            self._nursery.start_soon(self._dial, link)
        return link.queue.put(lane, data) or lane < wire.Lane.COMMON

    def close(self) -> None:
        """Stop listening."""
        self._listener.close()
        if self.tunnel_listener is not None:
            self.tunnel_listener.close()
        if self._nursery is not None:
            self._nursery.cancel_scope.cancel()

    @asynccontextmanager
    async def serving(self, on_broken: OnBroken) -> AsyncIterator[None]:
        """Accept connections. ``on_broken`` is called for each broken connection."""
        self._on_broken = on_broken
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            for listener in filter(None, (self._listener, self.tunnel_listener)):
                nursery.start_soon(self._listen, listener, nursery)
            nursery.start_soon(keep_alive, self._connections)
            try:
                yield
                await self._drain()
            finally:
                self._nursery = None
                nursery.cancel_scope.cancel()

    async def _drain(self) -> None:
        """Send the last messages of a stopping node."""
        async with trio.open_nursery() as nursery:
            for connection in self._connections():
                nursery.start_soon(connection.drain)

    def _connections(self) -> list[PeerConnection]:
        return [*self._members, *self._anonymous_peers.values()]

    # -- links

    def _link(self, node_id: str, addr: str) -> PeerLink | None:
        """Return the link to a node, or None if there are too many links."""
        link = self._by_node.get(node_id) if node_id else self._link_by_address(addr)
        if link is None:
            if len(self._by_node) + len(self._by_addr) >= LINKS_MAX:
                self._forget_idle()
                if len(self._by_node) + len(self._by_addr) >= LINKS_MAX:
                    return None
            link = PeerLink(node_id, addr)
            if node_id:
                self._by_node[node_id] = link
            else:
                self._by_addr[addr] = link
        elif link.addr != addr:
            link.addr = addr
            link.retry_at = 0.0
        if link.connection is not None:
            link.connection.addr = addr
        return link

    def _link_by_address(self, addr: str) -> PeerLink | None:
        """Return the link to the node at ``addr``, if there is one. A manager's claim to have that
        address is trusted, but a worker's claim is not.
        """
        link = self._by_addr.get(addr)
        if link is not None:
            return link
        for connection in self._managers:
            peer = connection.identity
            if peer is not None and connection.hello.addr == addr:
                return self._by_node.get(peer.node_id)
        return None

    def _forget_idle(self) -> None:
        for links in (self._by_node, self._by_addr):
            for key in [key for key, link in links.items() if link.is_idle]:
                del links[key]

    async def _watch(self, link: PeerLink, nursery: trio.Nursery) -> None:
        """Act on the silence of a manager, for as long as a message to it is unanswered."""
        while link.connection is not None and link.silence.waiting_since != inf:
            remedy = link.silence.poll(now := trio.current_time())
            if remedy is Remedy.PROBE:
                link.failures = 0  # those of an earlier silence, which this connection outlasted
                link.connection.probe()
            elif remedy is Remedy.RECONNECT and not link.dialing and now >= link.retry_at:
                link.dialing = True
                nursery.start_soon(self._dial, link, True)
            await trio.sleep(CHECK_EVERY_S)
        link.is_watched = False

    async def _dial(self, link: PeerLink, is_tentative: bool = False) -> None:
        """Connect a link. If this fails, its queued messages are lost. A tentative connection is
        closed again if the link's silence has ended meanwhile."""
        try:
            connection = await self._connect(
                link.addr, link.node_id or None, greet=not is_tentative
            )
        except CONNECT_ERRORS as problem:
            self._dial_failed(link, problem)
            return
        link.dialing = False
        if is_tentative:
            link.silence.on_reconnected(trio.current_time())
            if link.connection is not None and not link.silence.is_suspect:
                connection.close()
                return
            connection.put(Hello(self.addr, self.identity.node_id))
        connection.addr = link.addr
        await self._run_connection(self._adopt(connection, link), connection)

    def _dial_failed(self, link: PeerLink, problem: BaseException) -> None:
        link.dialing = False
        link.failures += 1
        max_delay = backoff(BACKOFF_FIRST_S, BACKOFF_MAX_S, link.failures)
        link.retry_at = trio.current_time() + max_delay * (0.5 + self._rng.random() / 2)
        if link.connection is None:
            link.queue = SendQueue()
            self._on_broken(describe_failure(link.addr, problem, link.node_id))
        if isinstance(problem, (PeerRefused, InvalidArgument)):
            self._refuse("dial", addr=link.addr, error=str(problem))
            if link.node_id and self._by_addr.get(link.addr) is link:
                del self._by_addr[link.addr]  # the address may belong to another node now

    def check_link(self, node_id: str, addr: str) -> bool:
        """Return whether there is a working connection to a node, and keep or open one."""
        self.send(addr, RootRequest(), node_id)
        link = self._by_node.get(node_id)
        return link is not None and link.connection is not None and not link.silence.is_suspect

    async def open_tunnel(self, node_id: str, addr: str) -> Channel | None:
        """Open a connection for the traffic of another node's tasks, or return None."""
        try:
            return (await self._connect(addr, node_id, for_traffic=True)).channel
        except CONNECT_ERRORS as problem:
            self._refuse("tunnel", addr=addr, error=str(problem))
            return None

    async def _connect(
        self, addr: str, node_id: str | None, *, for_traffic: bool = False, greet: bool = True
    ) -> PeerConnection:
        """Connect to the member ``node_id``, or to any for None. Raises ``CONNECT_ERRORS``."""
        address = split(addr)
        with trio.move_on_after(CONNECT_S):
            tcp = await trio.open_tcp_stream(address.host, address.port)
            _set_socket_options(tcp)
            context = self._for_traffic if for_traffic else self._client
            connection = PeerConnection(Channel(tcp, context), dialed=True)
            connection.root_pem = self.credentials.root_pem
            try:
                hello = Hello(self.addr, self.identity.node_id) if greet else None
                await connection.handshake(hello, now=wall_time())
                self._check_peer(connection)
                assert connection.identity is not None
                if node_id not in (None, connection.identity.node_id):
                    raise PeerRefused("another node answers there")
                if connection.is_removed:
                    raise PeerRefused(REMOVED.format(connection.identity.node_id))
                if for_traffic and not connection.channel.protocol:
                    raise PeerRefused("the node there has not agreed to carry traffic")
            except BaseException:
                connection.close()
                raise
            return connection
        raise trio.BrokenResourceError("the connection timed out")

    def _check_peer(self, connection: PeerConnection) -> None:
        peer = connection.identity
        if peer is None or peer.swarm_id != self.identity.swarm_id:
            raise PeerRefused(
                "remote certificate not part of organization: " + self.identity.swarm_id
            )
        if peer.node_id == self.identity.node_id:
            raise PeerRefused("this is the node itself")
        if self._has_retired_root(connection):
            raise PeerRefused("the root certificate was replaced during the handshake")
        if connection.hello.addr.startswith(ANONYMOUS):
            raise PeerRefused("it claims the address of a caller without a certificate")
        self._apply_rights(connection)

    # -- connections

    def _adopt(self, connection: PeerConnection, link: PeerLink | None = None) -> PeerLink:
        """Assign a connection to the link of the node in its certificate, and return that link."""
        assert connection.identity is not None
        node_id = connection.identity.node_id
        node_link = self._by_node.get(node_id)
        if node_link is None:
            node_link = self._by_node[node_id] = link or PeerLink(node_id, connection.hello.addr)
        if link is not None:
            self._by_addr.update(
                {key: node_link for key, other in self._by_addr.items() if other is link}
            )
            if link is not node_link:
                link.queue.move_to(node_link.queue)
        node_link.node_id = node_id
        node_link.failures = 0
        previous = node_link.connection
        if previous is not None and not self._replaces(connection, previous):
            for lane, data in node_link.queue.take_unsent():
                previous.put_bytes(lane, data)
            connection.retire()
            return node_link
        if previous is not None:
            previous.queue.move_to(connection.queue)
            previous.retire()
        node_link.queue.move_to(connection.queue)
        connection.addr = connection.addr or connection.hello.addr
        node_link.connection = connection
        node_link.queue = SendQueue()
        connection.wake()
        was_silent = node_link.silence.is_suspect
        connection.silence = node_link.silence
        connection.silence.on_received()
        # Its last messages may be lost, also if only the peer has noticed the silence.
        if previous and previous.addr and (was_silent or _was_given_up(previous, connection)):
            self._on_broken(SessionBroken(previous.addr, node_id=node_id))
        return node_link

    def _replaces(self, connection: PeerConnection, previous: PeerConnection) -> bool:
        """Return whether a connection replaces the current connection to the same peer.

        If both sides opened a connection at the same time, the connection from the node with the
        smaller id is kept. Otherwise the newer connection is kept.
        """
        assert connection.identity is not None
        if connection.dialed is previous.dialed or previous.retired:
            return True
        if _was_given_up(previous, connection):
            return True
        if connection.leaf != previous.leaf:
            return True  # the peer's role may have changed: the new certificate counts
        if connection.hello.addr != previous.hello.addr:
            return True  # the peer has restarted elsewhere, and could not close its old connection
        ours_is_smaller = self.identity.node_id < connection.identity.node_id
        return connection.dialed is ours_is_smaller

    @contained
    async def _run_connection(self, link: PeerLink | None, connection: PeerConnection) -> None:
        """Run a connection from its handshake to its end."""
        self._members[connection] = None
        connection.on_transfer = self.on_transfer
        self._index_manager(connection)
        try:
            await connection.run(self._on_message)
        finally:
            self._members.pop(connection, None)
            self._managers.pop(connection, None)
            if link is not None and link.connection is connection:
                link.connection = None
                link.queue = SendQueue()
                if connection.addr:
                    self._on_broken(SessionBroken(connection.addr, node_id=link.node_id))
            connection.close()

    async def _listen(self, sock: socket.socket, nursery: trio.Nursery) -> None:
        listener = trio.SocketListener(trio.socket.from_stdlib_socket(sock))
        accept = partial(self._accept, only_tunnels=sock is self.tunnel_listener)
        with suppress(trio.ClosedResourceError):
            await trio.serve_listeners(accept, [listener], handler_nursery=nursery)

    @contained
    async def _accept(self, tcp: trio.SocketStream, *, only_tunnels: bool = False) -> None:
        """Serve an incoming connection from a member, a client or a joining node."""
        _set_socket_options(tcp)
        try:
            connection = PeerConnection(Channel(tcp, self._server, server=True), dialed=False)
        except OSError as problem:  # this process may have run out of file descriptors
            self._refuse("handshake", error=str(problem))
            tcp.socket.close()
            return
        connection.own_chain = self.credentials.chain_pem
        connection.root_pem = self.credentials.root_pem
        scope = trio.CancelScope()
        if len(self._handshakes) >= max(HANDSHAKES_MAX, self.count_nodes()):
            self._refuse("crowd")
            self._handshakes.pop(next(iter(self._handshakes))).cancel()
        self._handshakes[connection] = scope
        is_established = False
        try:
            with scope:
                await connection.handshake(Hello(self.addr, self.identity.node_id), now=wall_time())
                is_client = connection.channel.protocol == CONTROL_PROTOCOL
                is_tunnel = connection.identity and connection.channel.protocol and not is_client
                if only_tunnels and not is_tunnel:
                    raise PeerRefused("the data path address serves only the routing mesh")
                if is_client:
                    if self.on_client is None:
                        raise PeerRefused("this node serves no clients")
                    await self.on_client(connection)
                is_established = True
        except CONNECT_ERRORS as problem:
            self._refuse("handshake", error=str(problem) or type(problem).__name__)
        finally:
            self._handshakes.pop(connection, None)
            if not is_established:
                connection.close()
        if is_established and not is_client:
            await self._serve_peer(connection)

    async def _serve_peer(self, connection: PeerConnection) -> None:
        if connection.identity is None:
            await self._serve_anonymous(connection)
            return
        try:
            self._check_peer(connection)
            if connection.channel.protocol:
                if connection.is_removed:
                    raise PeerRefused(REMOVED.format(connection.identity.node_id))
                self.on_tunnel(connection.channel, connection.identity.node_id)
                return
            if connection.is_removed:
                self._limit_removed(connection)
            else:
                await self._check_not_cloned(connection)
                self._check_claimed_address(connection)
            if len(self._members) >= MEMBERS_MAX:
                raise PeerRefused("too many connections")
        except PeerRefused as problem:
            self._refuse("peer", error=str(problem))
            connection.close()
            return
        link = None if connection.is_removed else self._adopt(connection)
        await self._run_connection(link, connection)

    async def _check_not_cloned(self, connection: PeerConnection) -> None:
        assert connection.identity is not None
        link = self._by_node.get(connection.identity.node_id)
        if link is None or link.connection is None:
            return
        try:
            if await self.clones.refuse(connection, link.connection):
                raise PeerRefused("another host runs with the same state directory")
        except trio.Cancelled:
            connection.close()
            raise
        self._apply_rights(connection)  # they may have changed meanwhile

    def _limit_removed(self, connection: PeerConnection) -> None:
        """End a removed node's other connections, so that it cannot use up the limit."""
        for other in self._members:
            if other.is_removed and other.identity == connection.identity:
                other.cancel()

    def _check_claimed_address(self, connection: PeerConnection) -> None:
        """Refuse a worker that claims a manager's address.

        Such a worker could end that manager's sessions by closing its connection.
        """
        peer = connection.identity
        assert peer is not None
        for other in list(self._members if peer.is_manager else self._managers):
            if other.hello.addr != connection.hello.addr or other.identity is None:
                continue
            if other.identity.node_id == peer.node_id:
                continue
            if peer.is_manager and not other.identity.is_manager:
                other.addr = ""
                other.cancel()
            elif other.identity.is_manager and not peer.is_manager:
                raise PeerRefused("it claims a manager's address")

    async def _serve_anonymous(self, connection: PeerConnection) -> None:
        if len(self._anonymous_peers) >= ANONYMOUS_PEERS_MAX:
            self._refuse("crowd")
            self._anonymous_peers.pop(next(iter(self._anonymous_peers))).cancel()
        self._next_anonymous += 1
        connection.addr = f"{ANONYMOUS}{self._next_anonymous}"
        self._anonymous_peers[connection.addr] = connection
        try:
            await connection.run(self._on_message)
        finally:
            self._anonymous_peers.pop(connection.addr, None)
            connection.close()

    # -- messages

    def _on_message(self, connection: PeerConnection, data: bytes) -> None:
        peer = connection.identity
        try:
            kind, content = wire.open_envelope(data)
            if kind.cls is Ping:
                return
            connection.last_message_at = connection.last_received_at
            if not self._may_send(connection, kind, content):
                return
            message = wire.decode_content(kind, content)
        except InvalidArgument as problem:
            node = peer.node_id if peer is not None else ""
            fields = {"node": node, "error": str(problem), "hint": problem.hint}
            self._refuse("garbage", addr=connection.addr, **fields)
            raise
        if type(message) is RaftPacket or type(message) is OpenSession:
            # These messages report the peer's current address. ``connection.addr`` is the address
            # that this node last dialed, which may be outdated.
            self._receive(peer, connection.hello.addr, message)
        elif isinstance(message, RootRequest):
            at = wall_time() if message.with_time else 0.0
            connection.put(RootResponse(self.present_root(), at))
        elif isinstance(message, RootResponse):
            pass  # it answers a probe, for which only its arrival matters
        elif not isinstance(message, (FormOpen, FormQuestion)):
            self.has_more = connection.has_more
            self._receive(peer, connection.addr, message)
        elif self.on_formation is None or not connection.own_chain:
            connection.put(FormChallenge(is_member=True))
        elif self._nursery is None:  # a forming replica closes its endpoint before its node starts
            raise PeerRefused("this endpoint is closing")
        else:
            self.on_formation(connection, message, self._nursery)

    def _may_send(self, connection: PeerConnection, kind: wire.Kind, content: Any) -> bool:
        """Return whether this peer may send this kind of message."""
        peer = connection.identity
        if peer is None:
            if kind.sender is not wire.Sender.ANYONE:
                self._refuse("no certificate", kind=kind.cls.__name__)
                raise PeerRefused("unauthorized peer role: none")
            return True
        if connection.is_removed:
            self._refuse("removed", node=peer.node_id, kind=kind.cls.__name__)
            if kind.cls in (OpenSession, Heartbeat, ReportStatus):
                _notify_of_removal(connection, wire.decode_content(kind, content).session_id)
            return False
        if kind.sender is wire.Sender.MANAGER and not peer.is_manager:
            self._refuse("role", node=peer.node_id, kind=kind.cls.__name__)
            return False
        return True

    def _refuse(self, reason: str, **fields: Any) -> None:
        self.refused[reason] += 1
        self.on_refused(reason, fields)


def _was_given_up(previous: PeerConnection, connection: PeerConnection) -> bool:
    """Return whether one side has opened ``connection`` because ``previous`` no longer worked,
    rather than at the same time or to present a new certificate."""
    is_later = connection.opened_at - previous.established_at > PROBE_AFTER_S
    return is_later and connection.leaf == previous.leaf


def _notify_of_removal(connection: PeerConnection, session_id: str) -> None:
    assert connection.identity is not None
    reason = REMOVED.format(connection.identity.node_id)
    connection.put(SessionRefused(session_id, REMOVED_CODE, reason))


def describe_failure(addr: str, problem: BaseException, node_id: str = "") -> SessionBroken:
    """Describe a failed connection, with its underlying cause, for an error message."""
    cause = cause_of(problem)
    is_tls_error = isinstance(cause, ssl.SSLError)
    is_trust_error = is_tls_error and any(
        marker in str(cause).upper() for marker in TRUST_ERROR_MARKERS
    )
    reason = (cause.strerror if isinstance(cause, OSError) else "") or str(cause)
    if is_tls_error:
        reason = f"TLS: {reason}"
    elif isinstance(cause, OSError) and cause.errno is not None and cause.errno > 0:
        reason = os.strerror(cause.errno)  # without the address, which is reported separately
    is_refused = isinstance(cause, ConnectionError)
    return SessionBroken(addr, reason or type(cause).__name__, is_trust_error, node_id, is_refused)


def _set_socket_options(tcp: trio.SocketStream) -> None:
    """Disable Nagle's algorithm, and keep the kernel's send queue short, so that urgent messages do
    not wait behind large messages."""
    lowat = getattr(socket, "TCP_NOTSENT_LOWAT", 25 if hasattr(socket, "TCP_USER_TIMEOUT") else 0)
    with suppress(OSError):  # macOS refuses options after a reset, which a read reports
        tcp.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if lowat:
            tcp.setsockopt(socket.IPPROTO_TCP, lowat, 2 * FRAGMENT_BYTES)
