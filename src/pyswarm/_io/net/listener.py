"""The daemon's listening sockets: unix sockets and TCP ports.

A client that can reach the API controls the swarm. So a unix socket is restricted to its owner and
group, and TCP to this host, unless clients must present a certificate (:mod:`.tls_server`).
"""

from __future__ import annotations

import errno
import os
import select
import socket
import ssl
import stat
import struct
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, suppress
from ipaddress import ip_address
from math import inf
from typing import Literal
from urllib.parse import urlsplit

import attrs
import trio

from pyswarm._base.machine import Caller
from pyswarm._io.failures.errorgroups import contained
from pyswarm._io.host import fork, open_files
from pyswarm._io.host.private_paths import hide_from_tasks
from pyswarm._io.net.addresses import HostPort, bind_tcp, is_ip
from pyswarm._io.net.channel import Channel
from pyswarm._io.net.unix_sockets import socket_address
from pyswarm.errors import AlreadyExists, InvalidArgument, Unavailable
from pyswarm.model.rules.limits import Limit, Observe
from pyswarm.model.strings import printable, trimmed

SOCKET_MODE = 0o660
TCP_PORT = 2375
TLS_PORT = 2376
BACKLOG = 128
CHUNK_BYTES = 64 * 1024
ACCEPT_PAUSE_S = 0.1  # the pause before the next accept, when file descriptors or memory run out
CONNECTIONS_MIN = 32  # a server accepts so many even if the process is short of files
FULL_S = 1.0  # how long a full server waits for a free place before it refuses clients


@attrs.frozen
class ListenAddress:
    """The ``path`` of a unix socket, or ``host`` and ``port``."""

    path: str = ""
    host: str = ""
    port: int = 0

    def __str__(self) -> str:
        return f"unix://{self.path}" if self.path else f"tcp://{HostPort(self.host, self.port)}"


def parse_address(text: str, *, tls: bool = False) -> ListenAddress:
    """Parse ``unix:///path.sock`` or ``tcp://127.0.0.1:2375``.

    Raises ``InvalidArgument``, also for TCP addresses that other hosts can reach, unless ``tls``
    indicates that clients are verified by their certificates.
    """
    scheme, _, rest = trimmed(text).partition("://")
    if scheme == "unix" and rest.startswith("/"):
        return ListenAddress(path=rest)
    if scheme != "tcp":
        raise InvalidArgument(
            f"cannot listen at {text!r}", hint="unix:///path.sock or tcp://127.0.0.1:2375"
        )
    try:
        parts = urlsplit(f"//{rest}")
        host, port = parts.hostname or "", parts.port
    except ValueError as problem:
        raise InvalidArgument(f"cannot listen at {text!r}: {problem}") from None
    if not tls and not _is_loopback(host):
        raise InvalidArgument(
            f"cannot listen at {text!r}: anyone who reaches this API controls the swarm, so "
            "TCP is for loopback addresses only, unless clients must present a certificate",
            hint="use a unix socket or a tunnel (ssh -L), or start the daemon with --tlsverify",
        )
    host = "127.0.0.1" if host == "localhost" else host
    if not is_ip(host):
        raise InvalidArgument(
            f"cannot listen at {text!r}: expected an IP address",
            hint=f"tcp://0.0.0.0:{TLS_PORT} listens at all addresses",
        )
    if port is None:
        port = TLS_PORT if tls else TCP_PORT
    return ListenAddress(host=host, port=port)


def _is_loopback(host: str) -> bool:
    return ip_address(host).is_loopback if is_ip(host) else host == "localhost"


def names_loopback(host: str) -> bool:
    """Whether a ``Host`` header names this host: ``localhost:2375``, ``[::1]``."""
    try:
        return _is_loopback(urlsplit(f"//{host}").hostname or "")
    except ValueError:
        return False


KEEPALIVE_S = 60  # the idle time after which the kernel probes whether the peer is still there


_UCRED = struct.Struct("iII")  # pid, uid and gid


class SocketStream:
    """A connected socket. A receive takes one iteration of the event loop; a send that fits into
    the socket's buffer takes none."""

    def __init__(self, sock: socket.socket) -> None:
        sock.setblocking(False)
        if sock.family != socket.AF_UNIX:
            with suppress(OSError):  # macOS refuses options after a reset, which a read reports
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                if hasattr(socket, "TCP_KEEPIDLE"):  # on Linux
                    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_S)
        self._socket = fork.close_on_fork(sock)
        self._poll = select.poll()
        self._poll.register(sock, 0)
        self._unsent = b""

    def caller(self, via: Literal["control-socket", "engine-api"]) -> Caller:
        """Return the peer as a caller. Linux reports the user of a Unix socket's peer."""
        import pwd  # Unix only

        option = getattr(socket, "SO_PEERCRED", None)
        if self._socket.family != socket.AF_UNIX or option is None:
            return Caller(via=via)
        _, uid, _ = _UCRED.unpack(self._socket.getsockopt(socket.SOL_SOCKET, option, _UCRED.size))
        name = str(uid)
        with suppress(KeyError):
            name = printable(pwd.getpwuid(uid).pw_name)
        return Caller(via=via, user=name, uid=uid)

    def into_tls(self, context: ssl.SSLContext) -> Channel:
        """Hand the socket over to the server side of a TLS channel. Raises ``OSError``."""
        with trio.socket.from_stdlib_socket(self._socket) as sock:
            return Channel(trio.SocketStream(sock), context, server=True)

    def has_gone(self) -> bool:
        """Whether the peer has closed both directions, not only its sending one.

        Over TCP this shows with the next data sent, or when the kernel's probes get no answer.
        """
        return bool(self._poll.poll(0))

    async def receive_some(self, max_bytes: int = CHUNK_BYTES) -> bytes:
        """Return the available data; b"" at the end."""
        while True:
            await trio.lowlevel.wait_readable(self._socket)
            try:
                return self._socket.recv(max_bytes)
            except BlockingIOError:
                continue
            except OSError as problem:
                raise trio.BrokenResourceError from problem

    def send_nowait(self, data: bytes) -> bool:
        """Send data. Return False if some of it is left for the next :meth:`send_all`."""
        self._unsent += data
        with suppress(OSError):  # `send_all` meets the error again
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
        return not self._unsent

    async def send_all(self, data: bytes) -> None:
        """Send all data."""
        remaining, self._unsent = memoryview(self._unsent + data), b""
        while True:
            try:
                remaining = remaining[self._socket.send(remaining) :]
            except BlockingIOError:
                pass
            except OSError as problem:
                raise trio.BrokenResourceError from problem
            if not remaining:
                return
            await trio.lowlevel.wait_writable(self._socket)

    async def aclose(self) -> None:
        """Close the socket and wake all tasks that wait for it."""
        if self._socket.fileno() >= 0:
            trio.lowlevel.notify_closing(self._socket)
            self._socket.close()


@asynccontextmanager
async def listening(
    addresses: Sequence[ListenAddress], *, mode: int = SOCKET_MODE
) -> AsyncIterator[list[socket.socket]]:
    """Listen for the duration of the block, then remove the unix sockets, which get ``mode``.

    Raises ``AlreadyExists`` if another process listens there, ``Unavailable`` without permission.
    """
    with ExitStack() as stack:
        sockets = []
        for address in addresses:
            try:
                sockets.append(_open(address, stack, mode))
            except OSError as problem:
                reason = f"cannot listen at {address}: {problem.strerror or problem}"
                if problem.errno == errno.EADDRINUSE:
                    raise AlreadyExists(reason) from None
                raise Unavailable(reason) from None
        yield sockets


def _open(address: ListenAddress, stack: ExitStack, mode: int) -> socket.socket:
    """Return a listening socket, which ``stack`` closes. A Unix socket is private, replaces a stale
    one, and is removed at the end."""
    if path := address.path:
        _remove_stale(path)
        sock = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_STREAM))
        with socket_address(path) as short:
            sock.bind(short)
        stack.callback(_remove_socket, path, os.lstat(path))
        os.chmod(path, mode)  # nobody can connect before `listen`
        stack.enter_context(hide_from_tasks(path))
    else:
        sock = stack.enter_context(bind_tcp(HostPort(address.host, address.port)))
    sock.listen(BACKLOG)
    sock.setblocking(False)
    return fork.close_on_fork(sock)


def _remove_socket(path: str, own: os.stat_result) -> None:
    """Remove a socket, unless something else has taken its name."""
    with suppress(FileNotFoundError):
        if os.path.samestat(os.lstat(path), own):
            os.unlink(path)


def _remove_stale(path: str) -> None:
    try:
        is_socket = stat.S_ISSOCK(os.lstat(path).st_mode)
    except FileNotFoundError:
        return
    if not is_socket:
        raise OSError(errno.EADDRINUSE, "the path exists and is not a socket")
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        try:
            with socket_address(path) as address:
                probe.connect(address)
        except ConnectionRefusedError:
            os.unlink(path)
            return
        except OSError:
            pass
    raise OSError(errno.EADDRINUSE, "another process is listening there")


class ConnectionPlaces:
    """Counts the connections of one or more sockets against ``limit``. Further clients wait, or are
    passed to ``refuse`` with the limit."""

    def __init__(
        self,
        limit: Limit,
        observe: Observe,
        refuse: Callable[[SocketStream, Limit], Awaitable[None]] | None = None,
    ) -> None:
        self._limit, self._observe, self._refuse = limit, observe, refuse
        self._count = 0
        self._freed = trio.lowlevel.ParkingLot()
        self._full_since = inf

    def _reached_limit(self, sock: socket.socket) -> Limit | None:
        if self._count >= self._limit.maximum:
            return self._limit
        # Connections may use half of the reserve, so that followers of logs cannot keep them out.
        is_short = self._count >= CONNECTIONS_MIN and open_files.is_half_of_reserve_used(
            sock.fileno()
        )
        return open_files.shortage() if is_short else None

    async def accept(self, sock: socket.socket) -> SocketStream:
        """Return the next connection that gets a place. It counts until :meth:`release`."""
        while True:
            await trio.lowlevel.wait_readable(sock)
            if (limit := self._reached_limit(sock)) is not None:
                await self._handle_excess(sock, limit)
            elif (stream := await _accept_pending(sock)) is not None:
                self._count, self._full_since = self._count + 1, inf
                return stream

    async def _handle_excess(self, sock: socket.socket, limit: Limit) -> None:
        limit.reached(self._observe)
        self._full_since = min(self._full_since, trio.current_time())
        if self._refuse is None or trio.current_time() < self._full_since + FULL_S:
            with trio.move_on_after(FULL_S):  # other parts of the process may close files
                await self._freed.park()
        elif (stream := await _accept_pending(sock)) is not None:
            async with aclosing(stream):
                with trio.move_on_after(FULL_S):
                    await self._refuse(stream, limit)

    def release(self) -> None:
        """Note that a connection has ended."""
        self._count -= 1
        self._freed.unpark_all()


async def _accept_pending(sock: socket.socket) -> SocketStream | None:
    try:
        return SocketStream(sock.accept()[0])
    except OSError as problem:
        if problem.errno in (errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.ENOBUFS):
            await trio.sleep(ACCEPT_PAUSE_S)
        return None


async def accept_all(
    sock: socket.socket, serve: Callable[[SocketStream], Awaitable[None]], places: ConnectionPlaces
) -> None:
    """Run a task for each connection that gets one of the ``places``."""

    @contained
    async def serve_connection(stream: SocketStream) -> None:
        try:
            await serve(stream)
        except Exception:
            await stream.aclose()
            raise
        finally:
            places.release()

    async with trio.open_nursery() as nursery:
        while True:
            nursery.start_soon(serve_connection, await places.accept(sock))
