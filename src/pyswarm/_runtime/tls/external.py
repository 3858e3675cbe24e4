"""Signs nodes' certificates with the swarm's key, or through an external authority.

An *external CA* is a function that the embedding program passes to every manager's
:class:`~pyswarm.TlsNetwork`. The root's key is then not in the swarm: not in its log, on
its disks or in backups. The returned certificate is checked before a node gets it.

A CSR names the node's identity, for CAs that copy it. Only the node can sign its CSR, but only a
manager knows the node's role for certain. A manager therefore answers a CSR for another identity
with the right one, and :func:`with_csr` asks again.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import TypeAlias, TypeVar

import attrs
import trio
from cryptography.hazmat.primitives.serialization import Encoding

from pyswarm._base.exports import exported_by
from pyswarm._io.clock import simulated_clock
from pyswarm._io.loops.user_calls import call_driver
from pyswarm._runtime.tls.credentials import Credentials
from pyswarm._runtime.tls.trial import try_handshake
from pyswarm.ca import NodeCertificate, RootCA, create_key
from pyswarm.ca.authority import signer
from pyswarm.ca.certificate import names_of
from pyswarm.ca.request import asks_only_for, csr_for, load_csr
from pyswarm.errors import (
    CertificateRejected,
    ExternalCAFailed,
    InvalidCertificate,
    SwarmError,
    Unavailable,
)
from pyswarm.model import Identity, Role, Swarm

T = TypeVar("T")

SIGN_TIMEOUT_S = 5.0  # the timeout of an external CA, the same as Docker Swarm's
CLOCK_SKEW_S = 2.5
"""How long to wait for a new certificate to become valid, since not every CA backdates. With
``SIGN_TIMEOUT_S``, it stays below the time for which a joining node waits for an answer."""

_signing: trio.lowlevel.RunVar[trio.CapacityLimiter] = trio.lowlevel.RunVar("signing")
_IDENTITY_KEY = "csr_identity"  # the key in an error's details for the identity to request
PLUGIN = "the external CA"  # its name in the log and in health reports
NO_SIGNER = "the swarm does not hold its root key, and this manager has no external CA to sign with"


@exported_by("pyswarm")
@attrs.frozen
class SigningRequest:
    """A request to an external CA.

    The certificate needs the public key of ``csr`` (PEM), the subject CN ``identity.node_id``, OU
    ``organizational_unit`` and O ``identity.swarm_id``, and these ``dns_names``. The manager has
    checked that the CSR asks for exactly this, so the CA can sign it verbatim. The only exception
    is a CSR that has nothing but a key.

    The certificate must allow both serverAuth and clientAuth, and chain to ``root_cert`` (PEM),
    which is the new root during a rotation. It should be valid for ``expiry_s`` seconds.
    """

    csr: bytes
    identity: Identity
    dns_names: tuple[str, ...]
    expiry_s: float
    root_cert: bytes = attrs.field(default=b"", repr=False)

    @property
    def organizational_unit(self) -> str:
        """``swarm-manager`` or ``swarm-worker``."""
        return self.identity.role.organizational_unit


SigningFunction: TypeAlias = Callable[[SigningRequest], bytes | str | Awaitable[bytes | str]]
"""An external CA. It returns the certificate and its chain to the root, as PEM. A coroutine runs in
the application's event loop, and a plain function in a thread."""


async def issue(
    swarm: Swarm,
    csr: bytes,
    identity: Identity,
    *,
    now: float,
    external: SigningFunction | None,
    not_before: float = 0.0,
) -> bytes:
    """Return a certificate from the swarm's authority, with its chain. It is not backdated beyond
    ``not_before``, unless an external CA does so.

    Raises ``InvalidCertificate``, and ``Unavailable`` if another manager may succeed.
    """
    root, expiry_s = signer(swarm.root_ca), swarm.spec.ca.node_cert_expiry
    if root.key_pem is not None:
        return await _off_loop(
            partial(root.sign, csr, identity, now, expiry_s, not_before=not_before)
        )
    if external is None:
        raise Unavailable(NO_SIGNER, hint="TlsNetwork(external_ca=…) on every manager")
    # During a rotation, a certificate under the old root would only have to be renewed again.
    wanted = RootCA.load(root.signing_cert_pem)
    chain = await request_certificate(external, wanted, csr, identity, now=now, expiry_s=expiry_s)
    return chain + root.intermediates_pem


async def _off_loop(work: Callable[[], T]) -> T:
    """Run ``work`` in a thread. Calls take turns, so that many joins cannot starve the loop."""
    if simulated_clock() is not None:  # its time would pass while the thread runs
        return work()
    limiter = _signing.get(trio.CapacityLimiter(1))
    _signing.set(limiter)
    return await trio.to_thread.run_sync(work, limiter=limiter)


async def with_csr(key_pem: bytes, identity: Identity, ask: Callable[[bytes], Awaitable[T]]) -> T:
    """Return ``ask(csr)`` with a CSR for ``identity``, or for the one that its refusal names."""
    try:
        return await ask(csr_for(key_pem, identity))
    except Unavailable as refusal:
        if _IDENTITY_KEY not in refusal.details:
            raise
        node_id, role = refusal.details[_IDENTITY_KEY]
    return await ask(csr_for(key_pem, Identity(node_id, role, identity.swarm_id)))


async def wait_until_valid(chain_pem: bytes, now: float) -> float:
    """Wait for a certificate that begins within ``CLOCK_SKEW_S``, and return the time after it."""
    begin = NodeCertificate.parse(chain_pem).not_before
    if not now < begin <= now + CLOCK_SKEW_S:
        return now
    await trio.sleep(begin - now)
    return begin


async def request_certificate(
    external: SigningFunction,
    root: RootCA,
    csr: bytes,
    identity: Identity,
    *,
    now: float,
    expiry_s: float,
) -> bytes:
    """Return a certificate from the external CA after checking it. Raises ``ExternalCAFailed``."""
    parsed, started_at = load_csr(csr), trio.current_time()
    if not asks_only_for(parsed, identity):
        raise Unavailable(
            f"the certificate request must be for {identity.role} {identity.node_id}",
            details={_IDENTITY_KEY: [identity.node_id, str(identity.role)]},
            outcome="not_applied",
        )
    csr = parsed.public_bytes(Encoding.PEM)  # without any further, unchecked PEM blocks
    request = SigningRequest(csr, identity, tuple(names_of(identity)), expiry_s, root.cert_pem)
    chain = await _call(external, request)
    try:
        now = await wait_until_valid(chain, now + trio.current_time() - started_at)
        return await _off_loop(partial(root.accept, chain, csr, identity, now))
    except (CertificateRejected, InvalidCertificate) as error:
        raise ExternalCAFailed(
            f"the external CA's certificate is refused: {error}", hint=error.hint
        ) from None


async def _call(external: SigningFunction, request: SigningRequest) -> bytes:
    try:
        with trio.fail_after(SIGN_TIMEOUT_S):
            answer = await call_driver("", PLUGIN, external, request)
    except trio.TooSlowError:
        raise ExternalCAFailed(
            f"the external CA did not answer within {SIGN_TIMEOUT_S:g} s"
        ) from None
    except (CertificateRejected, InvalidCertificate) as error:
        raise ExternalCAFailed(f"the external CA's certificate is refused: {error}") from None
    except Unavailable as error:
        raise ExternalCAFailed(error.message, hint=error.hint, details=error.details) from error
    except SwarmError:
        raise
    except Exception as error:  # the embedder's function may raise anything
        raise ExternalCAFailed(f"the external CA failed: {type(error).__name__}") from error
    if not isinstance(answer, bytes | bytearray | str):
        raise ExternalCAFailed(
            f"the external CA returned {type(answer).__name__}: expected PEM as bytes or a string"
        )
    return answer.encode(errors="replace") if isinstance(answer, str) else bytes(answer)


async def probe(
    external: SigningFunction, cert_pem: bytes, swarm_id: str, now: float
) -> list[bytes]:
    """Return a trial certificate for each role under the root ``cert_pem``. Their keys are
    discarded. Raises ``ExternalCAFailed`` and ``InvalidCertificate``."""
    root, started_at, chains = RootCA.load(cert_pem), trio.current_time(), []
    for role in (Role.WORKER, Role.MANAGER):
        identity, elapsed = Identity("probe", role, swarm_id), trio.current_time() - started_at
        csr = csr_for(key := create_key(), identity)
        chain = await request_certificate(
            external, root, csr, identity, now=now + elapsed, expiry_s=3600.0
        )
        try_handshake(Credentials(key, chain, root.cert_pem))
        chains.append(chain)
    return chains
