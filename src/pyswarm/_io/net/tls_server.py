"""TLS for the HTTP servers: the Engine API, which requires client certificates, and the dashboard.

Anyone who reaches the port can begin a handshake, so handshakes are limited in time and in number.
At the limit the oldest one is dropped, so that clients that stay silent cannot keep others out.
"""

from __future__ import annotations

import logging
import select
import ssl
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Literal

import attrs
import trio

from pyswarm._base.machine import Caller
from pyswarm._io.net.channel import Channel
from pyswarm._io.net.listener import CHUNK_BYTES, SocketStream
from pyswarm._io.net.pem_files import load_authorities, load_identity
from pyswarm.errors import InvalidArgument
from pyswarm.model.strings import printable

logger: logging.Logger = logging.getLogger("pyswarm.api")

HANDSHAKE_TIMEOUT_S = 10.0  # as long as a client has for the head of a request
HANDSHAKES_SHARE = 4  # one in this many of a server's connections may be an unfinished handshake


@attrs.frozen(kw_only=True)
class TlsFiles:
    """The PEM files of a server that requires client certificates."""

    ca: Path
    """The CA certificates that clients are verified against. No other CA is trusted."""
    certificate: Path
    key: Path


def certificate_context(certificate: str | Path, key: str | Path) -> ssl.SSLContext:
    """Return a server context that presents ``certificate``. Raises ``InvalidArgument``."""
    # Unlike `create_default_context`, this trusts none of the system's CAs, and does not set
    # VERIFY_X509_STRICT, which rejects a CA that was made by Docker's documented recipe.
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.minimum_version = ssl.TLSVersion.TLSv1_2
    try:
        load_identity(context, certificate, key)
    except OSError as problem:
        raise InvalidArgument(
            f"cannot use the certificate {certificate} with the key {key}: {_describe(problem)}",
            hint="both must be PEM files that belong together, and the key must not be encrypted",
        ) from None
    return context


def verifying_context(files: TlsFiles) -> ssl.SSLContext:
    """Return a server context that requires a client certificate. Raises ``InvalidArgument``."""
    context = certificate_context(files.certificate, files.key)
    try:
        load_authorities(context, files.ca)
    except OSError as problem:
        raise InvalidArgument(
            f"cannot use the CA certificate {files.ca}: {_describe(problem)}",
            hint="it must be a PEM file with the certificate of the CA that signs client "
            "certificates",
        ) from None
    context.verify_mode = ssl.CERT_REQUIRED
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the CA may be an intermediate one
    # A resumed session is not verified again, so tickets would outlive an expired certificate.
    context.options |= ssl.OP_NO_TICKET
    context.num_tickets = 0
    return context


def _describe(problem: OSError) -> str:
    if isinstance(problem, ssl.SSLError):
        return (problem.reason or "invalid or encrypted PEM data").lower().replace("_", " ")
    return f"{problem.filename}: {problem.strerror}" if problem.filename else str(problem.strerror)


class TlsStream:
    """A connection after its handshake. A peer that has finished sending can still receive."""

    def __init__(self, channel: Channel) -> None:
        assert channel.tls is not None
        self._channel = channel
        self._unread = b""
        subject = (channel.tls.getpeercert() or {}).get("subject", ())
        self._subject = [(pair[0], printable(pair[1])) for part in subject for pair in part]

    def caller(self, via: Literal["engine-api"]) -> Caller:
        """Return the subject of the client's verified certificate as a caller."""
        organizations = tuple(text for kind, text in self._subject if kind == "organizationName")
        name = dict(self._subject).get("commonName", "")  # the last one is the most specific
        return Caller(via=via, user=name, organizations=organizations)

    def has_gone(self) -> bool:
        """Whether the peer has closed both directions, as in :meth:`SocketStream.has_gone`."""
        if self._channel.sock.fileno() < 0:
            return True
        poll = select.poll()  # only servers need it, and Windows has none
        poll.register(self._channel.sock, 0)
        return bool(poll.poll(0))

    async def receive_some(self, max_bytes: int) -> bytes:
        """Return the available data; b"" at the end."""
        try:
            data = self._unread or await self._channel.receive()
        except OSError as problem:
            raise trio.BrokenResourceError from problem
        self._unread = data[max_bytes:]
        return data[:max_bytes]

    def send_nowait(self, data: bytes) -> bool:
        """Send data. Return False if some of it is left for the next :meth:`send_all`."""
        return self._channel.send(data)

    async def send_all(self, data: bytes) -> None:
        """Send all data."""
        try:
            for start in range(0, len(data), CHUNK_BYTES):  # a channel copies what is left to send
                if not self._channel.send(data[start : start + CHUNK_BYTES]):
                    await self._channel.drain()
        except OSError as problem:
            raise trio.BrokenResourceError from problem

    async def aclose(self) -> None:
        """Close the connection."""
        self._channel.close()


class TlsAcceptor:
    """Performs the handshakes of a server that has at most ``connections_max`` connections."""

    def __init__(self, context: ssl.SSLContext, connections_max: int) -> None:
        self.context = context
        self._handshakes_max = connections_max // HANDSHAKES_SHARE
        self._handshakes: dict[trio.CancelScope, None] = {}  # the oldest comes first

    async def serve(
        self, serve: Callable[[TlsStream], Awaitable[None]], stream: SocketStream
    ) -> None:
        """Pass the connection to ``serve`` if its handshake succeeds, and close it afterwards."""
        try:
            with stream.into_tls(self.context) as channel:
                await self._handshake(channel)
                await serve(TlsStream(channel))
        except (OSError, ValueError, trio.TooSlowError) as problem:
            logger.debug("a TLS connection failed: %r", problem)

    async def _handshake(self, channel: Channel) -> None:
        """Raises ``OSError``, and ``TooSlowError`` if the handshake is dropped."""
        if len(self._handshakes) >= self._handshakes_max:
            oldest = next(iter(self._handshakes))
            del self._handshakes[oldest]
            oldest.cancel()
        with trio.fail_after(HANDSHAKE_TIMEOUT_S) as scope:
            self._handshakes[scope] = None
            try:
                await channel.handshake()
            finally:
                self._handshakes.pop(scope, None)
