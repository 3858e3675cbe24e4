"""Node certificates: the identity in their subject, and the chain up to the root.

The subject has the node's id (CN), its role (OU) and the swarm (O). The DNS names are for TLS
clients, which ask for a role (``swarm-manager``) rather than a host. A joining node asks for
``swarm-ca``, a name that only managers have.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from datetime import UTC, datetime, timedelta
from math import inf
from typing import TypeVar

import attrs
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID
from cryptography.x509.verification import PolicyBuilder

from pyswarm._base.arguments import as_bytes
from pyswarm._base.exports import exported_by
from pyswarm._base.text_files import as_pem
from pyswarm.errors import InvalidArgument, InvalidCertificate
from pyswarm.model.identity import Identity
from pyswarm.model.states import Role

from .keys import parse_errors, public_der

CA_NAME = "swarm-ca"  # the root's CN, and the server name for a node's first contact
COMMON_NAME_MAX = 64  # the limit in RFC 5280
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_ROLES = {role.organizational_unit: role for role in Role}

# cryptography accepts only the class of dates that exists when it first reads one. That must be the
# class of `_EPOCH`, and not a subclass that freezegun installs later.
PolicyBuilder().time(_EPOCH)


def to_datetime(seconds: float) -> datetime:
    """Convert seconds since the epoch to a date for X.509, which has whole seconds."""
    return _EPOCH + timedelta(seconds=int(seconds))


def to_seconds(moment: datetime) -> float:
    return (moment - _EPOCH).total_seconds()


def load_bundle(pem: bytes) -> list[x509.Certificate]:
    """Parse all certificates of a PEM bundle.

    Raises:
        InvalidCertificate: the bundle is empty or malformed.
    """
    with parse_errors("the certificate", pem, "CERTIFICATE"):
        return x509.load_pem_x509_certificates(pem)


def dump_bundle(certificates: Iterable[x509.Certificate]) -> bytes:
    return b"".join(certificate.public_bytes(Encoding.PEM) for certificate in certificates)


def names_of(identity: Identity) -> list[str]:
    """Return the DNS names in a certificate of this identity. A node's id is left out if a TLS
    client would take it for a role."""
    names = [identity.role.organizational_unit]
    if identity.node_id.lower().rstrip(".") not in (*_ROLES, CA_NAME):
        names.append(identity.node_id)
    return [*names, CA_NAME] if identity.is_manager else names


def subject_of(identity: Identity) -> x509.Name:
    """Return the subject of a certificate of this identity. Raises ``InvalidArgument``."""
    if not (identity.node_id.isascii() and 0 < len(identity.node_id) <= COMMON_NAME_MAX):
        raise InvalidArgument(
            f"invalid node ID {identity.node_id!r}: expected 1 to {COMMON_NAME_MAX} ASCII "
            "characters"
        )
    pairs = (
        (NameOID.ORGANIZATION_NAME, as_bytes("swarm_id", identity.swarm_id).decode()),
        (NameOID.ORGANIZATIONAL_UNIT_NAME, identity.role.organizational_unit),
        (NameOID.COMMON_NAME, identity.node_id),
    )
    return x509.Name([x509.NameAttribute(oid, value) for oid, value in pairs if value])


Kind = TypeVar("Kind", bound=x509.ExtensionType)


def extension(certificate: x509.Certificate, kind: type[Kind]) -> Kind | None:
    """Return the extension of this kind; None if the certificate has none.

    Raises:
        InvalidCertificate: the extensions are malformed.
    """
    with parse_errors("the certificate's extensions"):
        try:
            return certificate.extensions.get_extension_for_class(kind).value
        except x509.ExtensionNotFound:
            return None


def is_ca(certificate: x509.Certificate) -> bool:
    basic = extension(certificate, x509.BasicConstraints)
    return basic is not None and basic.ca


def label(certificate: x509.Certificate) -> str:
    """Name one certificate of a chain in an error message."""
    if not is_ca(certificate):
        return "the certificate"
    with parse_errors("the certificate's subject"):
        return f"the CA certificate {certificate.subject.rfc4514_string()!r}"


@exported_by("pyswarm.ca")
@attrs.frozen
class Issuer:
    """The issuer of a certificate: subject and public key (DER). Each node reports the root at
    which its chain ends in this form."""

    subject: bytes
    public_key: bytes

    @classmethod
    def of(cls, certificate: x509.Certificate) -> Issuer:
        """Return the issuer of certificates that are signed with ``certificate``'s key."""
        with parse_errors("the certificate"):
            return cls(certificate.subject.public_bytes(), public_der(certificate.public_key()))


@exported_by("pyswarm.ca")
@attrs.frozen
class NodeCertificate:
    """The contents of a node's certificate. Times are seconds since the epoch.

    ``not_after`` is the earliest expiry among the certificate and the intermediates that it needs.
    """

    chain_pem: bytes
    identity: Identity
    not_before: float
    not_after: float
    serial: int
    dns_names: tuple[str, ...]

    @classmethod
    def parse(cls, chain_pem: bytes | str, root_pem: bytes | str = b"") -> NodeCertificate:
        """Parse the first certificate of the chain, without verifying it. If the trusted roots are
        given, the certificates from there on do not count for ``not_after``.

        Raises:
            InvalidCertificate: it is malformed, or has no node, role or swarm.
        """
        chain_pem, root_pem = as_pem("chain_pem", chain_pem), as_pem("root_pem", root_pem)
        roots = load_bundle(root_pem) if root_pem else []
        leaf, *issuers = find_path(load_bundle(chain_pem), roots)
        needed = [leaf, *(issuer for issuer in issuers if issuer not in roots)]
        names = extension(leaf, x509.SubjectAlternativeName)
        dns_names = () if names is None else tuple(names.get_values_for_type(x509.DNSName))
        return cls(
            chain_pem=chain_pem,
            identity=identity_of(leaf),
            not_before=to_seconds(leaf.not_valid_before_utc),
            not_after=to_seconds(min(link.not_valid_after_utc for link in needed)),
            serial=leaf.serial_number,
            dns_names=dns_names,
        )

    def issuer(self, root_pem: bytes) -> Issuer:
        """Return the issuer of the node's certificate, found in its chain or in ``root_pem``.

        Raises:
            InvalidCertificate: neither has the issuer.
        """
        leaf, *rest = load_bundle(self.chain_pem)
        for candidate in (*rest, *load_bundle(root_pem)):
            if signed_by(leaf, candidate):
                return Issuer.of(candidate)
        raise InvalidCertificate("the certificate's issuer is unknown")


def identity_of(certificate: x509.Certificate) -> Identity:
    """Return the identity in a certificate's subject.

    Raises:
        InvalidCertificate: a part is missing, repeated or unknown.
    """
    parts = []
    for oid in (NameOID.COMMON_NAME, NameOID.ORGANIZATIONAL_UNIT_NAME, NameOID.ORGANIZATION_NAME):
        with parse_errors("the certificate's subject"):
            values = certificate.subject.get_attributes_for_oid(oid)
        if len(values) != 1 or not values[0].value:
            raise InvalidCertificate("the certificate's subject does not name a swarm node")
        parts.append(str(values[0].value))
    node_id, unit, swarm_id = parts
    if unit not in _ROLES:
        raise InvalidCertificate("the certificate's subject does not name a role in a swarm")
    return Identity(node_id, _ROLES[unit], swarm_id)


def signed_by(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether ``issuer`` signed ``certificate``: by name and by signature."""
    try:
        certificate.verify_directly_issued_by(issuer)
    except Exception:  # ValueError, TypeError or InvalidSignature: all mean no
        return False
    return True


def find_path(
    chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate], now: float = inf
) -> list[x509.Certificate]:
    """Return the chain's first certificate and its issuers, as far as their signatures hold. The
    path is complete if it ends with one of ``roots``.

    Issuers are chosen as OpenSSL chooses them: a root if one fits, the first candidate that is
    valid at ``now`` or else the last to expire, and no second attempt after a dead end.
    """
    path = [chain[0]]
    while not _names_as_issuer(last := path[-1], last):
        trusted = [root for root in roots if _names_as_issuer(last, root)]
        candidates = trusted or [c for c in chain if c not in path and _names_as_issuer(last, c)]
        latest = max(candidates, key=lambda c: c.not_valid_after_utc, default=None)
        issuer = next((c for c in candidates if _is_valid_at(c, now)), latest)
        if issuer is None or not signed_by(last, issuer):
            break
        path.append(issuer)
        if trusted:
            break
    return path


def _is_valid_at(certificate: x509.Certificate, now: float) -> bool:
    begin, end = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return to_seconds(begin) <= now <= to_seconds(end)


def _names_as_issuer(certificate: x509.Certificate, candidate: x509.Certificate) -> bool:
    """Return whether the name, the key identifier and the key type of ``candidate`` fit."""
    if (wanted := extension(certificate, x509.AuthorityKeyIdentifier)) is not None:
        actual = extension(candidate, x509.SubjectKeyIdentifier)
        if actual is not None and wanted.key_identifier not in (None, actual.digest):
            return False
        if wanted.authority_cert_serial_number not in (None, candidate.serial_number):
            return False
    try:
        certificate.verify_directly_issued_by(candidate)
    except Exception as error:
        return isinstance(error, InvalidSignature)
    return True


def find_anchor(chain_pem: bytes, roots_pem: bytes) -> Issuer | None:
    """Return the last of the roots to which the chain leads, whatever its dates are.

    A way through a cross-signed copy of another root does not count. A chain keeps that copy after
    a rotation, and would otherwise pass for renewed in a rotation back to the previous root.
    """
    chain, roots = load_bundle(chain_pem), load_bundle(roots_pem)
    issuers = [Issuer.of(root) for root in roots]
    chain[1:] = [link for link in chain[1:] if link in roots or Issuer.of(link) not in issuers]
    for root in reversed(roots):
        if find_path(chain, [root])[-1] == root:
            return Issuer.of(root)
    return None
