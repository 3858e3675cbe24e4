"""JSON and times in the form of Go's encoder, and a cache of rendered objects.

Objects are immutable, so their JSON never changes. :class:`RenderCache` caches the bytes for each
object, so that a list of thousands is a single join.
"""

import json
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from typing import Any

from pyswarm._core.docker_api.messages import Response

CACHED_MAX = 20_000
"""The most cached objects. The JSON of an ordinary service has about 2 kB."""

CACHED_BYTES_MAX = 32 * 1024 * 1024
"""The most bytes of cached JSON, and of the payloads that the cached objects keep in memory."""

ZERO_TIME = "0001-01-01T00:00:00Z"  # Go's zero time
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_dumps = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), check_circular=False).encode


def fragment(value: Any) -> bytes:
    """Encode a JSON value without white space, with keys in the given order."""
    text = _dumps(value)
    if "\u2028" in text or "\u2029" in text:
        text = text.replace("\u2028", "\\u2028").replace("\u2029", "\\u2029")
    return text.encode("utf-8", "replace")


def document(value: Any) -> bytes:
    """Encode a JSON value as a body, which ends with a newline as in Go."""
    return fragment(value) + b"\n"


def array(items: Iterable[bytes]) -> bytes:
    """Join rendered values to the body of a list."""
    return b"[" + b",".join(items) + b"]\n"


def json_response(value: Any, status: int = 200) -> Response:
    """Return a response with a JSON body."""
    return Response(status, document(value))


def created_response(id: str) -> Response:
    """Return the response to the creation of an object. An id needs no escapes."""
    return Response(201, b'{"ID":"%b"}\n' % id.encode())


def format_time(seconds: float) -> str:
    """Format cluster time like Go (RFC 3339, UTC, no trailing zeros); 0 is Go's zero time."""
    if not seconds:
        return ZERO_TIME
    return format_log_time(seconds).removesuffix("Z").rstrip("0").removesuffix(".") + "Z"


def format_log_time(seconds: float) -> str:
    """Format the time of a log line, with all nine digits."""
    whole, microseconds = divmod(round(seconds * 1e6), 10**6)
    return f"{_format_second(whole)}.{microseconds:06}000Z"


@lru_cache(64)  # the lines of a busy log share their second
def _format_second(seconds: int) -> str:
    return (_EPOCH + timedelta(seconds=seconds)).strftime("%Y-%m-%dT%H:%M:%S")


def nanoseconds(seconds: float) -> int:
    """Convert seconds to Go's nanoseconds, exact to the microsecond."""
    return round(seconds * 1e6) * 1000


class RenderCache:
    """A cache of the JSON of objects, by identity."""

    __slots__ = ("_bytes", "_entries")

    def __init__(self) -> None:
        self._entries: dict[tuple[Any, ...], tuple[Any, bytes]] = {}
        self._bytes = 0

    def of(self, obj: Any, render: Callable[..., Any], *arguments: Any) -> bytes:
        """Return the cached ``fragment(render(obj, *arguments))``; arguments are hashable."""
        key = (id(obj), render, *arguments)
        entry = self._entries.get(key)
        if entry is not None and entry[0] is obj:
            return entry[1]
        data = fragment(render(obj, *arguments))
        self._bytes += _size(obj, data)
        while self._entries and (
            len(self._entries) >= CACHED_MAX or self._bytes > CACHED_BYTES_MAX
        ):
            self._evict()
        self._entries[key] = (obj, data)
        return data

    def _evict(self) -> None:
        """Delete the older half of the cache; what is still in use is rendered again."""
        for key in list(self._entries)[: (len(self._entries) + 1) // 2]:
            self._bytes -= _size(*self._entries.pop(key))


def _size(obj: Any, data: bytes) -> int:
    payload = getattr(obj, "payload", None)
    return len(data) + (0 if payload is None else len(payload.ciphertext))
