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

from pyswarm.dataplane.dns import messages
from pyswarm.dataplane.dns.forwarder import Forwarder, read_message
from pyswarm.dataplane.dns.messages import TCP_BYTES_MAX, DnsQuestion, Refusal
from pyswarm.ioutil import fork
from pyswarm.network import Answer, Asker, Names, answer as answer_of

FORWARDED_MAX = 64  # questions of one asker that are forwarded at once; each takes a socket
WAITING_MAX = 1024  # questions of one asker that wait to be forwarded; more are refused
CLIENTS_MAX = 64  # TCP connections of one asker; more are closed
CLIENT_S = 10.0  # the timeout for a TCP client to send a question or to read its answer

QUESTIONS_PER_S = 5000
"""The rate limit for one asker. Further questions are dropped for the rest of the second: they
would take processor time from the node itself."""

FULL_S = 0.1  # the pause in accepting clients when the process can open no more files
REMEMBERED_MAX = 1024  # encoded answers in the cache, which any change of the names empties


@attrs.define(eq=False)
class _ClientState:
    """One asker's forwarder and connections, with their limits."""

    asker: Asker
    forwarder: Forwarder
    forwarded: trio.CapacityLimiter = attrs.field(
        factory=lambda: trio.CapacityLimiter(FORWARDED_MAX)
    )
    clients: int = 0
    is_internal: bool = False
    """Once set, it stays set: the node may forget a network before the task has ended."""


class NameServer:
    """Answers DNS questions from ``names``, and forwards all others to ``forwarder``."""

    def __init__(self, names: Names, forwarder: Forwarder) -> None:
        self._names = names
        self._forwarder = forwarder
        self._turn = 0
        self._remembered: dict[tuple[Asker, bytes, bool], bytes] = {}

    def changed(self) -> None:
        """Empty the cache of answers, since the names have changed."""
        self._remembered.clear()

    def answer(self, asker: Asker, data: bytes, *, by_tcp: bool = False) -> bytes | None:
        """Return the answer to the message ``data``, None if it must be forwarded, or b"" if it
        gets no answer."""
        key = asker, data[2:], by_tcp
        known = self._remembered.get(key)
        if known is not None:
            return data[:2] + known
        try:
            question = messages.read(data)
        except Refusal as refusal:
            return refusal.reply
        found = answer_of(self._names, asker, question.name, question.kind)
        if found is None:
            return None
        reply = self._write(question, found, by_tcp=by_tcp)
        if len(found.records) <= 1 and len(self._remembered) < REMEMBERED_MAX:
            self._remembered[key] = reply[2:]
        return reply

    def _write(self, question: DnsQuestion, answer: Answer, *, by_tcp: bool) -> bytes:
        self._turn += 1
        size = TCP_BYTES_MAX if by_tcp else question.size
        return messages.write(question, answer, size=size, turn=self._turn)

    async def serve(
        self, asker: Asker, sockets: Iterable[socket.socket], forwarder: Forwarder | None = None
    ) -> None:
        """Answer ``asker`` at these sockets: bound ones for UDP, listening ones for TCP. They are
        closed at the end. ``forwarder`` replaces the one for the host's servers."""
        desk = _ClientState(asker, forwarder or self._forwarder)
        desk.is_internal = self._is_internal(asker)
        async with trio.open_nursery() as nursery:
            for sock in sockets:
                fork.close_on_fork(sock).setblocking(False)
                serve = self._datagrams if sock.type == socket.SOCK_DGRAM else self._clients
                nursery.start_soon(serve, desk, trio.socket.from_stdlib_socket(sock))

    def _is_internal(self, asker: Asker) -> bool:
        """Return whether all of the asker's networks are internal. The view never has the ingress
        network, which gives a task a route to the outside."""
        known = [self._names.view.networks.get(id) for id in asker.networks]
        return bool(known) and all(one is not None and one.network.spec.internal for one in known)

    # -- UDP

    async def _datagrams(self, desk: _ClientState, sock: trio.socket.SocketType) -> None:
        second, asked = 0, 0
        with sock:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        data, client = await sock.recvfrom(messages.QUESTION_BYTES_MAX + 1)
                    except OSError:
                        continue  # an earlier client is gone
                    now = int(trio.current_time())
                    second, asked = now, asked + 1 if now == second else 1
                    if asked > QUESTIONS_PER_S:
                        continue
                    reply = self.answer(desk.asker, data)
                    if reply is None:
                        nursery.start_soon(self._pass_on, desk, sock, data, client)
                    elif reply:
                        with suppress(OSError):
                            await sock.sendto(reply, client)

    async def _pass_on(
        self, desk: _ClientState, sock: trio.socket.SocketType, data: bytes, client: Any
    ) -> None:
        reply = await self._ask_others(desk, data, by_tcp=False)
        with suppress(OSError):
            await sock.sendto(reply, client)

    async def _ask_others(self, desk: _ClientState, data: bytes, *, by_tcp: bool) -> bytes:
        desk.is_internal = desk.is_internal or self._is_internal(desk.asker)
        if desk.forwarded.statistics().tasks_waiting >= WAITING_MAX:
            return messages.refusal(data, "REFUSED")
        async with desk.forwarded:
            # A question from the host would carry data out of an internal network.
            return await desk.forwarder.ask(data, by_tcp=by_tcp, is_internal=desk.is_internal)

    # -- TCP

    async def _clients(self, desk: _ClientState, listener: trio.socket.SocketType) -> None:
        with listener:
            async with trio.open_nursery() as nursery:
                while True:
                    try:
                        sock, _ = await listener.accept()
                    except OSError:
                        await trio.sleep(FULL_S)
                        continue
                    if desk.clients >= CLIENTS_MAX:
                        sock.close()
                    else:
                        desk.clients += 1
                        nursery.start_soon(self._client, desk, trio.SocketStream(sock))

    async def _client(self, desk: _ClientState, stream: trio.SocketStream) -> None:
        try:
            async with stream:
                while await self._exchange(desk, stream):
                    pass
        except (OSError, EOFError, trio.BrokenResourceError, trio.TooSlowError):
            pass
        finally:
            desk.clients -= 1

    async def _exchange(self, desk: _ClientState, stream: trio.SocketStream) -> bool:
        """Answer one question; return whether another one may follow."""
        with trio.fail_after(CLIENT_S):
            data = await read_message(stream)
        reply = self.answer(desk.asker, data, by_tcp=True)
        if reply is None:
            reply = await self._ask_others(desk, data, by_tcp=True)
        if not reply:
            return False
        with trio.fail_after(CLIENT_S):
            await stream.send_all(len(reply).to_bytes(2, "big") + reply)
        return True
