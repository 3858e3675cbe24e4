"""Fetches a URL from a registry, with redirects and through the environment's proxy, within limits.

:mod:`pyswarm.ioutil.httpclient` is the client, and is loaded with the first request.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping
from contextlib import AsyncExitStack
from urllib.parse import SplitResult, urljoin, urlsplit

import attrs
import trio

from pyswarm.docker.registry.proxies import authorization, port_of, proxy_for
from pyswarm.errors import FailedPrecondition, Unavailable
from pyswarm.ioutil.errorgroups import cause_of
from pyswarm.ioutil.resolver import LookupFailed, connect_any, resolve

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
    from pyswarm.ioutil.httpclient import exchange

    proxy = proxy_for(parts, os.environ)
    target = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    request_headers = {"Host": parts.netloc, **headers}
    try:
        async with AsyncExitStack() as stack:
            stream = await _connect(proxy or parts, None if proxy else tls, stack)
            if proxy is not None and parts.scheme == "https":
                await _open_tunnel(stream, proxy, parts)
                stream = await _start_tls(stream, parts, tls)
            elif proxy is not None:
                target, request_headers = (
                    f"http://{parts.netloc}{target}",
                    request_headers | authorization(proxy),
                )
            reply = await exchange(stream, method, target, request_headers, body, peer=parts.netloc)
            return RegistryResponse(reply.status, reply.headers, await reply.read(BODY_BYTES_MAX))
    except Unavailable as error:
        raise _unavailable(method, url, error.message) from error


async def _connect(
    parts: SplitResult, tls: ssl.SSLContext | None, stack: AsyncExitStack
) -> trio.abc.Stream:
    """Open a connection, which ``stack`` closes."""
    assert parts.hostname is not None
    try:
        plain = await connect_any(await resolve(parts.hostname), port_of(parts))
    except (OSError, ValueError) as error:
        raise Unavailable(_connect_error_message(error, parts)) from error
    await stack.enter_async_context(plain)
    return plain if parts.scheme == "http" else await _start_tls(plain, parts, tls)


async def _start_tls(
    plain: trio.abc.Stream, parts: SplitResult, tls: ssl.SSLContext | None
) -> trio.abc.Stream:
    context = tls or ssl.create_default_context()
    stream = trio.SSLStream(plain, context, server_hostname=parts.hostname, https_compatible=True)
    try:
        await stream.do_handshake()
    except trio.BrokenResourceError as error:
        raise Unavailable(_reason(error)) from error
    return stream


async def _open_tunnel(stream: trio.abc.Stream, proxy: SplitResult, parts: SplitResult) -> None:
    """Ask a proxy to connect ``stream`` to the host of ``parts``."""
    from pyswarm.ioutil.httpclient import exchange

    authority = parts.netloc if parts.port else f"{parts.netloc}:{port_of(parts)}"
    headers = {"Host": authority, "Connection": "keep-alive", **authorization(proxy)}
    reply = await exchange(
        stream, "CONNECT", authority, headers, peer=f"the proxy {proxy.hostname}"
    )
    if reply.status != 200:
        raise Unavailable(f"the proxy {proxy.hostname} answered with status {reply.status}")


def _unavailable(method: str, url: str, reason: str) -> Unavailable:
    """Return the error in Go's words, without the query, which may identify the user."""
    return Unavailable(f'{method.capitalize()} "{url.partition("?")[0]}": {reason}')


def _connect_error_message(error: BaseException, parts: SplitResult) -> str:
    cause = cause_of(error)
    if isinstance(cause, LookupFailed):
        return f"dial tcp: lookup {parts.hostname}: {cause}"
    if isinstance(cause, OSError) and cause.errno:
        reason = os.strerror(cause.errno).lower()
        return f"dial tcp {parts.hostname}:{port_of(parts)}: connect: {reason}"
    return _reason(error)


def _reason(error: BaseException) -> str:
    cause = cause_of(error)
    return str(cause) or type(cause).__name__
