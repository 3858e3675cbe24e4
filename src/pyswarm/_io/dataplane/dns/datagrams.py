"""The UDP sockets through which a client's questions reach the upstream servers.

A socket for each question has a random port, which makes answers hard to spoof. When the node has
no files left for that, further questions share the client's newest socket, so none has to wait. The
older sockets then drain and are replaced, so the port keeps changing.
"""

from __future__ import annotations

import secrets
import socket
from collections.abc import Awaitable, Callable, Hashable
from contextlib import suppress

import attrs
import trio

from pyswarm._io.dataplane.dns.messages import TCP_BYTES_MAX, is_answer_to
from pyswarm._io.dataplane.dns.places import FORWARDED, Pool
from pyswarm._io.net.datagrams import enlarge_receive_buffer

Connect = Callable[[], Awaitable[socket.socket]]

SOCKETS_MIN = 2  # for each client and server, even if the pool is full: one drains, and one fills


class UpstreamSockets:
    """One client's sockets, which count against the node's pool, if one is given."""

    def __init__(self, pool: Pool | None = None) -> None:
        self._pool = pool or Pool(FORWARDED, lambda *_: None)
        self._by_server: dict[Hashable, list[_Socket]] = {}

    async def ask(self, server: Hashable, connect: Connect, question: bytes) -> bytes:
        """Return the answer, which has another id, or b"" if the server refuses datagrams. Raises
        ``OSError``."""
        pool, sockets = self._pool, self._by_server.setdefault(server, [])
        if pool.taken < pool.size or len(sockets) < SOCKETS_MIN:
            sockets.append(_Socket(connect))
            pool.taken += 1
        else:
            pool.report_full()
        used = sockets[-1]
        try:
            return await used.ask(question)
        finally:
            if not used.queries:
                used.close()
                pool.taken -= 1
                sockets.remove(used)
                if not sockets:
                    del self._by_server[server]


@attrs.define
class _Query:
    sent: bytes
    answer: bytes = b""
    wait: trio.CancelScope = attrs.Factory(trio.CancelScope)


class _Socket:
    """A connected socket, which one of its queries at a time reads for all."""

    def __init__(self, connect: Connect) -> None:
        self.queries: dict[bytes, _Query] = {}  # by id
        self._connect = connect
        self._socket: socket.socket | None = None
        self._connecting, self._reading = trio.Lock(), trio.Lock()

    async def ask(self, question: bytes) -> bytes:
        while (id := secrets.token_bytes(2)) in self.queries:
            pass
        query = self.queries[id] = _Query(id + question[2:])
        try:
            with query.wait:
                await self._exchange(query.sent)
        except ConnectionError:  # only one query hears of it, but it concerns all
            for other in self.queries.values():
                other.wait.cancel()
        finally:
            del self.queries[id]
        return query.answer

    async def _exchange(self, sent: bytes) -> None:
        if (sock := self._socket) is None:
            async with self._connecting:
                if (sock := self._socket) is None:
                    sock = self._socket = await self._connect()
                    enlarge_receive_buffer(sock)
        sock.send(sent)
        async with self._reading:
            while True:
                await trio.lowlevel.wait_readable(sock)
                with suppress(BlockingIOError):
                    for _ in self.queries:
                        self._deliver(sock.recv(TCP_BYTES_MAX))

    def _deliver(self, answer: bytes) -> None:
        query = self.queries.get(answer[:2])
        if query is not None and is_answer_to(answer, query.sent):
            query.answer = answer
            query.wait.cancel()

    def close(self) -> None:
        if self._socket is not None:
            trio.lowlevel.notify_closing(self._socket)
            self._socket.close()
