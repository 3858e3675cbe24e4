"""Transports between the members of a :class:`~pyswarm.raftnode.RaftNode` group.

A transport sends frames to addresses. Frames may be lost, and sending never waits.
:class:`MemoryTransport` connects members of one process, and :class:`TcpTransport` connects
processes. It trusts everybody who can connect, so beyond loopback it needs SSL contexts that verify
both sides.

Frames are sent at ``flush``: all frames of one round for a peer share one TLS write and one system
call, in the caller's task. This matters because committing a single proposal takes four network
hops, and a hop that passed through other tasks and trio's own TLS stream would cost more than a
disk sync.

A NAT gateway that forgets a connection drops its packets without an error. The receiver therefore
acknowledges incoming data with a single byte, and the sender replaces a connection on which these
stop. That rule applies only after a connection's first acknowledgement, so a paused peer causes one
new connection at most. The first acknowledgement does not wait for data, because a gateway also
forgets a connection that had none.

A connection delivers frames in order. While it is congested, copies of the heartbeats therefore
take a second connection.
"""

from __future__ import annotations

import contextlib
import errno
import select
import socket
import ssl
import sys
from collections.abc import Callable, Sequence
from ipaddress import ip_address
from math import inf
from struct import Struct
from typing import Protocol, runtime_checkable

import trio

from pyswarm._base.arguments import check_type
from pyswarm._io.failures.errorgroups import cause_of
from pyswarm._io.host import fork
from pyswarm._io.loops import trio_loop
from pyswarm._io.loops.waiter import RepeatingEvent
from pyswarm._io.net.addresses import is_ip
from pyswarm._io.net.channel import Channel
from pyswarm._io.net.resolver import Resolver, connect_any
from pyswarm._io.observe import log_event
from pyswarm.errors import ContractViolation, InvalidArgument
from pyswarm.raft.wire import MESSAGE_BYTES_MAX
from pyswarm.raftnode.addresses import is_wildcard

Receive = Callable[[Sequence[bytes]], None]  # takes the frames that arrived together. Never raises.

QUEUE_BYTES_MAX = 2 * MESSAGE_BYTES_MAX
"""The maximum number of bytes that wait for one peer: a window of appends. Further frames are
dropped."""
SEAL_BYTES = 1024 * 1024
"""A longer queue is sent in portions, because a channel copies its unsent data at every write."""
FRAME_BYTES_MAX = MESSAGE_BYTES_MAX + 4096
_LENGTH = Struct(">I")
_LENGTH_BYTES = _LENGTH.size
HEAD_BYTES = 512  # enough of a frame for its sender's address
RECONNECT_SECONDS = 0.1
CONNECT_TIMEOUT_SECONDS = 2.0
ACKNOWLEDGE_SECONDS = 0.5  # the shortest interval between two acknowledgements
SILENT_INTERVALS = 3
"""A connection is replaced after this many of those intervals without an acknowledgement. They are
counted one by one, so that a pause of the sender's own process counts only once."""
SILENT_INTERVALS_MAX = 48  # the number doubles up to this while new connections fall silent too
STABLE_SECONDS = 30.0  # a connection that works for this long resets that number
CONGESTED_SECONDS = 0.1  # how long frames must have been queued for a second connection to open
_BYPASS = " bypass"  # is added to an address, as the key of that connection
LINKS_MAX = 256
"""The maximum number of peers to send to. Peers report their own addresses, so the number must be
bounded."""
INCOMING_MAX = 256
"""The maximum number of incoming connections. Each member opens at most two, so any further
connections are stale or from unknown clients."""


class RaftTransport(Protocol):
    """Carries frames between addresses."""

    @property
    def address(self) -> str:
        """The member's address for its peers."""
        ...

    def send(self, address: str, frame: bytes) -> None:
        """Try to deliver ``frame``, at the next ``flush`` or before. Never waits, never raises."""
        ...

    def flush(self) -> None:
        """Send all frames since the last flush. Never waits, never raises."""
        ...

    async def run(
        self, receive: Receive, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Pass arriving frames to ``receive``, until cancelled."""
        ...


@runtime_checkable
class PolledTransport(Protocol):
    """A transport that can be asked for frames before its own task finds them."""

    def poll(self) -> None:
        """Pass the frames that have arrived to ``receive``. Never waits, never raises."""
        ...


class MemoryTransport:
    """Connects members of one process: those with the same ``hub`` (a dict)."""

    def __init__(self, hub: dict[str, Receive], address: str) -> None:
        self._hub = hub
        self._address = address

    @property
    def address(self) -> str:
        """The member's name in the hub."""
        return self._address

    def send(self, address: str, frame: bytes) -> None:
        """See :class:`RaftTransport`."""
        receive = self._hub.get(address)
        if receive is not None and self._address in self._hub:
            trio.lowlevel.current_trio_token().run_sync_soon(receive, (frame,))

    def flush(self) -> None:
        """Do nothing: frames were sent at once."""

    async def run(
        self, receive: Receive, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """See :class:`RaftTransport`."""
        loop = trio_loop()

        def deliver(frames: Sequence[bytes]) -> None:
            if loop.is_current:
                receive(frames)
            else:  # under asyncio, each member has a thread of its own
                loop.soon(lambda: receive(frames))

        if self._address in self._hub:
            raise OSError(errno.EADDRINUSE, f"the address {self._address} is in use in this hub")
        self._hub[self._address] = deliver
        task_status.started()
        try:
            await trio.sleep_forever()
        finally:
            if self._hub.get(self._address) is deliver:  # a test may have changed the hub
                del self._hub[self._address]


class PeerQueue:
    """The frames that wait for one peer, and the connection to it, if any."""

    __slots__ = (
        "channel",
        "frames",
        "has_sent",
        "patience",
        "queued_since",
        "stuck",
        "waiting_bytes",
    )

    def __init__(self) -> None:
        self.frames: list[bytes] = []  # length prefixes and frames, alternating
        self.waiting_bytes: int = 0
        self.channel: Channel | None = None
        """None while there is no connection, or while it cannot accept more data."""
        self.has_sent: bool = False  # since the last acknowledgement
        self.patience: int = SILENT_INTERVALS
        self.queued_since: float = inf  # since when the kernel has not taken all frames
        self.stuck: trio.Event = trio.Event()
        """Wakes the connection's task when the peer stops reading or the connection fails."""

    def add(self, frame: bytes) -> None:
        if self.waiting_bytes + len(frame) > QUEUE_BYTES_MAX and self.frames:
            return  # the frame is lost, but Raft resends what matters
        self.frames += (_LENGTH.pack(len(frame)), frame)
        self.waiting_bytes += len(frame)

    def seal(self) -> bool:
        """Encrypt the waiting frames for :meth:`push`. Return False if nothing can be sent now."""
        if self.channel is None or not self.frames:
            return False
        frames, end, size = self.frames, len(self.frames), self.waiting_bytes
        if size > SEAL_BYTES:
            end = size = 0
            while size < SEAL_BYTES:
                end, size = end + 2, size + len(frames[end + 1])
        self.channel.queue(b"".join(frames[:end]))
        del frames[:end]
        self.waiting_bytes -= size
        self.has_sent = True
        return True

    def push(self) -> None:
        """Send the encrypted frames. The link's task sends whatever the kernel does not accept at
        once."""
        if self.channel is not None and (not self.channel.push() or self.frames):
            self.channel = None
            self.stuck.set()

    def drop(self) -> None:
        """Drop all waiting frames."""
        self.frames.clear()
        self.waiting_bytes = 0

    async def feed(self, channel: Channel) -> None:
        """Make ``channel`` the peer's connection, and drain it whenever the peer reads slowly. This
        runs until the connection fails."""
        try:
            while True:
                self.channel = channel
                if self.seal():
                    self.push()
                if not self.stuck.is_set():
                    self.queued_since = inf
                await self.stuck.wait()
                self.queued_since = min(self.queued_since, trio.current_time())
                await channel.drain()
                self.stuck = trio.Event()
        finally:
            self.channel, self.queued_since = None, inf
            self.stuck = trio.Event()

    async def watch(self, channel: Channel, scope: trio.CancelScope) -> None:
        """Cancel ``scope`` when the peer closes the connection or stops acknowledging data."""
        with contextlib.suppress(OSError):
            is_open, silent = bool(await channel.receive()), 0
            self.has_sent, stable_at = False, trio.current_time() + STABLE_SECONDS
            while is_open and silent < self.patience:
                silent += self.has_sent or bool(channel.pending)
                with trio.move_on_after(ACKNOWLEDGE_SECONDS):
                    is_open, silent = bool(await channel.receive()), 0
                    self.has_sent = False
                if not silent and trio.current_time() > stable_at:
                    self.patience = SILENT_INTERVALS
            if is_open:
                self.patience = min(2 * self.patience, SILENT_INTERVALS_MAX)
        scope.cancel()


def _is_loopback(host: str) -> bool:
    return ip_address(host).is_loopback if is_ip(host) else host.lower() == "localhost"


class TcpTransport:
    """Sends frames over TCP, with one connection for each direction. A frame is sent as its length
    (4 bytes) and its content."""

    def __init__(
        self,
        address: str,
        *,
        server_tls: ssl.SSLContext | None = None,
        client_tls: ssl.SSLContext | None = None,
        server_hostname: str | None = None,
        advertise: str | None = None,
        insecure: bool = False,
    ) -> None:
        """Listen on ``address``. ``advertise`` is the address to give to peers. It is needed by a
        member behind a NAT, or one that listens on ``0.0.0.0`` while the others do not know its
        address already.

        Beyond loopback, raises ``InvalidArgument`` unless ``server_tls`` demands a certificate.
        With ``insecure``, everybody who can connect may then act as a member."""
        if (server_tls is None) != (client_tls is None):
            raise ContractViolation(
                "raft: a transport uses TLS both ways, or not at all",
                hint="pass both server_tls and client_tls",
            )
        self._host, self._port = split_address(address)
        if advertise is not None:
            split_address(advertise)
            if is_wildcard(advertise):
                raise InvalidArgument(f"{advertise} names no host that others could reach")
        check_type("insecure", insecure, bool, "True or False")
        is_verified = getattr(server_tls, "verify_mode", None) == ssl.CERT_REQUIRED
        if not (is_verified or insecure or _is_loopback(self._host)):
            lack = "TLS" if server_tls is None else "client certificates"
            raise InvalidArgument(
                f"raft: without {lack}, everybody who can reach {address} could act as a member",
                hint="pass the contexts of tls_contexts(), listen on 127.0.0.1, or pass "
                "insecure=True in a network that you trust",
            )
        self._address = advertise or address
        self._resolver = Resolver()
        self._server_tls = server_tls
        self._client_tls = client_tls
        self._server_hostname = server_hostname
        self._links: dict[str, PeerQueue] = {}
        self._tls_failures: dict[str, set[str]] = {}  # the reasons that were logged, by peer
        self._incoming: dict[int, tuple[Channel, Callable[[bytes], None]]] = {}  # by descriptor
        self._readable = select.poll() if hasattr(select, "poll") else None
        self._nursery: trio.Nursery | None = None
        # Called with an address that refuses connections, as it does when its process has ended.
        self._on_refused: Callable[[str], None] = lambda address: None
        # Called with the beginning of an incomplete frame, whenever more of it has arrived.
        self._on_partial: Callable[[bytearray], None] = lambda head: None

    @property
    def address(self) -> str:
        """``host:port``, for peers. A member that listens at all addresses, without ``advertise``,
        learns its address from the first peer that connects."""
        return self._address

    def _learn_address(self, stream: trio.SocketStream) -> None:
        if is_wildcard(self._address):
            host = stream.socket.getsockname()[0].removeprefix("::ffff:")
            self._address = f"[{host}]:{self._port}" if ":" in host else f"{host}:{self._port}"

    def send(self, address: str, frame: bytes) -> None:
        """See :class:`RaftTransport`."""
        link = self._links.get(address) or self._new_link(address)
        if link is not None:
            link.add(frame)

    def _send_urgent(self, address: str, frame: bytes) -> None:
        """Send a frame that may arrive twice, but must not wait behind large ones."""
        self.send(address, frame)
        link = self._links.get(address)
        if link is not None and trio.current_time() > link.queued_since + CONGESTED_SECONDS:
            self.send(address + _BYPASS, frame)

    def _new_link(self, address: str) -> PeerQueue | None:
        """Return the link to ``address``; None if it is invalid, or there are too many."""
        try:
            host_and_port = split_address(address.removesuffix(_BYPASS))
        except InvalidArgument:
            return None
        if self._nursery is None or len(self._links) >= LINKS_MAX:
            return None
        link = self._links[address] = PeerQueue()
        self._nursery.start_soon(self._deliver, address, host_and_port, link)
        return link

    def flush(self) -> None:
        """See :class:`RaftTransport`."""
        # A send may yield this core to the process that it wakes, after which the CPU caches are
        # cold. All frames are therefore encrypted first, and then sent back to back.
        sealed = []
        for link in self._links.values():
            if link.frames and link.seal():
                sealed.append(link)
        for link in sealed:
            link.push()

    def poll(self) -> None:
        """See :class:`PolledTransport`."""
        for fd, _ in self._readable.poll(0) if self._readable is not None else ():
            channel, take = self._incoming[fd]
            try:
                if data := channel.receive_now():
                    take(data)
            except OSError, InvalidArgument:
                channel.give_up()

    async def _listen(self, channel: Channel, take: Callable[[bytes], None]) -> None:
        """Pass on incoming data, read by this task or by :meth:`poll`, until the connection
        ends."""
        fd = channel.sock.fileno()
        self._incoming[fd] = channel, take
        if sys.platform != "win32" and self._readable is not None:
            self._readable.register(fd, select.POLLIN)
        try:
            await channel.pass_on(take)
        finally:
            del self._incoming[fd]
            if self._readable is not None:
                self._readable.unregister(fd)

    async def run(
        self, receive: Receive, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """See :class:`RaftTransport`. Raises ``OSError`` if the address cannot be listened on."""
        limit = trio.CapacityLimiter(INCOMING_MAX)

        async def serve(stream: trio.SocketStream) -> None:
            try:
                limit.acquire_nowait()
            except trio.WouldBlock:
                return
            try:
                await self._serve(stream, receive)
            finally:
                limit.release()

        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                listeners = await trio.open_tcp_listeners(self._port, host=self._host)
                for listener in listeners:
                    fork.close_on_fork(listener.socket)
                nursery.start_soon(trio.serve_listeners, serve, listeners)
                task_status.started()
                await trio.sleep_forever()
            finally:
                self._nursery = None
                self._links.clear()

    async def _handshake(self, channel: Channel, peer: str) -> None:
        """Do the TLS handshake. Each reason for a failure is logged once, until one succeeds."""
        try:
            with trio.fail_after(CONNECT_TIMEOUT_SECONDS):
                await channel.handshake()
        except (ssl.SSLError, trio.TooSlowError) as error:
            reason = str(error) or f"the handshake took over {CONNECT_TIMEOUT_SECONDS:g} s"
            if len(self._tls_failures) > LINKS_MAX + INCOMING_MAX:
                self._tls_failures.clear()
            if reason not in (logged := self._tls_failures.setdefault(peer, set())):
                logged.add(reason)
                log_event(self._address, "tls.failed", "warning", {"peer": peer, "error": reason})
            raise
        self._tls_failures.pop(peer, None)

    async def _serve(self, stream: trio.SocketStream, receive: Receive) -> None:
        """Serve one incoming connection, until it ends or sends something that is not a frame."""
        buffer, arrived = bytearray(), RepeatingEvent()

        def take(chunk: bytes) -> None:
            arrived.set()
            size = len(chunk) - _LENGTH_BYTES
            if not buffer and size > 0 and _LENGTH.unpack_from(chunk)[0] == size:
                receive((chunk[_LENGTH_BYTES:],))  # one whole frame, as most chunks are
                return
            buffer.extend(chunk)
            if frames := take_frames(buffer):
                receive(frames)
            elif buffer:
                self._on_partial(buffer[_LENGTH_BYTES:HEAD_BYTES])

        with contextlib.suppress(OSError, trio.TooSlowError, InvalidArgument):
            self._learn_address(stream)
            peer = stream.socket.getpeername()[0]
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)  # ends a forgotten one
            with Channel(stream, self._server_tls, server=True) as channel:
                await self._handshake(channel, peer)
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(acknowledge, channel, arrived)
                    with contextlib.suppress(OSError, InvalidArgument):
                        await self._listen(channel, take)
                    nursery.cancel_scope.cancel()

    async def _deliver(self, address: str, host_and_port: tuple[str, int], link: PeerQueue) -> None:
        """Connect, and reconnect while frames wait; frames of a failed connection are lost. The end
        of a working connection is followed by one attempt, which shows whether the peer runs."""
        host, port = host_and_port
        name = self._server_hostname or host
        has_worked = False
        while link.frames or has_worked:
            has_worked = False
            try:
                hosts = await self._resolver.hosts(host)
                with trio.fail_after(CONNECT_TIMEOUT_SECONDS):
                    stream = await connect_any(hosts, port)
                channel = Channel(stream, self._client_tls, server_hostname=name)
                await self._handshake(channel, address)
            except (OSError, trio.TooSlowError) as error:
                link.drop()
                if isinstance(cause_of(error), ConnectionError):
                    self._on_refused(address)
                await trio.sleep(RECONNECT_SECONDS)
                continue
            opened_at = trio.current_time()
            with channel:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(link.watch, channel, nursery.cancel_scope)
                    with contextlib.suppress(OSError):
                        await link.feed(channel)
                    nursery.cancel_scope.cancel()
            if channel.pending and link.waiting_bytes > SEAL_BYTES:
                link.drop()  # the peer would reject all entries behind the gap
            has_worked = trio.current_time() - opened_at > RECONNECT_SECONDS
            if not has_worked:  # without TLS, this is how a proxy or a dying process refuses
                self._on_refused(address)
        if self._links.get(address) is link:
            del self._links[address]


async def acknowledge(channel: Channel, arrived: RepeatingEvent) -> None:
    """Send a byte at once, and then when data has arrived, at most once in an interval."""
    while channel.send(b"\0"):
        await trio.sleep(ACKNOWLEDGE_SECONDS)
        await arrived.wait()


def split_address(address: str) -> tuple[str, int]:
    """Split ``host:port`` into its host and port. Raises ``InvalidArgument``."""
    host, colon, port = address.rpartition(":")
    if not (host and colon and port.isascii() and port.isdigit() and int(port) < 65536):
        raise InvalidArgument(f"{address!r} is not host:port")
    return host.strip("[]"), int(port)


def take_frames(buffer: bytearray) -> list[bytes]:
    """Take the complete frames from the head of ``buffer``. Raises ``InvalidArgument``."""
    frames: list[bytes] = []
    offset, size = 0, len(buffer)
    while size - offset >= _LENGTH_BYTES:
        (length,) = _LENGTH.unpack_from(buffer, offset)
        if length > FRAME_BYTES_MAX:
            raise InvalidArgument(f"a frame of {length} bytes")
        end = offset + _LENGTH_BYTES + length
        if end > size:
            break
        frames.append(bytes(buffer[offset + _LENGTH_BYTES : end]))
        offset = end
    del buffer[:offset]
    return frames
