"""BLAKE2b as a checksum. Its digests are stored and sent, so no other algorithm can replace it.

In FIPS mode, some Pythons allow it only with ``usedforsecurity=False``. Red Hat's has only
OpenSSL's, which takes no digest size, and also blocks the module ``_blake2``.
"""

from __future__ import annotations

import hashlib

from pyswarm.errors import FailedPrecondition


def checksum(data: bytes, size: int) -> bytes:
    """Return a digest of ``size`` bytes. Raises ``FailedPrecondition`` without BLAKE2b."""
    try:
        return hashlib.blake2b(data, digest_size=size, usedforsecurity=False).digest()
    except (AttributeError, TypeError, ValueError) as error:
        raise FailedPrecondition(
            f"a node needs BLAKE2b for its checksums, but this Python refuses it: {error}",
            hint="in FIPS mode, use a Python whose hashlib.blake2b accepts digest_size with "
            "usedforsecurity=False, such as an unpatched CPython",
        ) from None


def require_checksum() -> None:
    """Raise the error of :func:`checksum` before a node has stored anything that needs one."""
    checksum(b"", 8)
