"""A DNS server for sockets that its caller opened on this host or in a task's own namespace.

The socket identifies the client. Names of the swarm are answered at once; all other questions are
forwarded to the host's servers, unless all of the client's networks are internal. The sockets serve
until :meth:`NameServer.serve` is cancelled.
"""

from __future__ import annotations

import logging
import random
import socket
from collections import OrderedDict
from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from itertools import count
from math import inf
from typing import Any

import attrs
import trio

from pyswarm._core.network import Answer, DnsClient, Names, answer as answer_of
from pyswarm._io.dataplane.dns import messages
from pyswarm._io.dataplane.dns.datagrams import UpstreamSockets
from pyswarm._io.dataplane.dns.forwarder import Forwarder, read_message
from pyswarm._io.dataplane.dns.messages import TCP_BYTES_MAX, DnsError, DnsQuestion
from pyswarm._io.dataplane.dns.places import FORWARDED, Places, Pool
from pyswarm._io.host import fork
from pyswarm._io.net.datagrams import enlarge_receive_buffer
from pyswarm.model.rules.limits import Limit, Observe

OPEN_QUERIES = Limit(
    "unanswered DNS queries of a task", 2048, "check that the upstream DNS servers answer"
)
"""A further one ends the oldest, so that unanswered queries cannot keep good ones out."""

CONNECTIONS = Limit("TCP connections to a node's DNS server", 1024, "close idle connections")
QUERY_RATE = Limit("DNS queries of a task in one second", 5000, "cache answers in the task")
"""Further ones wait for the next second: they would take processor time from the node itself."""

READ_BATCH = 64
"""The datagrams that are read in one pass of the loop. Forwarded queries make each pass slow, and a
question about the swarm must not wait behind them in the socket's buffer."""

CLIENT_TIMEOUT_S = 10.0  # the timeout for a TCP client to send a question or to read its answer
PLACE_TIMEOUT_S = 5.0  # how long a query waits to be forwarded over TCP: a resolver's usual timeout
ACCEPT_PAUSE_S = 0.1  # the pause in accepting clients when the process can open no more files
CACHED_MAX = 1024  # encoded answers in the cache, which any change of the names empties


@attrs.define(eq=False)
class _ClientState:
    """One client's forwarder and places."""

    client: DnsClient
    forwarder: Forwarder
    forwarded: Places
    connections: Places
    sockets: UpstreamSockets
    open_queries: OrderedDict[trio.CancelScope, None] = attrs.Factory(OrderedDict)
    is_internal: bool = False
    """Once set, it stays set: the node may forget a network before the task has ended."""


class NameServer:
    """Answers DNS questions from ``names``, and forwards all others to ``forwarder``."""

    def __init__(
        self, names: Names, forwarder: Forwarder, observe: Observe = lambda *event: None
    ) -> None:
        self._names = names
        self._forwarder = forwarder
        self._observe = observe
        self._forwarded, self._connections = Pool(FORWARDED, observe), Pool(CONNECTIONS, observe)
        self._cache: dict[tuple[DnsClient, bytes, bool], bytes] = {}
        self._rotations: dict[tuple[DnsClient, str, str], list[int]] = {}
        self._random = random.Random()
        self._logged_errors: set[type[Exception]] = set()

    def changed(self) -> None:
        """Empty the cache of answers, since the names have changed."""
        self._cache.clear()
        self._rotations.clear()

    def answer(self, asker: DnsClient, data: bytes, *, by_tcp: bool = False) -> bytes | None:
        """Return the answer to the message ``data``, None if it must be forwarded, or b"" if it
        gets no answer."""
        try:
            return self._answer(asker, data, by_tcp)
        except Exception as error:
            return self._failure(data, error)

    def _failure(self, question: bytes, error: Exception) -> bytes:
        """Return the answer to a question that has met a bug, which must not end the node. Each
        kind of error is logged once, because a task can ask thousands of times a second."""
        if type(error) not in self._logged_errors:
            self._logged_errors.add(type(error))
            logging.getLogger("pyswarm.node").error("a DNS question failed", exc_info=error)
        return messages.encode_error(question, "SERVFAIL")

    def _answer(self, asker: DnsClient, data: bytes, by_tcp: bool) -> bytes | None:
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
        size = TCP_BYTES_MAX if by_tcp else question.size
        if len(result.records) > 1:
            rotation = self._next_rotation(asker, question, len(result.records))
            return messages.encode_answer(question, result, size=size, rotation=rotation)
        reply = messages.encode_answer(question, result, size=size)
        if len(self._cache) < CACHED_MAX:
            self._cache[key] = reply[2:]
        return reply

    def _next_rotation(self, asker: DnsClient, question: DnsQuestion, size: int) -> int:
        """Return the record to begin with. Each comes first once in a round, and the rounds are
        shuffled, because clients that ask in a regular pattern would always get the same one."""
        remaining = self._rotations.setdefault((asker, question.name.lower(), question.kind), [])
        if not remaining:
            remaining += self._random.sample(range(size), size)
        return remaining.pop()

    async def serve(
        self, asker: DnsClient, sockets: Iterable[socket.socket], forwarder: Forwarder | None = None
    ) -> None:
        """Answer ``asker`` on these bound UDP sockets and listening TCP sockets, and close them at
        the end. ``forwarder`` overrides the default forwarder, which uses the host's servers."""
        places = Places(self._forwarded), Places(self._connections)
        state = _ClientState(
            asker, forwarder or self._forwarder, *places, UpstreamSockets(self._forwarded)
        )
        state.is_internal = self._is_internal(asker)
        async with trio.open_nursery() as nursery:
            for sock in sockets:
                fork.close_on_fork(sock).setblocking(False)
                enlarge_receive_buffer(sock)
                if sock.type == socket.SOCK_DGRAM:
                    nursery.start_soon(self._serve_udp, state, sock)
                else:
                    nursery.start_soon(
                        self._accept_tcp, state, trio.socket.from_stdlib_socket(sock)
                    )

    def _is_internal(self, client: DnsClient) -> bool:
        """Return whether all of the client's networks are internal. A network that is not in the
        view counts as external. In particular, the view never has the ingress network, which gives
        a task a route to the outside."""
        networks = [self._names.view.networks.get(id) for id in client.networks]
        return bool(networks) and all(
            view is not None and view.network.spec.internal for view in networks
        )

    # -- UDP

    async def _serve_udp(self, state: _ClientState, sock: socket.socket) -> None:
        second, question_count = 0, 0
        with sock:
            async with trio.open_nursery() as nursery:
                for attempt in count():
                    if attempt % READ_BATCH == 0:
                        await trio.lowlevel.checkpoint()
                    try:
                        data, address = sock.recvfrom(messages.QUESTION_BYTES_MAX + 1)
                    except BlockingIOError:
                        await trio.lowlevel.wait_readable(sock)
                        continue
                    except OSError:
                        continue  # an earlier client is gone
                    now = int(trio.current_time())
                    second, question_count = now, question_count + 1 if now == second else 1
                    if question_count > QUERY_RATE.maximum:
                        QUERY_RATE.reached(self._observe)
                        await trio.sleep_until(second + 1)
                    reply = self.answer(state.client, data)
                    if reply is None:
                        nursery.start_soon(self._forward_datagram, state, sock, data, address)
                    elif reply:
                        with suppress(OSError):
                            sock.sendto(reply, address)

    async def _forward_datagram(
        self, state: _ClientState, sock: socket.socket, data: bytes, address: Any
    ) -> None:
        reply = await self._forward(state, data, by_tcp=False)
        with suppress(OSError):
            sock.sendto(reply, address)

    async def _forward(self, state: _ClientState, data: bytes, *, by_tcp: bool) -> bytes:
        try:
            return await self._ask_upstream(state, data, by_tcp)
        except Exception as error:
            return self._failure(data, error)

    async def _ask_upstream(self, state: _ClientState, data: bytes, by_tcp: bool) -> bytes:
        state.is_internal = state.is_internal or self._is_internal(state.client)
        reply = messages.encode_error(data, "SERVFAIL")
        state.open_queries[scope := trio.CancelScope()] = None
        if len(state.open_queries) > OPEN_QUERIES.maximum:
            OPEN_QUERIES.reached(self._observe)
            state.open_queries.popitem(last=False)[0].cancel()
        # Forwarding from the host would let a task leak data out of an internal network.
        ask = partial(state.forwarder.ask, data, is_internal=state.is_internal)
        try:
            with scope:
                if by_tcp or state.forwarder.uses_tcp:
                    scope.deadline = trio.current_time() + PLACE_TIMEOUT_S
                    with state.forwarded.claim() as place:
                        await place.granted.wait()
                        scope.deadline = inf
                        reply = await ask(by_tcp=True)
                else:
                    reply = await ask(sockets=state.sockets)
        finally:
            state.open_queries.pop(scope, None)
        if reply[3] & 15:
            # After NXDOMAIN for one type, such as MX, clients do not ask for the name's addresses.
            question = messages.parse_question(data)
            if answer_of(self._names, state.client, question.name) is not None:
                return messages.encode_answer(question, Answer(), size=question.size)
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
                    # Further clients wait in the backlog until this one has a place.
                    await nursery.start(self._serve_tcp_client, state, sock)

    async def _serve_tcp_client(
        self, state: _ClientState, sock: trio.socket.SocketType, task_status: trio.TaskStatus[None]
    ) -> None:
        """Answer a connection's questions. A slow answer does not delay later ones (RFC 7766)."""
        sending = trio.Lock()

        async def send(reply: bytes) -> None:
            try:
                async with sending:
                    with trio.fail_after(CLIENT_TIMEOUT_S):
                        await stream.send_all(len(reply).to_bytes(2, "big") + reply)
            except trio.BrokenResourceError, trio.TooSlowError:
                place.scope.cancel()

        async def forward(data: bytes) -> None:
            await send(await self._forward(state, data, by_tcp=True))

        with sock, state.connections.claim() as place:
            await place.granted.wait()
            task_status.started()
            stream = trio.SocketStream(sock)
            async with trio.open_nursery() as nursery:
                while data := await _read_question(stream):
                    state.connections.renew(place)
                    if (reply := self.answer(state.client, data, by_tcp=True)) is None:
                        async with sending:  # a client that reads no answers must not add to them
                            nursery.start_soon(forward, data)
                    elif reply:
                        await send(reply)
                    else:
                        break


async def _read_question(stream: trio.SocketStream) -> bytes:
    """Return a TCP client's next message, or b"" if it sends no more."""
    with suppress(EOFError, trio.BrokenResourceError), trio.move_on_after(CLIENT_TIMEOUT_S):
        return await read_message(stream)
    return b""
