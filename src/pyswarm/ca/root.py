"""The root certificate authority of a swarm: it signs and verifies node certificates.

A :class:`RootCA` has two parts. ``cert_pem`` is what nodes trust, byte for byte as stored, because
join tokens contain its digest. The signer is a certificate with its key, usually of the same root.
During a rotation the signer is the *new* root. Every certificate then comes with the new root's
certificate, cross-signed by the old root, so that nodes which trust the old root accept it. A root
without a key can verify but not sign.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from ipaddress import ip_address

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID, SignatureAlgorithmOID as Signature

from pyswarm._base.arguments import as_bytes, as_tuple, check_type
from pyswarm._base.env import Entropy, system_entropy
from pyswarm._base.exports import exported_by
from pyswarm.errors import (
    CertificateRejected,
    FailedPrecondition,
    InvalidArgument,
    InvalidCertificate,
)
from pyswarm.model.identity import Identity

from .certificate import (
    CA_NAME,
    Issuer,
    NodeCertificate,
    dump_bundle,
    extension,
    load_bundle,
    names_of,
    signed_by,
    to_datetime,
    to_seconds,
)
from .keys import (
    PrivateKey,
    PublicKey,
    create_key,
    dump_key,
    hash_for,
    load_key,
    parse_errors,
    public_der,
    public_key_of,
)
from .renewal import BACKDATE_S, NODE_EXPIRY_MIN_S, NODE_EXPIRY_S
from .token import digest_of

ROOT_EXPIRY_S = 630_720_000.0  # 20 years of 365 days
SERIAL_BYTES = 20  # the maximum in RFC 5280; the top bit stays clear
CHAIN_MAX = 8
"""The longest chain to verify. A rotation adds one certificate; an attacker could send many."""

ACCEPTED_SIGNATURES = (
    Signature.RSA_WITH_SHA256,
    Signature.RSA_WITH_SHA384,
    Signature.RSA_WITH_SHA512,
    Signature.ECDSA_WITH_SHA256,
    Signature.ECDSA_WITH_SHA384,
    Signature.ECDSA_WITH_SHA512,
)


def _usage(*, leaf: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=leaf,
        key_encipherment=leaf,
        key_cert_sign=not leaf,
        crl_sign=not leaf,
        content_commitment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _builder(
    issuer: x509.Name, subject: x509.Name, public: PublicKey, entropy: Entropy
) -> x509.CertificateBuilder:
    """Start a certificate, with a new serial number."""
    serial = (int.from_bytes(entropy(SERIAL_BYTES), "big") >> 1) or 1
    builder = x509.CertificateBuilder().issuer_name(issuer).subject_name(subject)
    return builder.public_key(public).serial_number(serial)


def _swarm_name(common_name: str, unit: str = "", organization: str = "") -> x509.Name:
    pairs = (
        (NameOID.ORGANIZATION_NAME, organization),
        (NameOID.ORGANIZATIONAL_UNIT_NAME, unit),
        (NameOID.COMMON_NAME, common_name),
    )
    return x509.Name([x509.NameAttribute(oid, value) for oid, value in pairs if value])


_DNS_NAME = re.compile(r"(\*\.)?([\w-]{1,63}\.)*(?!\d+$)[\w-]{1,63}", re.ASCII)


def _alternative_name(host: str) -> x509.GeneralName:
    text = str(host).strip()
    try:
        return x509.IPAddress(ip_address(text))
    except ValueError:
        if _DNS_NAME.fullmatch(text):
            return x509.DNSName(text)
    raise InvalidArgument(
        f"invalid host {host!r}: expected an IP address or an ASCII DNS name, without a port"
    )


def check_ca_certificate(certificate: x509.Certificate) -> None:
    """Check that a certificate can be a swarm's root, except for its dates.

    Raises:
        InvalidCertificate: it cannot; the message is Docker's if it has one.
    """
    if certificate.signature_algorithm_oid not in ACCEPTED_SIGNATURES:
        # Named by its OID, which every tool knows.
        raise InvalidCertificate(
            f"unsupported signature algorithm: {certificate.signature_algorithm_oid.dotted_string}"
        )
    public_key_of(certificate)
    if not is_ca(certificate):
        raise InvalidCertificate("the certificate is not one of a certificate authority")


def is_ca(certificate: x509.Certificate) -> bool:
    basic = extension(certificate, x509.BasicConstraints)
    return basic is not None and basic.ca


@exported_by("pyswarm.ca")
@attrs.frozen
class RootCA:
    """A swarm's certificate authority, in PEM. ``repr`` shows its digest and no key."""

    cert_pem: bytes = attrs.field(repr=False)
    key_pem: bytes | None = attrs.field(default=None, repr=False)
    signing_cert_pem: bytes = attrs.field(default=b"", repr=False)
    intermediates_pem: bytes = attrs.field(default=b"", repr=False)

    @classmethod
    def create(cls, now: float, *, entropy: Entropy = system_entropy) -> RootCA:
        """Create a root: ECDSA P-256, CN ``swarm-ca``, valid for 20 years from ``now``."""
        check_type("now", now, float | int, "a number of seconds")
        key = load_key(create_key(entropy))
        begin = (now - BACKDATE_S) // 60 * 60
        name = _swarm_name(CA_NAME)
        public = key.public_key()
        certificate = (
            _builder(name, name, public, entropy)
            .not_valid_before(to_datetime(begin))
            .not_valid_after(to_datetime(begin + ROOT_EXPIRY_S))
            .add_extension(_usage(leaf=False), critical=True)
            .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .sign(key, hashes.SHA256())
        )
        return cls.load(dump_bundle([certificate]), dump_key(key))

    @classmethod
    def load(
        cls,
        cert_pem: bytes,
        key_pem: bytes | None = None,
        *,
        signing_cert_pem: bytes = b"",
        intermediates_pem: bytes = b"",
    ) -> RootCA:
        """Load a stored root. ``cert_pem`` can be a bundle, whose first certificate signs.

        Raises:
            InvalidCertificate: a part is malformed or unsupported, or the key does not belong to
                the certificate (``certificate key mismatch``).
        """
        cert_pem = as_bytes("cert_pem", cert_pem)
        key_pem = None if key_pem is None else as_bytes("key_pem", key_pem)
        bundle = load_bundle(cert_pem)
        for certificate in bundle:
            check_ca_certificate(certificate)
        signer = load_bundle(signing_cert_pem)[0] if signing_cert_pem else bundle[0]
        check_ca_certificate(signer)
        if intermediates_pem:
            load_bundle(intermediates_pem)
        if key_pem is not None:
            ours = public_der(load_key(key_pem).public_key())
            if ours != public_der(public_key_of(signer)):
                raise InvalidCertificate("certificate key mismatch")
        return cls(cert_pem, key_pem, signing_cert_pem or dump_bundle([signer]), intermediates_pem)

    def __repr__(self) -> str:
        key_note = "" if self.key_pem is not None else ", without its key"
        return f"<RootCA {self.digest}{key_note}>"

    @property
    def digest(self) -> str:
        """SHA-256 of the trusted bundle, as 50 digits in base 36; join tokens contain it."""
        return digest_of(self.cert_pem)

    @property
    def issuer(self) -> Issuer:
        """The issuer of certificates signed here."""
        return Issuer.of(self._signer())

    @property
    def not_after(self) -> float:
        """The expiry of the signing certificate (epoch seconds)."""
        return to_seconds(self._signer().not_valid_after_utc)

    def sign(
        self,
        csr_pem: bytes,
        identity: Identity,
        now: float,
        expiry_s: float = NODE_EXPIRY_S,
        *,
        hosts: str | Sequence[str] = (),
        not_before: float = 0.0,
        entropy: Entropy = system_entropy,
    ) -> bytes:
        """Sign a certificate for the request's key and this identity. Returns PEM with
        intermediates.

        Only the public key of the request is used. The certificate is valid from an hour before
        ``now`` until ``now + expiry_s``; an expiry under an hour means the default of 90 days.
        ``hosts`` are further IP addresses and DNS names for which the certificate is valid.
        ``not_before`` moves the start of the validity to a later time, at most to ``now``.

        Raises:
            InvalidArgument: a host is neither an IP address nor a DNS name.
            InvalidCertificate: the request is malformed or not signed with its key.
            FailedPrecondition: this root has no key.
        """
        check_type("identity", identity, Identity, "an Identity")
        check_type("node_id", identity.node_id, str, "a string")
        check_type("swarm_id", identity.swarm_id, str, "a string")
        check_type("now", now, float | int, "a number of seconds")
        check_type("expiry_s", expiry_s, float | int, "a number of seconds")
        key = self._key()
        public = self._requested_key(as_bytes("csr_pem", csr_pem))
        signer = self._signer()
        if expiry_s < NODE_EXPIRY_MIN_S:
            expiry_s = NODE_EXPIRY_S
        unit = identity.role.organizational_unit
        subject = _swarm_name(identity.node_id, unit, identity.swarm_id)
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        names: list[x509.GeneralName] = [x509.DNSName(name) for name in names_of(identity)]
        names += map(_alternative_name, as_tuple(hosts))
        start = max(now - BACKDATE_S, min(not_before, now)) if not_before else now - BACKDATE_S
        certificate = (
            _builder(signer.subject, subject, public, entropy)
            .not_valid_before(to_datetime(start))
            .not_valid_after(to_datetime(now + expiry_s))
            .add_extension(_usage(leaf=True), critical=True)
            .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
            .add_extension(_authority(signer), critical=False)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .sign(key, hash_for(key))
        )
        return dump_bundle([certificate]) + self.intermediates_pem

    def accept(self, chain_pem: bytes, csr_pem: bytes, identity: Identity, now: float) -> bytes:
        """Verify a certificate that an external CA signed for this request and identity. Returns
        PEM with the intermediates up to this root.

        Raises:
            CertificateRejected: it does not match the request or this root.
            InvalidCertificate: it is malformed, or has no node's identity.
        """
        certificates = load_bundle(chain_pem)
        if public_der(public_key_of(certificates[0])) != public_der(self._requested_key(csr_pem)):
            raise CertificateRejected("the external CA signed a different key than requested")
        if is_ca(certificates[0]):
            raise CertificateRejected("the external CA issued a CA certificate instead of a node's")
        chain = dump_bundle(certificates) + self.intermediates_pem
        if self.verify(chain, now).identity != identity:
            raise CertificateRejected("the external CA signed a different identity than requested")
        return chain

    def cross_sign(self, cert_pem: bytes, *, entropy: Entropy = system_entropy) -> bytes:
        """Sign another root's certificate (same name, key and dates) with this root. Returns PEM.

        Raises:
            FailedPrecondition: this root has no key.
        """
        key, signer, other = self._key(), self._signer(), load_bundle(cert_pem)[0]
        public = public_key_of(other)
        return dump_bundle(
            [
                _builder(signer.subject, other.subject, public, entropy)
                .not_valid_before(other.not_valid_before_utc)
                .not_valid_after(other.not_valid_after_utc)
                .add_extension(_usage(leaf=False), critical=True)
                .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
                .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
                .add_extension(_authority(signer), critical=False)
                .sign(key, hash_for(key))
            ]
        )

    def verify(
        self, chain_pem: bytes, now: float, *, allow_expired: bool = False
    ) -> NodeCertificate:
        """Verify a node's certificate against this root and return its contents.

        With ``allow_expired``, the dates of the node's own certificate are not checked.

        Raises:
            CertificateRejected: no chain leads to the trusted root, or it is not valid at ``now``.
            InvalidCertificate: it is malformed, or has no node's identity.
        """
        check_type("now", now, float | int, "a number of seconds")
        chain_pem = as_bytes("chain_pem", chain_pem)
        leaf, *rest = load_bundle(chain_pem)
        if len(rest) >= CHAIN_MAX:
            raise CertificateRejected("the certificate chain is too long")
        trusted = load_bundle(self.cert_pem)
        current: x509.Certificate | None = leaf
        while current is not None:
            if current is not leaf or not allow_expired:
                _check_dates(current, now)
            for root in trusted:
                if signed_by(current, root):
                    _check_dates(root, now)
                    return NodeCertificate.parse(chain_pem)
            # Each step removes one certificate, so a cycle ends.
            issuer = next((c for c in rest if is_ca(c) and signed_by(current, c)), None)
            rest = [certificate for certificate in rest if certificate is not issuer]
            current = issuer
        raise CertificateRejected("the certificate was not signed by this swarm's root")

    def rotate(
        self, now: float, *, to: RootCA | None = None, entropy: Entropy = system_entropy
    ) -> Rotation:
        """Start to replace this root, by a newly created root or by ``to``, which must have its
        key.

        Raises:
            FailedPrecondition: this root has no key to cross-sign with.
        """
        check_type("to", to, RootCA | None, "a RootCA")
        target = to if to is not None else RootCA.create(now, entropy=entropy)
        return Rotation(self, target, self.cross_sign(target.cert_pem, entropy=entropy))

    def _key(self) -> PrivateKey:
        if self.key_pem is None:
            raise FailedPrecondition("the swarm's root key is not available: an external CA has it")
        return load_key(self.key_pem)

    def _signer(self) -> x509.Certificate:
        return load_bundle(self.signing_cert_pem or self.cert_pem)[0]

    @staticmethod
    def _requested_key(csr_pem: bytes) -> PublicKey:
        if not csr_pem:
            raise InvalidCertificate("the certificate request is empty")
        with parse_errors("the certificate request"):
            request = x509.load_pem_x509_csr(csr_pem)
            public = public_key_of(request)
            if not request.is_signature_valid:
                raise InvalidCertificate("the certificate request is not signed with its own key")
        return public


def _authority(signer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    key_identifier = extension(signer, x509.SubjectKeyIdentifier)
    if key_identifier is None:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(public_key_of(signer))
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_identifier)


def _check_dates(certificate: x509.Certificate, now: float) -> None:
    if now < to_seconds(certificate.not_valid_before_utc):
        raise CertificateRejected("the certificate is not valid yet", hint="compare the clocks")
    if now > to_seconds(certificate.not_valid_after_utc):
        raise CertificateRejected("the certificate has expired")


@exported_by("pyswarm.ca")
@attrs.frozen
class Rotation:
    """A rotation in progress: the old root, the new root, and the new root's cross-signed
    certificate."""

    current: RootCA
    target: RootCA
    cross_signed_pem: bytes = attrs.field(repr=False)

    @property
    def signer(self) -> RootCA:
        """The authority that signs until the rotation ends."""
        return RootCA.load(
            self.current.cert_pem,
            self.target.key_pem,
            signing_cert_pem=self.target.signing_cert_pem,
            intermediates_pem=self.cross_signed_pem,
        )

    def done_by(self, issuer: Issuer) -> bool:
        """Return whether a node that reports this issuer has its new certificate."""
        return issuer == self.target.issuer
