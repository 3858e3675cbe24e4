"""Forwards DNS questions that are not about this swarm to the host's servers.

Messages are forwarded unchanged except for their id. A client that receives a truncated answer asks
again over TCP, and its question is then forwarded over TCP. If a server does not answer within a
second, or answers with an error, the next server is asked as well, and the first conclusive answer
is used.
"""

from __future__ import annotations

import secrets
import socket
from collections.abc import Awaitable, Callable
from itertools import count, product

import trio

from pyswarm._io.dataplane.dns.messages import HEAD_BYTES, TCP_BYTES_MAX, encode_error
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

    async def ask(
        self, question: bytes, *, by_tcp: bool = False, is_internal: bool = False
    ) -> bytes:
        """Return the answer, or SERVFAIL if none arrives in time. With ``is_internal``, only
        servers on the task's own networks are asked."""
        openers = self._inside if is_internal else (*self._inside, self._open_socket)
        conf = self._conf()
        first = next(self._rotation) % len(conf.servers) if conf.rotate else 0
        servers = (*conf.servers[first:], *conf.servers[:first])
        by_tcp = by_tcp or conf.use_tcp
        response = encode_error(question, "SERVFAIL")
        failed = trio.Event()
        with trio.move_on_after(conf.timeout * conf.attempts):
            async with trio.open_nursery() as nursery:

                async def ask(server: Server, open_socket: OpenSocket) -> None:
                    nonlocal response
                    answer = b""
                    with trio.move_on_after(conf.timeout):
                        answer = await _query_server(server, question, open_socket, by_tcp=by_tcp)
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
    server: Server, question: bytes, open_socket: OpenSocket, *, by_tcp: bool
) -> bytes:
    """Return one server's answer, or b"" if it cannot be reached."""
    query_id = secrets.token_bytes(2)
    sent = query_id + question[2:]
    kind = socket.SOCK_STREAM if by_tcp else socket.SOCK_DGRAM
    try:
        [address_info, *_] = await trio.socket.getaddrinfo(
            *server, type=kind, flags=socket.AI_NUMERICHOST
        )
        # A socket for each question has a random port, which makes answers hard to spoof.
        with trio.socket.from_stdlib_socket(await open_socket(server[0], kind)) as sock:
            await sock.connect(address_info[4])
            if by_tcp:
                return question[:2] + (await _exchange(trio.SocketStream(sock), sent))[2:]
            await sock.send(sent)
            while True:
                answer = await sock.recv(TCP_BYTES_MAX)
                if _is_answer_to(answer, sent):
                    return question[:2] + answer[2:]
    except (OSError, trio.BrokenResourceError, EOFError):
        return b""


async def _exchange(stream: trio.SocketStream, sent: bytes) -> bytes:
    await stream.send_all(len(sent).to_bytes(2, "big") + sent)
    answer = await read_message(stream)
    if not _is_answer_to(answer, sent):
        raise EOFError
    return answer


def _is_answer_to(answer: bytes, question: bytes) -> bool:
    """Return whether ``answer`` belongs to this question, and is not spoofed."""
    end = _question_end(question)
    is_reply = len(answer) >= HEAD_BYTES and answer[:2] == question[:2] and bool(answer[2] & 0x80)
    echoes_question = answer[HEAD_BYTES:end].lower() == question[HEAD_BYTES:end].lower()
    # some servers omit the question in errors
    return is_reply and (echoes_question or answer[4:6] == b"\0\0")


def _question_end(message: bytes) -> int:
    offset = HEAD_BYTES
    while offset < len(message) and message[offset]:
        offset += 1 + message[offset]
    return offset + 5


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
