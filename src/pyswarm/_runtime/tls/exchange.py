"""The messages by which a node joins and renews its certificate.

A joining node opens two connections. On the first connection it verifies no certificate: it asks
for the root certificate and compares it with the digest in its token. On the second connection it
trusts only that root, and sends the token's secret with a request for a certificate.
"""

from __future__ import annotations

from typing import Any

import attrs

from pyswarm._core.node.base.messages import JoinReply, JoinRequest
from pyswarm._runtime.tls.wire import (
    Lane,
    Sender,
    checked_decoder,
    pack_error,
    register,
    unpack_error,
)
from pyswarm.model import wire
from pyswarm.model.value import value


@value
class Hello:
    """The first message of each side: its listening address ("" if it does not listen)."""

    addr: str = ""
    node_id: str = ""


@value
class Ping:
    """Shows that the sender is alive."""


@value
class RootRequest:
    """Asks for the swarm's root certificate, and also for the manager's time if ``with_time`` is
    set."""

    with_time: bool = False


@value
class RootResponse:
    """The root certificates (PEM) and the manager's time (epoch seconds, or 0)."""

    root: bytes
    at: float = 0.0


@value
class CertificateRequest:
    """A member's request for its next certificate, for a new key."""

    number: int
    csr: bytes


@value
class ExpiredCertificateRequest:
    """A request for a new certificate, signed (``proof``) with the key of the expired ``chain``."""

    chain: bytes
    csr: bytes
    proof: bytes


@value
class CertificateResponse:
    """The next certificate for the node's current role, with the swarm's roots, or an error.
    ``coming`` is the next root during a rotation."""

    number: int
    chain: bytes = b""
    root: bytes = b""
    error: bytes = b""
    coming: bytes = b""
    as_of: tuple[float, int] = (0.0, 0)


@value
class FormOpen:
    """Begins the exchange of :mod:`.forming`."""

    nonce: bytes


@value
class FormChallenge:
    """The peer's nonce, which is empty if its node was not started with ``Cluster.form``."""

    nonce: bytes = b""
    is_member: bool = False


@value
class FormQuestion:
    """A question, with one proof for each secret that the caller has."""

    body: bytes
    proofs: bytes = attrs.field(repr=False)


@value
class FormAnswer:
    """The answer with its proof. Both are empty if the caller proved no secret."""

    body: bytes = attrs.field(default=b"", repr=False)
    proof: bytes = attrs.field(default=b"", repr=False)


def _encode_reply(reply: JoinReply) -> Any:
    if reply.error is not None:
        reply = attrs.evolve(reply, error=pack_error(reply.error))
    return wire.encode(reply)


_read_reply = checked_decoder(JoinReply)


def _decode_reply(content: Any) -> JoinReply:
    reply: JoinReply = _read_reply(content)
    return reply if reply.error is None else attrs.evolve(reply, error=unpack_error(reply.error))


register(1, Hello, Sender.ANYONE, lane=Lane.HEARTBEAT)
register(2, Ping, Sender.ANYONE, lane=Lane.HEARTBEAT)
register(3, RootRequest, Sender.ANYONE)
register(4, RootResponse, Sender.ANYONE)
register(5, JoinRequest, Sender.ANYONE)
register(6, JoinReply, Sender.MANAGER, encode=_encode_reply, decode=_decode_reply)
register(7, CertificateRequest, Sender.MEMBER)
register(8, CertificateResponse, Sender.MANAGER)
register(9, ExpiredCertificateRequest, Sender.ANYONE)
register(50, FormOpen, Sender.ANYONE)
register(51, FormChallenge, Sender.ANYONE)
register(52, FormQuestion, Sender.ANYONE)
register(53, FormAnswer, Sender.ANYONE)
