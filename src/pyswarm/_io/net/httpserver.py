"""HTTP/1.1 for local clients: h11 reads and writes the protocol, trio moves the bytes.

Each connection has its own task. A connection is a stream of bytes (``Stream``: receive and send),
so the framing is tested in memory. Requests of one connection are answered in order, and a complete
response takes a single send. Everything that a client controls is bounded: head, body, time, and
the number of connections. A client above a limit gets an error and is disconnected.

A function ``respond(method, target, headers, body)`` returns the response: a complete
:class:`Response`, or a :class:`Streaming` whose items are written as they come, until the client
disconnects. A stream may also take the connection over (``Upgrade: tcp``): then a client that has
finished sending still receives, and its input is fed to the stream. A page may also
ask for server-sent events over a WebSocket, since a browser opens only six HTTP/1.1 connections to
a server for all its tabs.
"""

from __future__ import annotations

import logging
import math
import struct
from base64 import b64encode
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import aclosing, suppress
from email.utils import formatdate
from hashlib import sha1
from http import HTTPStatus
from typing import Any, Protocol, TypeAlias
from urllib.parse import urlsplit

import attrs
import h11
import trio

from pyswarm._core.docker_api.errors import BUG, failure
from pyswarm._core.docker_api.messages import Response, Streamed
from pyswarm._io.loops.concurrency import ConcurrencyHint

logger: logging.Logger = logging.getLogger("pyswarm.api")

HEAD_BYTES_MAX = 64 * 1024
"""The size limit of a request's line and headers, give or take one chunk. Registry credentials are
the largest header, a few kB."""

BODY_BYTES_MAX = 4 * 1024 * 1024
"""The size limit of one request's body. It is gRPC's limit, and therefore Docker's limit for a
spec. A secret takes at most 683 kB."""

BODIES_BYTES_MAX = 64 * 1024 * 1024
"""The size limit of all bodies being read at a time, so that many slow clients cannot fill the
memory."""

HEAD_TIMEOUT_S = 10.0  # from a request's first byte to the end of its head
BODY_TIMEOUT_S = 60.0  # for the body
SEND_TIMEOUT_S = 60.0  # for a client to read a response, or one item of a stream
IDLE_TIMEOUT_S = 600.0  # the interval between two requests of a connection
IDLE_SLACK_S = 1.0
"""How much sooner an idle connection may be closed: its deadline is not reset for every request."""

LINGER_S = 1.0  # how long a refused client may continue sending; the data is discarded
CONNECTIONS_MAX = 1024  # open connections; further ones wait to be accepted
# The interval between checks that a client which has finished sending is still connected.
GONE_LOOK_S = 1.0
CHUNK_BYTES = 64 * 1024
HEADS_MAX = 256  # the size of each cache: request heads, and response heads (kept for a second)
REPEATED_HEAD_BYTES_MAX = 1024  # the largest request head to cache; clients repeat short ones
CREDENTIALS = frozenset(("authorization", "x-registry-auth", "x-registry-config"))
"""Headers that keep a request's head out of the cache."""

_UPGRADED = (
    b"HTTP/1.1 101 UPGRADED\r\nContent-Type: %b\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"
)
_TAKEN_OVER = b"HTTP/1.1 200 OK\r\nContent-Type: %b\r\n\r\n"
"""Both heads are as Docker writes them; h11 would frame the bytes that follow."""

_WEBSOCKET = (
    b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
    b"Sec-WebSocket-Accept: %b\r\n\r\n"
)
_WEBSOCKET_GUID = b"258EAFA5-E914-47DA-95CA-C5AB0DC85B11"  # from RFC 6455, as are the frames
_TEXT_FRAME = 0x81
_CLOSE_FRAME = b"\x88\x00"

_REASONS = {int(status): status.phrase.encode() for status in HTTPStatus}

Headers: TypeAlias = Sequence[tuple[str, str]]


class Stream(Protocol):
    """A connection as bytes."""

    async def receive_some(self, max_bytes: int) -> bytes:
        """Return the next bytes; b"" at the end."""
        ...

    async def send_all(self, data: bytes) -> None: ...

    def has_gone(self) -> bool:
        """Return whether the other end neither sends nor reads any more."""
        ...

    async def aclose(self) -> None: ...


@attrs.frozen
class Streaming:
    """A streaming response: its head, and the items that are encoded into its body."""

    head: Streamed
    items: AsyncIterator[Any]
    feed: Callable[[bytes], Awaitable[None]] | None = None
    """Takes the client's input, b"" at its end, for a stream that took the connection over. Such a
    client may read the response as slowly as it likes."""


Respond: TypeAlias = Callable[[str, str, Mapping[str, str], bytes], Awaitable[Response | Streaming]]


@attrs.frozen
class RequestHead:
    """The head of a request as handlers see it, with the length of its body."""

    method: str
    target: str
    headers: Mapping[str, str]
    body_bytes: int


class TooLarge(Exception):
    """Raised for a body above a limit, with the HTTP status and message for the response."""

    def __init__(self, status: int, message: str = "the request body is too large") -> None:
        super().__init__(message)
        self.status = status


class Joins(Protocol):
    """A relay that takes over some requests, with their connections, before their bodies are read.
    ``is_theirs`` selects the requests, and ``join`` takes one over."""

    def is_theirs(self, target: str) -> bool: ...

    async def join(self, request: h11.Request, client: h11.Connection, stream: Stream) -> None: ...


class HttpServer:
    """The state that a server's connections share. ``headers`` are added to every response."""

    def __init__(
        self,
        respond: Respond,
        headers: Headers = (),
        *,
        clock: Callable[[], float],
        relay: Joins | None = None,
    ) -> None:
        self.respond = respond
        self.relay = relay
        self.headers: tuple[tuple[bytes, bytes], ...] = tuple(
            (name.encode(), text.encode()) for name, text in headers
        )
        self.bodies_bytes = 0
        self.concurrency: ConcurrencyHint = ConcurrencyHint()
        self._clock = clock
        self._second = -1
        self._response_heads: dict[tuple[Any, ...], bytes] = {}
        self._requests: dict[bytes, RequestHead] = {}

    def repeated(self, data: bytes) -> tuple[RequestHead, bytes] | None:
        """Return the request in ``data`` if it is whole and h11 has parsed the same head before.
        Clients send the same few heads repeatedly."""
        start, blank, body = data.partition(b"\r\n\r\n")
        head = self._requests.get(bytes(start)) if blank else None
        if head is None or len(body) != head.body_bytes:
            return None
        return head, body

    def remember(self, data: bytes, head: RequestHead) -> None:
        """Cache the head of ``data``, one whole request on a connection that stays open, unless the
        head is long or has credentials."""
        start, blank, body = data.partition(b"\r\n\r\n")
        # This is false if the body is chunked, or has only partly arrived.
        is_whole = bool(blank) and len(body) == head.body_bytes
        is_plain = len(start) <= REPEATED_HEAD_BYTES_MAX and not CREDENTIALS & head.headers.keys()
        if is_whole and is_plain and head.method not in ("HEAD", "CONNECT"):
            if len(self._requests) >= HEADS_MAX:
                self._requests.clear()
            self._requests[bytes(start)] = head

    def known_head(self, answer: Response, writer: h11.Connection) -> bytes:
        """Return the head of a complete response, as ``writer`` encodes it, for a connection that
        stays open. Equal heads are encoded only once within a second."""
        second = int(self._clock())
        if self._second != second or len(self._response_heads) >= HEADS_MAX:
            self._second = second
            self._response_heads.clear()
        key = (answer.status, answer.content_type, answer.headers, len(answer.body))
        encoded = self._response_heads.get(key)
        if encoded is None:
            head = self.head(answer, len(answer.body))
            encoded = self._response_heads[key] = written(writer, head)
        return encoded

    def kept_head(self, answer: Response) -> bytes | None:
        """Return the head that :meth:`known_head` has cached within this second, or None."""
        if self._second != int(self._clock()):
            return None
        key = (answer.status, answer.content_type, answer.headers, len(answer.body))
        return self._response_heads.get(key)

    def head(
        self, answer: Response | Streamed, length: int | None, *, last: bool = False
    ) -> h11.Response:
        """Return the head of a response, for h11 to encode."""
        date = formatdate(int(self._clock()), usegmt=True).encode()
        headers = [*self.headers, (b"Date", date)]
        if answer.content_type:
            headers.append((b"Content-Type", answer.content_type.encode()))
        for name, text in answer.headers:
            headers.append((name.encode(), text.encode("latin-1", "replace")))
        if length is not None and answer.status != 204:
            headers.append((b"Content-Length", b"%d" % length))
        if last:
            headers.append((b"Connection", b"close"))
        reason = _REASONS.get(answer.status, b"")
        return h11.Response(status_code=answer.status, headers=headers, reason=reason)

    async def answer(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes
    ) -> Response | Streaming:
        """Return the handler's response. An unexpected exception is logged, and gives status
        500."""
        try:
            return await self.respond(method, target, headers, body)
        except Exception:
            logger.exception("%s %s", method, target.partition("?")[0])
            return failure(500, BUG)

    async def serve(self, stream: Stream) -> None:
        """Serve one connection until its end."""
        try:
            await _Connection(self, stream).run()
        except trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError:
            pass  # the client went away, or reads nothing
        except Exception:
            logger.exception("a connection was dropped")  # other connections must keep running
        finally:
            with trio.move_on_after(0, shield=True):
                await stream.aclose()


def written(writer: h11.Connection, event: Any) -> bytes:
    """Encode an event as bytes."""
    data: bytes | None = writer.send(event)
    assert data is not None
    return data


class _Connection:
    def __init__(self, server: HttpServer, stream: Stream) -> None:
        self._server = server
        self._stream = stream
        self._reset_parser(b"", is_closed=False)
        self._scope = trio.CancelScope()
        self._has_step_deadline = False
        self._idle_deadline = -math.inf
        self._send_timeout_s = SEND_TIMEOUT_S
        self._reserved_bytes = 0  # bytes of the body being read, as counted in the server's sum

    async def run(self) -> None:
        with self._scope:
            self._set_idle_deadline(trio.current_time())
            try:
                while await self._serve_request():
                    pass
            finally:
                self._release_body_bytes()

    def _set_deadline(self, seconds: float) -> None:
        """Close the connection unless the next step is finished within this many seconds."""
        self._scope.deadline = trio.current_time() + seconds
        self._has_step_deadline = True

    def _set_idle_deadline(self, now: float) -> None:
        """Set the idle deadline. It also covers handlers, none of which takes as long."""
        until = now + IDLE_TIMEOUT_S
        if self._has_step_deadline or not 0 <= until - self._idle_deadline <= IDLE_SLACK_S:
            self._scope.deadline = self._idle_deadline = until
            self._has_step_deadline = False

    # -- one request

    def _reset_parser(self, ahead: bytes, *, is_closed: bool) -> None:
        """Prepare for the next request. Each has its own ``h11.Connection``, which begins with the
        bytes read ahead. So a cached response can be sent without h11, which need not know that it
        is complete."""
        self._h11 = h11.Connection(h11.SERVER, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._has_read_ahead = bool(ahead)
        self._unread = b""  # a request that h11 has not parsed
        if ahead:
            self._h11.receive_data(ahead)
        if is_closed:
            self._h11.receive_data(b"")

    async def _serve_request(self) -> bool:
        """Read and answer a request; return whether another one may follow."""
        try:
            received = await self._read_request()
        except h11.RemoteProtocolError as problem:
            await self._refuse(problem.error_status_hint, str(problem))
            return False
        except TooLarge as problem:
            await self._refuse(problem.status, str(problem))
            return False
        if received is None:
            return False
        head, body = received
        if head.method == "CONNECT":
            await self._refuse(400, "this is not a proxy")
            return False
        self._set_idle_deadline(trio.current_time())
        answer = await self._server.answer(head.method, head.target, head.headers, body)
        self._release_body_bytes()
        if self._unread:
            if isinstance(answer, Response) and (start := self._server.kept_head(answer)):
                self._unread = b""
                await self._send_whole(start + answer.body)
                return True
            self._parse_deferred_request()
        if isinstance(answer, Response):
            await self._send(answer, has_body=head.method != "HEAD")
        elif answer.head.takes_over:
            await self._send_raw_stream(answer, head.headers)
            return False
        elif answer.head.content_type == "text/event-stream" and _wants_websocket(head.headers):
            await self._send_messages(answer, head.headers["sec-websocket-key"])
            return False
        elif not await self._send_stream(answer):
            return False
        if self._h11.their_state is not h11.DONE:
            return False
        ahead, is_closed = self._h11.trailing_data
        self._reset_parser(ahead, is_closed=is_closed)
        return True

    async def _read_request(self) -> tuple[RequestHead, bytes] | None:
        """Return the next request and its body; None at the end of the connection."""
        data = b""
        if not self._has_read_ahead:
            data = await self._stream.receive_some(CHUNK_BYTES)
            repeated = self._server.repeated(data)
            if repeated is not None:
                self._reserve_body_bytes(len(repeated[1]), len(repeated[1]))
                self._unread = data
                return repeated
            self._h11.receive_data(data)
        request = await self._read_head()
        if request is None:
            return None
        relay = self._server.relay
        if relay is not None and relay.is_theirs(request.target.decode()):
            self._scope.deadline = math.inf
            await relay.join(request, self._h11, self._stream)
            return None
        body = await self._read_body()
        headers = {
            name.decode("ascii").lower(): text.decode("latin-1")
            for name, text in request.headers.raw_items()
        }
        head = RequestHead(request.method.decode(), request.target.decode(), headers, len(body))
        if self._h11.their_state is h11.DONE:
            self._server.remember(data, head)
        return head, body

    def _parse_deferred_request(self) -> None:
        """Let h11 parse the request after all, since it has to encode a response that is not
        cached."""
        self._h11.receive_data(self._unread)
        self._unread = b""
        while type(self._h11.next_event()) is not h11.EndOfMessage:
            pass

    async def _read_head(self) -> h11.Request | None:
        """Return the head of the request; None at the end of the connection."""
        while True:
            event = self._h11.next_event()
            if type(event) is h11.Request:
                _check_target(event.target)
                return event
            if event is not h11.NEED_DATA:
                return None
            if not self._has_step_deadline:
                self._set_deadline(HEAD_TIMEOUT_S)
            await self._receive()

    async def _read_body(self) -> bytes:
        """Return the whole body of the request."""
        parts: list[bytes] = []
        size, is_waiting = 0, False
        while True:
            event = self._h11.next_event()
            if type(event) is h11.EndOfMessage:
                return parts[0] if len(parts) == 1 else b"".join(parts)
            if type(event) is h11.Data:
                size += len(event.data)
                self._reserve_body_bytes(len(event.data), size)
                parts.append(bytes(event.data))
                continue
            if not is_waiting:
                is_waiting = True
                self._set_deadline(BODY_TIMEOUT_S)
            if self._h11.they_are_waiting_for_100_continue:
                continue_response = h11.InformationalResponse(status_code=100, headers=[])
                await self._stream.send_all(written(self._h11, continue_response))
            await self._receive()

    def _reserve_body_bytes(self, count: int, size: int) -> None:
        """Count bytes that are held until the request is answered. Raises :class:`TooLarge`."""
        if size > BODY_BYTES_MAX:
            raise TooLarge(413, f"too many bytes in a request body: the limit is {BODY_BYTES_MAX}")
        if self._server.bodies_bytes + count > BODIES_BYTES_MAX:
            raise TooLarge(503, "too many large requests are in progress; try again later")
        self._server.bodies_bytes += count
        self._reserved_bytes += count

    def _release_body_bytes(self) -> None:
        self._server.bodies_bytes -= self._reserved_bytes
        self._reserved_bytes = 0

    async def _receive(self) -> None:
        self._h11.receive_data(await self._stream.receive_some(CHUNK_BYTES))

    # -- one response

    async def _send(self, answer: Response, *, has_body: bool = True, last: bool = False) -> None:
        server, body = self._server, answer.body
        if last or self._h11.their_state is not h11.DONE:
            data = written(self._h11, server.head(answer, len(body), last=last))
        else:
            data = server.known_head(answer, self._h11)
        if has_body:
            data += body  # not framed: the head has the length
        await self._send_whole(data)

    async def _send_whole(self, data: bytes) -> None:
        now = trio.current_time()
        if len(data) > CHUNK_BYTES:  # the socket accepts less at once
            self._set_deadline(SEND_TIMEOUT_S)
        if self._server.concurrency.has(id(self), now):
            await trio.lowlevel.checkpoint()  # so that concurrent responses are sent together
        await self._stream.send_all(data)
        self._set_idle_deadline(trio.current_time() if self._has_step_deadline else now)

    async def _refuse(self, status: int, text: str) -> None:
        """Answer a bad request with an error, before the connection ends."""
        if self._h11.our_state in (h11.IDLE, h11.SEND_RESPONSE):
            await self._send(failure(status, text), last=True)
            # Closing a socket with unread bytes resets the connection, and the response is lost.
            self._set_deadline(LINGER_S)
            while await self._stream.receive_some(CHUNK_BYTES):
                pass

    async def _send_stream(self, answer: Streaming) -> bool:
        """Send a stream; return whether it was sent to its end."""
        self._scope.deadline = self._idle_deadline = math.inf
        async with aclosing(answer.items) as items:  # type: ignore[type-var]
            head = self._server.head(answer.head, None)
            await self._send_part(written(self._h11, head))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._watch_client, nursery.cancel_scope)
                await self._send_items(answer.head, items, is_raw=False)
                nursery.cancel_scope.cancel()
        self._set_idle_deadline(trio.current_time())
        return self._h11.our_state is h11.DONE

    async def _send_raw_stream(self, answer: Streaming, headers: Mapping[str, str]) -> None:
        """Send a stream as plain bytes after the head: 101 for a client that asks for an upgrade,
        and 200 for any other."""
        self._scope.deadline = math.inf
        async with aclosing(answer.items) as items:  # type: ignore[type-var]
            upgrades = "tcp" in headers.get("upgrade", "").lower()
            head = _UPGRADED if upgrades else _TAKEN_OVER
            await self._send_part(head % answer.head.content_type.encode())
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._forward_client_input, answer, nursery.cancel_scope)
                if answer.feed is not None:
                    self._send_timeout_s = math.inf
                await self._send_items(answer.head, items, is_raw=True)
                nursery.cancel_scope.cancel()

    async def _send_messages(self, answer: Streaming, key: str) -> None:
        """Send each item as one message of a WebSocket. A page sends nothing but its close frame,
        so any input ends the stream."""

        async def end_at_input(scope: trio.CancelScope) -> None:
            with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
                await self._stream.receive_some(CHUNK_BYTES)
            scope.cancel()

        self._scope.deadline = math.inf
        digest = sha1(key.encode("latin-1") + _WEBSOCKET_GUID, usedforsecurity=False).digest()
        head = attrs.evolve(answer.head, encode=lambda item: _frame(answer.head.encode(item)))
        async with aclosing(answer.items) as items:  # type: ignore[type-var]
            await self._send_part(_WEBSOCKET % b64encode(digest))
            async with trio.open_nursery() as nursery:
                nursery.start_soon(end_at_input, nursery.cancel_scope)
                await self._send_items(head, items, is_raw=True)
                with suppress(trio.BrokenResourceError, trio.TooSlowError):
                    await self._send_part(_CLOSE_FRAME)
                nursery.cancel_scope.cancel()

    async def _send_items(self, head: Streamed, items: AsyncIterator[Any], *, is_raw: bool) -> None:
        """Send all items, then the end of the body. If the source or the client fails, the end is
        not sent, so that the client sees that the body is incomplete."""
        try:
            async for item in items:
                if data := head.encode(item):
                    if not is_raw:
                        data = written(self._h11, h11.Data(data=data))
                    await self._send_part(data)
            if not is_raw:
                await self._send_part(written(self._h11, h11.EndOfMessage()))
        except trio.BrokenResourceError, trio.ClosedResourceError, trio.TooSlowError:
            pass
        except Exception as problem:
            logger.warning("a stream ended early: %s", problem)

    async def _send_part(self, data: bytes) -> None:
        with trio.fail_after(self._send_timeout_s):
            await self._stream.send_all(data)

    async def _watch_client(self, scope: trio.CancelScope) -> None:
        """End the stream as soon as the client disconnects."""
        ahead = 0
        with suppress(trio.BrokenResourceError, trio.ClosedResourceError):
            while data := await self._stream.receive_some(CHUNK_BYTES):
                self._h11.receive_data(data)
                ahead += len(data)
                if ahead >= HEAD_BYTES_MAX:
                    return  # the read-ahead limit: a disconnect will show as a failed write
        scope.cancel()

    async def _forward_client_input(self, answer: Streaming, scope: trio.CancelScope) -> None:
        """Pass the client's input to the stream, or discard it; then check that the client is still
        there."""
        feed = answer.feed or _discard
        try:
            if ahead := self._h11.trailing_data[0]:
                await feed(ahead)
            while data := await self._stream.receive_some(CHUNK_BYTES):
                await feed(data)
            await feed(b"")
            while not self._stream.has_gone():  # noqa: ASYNC110 - no event reports it
                await trio.sleep(GONE_LOOK_S)
        except trio.BrokenResourceError, trio.ClosedResourceError:
            pass
        scope.cancel()


def _wants_websocket(headers: Mapping[str, str]) -> bool:
    """Return whether a page of this server asks for a WebSocket. Browsers would let any site read
    one."""
    is_own_page = headers.get("origin", "").partition("://")[2] == headers.get("host")
    is_upgrade = headers.get("upgrade", "").lower() == "websocket"
    return is_own_page and is_upgrade and "sec-websocket-key" in headers


def _frame(text: bytes) -> bytes:
    """Return a WebSocket's frame with the shortest encoding of the length."""
    if (size := len(text)) < 126:
        return bytes((_TEXT_FRAME, size)) + text
    layout, marker = ("!BBH", 126) if size < 2**16 else ("!BBQ", 127)
    return struct.pack(layout, _TEXT_FRAME, marker, size) + text


async def _discard(data: bytes) -> None:
    """Discard the data."""


def _check_target(target: bytes) -> None:
    """Refuse a target that is not a URL, so that no handler has to expect one."""
    try:
        urlsplit(target)
    except ValueError as problem:
        raise h11.RemoteProtocolError(f"the request target is not a valid URL: {problem}") from None
