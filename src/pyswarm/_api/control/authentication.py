"""The frames that come before the control protocol on a swarm's port.

The client selects the protocol with ALPN. Both sides then prove that they know the secret of
``Cluster.form`` (:mod:`pyswarm._io.net.shared_secret`)::

    client            replica
    [nonce]           [nonce]
    [proofs]          [description, proof], or two empty values if no proof is valid

Until then the replica reads only small frames, and reveals nothing about its swarm.

The holder of a credential with limited rights sends ``[proof, name]``, and both proofs are then
signatures (:mod:`pyswarm.secretstore.credential_keys`).
"""

from __future__ import annotations

import secrets
import ssl
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import attrs
import msgpack

from pyswarm._api.control.frames import BadFrame, Frames
from pyswarm._io.net.shared_secret import (
    CREDENTIAL_PREFIX,
    NONCE_BYTES,
    channel_binding,
    cleaned_secret,
    derive_keys,
    prove,
    proven_key,
)
from pyswarm.errors import InvalidArgument, InvalidCertificate

if TYPE_CHECKING:
    from pyswarm.secretstore.credential_keys import CredentialKeys

PROOF_FRAME_BYTES_MAX = 1024
NAME_CHARACTERS_MAX = 128  # longer than the name of any credential, and it fits into such a frame
DESCRIPTION_BYTES_MAX = 1024 * 1024  # it lists the addresses of all managers

UNCONFIRMED = "it cannot confirm its credentials with a majority of the managers"
"""The refusal of a manager that may have missed a removal. The client tries again."""

_CLIENT, _SERVER = b"client", b"server"


@attrs.frozen
class Description:
    """What a replica tells a client that has proved its secret."""

    swarm_id: str
    has_leader: bool
    managers: Sequence[str]
    """The addresses of the managers that the replica knows."""
    refusal: Any = None
    """The encoded error, if the replica does not serve this client with limited rights."""
    root: bytes = b""
    """The swarm's root certificate and the replica's intermediates, since ``ssl`` does not reveal a
    peer's chain. Only the holder of a credential gets them."""

    def fields(self) -> list[Any]:
        """Return the description as plain data."""
        return [self.swarm_id, self.has_leader, self.managers, self.refusal, self.root]

    @classmethod
    def from_fields(cls, fields: list[Any]) -> Description:
        """Read what :meth:`fields` returns. A newer peer may append fields."""
        return cls(*fields[: len(attrs.fields(cls))])


# -- the client's side


@attrs.frozen
class NamedKeys:
    """The secret of a credential with limited rights."""

    name: str
    keys: CredentialKeys


def parse_secret(secret: str | Sequence[str]) -> NamedKeys | tuple[bytes, ...]:
    """Return a credential, or the keys of the swarm's secrets. Raises ``InvalidArgument``."""
    keys, texts = derive_keys(secret), [secret] if isinstance(secret, str) else secret
    first, *others = cleaned = [cleaned_secret(text) for text in texts]
    if not any(text.startswith(CREDENTIAL_PREFIX) for text in cleaned):
        return keys
    if others:
        raise InvalidArgument("the secret of a credential cannot be combined with other secrets")
    from pyswarm.secretstore.credential_keys import CredentialKeys  # it loads `cryptography`

    name, _, text = first.removeprefix(CREDENTIAL_PREFIX).partition(":")
    return NamedKeys(name[:NAME_CHARACTERS_MAX], CredentialKeys.parse(text))


async def authenticate_replica(
    frames: Frames, secret: NamedKeys | Sequence[bytes], certificate: bytes
) -> Description | None:
    """Run the client's side. Return None if the peer does not know the secret.

    ``certificate`` is the peer's TLS certificate. Raises ``BadFrame``.
    """
    nonce = secrets.token_bytes(NONCE_BYTES)
    await frames.write([nonce])
    peers_nonce, *_ = await _read(frames, 1)
    binding = channel_binding(certificate, nonce, peers_nonce)
    if isinstance(secret, NamedKeys):
        await frames.write([secret.keys.sign(_CLIENT + binding), secret.name])
        body, proof, *_ = await _read(frames, 2)
        is_proven = secret.keys.verifies(proof, _SERVER + binding + body)
    else:
        await frames.write([prove(secret, _CLIENT, binding)])
        body, proof, *_ = await _read(frames, 2)
        is_proven = proven_key(secret, proof, _SERVER, binding, body) is not None
    return Description.from_fields(msgpack.unpackb(body)) if is_proven else None


def is_manager_of(description: Description, certificate: bytes) -> bool:
    """Return whether a TLS certificate belongs to a manager of the described swarm. A manager has
    no other way to prove itself once the keys of a credential have been removed."""
    from pyswarm.ca.certificate import identity_of, load_bundle, signed_by  # see `parse_secret`

    try:
        (peer,) = load_bundle(ssl.DER_cert_to_PEM_cert(certificate).encode())
        is_signed = any(signed_by(peer, root) for root in load_bundle(description.root))
        identity = identity_of(peer)  # several swarms can share a root
        return is_signed and identity.is_manager and identity.swarm_id == description.swarm_id
    except InvalidCertificate:
        return False


# -- the replica's side


@attrs.frozen
class Claim:
    """What a client has sent. ``credential`` is the name of one, or "" for the swarm's secret."""

    binding: bytes
    proofs: bytes
    credential: str

    def is_signed_by(self, keys: CredentialKeys) -> bool:
        """Return whether the client holds the credential for which the replica has ``keys``."""
        return keys.verifies(self.proofs, _CLIENT + self.binding)


async def read_claim(frames: Frames, certificate: bytes) -> Claim:
    """Run the replica's side up to its answer. ``certificate`` is this replica's TLS certificate.
    Raises ``BadFrame``."""
    clients_nonce, *_ = await _read(frames, 1)
    nonce = secrets.token_bytes(NONCE_BYTES)
    await frames.write([nonce])
    proofs, *rest = await _read(frames, 1)
    name = rest[0] if rest and isinstance(rest[0], str) else ""
    return Claim(channel_binding(certificate, clients_nonce, nonce), proofs, name)


async def accept_secret(
    frames: Frames, claim: Claim, keys: Sequence[bytes], description: Description
) -> bool:
    """Answer a client, and return whether it knows one of the swarm's secrets."""
    if (key := proven_key(keys, claim.proofs, _CLIENT, claim.binding)) is None:
        await refuse(frames)
        return False
    body = msgpack.packb(description.fields())
    await frames.write([body, prove([key], _SERVER, claim.binding, body)])
    return True


async def accept_credential(
    frames: Frames, claim: Claim, keys: CredentialKeys, description: Description
) -> None:
    """Answer a client whose claim has been verified."""
    body = msgpack.packb(description.fields())
    await frames.write([body, keys.sign(_SERVER + claim.binding + body)])


async def refuse(frames: Frames) -> None:
    """Tell a client that its proof is not valid."""
    await frames.write([b"", b""])


async def _read(frames: Frames, count: int) -> list[Any]:
    """Read a frame that begins with ``count`` byte strings."""
    frame = await frames.read()
    if frame is None:
        raise BadFrame("the connection was closed")
    if len(frame) < count or not all(isinstance(part, bytes) for part in frame[:count]):
        raise BadFrame("a frame of the authentication is malformed")
    return frame
