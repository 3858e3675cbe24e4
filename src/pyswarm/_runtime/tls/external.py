"""Signs nodes' certificates with the swarm's key, or through an external authority.

An *external CA* is a function that the embedding program passes to every manager's
:class:`~pyswarm.TlsNetwork`. The root's key is then not in the swarm: not in its log, on
its disks or in backups. The returned certificate is checked before a node gets it.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeAlias

import attrs
import trio

from pyswarm._base.exports import exported_by
from pyswarm._io.ioutil.user_calls import call_driver
from pyswarm.ca import RootCA, create_csr, create_key
from pyswarm.ca.authority import signer
from pyswarm.ca.certificate import names_of
from pyswarm.errors import (
    CertificateRejected,
    ExternalCAFailed,
    InvalidCertificate,
    SwarmError,
    Unavailable,
)
from pyswarm.model import Identity, Role, Swarm

SIGN_TIMEOUT_S = 5.0  # the timeout of an external CA, the same as Docker Swarm's
NO_SIGNER = "the swarm does not hold its root key, and this manager has no external CA to sign with"


@exported_by("pyswarm")
@attrs.frozen
class SigningRequest:
    """A request to an external CA.

    Use only the public key of ``csr`` (PEM). The certificate's subject comes from the other fields:
    CN ``identity.node_id``, OU ``organizational_unit``, O ``identity.swarm_id``, and these
    ``dns_names``. The certificate should be valid for ``expiry_s`` seconds.
    """

    csr: bytes
    identity: Identity
    dns_names: tuple[str, ...]
    expiry_s: float

    @property
    def organizational_unit(self) -> str:
        """``swarm-manager`` or ``swarm-worker``."""
        return self.identity.role.organizational_unit


SigningFunction: TypeAlias = Callable[[SigningRequest], bytes | Awaitable[bytes]]
"""An external CA. It returns the certificate and its chain to the root, as PEM. A coroutine runs in
the application's event loop, and a plain function in a thread."""

ExternalCA = SigningFunction  # the released name, which `pyswarm.model` also uses for a setting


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
        return root.sign(csr, identity, now, expiry_s, not_before=not_before)
    if external is None:
        raise Unavailable(NO_SIGNER, hint="TlsNetwork(external_ca=…) on every manager")
    return await request_certificate(external, root, csr, identity, now=now, expiry_s=expiry_s)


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
    request = SigningRequest(csr, identity, tuple(names_of(identity)), expiry_s)
    try:
        with trio.fail_after(SIGN_TIMEOUT_S):
            chain = await call_driver("", "the external CA", external, request)
        return root.accept(chain, csr, identity, now)
    except trio.TooSlowError:
        raise ExternalCAFailed(
            f"the external CA did not answer within {SIGN_TIMEOUT_S:g} s"
        ) from None
    except (CertificateRejected, InvalidCertificate) as error:
        raise ExternalCAFailed(f"the external CA's certificate is refused: {error}") from None
    except SwarmError:
        raise
    except Exception as error:  # the embedder's function may raise anything
        raise ExternalCAFailed(f"the external CA failed: {type(error).__name__}") from error


async def probe(external: SigningFunction, cert_pem: bytes, swarm_id: str, now: float) -> None:
    """Check that the external CA signs for the root ``cert_pem``. Raises ``ExternalCAFailed``."""
    probe_identity = Identity("probe", Role.WORKER, swarm_id)
    csr = create_csr(create_key())
    await request_certificate(
        external, RootCA.load(cert_pem), csr, probe_identity, now=now, expiry_s=3600.0
    )
