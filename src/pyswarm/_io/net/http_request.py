"""Sends one HTTP request to a URL on a new connection, directly or through a proxy."""

import os
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from urllib.parse import SplitResult

import trio

from pyswarm._io.failures.errorgroups import cause_of
from pyswarm._io.net.httpclient import HttpReply, exchange
from pyswarm._io.net.pem_files import system_context
from pyswarm._io.net.proxies import authorization, port_of
from pyswarm._io.net.resolver import LookupFailed, connect_any, resolve
from pyswarm.errors import Unavailable


@asynccontextmanager
async def send_request(
    url: SplitResult,
    method: str,
    headers: Mapping[str, str],
    body: bytes,
    *,
    tls: ssl.SSLContext | None,
    proxy: SplitResult | None,
) -> AsyncIterator[HttpReply]:
    """Yield the response, and then close its connection. A context of None trusts the system's
    certificates. Raises ``Unavailable``."""
    target = (url.path or "/") + (f"?{url.query}" if url.query else "")
    sent = {"Host": url.netloc, **headers}
    async with AsyncExitStack() as stack:
        stream = await _connect(proxy or url, None if proxy else tls, stack)
        if proxy is not None and url.scheme == "https":
            await _open_tunnel(stream, proxy, url)
            stream = await _start_tls(stream, url, tls)
        elif proxy is not None:
            target, sent = f"http://{url.netloc}{target}", sent | authorization(proxy)
        yield await exchange(stream, method, target, sent, body, peer=url.netloc)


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
    context = tls or system_context()
    stream = trio.SSLStream(plain, context, server_hostname=parts.hostname, https_compatible=True)
    try:
        await stream.do_handshake()
    except trio.BrokenResourceError as error:
        raise Unavailable(_reason(error)) from error
    return stream


async def _open_tunnel(stream: trio.abc.Stream, proxy: SplitResult, parts: SplitResult) -> None:
    """Ask a proxy to connect ``stream`` to the host of ``parts``."""
    authority = parts.netloc if parts.port else f"{parts.netloc}:{port_of(parts)}"
    headers = {"Host": authority, "Connection": "keep-alive", **authorization(proxy)}
    reply = await exchange(
        stream, "CONNECT", authority, headers, peer=f"the proxy {proxy.hostname}"
    )
    if reply.status != 200:
        raise Unavailable(f"the proxy {proxy.hostname} answered with status {reply.status}")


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
