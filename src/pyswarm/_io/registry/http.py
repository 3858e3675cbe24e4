"""Fetches a URL from a registry, with redirects and through the environment's proxy, within limits.

:mod:`pyswarm._io.net.http_request` is the client, and is loaded with the first request.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping
from urllib.parse import urljoin, urlsplit

import attrs

from pyswarm._io.net.proxies import proxy_for
from pyswarm.errors import FailedPrecondition, Unavailable

BODY_BYTES_MAX = 4 * 1024 * 1024  # what registries limit manifests to
REDIRECTS_MAX = 5


@attrs.frozen
class RegistryResponse:
    status: int
    headers: Mapping[str, str]
    """By lower-case name."""
    body: bytes = attrs.field(repr=False)
    foreign_url: str = attrs.field(default="", repr=False)
    """The URL that answered, if redirects led away from the host that was asked."""


async def fetch(
    url: str,
    *,
    method: str = "GET",
    headers: Mapping[str, str] | None = None,
    body: bytes = b"",
    tls: ssl.SSLContext | None = None,
    may_be_plain: bool = False,
) -> RegistryResponse:
    """Return the answer after redirects. No other host gets the ``Authorization`` or the body.

    Raises ``Unavailable`` without an answer in HTTP, ``ResourceExhausted`` for too large a body,
    and ``FailedPrecondition`` for plain HTTP where it is not allowed.
    """
    request_headers, original_url = dict(headers or {}), url
    for _ in range(REDIRECTS_MAX):
        answer = await _fetch_once(url, method, request_headers, body, tls, may_be_plain)
        location = answer.headers.get("location")
        if answer.status not in (301, 302, 303, 307, 308) or not location:
            return (
                answer
                if _is_same_host(original_url, url)
                else attrs.evolve(answer, foreign_url=url)
            )
        target = urljoin(url, location)
        if not _is_same_host(url, target):
            if body:  # it may hold credentials
                raise _unavailable(method, url, "it leads to another host")
            request_headers.pop("Authorization", None)
        url = target
    raise _unavailable(method, url, "too many redirects")


def _is_same_host(url: str, target: str) -> bool:
    """Return whether credentials for ``url`` may go to ``target``, which must not drop TLS."""
    old, new = urlsplit(url), urlsplit(target)
    return new.netloc.lower() == old.netloc.lower() and new.scheme in (old.scheme, "https")


async def _fetch_once(
    url: str,
    method: str,
    headers: Mapping[str, str],
    body: bytes,
    tls: ssl.SSLContext | None,
    may_be_plain: bool,
) -> RegistryResponse:
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise FailedPrecondition(f"unsupported address: {url.partition('?')[0]}")
    if parts.scheme == "http" and not may_be_plain:
        raise FailedPrecondition(f"{parts.netloc} would be contacted without TLS")
    from pyswarm._io.net.http_request import send_request

    proxy = proxy_for(parts, os.environ)
    try:
        async with send_request(parts, method, headers, body, tls=tls, proxy=proxy) as reply:
            return RegistryResponse(reply.status, reply.headers, await reply.read(BODY_BYTES_MAX))
    except Unavailable as error:
        raise _unavailable(method, url, error.message) from error


def _unavailable(method: str, url: str, reason: str) -> Unavailable:
    """Return the error in Go's words, without the query, which may identify the user."""
    return Unavailable(f'{method.capitalize()} "{url.partition("?")[0]}": {reason}')
