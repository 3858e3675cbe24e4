"""Decides whether a certificate chain is valid, with the same result as a TLS handshake.

:func:`~.certificate.find_path` follows the signatures to a root. This module checks the dates, the
algorithms and the usages on that path, and has ``cryptography.x509.verification`` check its
constraints.

That verifier is made for the public web, and its list of algorithms cannot be configured. It
refuses certificates that private CAs issue and OpenSSL accepts, such as those with Ed25519 keys or
of X.509 version 1, and it cannot ignore dates. It is therefore given a copy of the path, which has
the same extensions, but fixed subjects, keys and dates. The copy never leaves this module.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, ExtensionOID
from cryptography.x509.verification import (
    Criticality,
    ExtensionPolicy,
    PolicyBuilder,
    Store,
    VerificationError,
)

from pyswarm.errors import CertificateRejected

from .certificate import extension, find_path, identity_of, label, to_datetime, to_seconds
from .keys import RSA_BITS_MIN, parse_errors

CHAIN_MAX = 8
"""The longest chain to verify. A rotation adds one certificate; an attacker could send many."""

STRENGTH_BITS_MIN = 224
"""The smallest curve and hash at OpenSSL's security level 2, which Python's ``ssl`` sets."""

_PURPOSES = {
    "clientAuth": ExtendedKeyUsageOID.CLIENT_AUTH,
    "serverAuth": ExtendedKeyUsageOID.SERVER_AUTH,
}

_NOT_COPIED = (
    # These are checked on the path itself.
    ExtensionOID.KEY_USAGE,
    ExtensionOID.EXTENDED_KEY_USAGE,
    # A handshake ignores these, even if they are critical.
    ExtensionOID.CERTIFICATE_POLICIES,
    ExtensionOID.CRL_DISTRIBUTION_POINTS,
    ExtensionOID.INHIBIT_ANY_POLICY,
    ExtensionOID.OCSP_NO_CHECK,
    ExtensionOID.POLICY_CONSTRAINTS,
    ExtensionOID.POLICY_MAPPINGS,
)

_OTHER_NAMES = x509.DirectoryName | x509.UniformResourceIdentifier | x509.DNSName
"""The kinds of names whose constraints cryptography lacks, or applies differently from OpenSSL: it
refuses DNS names with an underscore, and the common constraint ``.example.com``."""


def verify_chain(
    chain: Sequence[x509.Certificate],
    roots: Sequence[x509.Certificate],
    now: float,
    *,
    allow_expired: bool = False,
) -> None:
    """Check a node's chain. With ``allow_expired``, only the root must be valid at ``now``.

    Raises:
        CertificateRejected: a peer that trusts ``roots`` would refuse the chain.
        InvalidCertificate: it is malformed, or has no node's identity.
    """
    path = check_path(chain, roots, now)
    for certificate in path[-1:] if allow_expired else path:
        check_dates(certificate, now)


def check_path(
    chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate], now: float
) -> list[x509.Certificate]:
    """Do what :func:`verify_chain` does, except for checking dates, and return the path."""
    if len(chain) > CHAIN_MAX:
        raise CertificateRejected("the certificate chain is too long")
    path = find_path(chain, roots, now)
    if path[-1] not in roots:
        raise CertificateRejected(
            "the certificate was not signed by this swarm's root",
            hint="the chain must include every intermediate certificate, and CAs that share a "
            "name need key identifiers",
        )
    # A worker opens its own connections, so it can be a member without being a TLS server.
    check_usages(path, as_server=identity_of(path[0]).is_manager)
    with parse_errors("the certificate chain"):
        _check_strength(path)
        _check_other_names(path)
        _check_constraints(path)
    return path


def check_dates(certificate: x509.Certificate, now: float) -> None:
    """Raise ``CertificateRejected`` unless the certificate is valid at ``now``."""
    if now < to_seconds(certificate.not_valid_before_utc):
        raise CertificateRejected(
            f"{label(certificate)} is not valid yet", hint="compare the clocks"
        )
    if now > to_seconds(certificate.not_valid_after_utc):
        raise CertificateRejected(f"{label(certificate)} has expired")


def check_usages(path: Sequence[x509.Certificate], *, as_server: bool) -> None:
    """Raise ``CertificateRejected`` unless every certificate allows the path's use by a TLS client,
    and with ``as_server`` also by a server. A missing extension allows everything."""
    for depth, certificate in enumerate(path):
        usage = extension(certificate, x509.KeyUsage)
        if usage is not None and not (usage.key_cert_sign if depth else _authenticates(usage)):
            needed = "keyCertSign" if depth else "digitalSignature"
            raise CertificateRejected(f"{label(certificate)} lacks the key usage {needed}")
        allowed = extension(certificate, x509.ExtendedKeyUsage)
        for purpose in _PURPOSES if as_server else ["clientAuth"]:
            if allowed is not None and _PURPOSES[purpose] not in allowed:
                raise CertificateRejected(
                    f"{label(certificate)} lacks the extended key usage {purpose}",
                    hint="nodes need both serverAuth and clientAuth",
                )


def _authenticates(usage: x509.KeyUsage) -> bool:
    return usage.digital_signature or usage.key_agreement


def _check_strength(path: Sequence[x509.Certificate]) -> None:
    for certificate in path:
        key = certificate.public_key()
        if isinstance(key, rsa.RSAPublicKey | ec.EllipticCurvePublicKey):
            is_curve = isinstance(key, ec.EllipticCurvePublicKey)
            if key.key_size < (STRENGTH_BITS_MIN if is_curve else RSA_BITS_MIN):
                raise CertificateRejected(
                    f"{label(certificate)} has a key of {key.key_size} bits, which is too weak"
                )
        digest = certificate.signature_hash_algorithm
        if digest is not None and digest.digest_size * 8 < STRENGTH_BITS_MIN:
            raise CertificateRejected(
                f"{label(certificate)} is signed with {digest.name}, which is too weak"
            )


def _check_other_names(path: Sequence[x509.Certificate]) -> None:
    """Check the name constraints on subjects, DNS names and URIs."""
    below: list[x509.GeneralName] = []
    for depth, certificate in enumerate(path):
        if (limits := extension(certificate, x509.NameConstraints)) is not None:
            for name in below:
                is_permitted = any(_matches(name, limits.permitted_subtrees) or [True])
                if not is_permitted or any(_matches(name, limits.excluded_subtrees)):
                    raise CertificateRejected(
                        f"the name constraints of {label(certificate)} forbid {name.value!r}"
                    )
        if not (depth and is_self_issued(certificate)):
            names = extension(certificate, x509.SubjectAlternativeName) or ()
            below.append(x509.DirectoryName(certificate.subject))
            below += [name for name in names if isinstance(name, _OTHER_NAMES)]


def _matches(name: x509.GeneralName, subtrees: Iterable[x509.GeneralName] | None) -> list[bool]:
    """Return, for each subtree of the same kind, whether it contains the name."""
    bases = [tree.value for tree in subtrees or () if type(tree) is type(name)]
    if isinstance(name, x509.DirectoryName):
        return [_parts(name.value)[: len(base.rdns)] == _parts(base) for base in bases]
    if isinstance(name, x509.DNSName):
        return [_is_in_domain(name.value.lower(), base.lower()) for base in bases]
    host = re.split("[:/]", name.value.lower().partition("://")[2])[0]
    return [
        host.endswith(base) if base.startswith(".") else host == base
        for base in map(str.lower, bases)
    ]


def _is_in_domain(name: str, domain: str) -> bool:
    """A domain with a leading dot has only its subdomains, and an empty one has every name."""
    return not domain or name == domain or name.endswith("." + domain.removeprefix("."))


def _parts(name: x509.Name) -> list[str]:
    return [part.rfc4514_string().lower() for part in name.rdns]


def is_self_issued(certificate: x509.Certificate) -> bool:
    """Return whether a CA has signed another key under its own name. Such a certificate does not
    count towards a path length (RFC 5280, section 4.2.1.9)."""
    return certificate.subject == certificate.issuer


def _check_constraints(path: Sequence[x509.Certificate]) -> None:
    """Check CA flags, path lengths, name constraints and unknown critical extensions."""
    key, copies = ec.derive_private_key(1, ec.SECP256R1()), []
    for depth in range(len(path)):
        subject, issuer = (x509.Name.from_rfc4514_string(f"CN=depth {depth + i}") for i in (0, 1))
        builder = x509.CertificateBuilder(issuer, subject, key.public_key(), 1)
        builder = builder.not_valid_before(to_datetime(0)).not_valid_after(to_datetime(0))
        for value, is_critical in _copied_extensions(path, depth):
            builder = builder.add_extension(value, is_critical)
        copies.append(builder.sign(key, hashes.SHA256()))
    anything = ExtensionPolicy.permit_all()
    of_ca = anything.require_present(x509.BasicConstraints, Criticality.AGNOSTIC, None)
    policy = PolicyBuilder().store(Store(copies[-1:])).time(to_datetime(0))
    policy = policy.extension_policies(ca_policy=of_ca, ee_policy=anything)
    try:
        policy.build_client_verifier().verify(copies[0], copies[1:-1])
    except VerificationError as error:
        reason = str(error).removeprefix("validation failed: ")
        reason = reason.replace("candidates exhausted: ", "")
        reason = reason.partition(" (encountered processing")[0]  # the rest names a copy
        raise CertificateRejected(f"the certificate chain is invalid: {reason}") from None


def _copied_extensions(
    path: Sequence[x509.Certificate], depth: int
) -> Iterator[tuple[x509.ExtensionType, bool]]:
    """Yield the extensions of one copy, and whether each is critical."""
    for entry in path[depth].extensions:
        value = entry.value
        if isinstance(value, x509.BasicConstraints):
            length = value.path_length
            if length is not None:  # no copy is self-issued, so each one counts
                length += sum(map(is_self_issued, path[1:depth]))
            yield x509.BasicConstraints(value.ca, length), False
        elif isinstance(value, x509.NameConstraints):
            permitted = _subtrees(value.permitted_subtrees)
            if (excluded := _subtrees(value.excluded_subtrees)) or permitted:
                yield x509.NameConstraints(permitted or None, excluded or None), False
        elif isinstance(value, x509.SubjectAlternativeName):
            yield value, False
        elif entry.critical and entry.oid not in _NOT_COPIED:
            yield value, True


def _subtrees(subtrees: Iterable[x509.GeneralName] | None) -> list[x509.GeneralName]:
    """Return the constraints that cryptography checks."""
    return [tree for tree in subtrees or () if not isinstance(tree, _OTHER_NAMES)]
