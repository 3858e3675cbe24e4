"""Node certificates: the identity in their subject, and the chain up to the root.

The subject has the node's id (CN), its role (OU) and the swarm (O). The DNS names are for TLS
clients, which ask for a role (``swarm-manager``) rather than a host. A joining node asks for
``swarm-ca``, a name that only managers have.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from typing import TypeVar

import attrs
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID
from cryptography.x509.verification import PolicyBuilder

from pyswarm._base.exports import exported_by
from pyswarm.errors import InvalidCertificate
from pyswarm.model.identity import Identity
from pyswarm.model.states import Role

from .keys import parse_errors, public_der, public_key_of

CA_NAME = "swarm-ca"  # the root's CN, and the server name for a node's first contact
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
    with parse_errors("the certificate"):
        return x509.load_pem_x509_certificates(pem)


def dump_bundle(certificates: Iterable[x509.Certificate]) -> bytes:
    return b"".join(certificate.public_bytes(Encoding.PEM) for certificate in certificates)


def names_of(identity: Identity) -> list[str]:
    """Return the DNS names in a certificate of this identity."""
    names = [identity.role.organizational_unit, identity.node_id]
    return [*names, CA_NAME] if identity.is_manager else names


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


@exported_by("pyswarm.ca")
@attrs.frozen
class Issuer:
    """The issuer of a certificate: subject and public key (DER). Each node reports the issuer of
    its certificate."""

    subject: bytes
    public_key: bytes

    @classmethod
    def of(cls, certificate: x509.Certificate) -> Issuer:
        """Return the issuer of certificates that are signed with ``certificate``'s key."""
        return cls(certificate.subject.public_bytes(), public_der(public_key_of(certificate)))


@exported_by("pyswarm.ca")
@attrs.frozen
class NodeCertificate:
    """The contents of a node's certificate. Times are seconds since the epoch."""

    chain_pem: bytes
    identity: Identity
    not_before: float
    not_after: float
    serial: int
    dns_names: tuple[str, ...]

    @classmethod
    def parse(cls, chain_pem: bytes) -> NodeCertificate:
        """Parse the first certificate of the chain, without verifying it.

        Raises:
            InvalidCertificate: it is malformed, or has no node, role or swarm.
        """
        leaf = load_bundle(chain_pem)[0]
        names = extension(leaf, x509.SubjectAlternativeName)
        dns_names = () if names is None else tuple(names.get_values_for_type(x509.DNSName))
        return cls(
            chain_pem=chain_pem,
            identity=identity_of(leaf),
            not_before=to_seconds(leaf.not_valid_before_utc),
            not_after=to_seconds(leaf.not_valid_after_utc),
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
