"""The root certificate authority of a swarm: it signs and verifies node certificates.

A :class:`RootCA` has two parts. ``cert_pem`` is what nodes trust, byte for byte as stored, because
join tokens contain its digest. The signer is a certificate with its key, usually of the same root.
During a rotation the signer is the *new* root. Every certificate then comes with the new root's
certificate, cross-signed by the old root, so that nodes which trust the old root accept it. A root
without a key can verify but not sign.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from datetime import timedelta
from ipaddress import ip_address

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID, SignatureAlgorithmOID as Signature

from pyswarm._base.arguments import as_tuple, check_type
from pyswarm._base.env import Entropy, system_entropy
from pyswarm._base.exports import exported_by
from pyswarm._base.seconds import as_seconds
from pyswarm._base.text_files import as_pem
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
    is_ca,
    load_bundle,
    names_of,
    signed_by,
    subject_of,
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
    public_der,
    public_key_of,
)
from .renewal import BACKDATE_S, NODE_EXPIRY_MIN_S, NODE_EXPIRY_S
from .request import load_csr
from .token import digest_of
from .verification import verify_chain

ROOT_EXPIRY_S = 630_720_000.0  # 20 years of 365 days
SERIAL_BYTES = 20  # the maximum in RFC 5280; the top bit stays clear
FIRST_DATE = -631_152_000  # the start of the year 1950, the first date in X.509
LAST_DATE = 253_402_300_799  # the end of the year 9999, the last date in X.509
SHORT_BACKDATE = 0.1
"""A certificate for less than an hour is backdated by this fraction of its lifetime. With a whole
hour, its renewal would be due as soon as it is issued."""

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


def _check_now(now: float, valid_s: float = 0.0) -> None:
    """Check that a certificate which is valid for ``valid_s`` can be issued at ``now``."""
    check_type("now", now, float | int, "a number of seconds")
    if not FIRST_DATE + BACKDATE_S <= now <= LAST_DATE - valid_s:
        raise InvalidArgument(
            f"now must be a time between the years 1950 and 9999, not {now!r}",
            hint="pass seconds since 1970, as time.time() returns them, and not milliseconds",
        )


def check_ca_certificate(certificate: x509.Certificate) -> None:
    """Check that a certificate can be a swarm's root, except for its dates.

    Raises:
        InvalidCertificate: it cannot; the message is Docker's if it has one.
    """
    if certificate.signature_algorithm_oid not in ACCEPTED_SIGNATURES:
        # Named by its OID, which every tool knows.
        raise InvalidCertificate(
            f"unsupported signature algorithm: {certificate.signature_algorithm_oid.dotted_string}",
            hint="a root must be signed with ECDSA or RSA PKCS#1 v1.5, and with SHA-256, SHA-384 "
            "or SHA-512; Ed25519 and RSA-PSS are supported only below the root",
        )
    public_key_of(certificate)
    if not is_ca(certificate):
        raise InvalidCertificate("the certificate is not one of a certificate authority")


def _without_keys(pem: bytes) -> bytes:
    """Return only the certificates of a file that also has a key, since they go to every node. Any
    other file stays as it is, because join tokens contain its digest."""
    return dump_bundle(load_bundle(pem)) if b"PRIVATE KEY" in pem else pem


@exported_by("pyswarm.ca")
@attrs.frozen
class RootCA:
    """A swarm's certificate authority, in PEM. ``repr`` shows its digest and no key."""

    cert_pem: bytes = attrs.field(repr=False, converter=_without_keys)
    key_pem: bytes | None = attrs.field(default=None, repr=False)
    signing_cert_pem: bytes = attrs.field(default=b"", repr=False, converter=_without_keys)
    intermediates_pem: bytes = attrs.field(default=b"", repr=False, converter=_without_keys)

    @classmethod
    def create(cls, now: float, *, entropy: Entropy = system_entropy) -> RootCA:
        """Create a root: ECDSA P-256, CN ``swarm-ca``, valid for 20 years from ``now``."""
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, CA_NAME)])
        return cls._create(name, now, entropy)

    @classmethod
    def _create(cls, name: x509.Name, now: float, entropy: Entropy) -> RootCA:
        _check_now(now, ROOT_EXPIRY_S)
        key = load_key(create_key(entropy))
        begin = (now - BACKDATE_S) // 60 * 60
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
        cert_pem = as_pem("cert_pem", cert_pem)
        key_pem = None if key_pem is None else as_pem("key_pem", key_pem)
        signing_cert_pem = as_pem("signing_cert_pem", signing_cert_pem or b"")
        intermediates_pem = as_pem("intermediates_pem", intermediates_pem or b"")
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
        expiry_s: float | str | timedelta = NODE_EXPIRY_S,
        *,
        hosts: str | Sequence[str] = (),
        not_before: float = 0.0,
        entropy: Entropy = system_entropy,
    ) -> bytes:
        """Sign a certificate for the request's key and this identity. Returns PEM with
        intermediates.

        Only the public key of the request is used. The certificate is valid from an hour before
        ``now`` until ``now + expiry_s``; 0 means the default of 90 days. A certificate for less
        than an hour is backdated by a tenth of ``expiry_s`` instead.
        ``hosts`` are further IP addresses and DNS names for which the certificate is valid.
        ``not_before`` moves the start of the validity to a later time, at most to ``now``.

        Raises:
            InvalidArgument: the node ID, the expiry or a host cannot be used in a certificate.
            InvalidCertificate: the request is malformed or not signed with its key.
            FailedPrecondition: this root has no key.
        """
        check_type("identity", identity, Identity, "a pyswarm.ca.Identity")
        check_type("node_id", identity.node_id, str, "a string")
        check_type("swarm_id", identity.swarm_id, str, "a string")
        _check_now(now)
        expiry_s = as_seconds(expiry_s)
        check_type("expiry_s", expiry_s, float | int, "a number of seconds")
        key = self._key()
        public = public_key_of(load_csr(as_pem("csr_pem", csr_pem)))
        signer = self._signer()
        if not 0 <= expiry_s <= LAST_DATE - now:
            raise InvalidArgument(
                f"invalid expiry_s {expiry_s!r}: expected a positive number of seconds that ends "
                "before the year 10000"
            )
        expiry_s = expiry_s or NODE_EXPIRY_S
        backdate = BACKDATE_S if expiry_s >= NODE_EXPIRY_MIN_S else expiry_s * SHORT_BACKDATE
        subject = subject_of(identity)
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        names: list[x509.GeneralName] = [x509.DNSName(name) for name in names_of(identity)]
        names += map(_alternative_name, as_tuple(hosts))
        start = max(now - backdate, min(not_before, now)) if not_before else now - backdate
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
        PEM with the intermediates up to this root, and without any other certificates.

        Raises:
            CertificateRejected: it does not match the request or this root.
            InvalidCertificate: it is malformed, or has no node's identity.
        """
        leaf, *rest = load_bundle(as_pem("chain_pem", chain_pem))
        requested = public_key_of(load_csr(as_pem("csr_pem", csr_pem)))
        if public_der(public_key_of(leaf)) != public_der(requested):
            raise CertificateRejected("the external CA signed a different key than requested")
        if is_ca(leaf):
            raise CertificateRejected("the external CA issued a CA certificate instead of a node's")
        below = _descendants(load_bundle(self.cert_pem + self.intermediates_pem), rest)
        chain = dump_bundle([leaf, *below]) + self.intermediates_pem
        if (signed := self.verify(chain, now).identity) != identity:
            raise CertificateRejected(
                "the external CA signed a different identity than requested: "
                f"{_describe(signed)} instead of {_describe(identity)}"
            )
        return chain

    def cross_sign(self, cert_pem: bytes, *, entropy: Entropy = system_entropy) -> bytes:
        """Sign another root's certificate (same name, key and dates) with this root. Returns PEM.

        Raises:
            FailedPrecondition: this root has no key.
        """
        key, signer, other = self._key(), self._signer(), load_bundle(cert_pem)[0]
        public = public_key_of(other)
        # Certificates refer to their issuer by this identifier, and CAs derive it in several ways.
        identifier = extension(other, x509.SubjectKeyIdentifier)
        identifier = identifier or x509.SubjectKeyIdentifier.from_public_key(public)
        return dump_bundle(
            [
                _builder(signer.subject, other.subject, public, entropy)
                .not_valid_before(other.not_valid_before_utc)
                .not_valid_after(other.not_valid_after_utc)
                .add_extension(_usage(leaf=False), critical=True)
                .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
                .add_extension(identifier, critical=False)
                .add_extension(_authority(signer), critical=False)
                .sign(key, hash_for(key))
            ]
        )

    def verify(
        self, chain_pem: bytes, now: float, *, allow_expired: bool = False
    ) -> NodeCertificate:
        """Verify a node's certificate against this root and return its contents.

        The result is that of a TLS handshake: usages, name constraints and path lengths apply. With
        ``allow_expired``, only the root's dates are checked.

        Raises:
            CertificateRejected: no valid chain leads to the trusted root at ``now``.
            InvalidCertificate: it is malformed, or has no node's identity.
        """
        check_type("now", now, float | int, "a number of seconds")
        if math.isnan(now):  # every comparison with a date would be false
            raise InvalidArgument("now must be a number of seconds, not nan")
        chain_pem = as_pem("chain_pem", chain_pem)
        chain = load_bundle(chain_pem)
        if self.intermediates_pem:  # `ssl` reports a peer's certificate without its chain
            chain += [link for link in load_bundle(self.intermediates_pem) if link not in chain]
        verify_chain(chain, load_bundle(self.cert_pem), now, allow_expired=allow_expired)
        return NodeCertificate.parse(chain_pem, self.cert_pem)

    def rotate(
        self, now: float, *, to: RootCA | None = None, entropy: Entropy = system_entropy
    ) -> Rotation:
        """Start to replace this root, by a newly created root or by ``to``, which must have its
        key.

        Raises:
            FailedPrecondition: this root has no key to cross-sign with.
        """
        check_type("to", to, RootCA | None, "a RootCA")
        check_type("now", now, float | int, "a number of seconds")
        signer = self._signer()
        has_identifier = extension(signer, x509.SubjectKeyIdentifier) is not None
        if to is None and forbids_intermediates(signer) and has_identifier:
            # A certificate with its issuer's name does not count as an intermediate. Only their key
            # identifiers then tell the two roots apart.
            to = RootCA._create(signer.subject, now, entropy)
        target = to if to is not None else RootCA.create(now, entropy=entropy)
        return Rotation(self, target, self.cross_sign(target.cert_pem, entropy=entropy))

    def _key(self) -> PrivateKey:
        if self.key_pem is None:
            raise FailedPrecondition("the swarm's root key is not available: an external CA has it")
        return load_key(self.key_pem, is_known=True)

    def _signer(self) -> x509.Certificate:
        return load_bundle(self.signing_cert_pem or self.cert_pem)[0]


def forbids_intermediates(certificate: x509.Certificate) -> bool:
    """Return whether a CA has ``pathlen:0``, and so may sign only the certificates of nodes."""
    return extension(certificate, x509.BasicConstraints) == x509.BasicConstraints(True, 0)


def _descendants(
    known: list[x509.Certificate], offered: list[x509.Certificate]
) -> list[x509.Certificate]:
    """Return the ``offered`` certificates that descend from a ``known`` one, in their order.

    CAs also send their root, and links to other roots. OpenSSL would follow those to a dead end.
    """
    issuers = [Issuer.of(certificate) for certificate in known]
    offered = [
        c for c in dict.fromkeys(offered) if Issuer.of(c) not in issuers and not signed_by(c, c)
    ]
    reached = list(known)
    for issuer in reached:  # the list grows until no further certificate is reached
        reached += [c for c in offered if c not in reached and signed_by(c, issuer)]
    return [certificate for certificate in offered if certificate in reached]


def _describe(identity: Identity) -> str:
    return f"{identity.role} {identity.node_id!r} of swarm {identity.swarm_id!r}"


def _authority(signer: x509.Certificate) -> x509.AuthorityKeyIdentifier:
    key_identifier = extension(signer, x509.SubjectKeyIdentifier)
    if key_identifier is None:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(public_key_of(signer))
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_identifier)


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
        return RootCA(
            self.current.cert_pem,
            self.target.key_pem,
            signing_cert_pem=self.target.signing_cert_pem or self.target.cert_pem,
            intermediates_pem=self.target.intermediates_pem
            + self.cross_signed_pem
            + self.current.intermediates_pem,
        )
