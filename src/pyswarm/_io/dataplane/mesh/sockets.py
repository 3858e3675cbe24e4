"""Sockets of the routing mesh: published ports, and connections to tasks of this host."""

import errno
import socket
import struct
import sys
from collections.abc import Callable, Iterable
from contextlib import suppress

from pyswarm._io.dataplane.mesh.loop import OUT, PollLoop
from pyswarm._io.dataplane.rootless.node_networks import ROUTER_ZONE
from pyswarm._io.host import fork

if sys.platform == "linux":
    from fcntl import ioctl
    from termios import TIOCOUTQ

CONNECT_S = 3.0  # how long one task may take to accept a connection
_IN_PROGRESS = (0, errno.EINPROGRESS, errno.EWOULDBLOCK, errno.EINTR)

UNSENT_BYTES_MAX = 128 * 1024
"""The limit of unsent data that the kernel buffers for one connection. By default it buffers 4 MB,
and would do so for each of many clients that read nothing."""

UNREAD_BYTES_MAX = 128 * 1024
"""The receive buffer for a task of this host: a few reads. The kernel would let it grow to several
MB, which only helps where latency is high."""

BACKLOG = 4096  # the number of clients that the kernel queues until they are accepted

KEEPALIVE = {"TCP_KEEPIDLE": 300, "TCP_KEEPINTVL": 60, "TCP_KEEPCNT": 10}
"""A peer is given up after 15 minutes without an answer, so that a connection survives a shorter
outage of the network."""

_KEEPALIVE = [
    (getattr(socket, name), KEEPALIVE[name]) for name in KEEPALIVE if hasattr(socket, name)
]
_LINGER = struct.Struct("ii")  # whether it is on, and its seconds
# conda's builds of Python lack this constant.
_UNSENT = getattr(socket, "TCP_NOTSENT_LOWAT", 25 if sys.platform == "linux" else None)
_SO_NWRITE = 0x1024  # on macOS
_TCP_INFO, _ESTABLISHED = 11, b"\1"  # on Linux
_WINDOWS = struct.Struct("16xI60xI144xI")
"""The fields ``snd_mss``, ``snd_cwnd`` and ``snd_wnd`` of ``tcp_info``, from Linux 5.4 on."""

SocketAddress = tuple[str, int]  # an address and a port

Done = Callable[[socket.socket | None], None]


def open_socket(loop: PollLoop, host: str, kind: int) -> tuple[socket.socket, str]:
    """Return a socket for ``host``, and the address by which the kernel knows that host."""
    if host.endswith(ROUTER_ZONE):
        return loop.open_in_router(kind), host.removesuffix(ROUTER_ZONE)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    return fork.close_on_fork(socket.socket(family, kind)), host


def open_port(loop: PollLoop, hosts: Iterable[str], port: int, kind: int) -> list[socket.socket]:
    """Return a socket bound to ``port`` for each of ``hosts``, without IPv6 where the system has
    none; TCP sockets listen. Raises ``OSError`` if a port is taken, and closes all sockets then."""
    sockets: list[socket.socket] = []
    try:
        for host in hosts:
            try:
                sockets.append(open_socket(loop, host, kind)[0])
            except OSError:
                if host in ("::", "::1"):
                    continue  # this system has no IPv6
                raise
            try:
                _bind(sockets[-1], host.removesuffix(ROUTER_ZONE), port)
            except OSError as error:
                if host not in ("::", "::1") or error.errno != errno.EADDRNOTAVAIL:
                    raise
                sockets.pop().close()  # IPv6 is switched off
    except OSError:
        for sock in sockets:
            sock.close()
        raise
    return sockets


def _bind(sock: socket.socket, host: str, port: int) -> None:
    sock.setblocking(False)
    if ":" in host:
        sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
    if sock.type == socket.SOCK_STREAM:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    sock.bind((host, port))
    if sock.type == socket.SOCK_STREAM:
        keep_alive(sock)  # accepted sockets inherit both settings
        reset_on_close(sock, True)
        sock.listen(BACKLOG)


def connect(loop: PollLoop, target: SocketAddress, done: Done) -> None:
    """Connect to ``target`` and call ``done`` with the socket, or with None if that fails."""
    try:
        sock, host = open_socket(loop, target[0], socket.SOCK_STREAM)
    except OSError:
        done(None)
        return
    connect_socket(loop, sock, (host, target[1]), done)


def connect_socket(loop: PollLoop, sock: socket.socket, target: SocketAddress, done: Done) -> None:
    """Like :func:`connect`, but with the given socket."""
    sock.setblocking(False)
    disable_buffering(sock)
    keep_alive(sock)
    reset_on_close(sock, True)
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, UNREAD_BYTES_MAX)
    if sock.connect_ex(target) not in _IN_PROGRESS or is_connected(sock):
        _finish_connect(sock, done)  # a connection within one host is established at once
        return
    fd, is_pending = sock.fileno(), True

    def on_ready(_: int = 0) -> None:
        nonlocal is_pending
        if is_pending:
            is_pending = False
            loop.forget(fd)
            _finish_connect(sock, done)

    loop.watch(fd, OUT, on_ready)
    loop.call_later(CONNECT_S, on_ready)


def disable_buffering(sock: socket.socket) -> None:
    """Disable Nagle's algorithm, and limit the unsent data that the kernel buffers."""
    with suppress(OSError):
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if _UNSENT is not None:
            sock.setsockopt(socket.IPPROTO_TCP, _UNSENT, UNSENT_BYTES_MAX)


def keep_alive(sock: socket.socket) -> None:
    """Let the kernel probe an idle connection, and fail it if the peer is gone."""
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in _KEEPALIVE:
            sock.setsockopt(socket.IPPROTO_TCP, option, value)


def reset_on_close(sock: socket.socket, is_on: bool) -> None:
    """Choose whether closing the socket resets its connection, also when this process is killed."""
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _LINGER.pack(is_on, 0))


def is_connected(sock: socket.socket) -> bool:
    """Return whether the connection was established, and has not failed or been reset since."""
    try:
        sock.getpeername()
    except OSError:
        return False
    return True


def has_peer_ended(sock: socket.socket) -> bool:
    """Return whether a FIN or a reset has arrived, even behind unread data (Linux only)."""
    try:
        return sock.getsockopt(socket.IPPROTO_TCP, _TCP_INFO, 1) != _ESTABLISHED
    except OSError:
        return False


def count_undelivered(sock: socket.socket) -> int:
    """Return how many of the bytes that the socket has accepted its peer has not acknowledged."""
    try:
        if sys.platform == "linux":
            return int.from_bytes(ioctl(sock, TIOCOUTQ, bytes(4)), sys.byteorder)
        return sock.getsockopt(socket.SOL_SOCKET, _SO_NWRITE)
    except OSError:
        return 0


def count_room(sock: socket.socket) -> int:
    """Return how many bytes the socket will accept, even if its peer stops reading now."""
    if sys.platform == "linux":
        with suppress(OSError, struct.error):
            info = sock.getsockopt(socket.IPPROTO_TCP, _TCP_INFO, _WINDOWS.size)
            segment_bytes, congestion_window, receive_window = _WINDOWS.unpack(info)
            in_flight_max: int = min(segment_bytes * congestion_window, receive_window)
            return in_flight_max + UNSENT_BYTES_MAX - count_undelivered(sock)
    return UNSENT_BYTES_MAX


def _finish_connect(sock: socket.socket, done: Done) -> None:
    if is_connected(sock) or _has_data(sock):  # a quick task may have answered and reset already
        done(sock)
    else:
        sock.close()
        done(None)


def _has_data(sock: socket.socket) -> bool:
    try:
        return bool(sock.recv(1, socket.MSG_PEEK))
    except OSError:
        return False
