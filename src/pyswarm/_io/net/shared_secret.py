"""Proofs that both ends of a TLS connection know the secret of ``Cluster.form``.

The caller has no certificate to trust, so it does not verify the peer's. Both sides prove their
knowledge of the secret instead, as in SCRAM with channel binding. They exchange nonces, the caller
sends a proof for each secret that it has, and only then does the peer send its own::

    proof = HMAC(key, purpose | binding | message)

The key is derived from the secret with HKDF-SHA256. The binding consists of both nonces and the
digest of the certificate that the peer presented in this TLS session (``tls-server-end-point``, RFC
5929; Python's ``ssl`` has no exporter). A proof is therefore useless on any other connection, and a
proxy that terminates TLS makes it fail. Each kind of message has its own purpose.

Replicas use this in :mod:`pyswarm._runtime.tls.forming`, and clients in
:mod:`pyswarm._api.control.authentication`.
"""

import hashlib
import hmac
import ssl
from collections.abc import Sequence

from pyswarm.errors import InvalidArgument

KEY_BYTES = NONCE_BYTES = PROOF_BYTES = 32

SECRET_CHARACTERS_MIN = 32
"""Whoever answers at a peer's address receives a proof, and can test guesses against it offline."""

SECRETS_MAX = 4  # a rotation needs two
NEW_SECRET = "create one with: python -c 'import pyswarm; print(pyswarm.new_secret())'"

CREDENTIAL_PREFIX = "pyswarm-credential:"
"""Begins the secret of a credential with limited rights; its name and its keys follow."""

CONTROL_PROTOCOL = "pyswarm-control"
"""The ALPN protocol of clients' connections to the swarm's port."""


def derive_keys(secret: str | Sequence[str]) -> tuple[bytes, ...]:
    """Return the key of each secret. Raises ``InvalidArgument``, which never shows a secret."""
    secrets = [secret] if isinstance(secret, str) else secret
    if not isinstance(secrets, Sequence) or not all(isinstance(text, str) for text in secrets):
        raise InvalidArgument("the secret must be a string or a list of strings", hint=NEW_SECRET)
    if not 1 <= len(secrets) <= SECRETS_MAX:
        raise InvalidArgument(f"expected 1 to {SECRETS_MAX} secrets, not {len(secrets)}")
    cleaned = [cleaned_secret(text) for text in secrets]
    if (shortest := min(map(len, cleaned))) < SECRET_CHARACTERS_MIN:
        raise InvalidArgument(
            f"the secret has {shortest} characters, but needs at least {SECRET_CHARACTERS_MIN}",
            hint=NEW_SECRET,
        )
    return tuple(_hkdf(text.encode(errors="surrogatepass")) for text in cleaned)


def cleaned_secret(text: str) -> str:
    """Return a secret without the byte order mark and line end that it may have had in a file."""
    return text.removeprefix("\ufeff").strip()


def _hkdf(secret: bytes) -> bytes:
    # Only a client with a secret needs these imports.
    from cryptography.hazmat.primitives.hashes import SHA256
    from cryptography.hazmat.primitives.kdf.hkdf import HKDF

    return HKDF(SHA256(), KEY_BYTES, salt=None, info=b"pyswarm formation 1").derive(secret)


def channel_binding(certificate: bytes, callers_nonce: bytes, peers_nonce: bytes) -> bytes:
    """Return the bytes that identify one connection. ``certificate`` is the peer's, in DER."""
    parts = (certificate, callers_nonce, peers_nonce)
    return b"".join(hashlib.sha256(part).digest() for part in parts)


def prove(keys: Sequence[bytes], purpose: bytes, binding: bytes, message: bytes = b"") -> bytes:
    """Return the concatenated proofs, one for each key."""
    return b"".join(hmac.digest(key, purpose + binding + message, "sha256") for key in keys)


def proven_key(
    keys: Sequence[bytes], proofs: bytes, purpose: bytes, binding: bytes, message: bytes = b""
) -> bytes | None:
    """Return the first of ``keys`` with which one of the proofs was made, or None."""
    starts = range(0, SECRETS_MAX * PROOF_BYTES, PROOF_BYTES)
    for key in keys:
        expected = prove([key], purpose, binding, message)
        if any(hmac.compare_digest(expected, proofs[at : at + PROOF_BYTES]) for at in starts):
            return key
    return None


def unverified_context() -> ssl.SSLContext:
    """Return a client context that verifies no certificate. The caller must authenticate the peer
    in another way: by a proof, or by the digest in a join token."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context
