"""Errors of the certificate authority. No message contains a secret or a key."""

from __future__ import annotations

from pyswarm.errors import InvalidArgument, Unauthenticated


class InvalidJoinToken(InvalidArgument):
    """The string does not have the form of a join token."""

    def __init__(self) -> None:
        super().__init__(
            "invalid join token",
            hint="ask a manager for its join token, and copy all of it: it begins with SWMTKN-",
        )


class WrongJoinToken(InvalidArgument):
    """A well-formed token that this swarm did not issue, or has replaced."""

    def __init__(self) -> None:
        super().__init__(
            "A valid join token is necessary to join this cluster",
            hint="the token may have been rotated: ask a manager for the current one",
        )


class FingerprintMismatch(Unauthenticated):
    """The root certificate at the remote address does not match the digest in the join token."""

    def __init__(self, expected_hex: str) -> None:
        super().__init__(
            f"remote CA does not match fingerprint. Expected: {expected_hex}",
            hint="the address belongs to another swarm, or its root was rotated since",
            details={"expected": expected_hex},
        )


class InvalidCertificate(InvalidArgument):
    """A certificate, request or key is malformed or of an unsupported kind."""


class CertificateRejected(Unauthenticated):
    """A well-formed certificate that this root did not sign, or that is not valid now."""
