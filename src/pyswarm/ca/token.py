"""Join tokens: a token lets a node join, in a role, and names the root certificate to trust.

The form is ``SWMTKN-1-<digest>-<secret>``. The digest is the SHA-256 of the root certificate bundle
in base 36, by which the joining node recognises the swarm. The secret is 16 random bytes; the swarm
has a secret for each role. A swarm that requires FIPS has tokens ``SWMTKN-2-1-…``. Secrets are
compared in constant time and hidden in ``repr``.
"""

from __future__ import annotations

import hashlib
import re
from hmac import compare_digest
from typing import Protocol

import attrs

from pyswarm._base.arguments import check_type
from pyswarm._base.env import Entropy, system_entropy
from pyswarm._base.ids import base36
from pyswarm._base.text_files import as_pem
from pyswarm.errors import FingerprintMismatch, InvalidJoinToken, WrongJoinToken
from pyswarm.model.states import Role
from pyswarm.model.strings import trimmed

PREFIX = "SWMTKN"
DIGEST_LENGTH = 50  # base-36 digits of 32 bytes
SECRET_LENGTH = 25  # base-36 digits of 16 bytes
SECRET_BYTES = 16
_DIGEST = re.compile(rf"[0-9a-z]{{{DIGEST_LENGTH}}}")
_DIGEST_MAX = base36((1 << 256) - 1, DIGEST_LENGTH)


class HasDigest(Protocol):
    """A root, of which a token needs only the digest."""

    @property
    def digest(self) -> str: ...


def digest_of(cert_pem: bytes) -> str:
    """Return the digest of a certificate bundle, byte for byte: 50 digits in base 36."""
    return base36(
        int.from_bytes(hashlib.sha256(as_pem("cert_pem", cert_pem)).digest(), "big"),
        DIGEST_LENGTH,
    )


@attrs.frozen(eq=False, repr=False)
class JoinToken:
    """A join token. ``str()`` returns its text; ``repr()`` hides the secret."""

    digest: str
    secret: str
    form: str = "1"

    @property
    def fips(self) -> bool:
        """Whether the swarm only accepts nodes in FIPS mode."""
        return self.form == "2-1"

    @classmethod
    def generate(
        cls, root: HasDigest, *, entropy: Entropy = system_entropy, fips: bool = False
    ) -> JoinToken:
        """Create a token for ``root`` with a new secret."""
        check_type("root", getattr(root, "digest", root), str, "a RootCA")
        number = int.from_bytes(entropy(SECRET_BYTES), "big")
        return cls(root.digest, base36(number, SECRET_LENGTH), "2-1" if fips else "1")

    @classmethod
    def parse(cls, text: str) -> JoinToken:
        """Parse a token.

        Raises:
            InvalidJoinToken: it is malformed; the message does not repeat it.
        """
        check_type("a join token", text, str, "a string")
        parts = trimmed(text).split("-")
        form = parts[1] if len(parts) > 1 else ""
        if form == "2" and len(parts) == 5 and parts[2] in ("0", "1"):
            form = f"2-{parts.pop(2)}"
        elif form != "1":
            raise InvalidJoinToken
        if len(parts) != 4 or parts[0] != PREFIX:
            raise InvalidJoinToken
        digest, secret = parts[2:]
        if not _DIGEST.fullmatch(digest) or digest > _DIGEST_MAX or len(secret) != SECRET_LENGTH:
            raise InvalidJoinToken
        return cls(digest, secret, form)

    def rotated(self, *, entropy: Entropy = system_entropy) -> JoinToken:
        """Return a token for the same root with a new secret."""
        return JoinToken.generate(self, entropy=entropy, fips=self.fips)

    def matches(self, text: str) -> bool:
        """Return whether ``text`` is this token, compared in constant time."""
        return compare_digest(str(self).encode(), str(text).encode(errors="replace"))

    def check_root(self, cert_pem: bytes) -> None:
        """Check the root bundle of the remote manager.

        Raises:
            FingerprintMismatch: its digest differs from the digest in this token.
        """
        if not compare_digest(digest_of(cert_pem), self.digest):
            raise FingerprintMismatch(f"{int(self.digest, 36):064x}")

    def __str__(self) -> str:
        return f"{PREFIX}-{self.form}-{self.digest}-{self.secret}"

    def __repr__(self) -> str:
        return f"<JoinToken {self.digest[:8]}… fips={self.fips}>"

    def __eq__(self, other: object) -> bool:
        return self.matches(str(other)) if isinstance(other, JoinToken) else NotImplemented

    def __hash__(self) -> int:
        return hash((self.digest, self.form))


def role_of_token(text: str, *, manager: JoinToken, worker: JoinToken) -> Role:
    """Return the role in which a node with this token joins.

    Raises:
        WrongJoinToken: it is neither token.
    """
    check_type("manager", manager, JoinToken, "a JoinToken")
    check_type("worker", worker, JoinToken, "a JoinToken")
    is_manager, is_worker = manager.matches(text), worker.matches(text)
    if is_manager:
        return Role.MANAGER
    if is_worker:
        return Role.WORKER
    raise WrongJoinToken
