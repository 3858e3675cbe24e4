"""Sends one HTTP request on a connection, and returns its response as a stream.

Responses may last for days (an engine's events and logs), may begin before the request has ended
(``docker load``), and may turn into a plain stream of bytes in both directions (``attach``,
``exec``). Libraries that pool connections do not expose such streams. The caller opens the
connection, with or without TLS, and closes it.
"""

from __future__ import annotations

import json
from codecs import getincrementaldecoder
from collections.abc import AsyncIterable, Mapping
from typing import Any

import attrs
import h11
import trio

from pyswarm.errors import ResourceExhausted, Unavailable

CHUNK_BYTES = 65536

_CONNECTION_ERRORS = (trio.BrokenResourceError, trio.ClosedResourceError)


@attrs.define(eq=False)
class HttpReply:
    """The head of a response, and its body as it arrives."""

    status: int
    headers: Mapping[str, str]
    """The headers by lower-case name; a repeated one has its last value, or all its challenges."""
    _connection: h11.Connection = attrs.field(repr=False)
    _stream: trio.abc.Stream = attrs.field(repr=False)
    _peer: str = attrs.field(repr=False)

    async def receive(self) -> bytes:
        """Return more of the body; b"" at its end. Raises ``Unavailable`` if it is truncated."""
        while True:
            event = await _next_event(self._connection, self._stream, self._peer)
            if isinstance(event, h11.Data):
                return bytes(event.data)
            if isinstance(event, (h11.EndOfMessage, h11.ConnectionClosed)):
                return b""

    async def read(self, bytes_max: int) -> bytes:
        """Return the whole body. Raises ``ResourceExhausted`` for a larger one."""
        parts, size = [], 0
        while part := await self.receive():
            parts.append(part)
            size += len(part)
            if size > bytes_max:
                raise ResourceExhausted(f"{self._peer} answers with more than {bytes_max} bytes")
        return b"".join(parts)

    def values(self) -> JsonValues:
        """Return the JSON values of the body, with or without newlines between them."""
        return JsonValues(self)

    @property
    def is_complete(self) -> bool:
        """Whether the whole response was read, so that the connection can take another request."""
        return self._connection.our_state is self._connection.their_state is h11.DONE

    @property
    def trailing_data(self) -> bytes:
        """The data that arrived after the head of a response with status 101."""
        return self._connection.trailing_data[0]


class JsonValues:
    """Iterates over the values of a body as they arrive."""

    def __init__(self, reply: HttpReply) -> None:
        self._reply = reply
        self._text = getincrementaldecoder("utf-8")("replace")
        self._rest = ""

    def __aiter__(self) -> JsonValues:
        return self

    async def __anext__(self) -> Any:
        while True:
            self._rest = self._rest.lstrip()
            try:
                value, end = _JSON.raw_decode(self._rest)
            except ValueError:
                part = await self._reply.receive()  # the value is incomplete
                if not part:
                    raise StopAsyncIteration from None
                self._rest += self._text.decode(part)
                continue
            self._rest = self._rest[end:]
            return value


_JSON = json.JSONDecoder()


async def exchange(
    stream: trio.abc.Stream,
    method: str,
    target: str,
    headers: Mapping[str, str],
    body: bytes | AsyncIterable[bytes] = b"",
    *,
    peer: str,
) -> HttpReply:
    """Send a request and read the head of its response. ``peer`` names the other side in errors.
    The connection ends with the response, unless ``headers`` ask for ``Connection: keep-alive``. An
    iterable body is streamed.

    Raises ``Unavailable``, caused by the connection's error, if no response arrives or it is not
    HTTP.
    """
    connection = h11.Connection(h11.CLIENT)
    request_headers = {"User-Agent": "pyswarm", "Connection": "close", **headers}
    if not isinstance(body, bytes):
        request_headers["Transfer-Encoding"] = "chunked"
    elif body or method not in ("GET", "HEAD"):
        request_headers["Content-Length"] = str(len(body))
    try:
        request = h11.Request(method=method, target=target, headers=list(request_headers.items()))
    except h11.LocalProtocolError, UnicodeError:  # their text may quote a token
        raise Unavailable(f"a request to {peer} has a path or header that HTTP forbids") from None
    data = connection.send(request) or b""
    try:
        if isinstance(body, bytes):
            data += connection.send(h11.Data(data=body)) or b"" if body else b""
        else:
            async for part in body:
                await stream.send_all(data + (connection.send(h11.Data(data=part)) or b""))
                data = b""
        await stream.send_all(data + (connection.send(h11.EndOfMessage()) or b""))
    except _CONNECTION_ERRORS:
        pass  # the peer may have answered without reading the whole body
    while True:
        event = await _next_event(connection, stream, peer)
        if isinstance(event, h11.Response) or (
            isinstance(event, h11.InformationalResponse) and event.status_code == 101
        ):
            lines = [(name.decode(), text.decode("latin-1")) for name, text in event.headers]
            response_headers = dict(lines)
            if challenges := [text for name, text in lines if name == "www-authenticate"]:
                response_headers["www-authenticate"] = ", ".join(challenges)
            return HttpReply(event.status_code, response_headers, connection, stream, peer)
        if isinstance(event, h11.ConnectionClosed):
            raise Unavailable(f"{peer} closed the connection without an answer")


async def _next_event(connection: h11.Connection, stream: trio.abc.Stream, peer: str) -> Any:
    try:
        while (event := connection.next_event()) is h11.NEED_DATA:
            connection.receive_data(bytes(await stream.receive_some(CHUNK_BYTES)))
    except _CONNECTION_ERRORS as error:
        raise Unavailable(f"the connection to {peer} broke: {error.__cause__ or error}") from error
    except h11.RemoteProtocolError as error:
        raise Unavailable(f"the answer of {peer} is not HTTP, or is incomplete: {error}") from error
    return event
