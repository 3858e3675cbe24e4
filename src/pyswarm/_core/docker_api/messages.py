"""HTTP requests and responses as values, without sockets.

The body of a ``Streamed`` response is written as items arrive (events, logs): the runtime opens
``source`` and writes what ``encode`` returns for each item, until the stream or the client ends.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping
from typing import Any, TypeAlias

from pyswarm._base.machine import frozen

ApiVersion: TypeAlias = tuple[int, int]
"""An API version, such as ``(1, 41)``."""


@frozen
class HttpRequest:
    """One request, with its whole body."""

    method: str
    path: str
    """The decoded path, without the prefix ``/v1.41`` and the query."""
    version: ApiVersion
    """The version in the path's prefix; the newest one if there is none."""
    query: Mapping[str, tuple[str, ...]] = {}
    headers: Mapping[str, str] = {}
    """Names in lower case."""
    body: bytes = b""

    def param(self, name: str, default: str = "") -> str:
        """Return the first value of a query parameter; "" if it is missing."""
        values = self.query.get(name, ())
        return values[0] if values else default


@frozen
class Response:
    """A complete response."""

    status: int
    body: bytes = b""
    content_type: str = "application/json"
    headers: tuple[tuple[str, str], ...] = ()


EMPTY_OK = Response(200, content_type="")
NO_CONTENT = Response(204, content_type="")


@frozen
class Streamed:
    """A response whose body is written item by item, in chunks."""

    source: Any
    """The operation (:mod:`pyswarm._core.docker_api.operations`) that returns an asynchronous
    iterator."""
    encode: Callable[[Any], bytes]
    status: int = 200
    content_type: str = "application/json"
    headers: tuple[tuple[str, str], ...] = ()
    takes_over: bool = False
    """Whether the connection itself becomes the stream, as attached clients expect: without chunks,
    and without further requests."""


Conversation: TypeAlias = Generator[Any, Any, Response | Streamed]
"""A running handler: it yields operations, receives their results, and returns the response."""

Handler: TypeAlias = Callable[..., Conversation]
"""A generator function that is called as ``handler(request, *path_parameters)``."""


@frozen
class Route:
    """An entry in a resource's ``ROUTES``: the handler for a method and a path."""

    method: str
    pattern: str
    """``/services/{id}/update``; ``{name...}`` also matches slashes."""
    handler: Handler
    since: ApiVersion = (1, 24)
    """The first API version with this route; older clients get 404."""
