"""Forwards DNS questions that are not about this swarm to the host's servers.

Messages are forwarded unchanged except for their id. A client that receives a truncated answer asks
again over TCP, and its question is then forwarded over TCP. If a server does not answer within a
second, or answers with an error, the next server is asked as well, and the first conclusive answer
is used.
"""

import secrets
import socket
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import count, product
from typing import Any

import trio

from pyswarm._io.dataplane.dns.datagrams import UpstreamSockets
from pyswarm._io.dataplane.dns.messages import encode_error, is_answer_to
from pyswarm._io.dataplane.dns.resolvconf import ResolvConf, Server

# How long to wait for an answer before asking the next server, or retrying the same server.
NEXT_SERVER_S = 1.0
FINAL_CODES = (0, 3)  # NOERROR and NXDOMAIN; any other code means that the server does not know

OpenSocket = Callable[[str, int], Awaitable[socket.socket]]
"""Opens a socket of a given type, with which to reach an address. Raises ``OSError``."""


def family_of(address: str) -> int:
    """Return the socket family for an IP address."""
    return socket.AF_INET6 if ":" in address else socket.AF_INET


async def _open_on_host(address: str, kind: int) -> socket.socket:
    return socket.socket(family_of(address), kind)


class Forwarder:
    """Forwards each question to the servers that ``conf()`` names at that time. With
    ``open_socket``, it can ask servers in another network namespace.

    ``open_inside`` opens a socket in a task's namespace, and reaches only servers on the task's
    networks. Each server is asked through ``open_inside`` first, and then through ``open_socket``,
    because the host's network may use the same addresses.
    """

    def __init__(
        self,
        conf: Callable[[], ResolvConf],
        open_socket: OpenSocket = _open_on_host,
        *,
        open_inside: OpenSocket | None = None,
    ) -> None:
        self._inside = () if open_inside is None else (open_inside,)
        self._open_socket = open_socket
        self._conf = conf
        self._rotation = count()

    @property
    def uses_tcp(self) -> bool:
        """Whether the configuration asks for TCP, even for questions that came as datagrams."""
        return self._conf().use_tcp

    async def ask(
        self,
        question: bytes,
        *,
        by_tcp: bool = False,
        is_internal: bool = False,
        sockets: UpstreamSockets | None = None,
    ) -> bytes:
        """Return the answer, or SERVFAIL if none arrives in time. With ``is_internal``, only
        servers on the task's own networks are asked. ``sockets`` are those that the question may
        share with others of its client."""
        udp = None if by_tcp or self.uses_tcp else sockets or UpstreamSockets()
        openers = self._inside if is_internal else (*self._inside, self._open_socket)
        conf = self._conf()
        first = next(self._rotation) % len(conf.servers) if conf.rotate else 0
        servers = (*conf.servers[first:], *conf.servers[:first])
        response = encode_error(question, "SERVFAIL")
        failed = trio.Event()
        with trio.move_on_after(conf.timeout * conf.attempts):
            async with trio.open_nursery() as nursery:

                async def ask(server: Server, open_socket: OpenSocket) -> None:
                    nonlocal response
                    answer = b""
                    with trio.move_on_after(conf.timeout):
                        answer = await _query_server(server, question, open_socket, udp)
                    if answer:
                        response = answer
                    if answer and answer[3] & 15 in FINAL_CODES:
                        nursery.cancel_scope.cancel()
                    failed.set()

                for server, open_socket in product(servers * conf.attempts, openers):
                    failed = trio.Event()
                    nursery.start_soon(ask, server, open_socket)
                    with trio.move_on_after(NEXT_SERVER_S):
                        await failed.wait()
        return response


async def _query_server(
    server: Server, question: bytes, open_socket: OpenSocket, udp: UpstreamSockets | None
) -> bytes:
    """Return one server's answer, or b"" if it cannot be reached."""
    try:
        [(*_, address), *_] = await trio.socket.getaddrinfo(*server, flags=socket.AI_NUMERICHOST)
        if udp is not None:
            connect = partial(_connect_udp, open_socket, server, address)
            answer = await udp.ask((server, open_socket), connect, question)
        else:
            opened = await open_socket(server[0], socket.SOCK_STREAM)
            with trio.socket.from_stdlib_socket(opened) as sock:
                await sock.connect(address)
                sent = secrets.token_bytes(2) + question[2:]
                answer = await _exchange(trio.SocketStream(sock), sent)
    except OSError, trio.BrokenResourceError, EOFError:
        return b""
    return answer and question[:2] + answer[2:]


async def _connect_udp(open_socket: OpenSocket, server: Server, address: Any) -> socket.socket:
    sock = await open_socket(server[0], socket.SOCK_DGRAM)
    try:
        sock.setblocking(False)
        sock.connect(address)
    except OSError:
        sock.close()
        raise
    return sock


async def _exchange(stream: trio.SocketStream, sent: bytes) -> bytes:
    await stream.send_all(len(sent).to_bytes(2, "big") + sent)
    answer = await read_message(stream)
    if not is_answer_to(answer, sent):
        raise EOFError
    return answer


async def read_message(stream: trio.SocketStream) -> bytes:
    """Return the next message of a TCP connection. Raises ``EOFError`` at its end."""
    size = int.from_bytes(await _read(stream, 2), "big")
    return await _read(stream, size)


async def _read(stream: trio.SocketStream, size: int) -> bytes:
    data = b""
    while len(data) < size:
        part = await stream.receive_some(size - len(data))
        if not part:
            raise EOFError
        data += part
    return data
