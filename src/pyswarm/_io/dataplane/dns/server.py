"""A DNS server for sockets that its caller opened on this host or in a task's own namespace.

The socket identifies the client. Names of the swarm are answered at once; all other questions are
forwarded to the host's servers, unless all of the client's networks are internal. The sockets serve
until :meth:`NameServer.serve` is cancelled.
"""

from __future__ import annotations

import socket
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

import attrs
import trio

from pyswarm._core.network import Answer, DnsClient, Names, answer as answer_of
from pyswarm._io.dataplane.dns import messages
from pyswarm._io.dataplane.dns.forwarder import Forwarder, read_message
from pyswarm._io.dataplane.dns.messages import TCP_BYTES_MAX, DnsError, DnsQuestion
from pyswarm._io.ioutil import fork

FORWARDED_MAX = 64  # questions of one client that are forwarded at once; each takes a socket
WAITING_MAX = 1024  # questions of one client that wait to be forwarded; more are refused
CONNECTIONS_MAX = 64  # TCP connections of one client; more are closed
CLIENT_TIMEOUT_S = 10.0  # the timeout for a TCP client to send a question or to read its answer

QUESTIONS_PER_S = 5000
"""The rate limit for one client. Further questions are dropped for the rest of the second: they
would take processor time from the node itself."""

ACCEPT_PAUSE_S = 0.1  # the pause in accepting clients when the process can open no more files
CACHED_MAX = 1024  # encoded answers in the cache, which any change of the names empties


@attrs.define(eq=False)
class _ClientState:
    """One client's forwarder and connections, with their limits."""

    client: DnsClient
    forwarder: Forwarder
    forwarded: trio.CapacityLimiter = attrs.field(
        factory=lambda: trio.CapacityLimiter(FORWARDED_MAX)
    )
    tcp_connections: int = 0
    is_internal: bool = False
    """Once set, it stays set: the node may forget a network before the task has ended."""


class NameServer:
    """Answers DNS questions from ``names``, and forwards all others to ``forwarder``."""

    def __init__(self, names: Names, forwarder: Forwarder) -> None:
        self._names = names
        self._forwarder = forwarder
        self._rotation = 0
        self._cache: dict[tuple[DnsClient, bytes, bool], bytes] = {}

    def changed(self) -> None:
        """Empty the cache of answers, since the names have changed."""
        self._cache.clear()

    def answer(self, asker: DnsClient, data: bytes, *, by_tcp: bool = False) -> bytes | None:
        """Return the answer to the message ``data``, None if it must be forwarded, or b"" if it
        gets no answer."""
        key = asker, data[2:], by_tcp
        cached = self._cache.get(key)
        if cached is not None:
            return data[:2] + cached
        try:
            question = messages.parse_question(data)
        except DnsError as refusal:
            return refusal.reply
        result = answer_of(self._names, asker, question.name, question.kind)
        if result is None:
            return None
        reply = self._write(question, result, by_tcp=by_tcp)
        if len(result.records) <= 1 and len(self._cache) < CACHED_MAX:
            self._cache[key] = reply[2:]
        return reply

    def _write(self, question: DnsQuestion, answer: Answer, *, by_tcp: bool) -> bytes:
        self._rotation += 1
        size = TCP_BYTES_MAX if by_tcp else question.size
        return messages.encode_answer(question, answer, size=size, rotation=self._rotation)

    async def serve(
        self, asker: DnsClient, sockets: Iterable[socket.socket], forwarder: Forwarder | None = None
    ) -> None:
        """Answer ``asker`` on these bound UDP sockets and listening TCP sockets, and close them at
        the end. ``forwarder`` overrides the default forwarder, which uses the host's servers."""
        state = _ClientState(asker, forwarder or self._forwarder)
        state.is_internal = self._is_internal(asker)
        async with trio.open_nursery() as nursery:
            for sock in sockets:
                fork.close_on_fork(sock).setblocking(False)
                serve = self._serve_udp if sock.type == socket.SOCK_DGRAM else self._accept_tcp
                nursery.start_soon(serve, state, trio.socket.from_stdlib_socket(sock))

    def _is_internal(self, client: DnsClient) -> bool:
        """Return whether all of the client's networks are internal. A network that is not in the
        view counts as external. In particular, the view never has the ingress network, which gives
        a task a route to the outside."""
        networks = [self._names.view.networks.get(id) for id in client.networks]
        return bool(networks) and all(
            view is not None and view.network.spec.internal for view in networks
        )

    # -- UDP

    async def _serve_udp(self, state: _ClientState, sock: trio.socket.SocketType) -> None:
        second, question_count = 0, 0
        with sock:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        data, address = await sock.recvfrom(messages.QUESTION_BYTES_MAX + 1)
                    except OSError:
                        continue  # an earlier client is gone
                    now = int(trio.current_time())
                    second, question_count = now, question_count + 1 if now == second else 1
                    if question_count > QUESTIONS_PER_S:
                        continue
                    reply = self.answer(state.client, data)
                    if reply is None:
                        nursery.start_soon(self._forward_datagram, state, sock, data, address)
                    elif reply:
                        with suppress(OSError):
                            await sock.sendto(reply, address)

    async def _forward_datagram(
        self, state: _ClientState, sock: trio.socket.SocketType, data: bytes, address: Any
    ) -> None:
        reply = await self._forward(state, data, by_tcp=False)
        with suppress(OSError):
            await sock.sendto(reply, address)

    async def _forward(self, state: _ClientState, data: bytes, *, by_tcp: bool) -> bytes:
        state.is_internal = state.is_internal or self._is_internal(state.client)
        if state.forwarded.statistics().tasks_waiting >= WAITING_MAX:
            return messages.encode_error(data, "REFUSED")
        async with state.forwarded:
            # Forwarding from the host would let a task leak data out of an internal network.
            reply = await state.forwarder.ask(data, by_tcp=by_tcp, is_internal=state.is_internal)
        if reply[3] & 15:
            # After NXDOMAIN for one type, such as MX, clients do not ask for the name's addresses.
            question = messages.parse_question(data)
            if answer_of(self._names, state.client, question.name) is not None:
                return self._write(question, Answer(), by_tcp=by_tcp)
        return reply

    # -- TCP

    async def _accept_tcp(self, state: _ClientState, listener: trio.socket.SocketType) -> None:
        with listener:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        sock, _ = await listener.accept()
                    except OSError:
                        await trio.sleep(ACCEPT_PAUSE_S)
                        continue
                    if state.tcp_connections >= CONNECTIONS_MAX:
                        sock.close()
                    else:
                        state.tcp_connections += 1
                        nursery.start_soon(self._serve_tcp_client, state, trio.SocketStream(sock))

    async def _serve_tcp_client(self, state: _ClientState, stream: trio.SocketStream) -> None:
        try:
            async with stream:
                while await self._exchange(state, stream):
                    pass
        except (OSError, EOFError, trio.BrokenResourceError, trio.TooSlowError):
            pass
        finally:
            state.tcp_connections -= 1

    async def _exchange(self, state: _ClientState, stream: trio.SocketStream) -> bool:
        """Answer one question; return whether another one may follow."""
        with trio.fail_after(CLIENT_TIMEOUT_S):
            data = await read_message(stream)
        reply = self.answer(state.client, data, by_tcp=True)
        if reply is None:
            reply = await self._forward(state, data, by_tcp=True)
        if not reply:
            return False
        with trio.fail_after(CLIENT_TIMEOUT_S):
            await stream.send_all(len(reply).to_bytes(2, "big") + reply)
        return True
