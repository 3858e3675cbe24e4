"""The keys of a credential with limited rights.

A credential has two Ed25519 key pairs: one for its holders, and one for the managers. Each side has
its own private key and the other's public key. With one shared key, a holder could pose as a
manager to the other holders, and a copy of a manager's disk would contain the credential.
"""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode

import attrs
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from pyswarm._base.env import Entropy
from pyswarm.errors import InvalidArgument

KEY_BYTES = 32


@attrs.frozen
class CredentialKeys:
    """One side's keys: its own private key, followed by the other side's public key."""

    data: bytes = attrs.field(repr=False)

    def sign(self, message: bytes) -> bytes:
        """Return this side's signature of ``message``."""
        return Ed25519PrivateKey.from_private_bytes(self.data[:KEY_BYTES]).sign(message)

    def verifies(self, signature: bytes, message: bytes) -> bool:
        """Return whether the other side has signed ``message``."""
        try:
            Ed25519PublicKey.from_public_bytes(self.data[KEY_BYTES:]).verify(signature, message)
        except InvalidSignature, ValueError:
            return False
        return True

    def text(self) -> str:
        """Return the keys in base64, for :meth:`parse`."""
        return urlsafe_b64encode(self.data).decode().rstrip("=")

    @classmethod
    def parse(cls, text: str) -> CredentialKeys:
        """Read the result of :meth:`text`. Raises ``InvalidArgument``, which does not show it."""
        try:
            data = urlsafe_b64decode(text + "==")
        except ValueError:
            data = b""
        if len(data) != 2 * KEY_BYTES:
            raise InvalidArgument(
                "the secret of the credential is incomplete or damaged",
                hint="pass the whole string that was returned when the credential was created",
            )
        return cls(data)


def new_credential_keys(entropy: Entropy) -> tuple[CredentialKeys, CredentialKeys]:
    """Return the keys of the holders and the keys of the managers."""
    holders, managers = entropy(KEY_BYTES), entropy(KEY_BYTES)
    return CredentialKeys(holders + _public(managers)), CredentialKeys(managers + _public(holders))


def _public(private: bytes) -> bytes:
    return Ed25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()
