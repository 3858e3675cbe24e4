"""A node's key and certificate, the root it trusts, and the TLS contexts made from them.

On disk the credentials are separate files (see ``keyfiles``). In memory and in backups they are a
single record in the node's state, so that key and certificate always match. That state is encrypted
with the directory's data keys, which the unlock key wraps while autolock is on: the key is never
stored in plain text while the swarm is locked.
"""

from __future__ import annotations

import ssl
from functools import cached_property

import attrs
import msgpack
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from pyswarm._base.env import Entropy, system_entropy
from pyswarm._io.host.paths import as_private_file
from pyswarm._io.net.shared_secret import CONTROL_PROTOCOL
from pyswarm.ca import Issuer, NodeCertificate, RootCA, create_csr, create_key
from pyswarm.ca.certificate import dump_bundle, find_anchor, find_path, load_bundle, signed_by
from pyswarm.ca.keys import load_key, public_der, public_key_of
from pyswarm.errors import CertificateExpired, ForeignCertificate, InvalidArgument
from pyswarm.model import Identity, TLSInfo
from pyswarm.model.session import Trust

TRAFFIC_ALPN = "pyswarm-traffic"
"""The ALPN protocol of connections that forward client traffic to tasks instead of messages."""

BLOB = "certificate"  # name of the record in the node's state
BLOB_FORMAT = 2  # format 1 had no `as_of`


@attrs.frozen
class Credentials:
    """A node's key, certificate and trusted roots, all PEM. ``repr`` shows no key."""

    key_pem: bytes = attrs.field(repr=False)
    chain_pem: bytes = attrs.field(repr=False)
    root_pem: bytes = attrs.field(repr=False)
    coming_pem: bytes = attrs.field(default=b"", repr=False)
    """The next root, trusted as well while a rotation is in progress."""
    as_of: tuple[float, int] = (0.0, 0)
    """The time and version at which the swarm announced these roots; see
    :class:`pyswarm.model.session.Trust`."""

    @cached_property
    def certificate(self) -> NodeCertificate:
        """The parsed certificate."""
        return NodeCertificate.parse(self.chain_pem, self.root_pem + self.coming_pem)

    @property
    def identity(self) -> Identity:
        """The identity in the certificate."""
        return self.certificate.identity

    @cached_property
    def issuer(self) -> Issuer:
        """The trusted root at which the chain ends, or else the certificate's direct issuer."""
        roots = self.root_pem + self.coming_pem
        return find_anchor(self.chain_pem, roots) or self.certificate.issuer(roots)

    @property
    def tls(self) -> TLSInfo:
        """The TLS state that the node reports to the leader."""
        issuer = self.issuer
        return TLSInfo(self.root_pem, issuer.subject, issuer.public_key)

    @property
    def trust(self) -> Trust:
        """The roots that the node trusts."""
        return Trust(self.root_pem, self.coming_pem, as_of=self.as_of)

    @property
    def anchors(self) -> tuple[bytes, ...]:
        """The trusted roots to which the certificate chains. During a rotation, that includes the
        next root only once the certificate has been renewed."""
        is_renewed = self.coming_pem and self.issuer == Issuer.of(load_bundle(self.coming_pem)[0])
        return (self.root_pem, self.coming_pem) if is_renewed else (self.root_pem,)

    @property
    def is_anchored(self) -> bool:
        """Whether the certificate chains to a trusted root, whatever their validity periods are."""
        return find_anchor(self.chain_pem, self.root_pem + self.coming_pem) is not None

    @property
    def intermediates_pem(self) -> bytes:
        """The certificates between the node's own and the current root."""
        return dump_bundle(find_path(load_bundle(self.chain_pem), load_bundle(self.root_pem))[1:-1])

    def trusting(self, trust: Trust) -> Credentials:
        """Return the same certificate with other trusted roots."""
        return attrs.evolve(self, root_pem=trust.root, coming_pem=trust.coming, as_of=trust.as_of)

    def has_signed(self, leaf_der: bytes) -> bool:
        """Return whether a trusted root (or its cross-signed version) issued this certificate."""
        leaf = x509.load_der_x509_certificate(leaf_der)
        return any(
            signed_by(leaf, certificate)
            for certificate in load_bundle(self.root_pem + self.coming_pem)
        )

    @classmethod
    def signed_by(
        cls,
        root: RootCA,
        identity: Identity,
        now: float,
        expiry_s: float,
        *,
        entropy: Entropy = system_entropy,
    ) -> Credentials:
        """Create a key with a certificate from ``root``, which must include its private key."""
        key = create_key(entropy)
        chain = root.sign(create_csr(key), identity, now, expiry_s, entropy=entropy)
        return cls(key, chain, root.cert_pem)

    def check(self, now: float) -> None:
        """Raise ``CertificateRejected`` or ``InvalidCertificate`` unless a trusted root validates
        the certificate at ``now``."""
        anchor = self.anchors[-1] if self.is_anchored else self.root_pem
        RootCA.load(anchor).verify(self.chain_pem, now)

    def check_own(self, identity: Identity, now: float) -> None:
        """Raise ``ForeignCertificate`` unless the certificate identifies ``identity`` to peers with
        these roots.

        Any role is accepted: a node may stop between a change of its role and its next certificate.
        The validity period is ignored too: an expired certificate is replaced, and the clock may be
        wrong. Only an expired root raises ``CertificateExpired``, because it can sign no
        replacement.
        """
        actual = self.identity
        if not key_matches_certificate(self.key_pem, self.chain_pem):
            raise ForeignCertificate("the node's key is not the key of its certificate")
        if actual.swarm_id != identity.swarm_id:
            raise ForeignCertificate(
                f"the certificate is of swarm {actual.swarm_id}, the node of {identity.swarm_id}"
            )
        if actual.node_id != identity.node_id:
            raise ForeignCertificate(
                f"the certificate is that of node {actual.node_id}, this is {identity.node_id}"
            )
        roots = load_bundle(self.root_pem + self.coming_pem)
        if all(root.not_valid_after_utc.timestamp() < now for root in roots):
            raise CertificateExpired(
                "the swarm's root certificate has expired, according to this host's clock",
                hint="check the date of this host; if it is right, force a new cluster on one "
                "manager, which replaces the root and keeps all data, and join the others again",
            )
        if not self.is_anchored:
            raise ForeignCertificate(
                "the roots that the node trusts do not vouch for its own certificate: the "
                "certificate was not signed by this swarm's root"
            )

    def to_bytes(self) -> bytes:
        """Encode the record."""
        packed: bytes = msgpack.packb((BLOB_FORMAT, *attrs.astuple(self)))
        return packed

    @classmethod
    def from_bytes(cls, data: bytes) -> Credentials:
        """Decode the record. Raises ``InvalidArgument`` if ``data`` is not such a record."""
        try:
            version, *parts = msgpack.unpackb(data)
        except Exception:
            raise InvalidArgument("the record of the node's certificate cannot be read") from None
        if version not in (1, BLOB_FORMAT):
            raise InvalidArgument(
                f"the node's certificate has format {version!r}, this version reads {BLOB_FORMAT}"
            )
        if version == 1:
            parts.append((0.0, 0))
        key, chain, root, coming, as_of = parts
        return cls(key, chain, root, coming, tuple(as_of))

    def server_context(self) -> ssl.SSLContext:
        """Return the context for incoming connections. Joining nodes have no certificate yet."""
        context = _context(ssl.PROTOCOL_TLS_SERVER)
        context.verify_mode = ssl.CERT_OPTIONAL
        context.num_tickets = 0  # no session resumption: every peer presents its certificate
        # A connection without an ALPN protocol carries ordinary messages between nodes.
        context.set_alpn_protocols([TRAFFIC_ALPN, CONTROL_PROTOCOL])
        context.load_verify_locations(cadata=(self.root_pem + self.coming_pem).decode())
        return self._load_into(context)

    def client_context(self, *, for_traffic: bool = False) -> ssl.SSLContext:
        """Return the context for connections to members."""
        context = joining_context(self.root_pem + self.coming_pem)
        if for_traffic:
            context.set_alpn_protocols([TRAFFIC_ALPN])
        return self._load_into(context)

    def _load_into(self, context: ssl.SSLContext) -> ssl.SSLContext:
        with as_private_file(self.chain_pem + self.key_pem) as path:
            context.load_cert_chain(path)
        return context


def key_matches_certificate(key_pem: bytes, chain_pem: bytes) -> bool:
    """Return whether the key belongs to the first certificate of the chain."""
    public = public_der(load_key(key_pem).public_key())
    return public_der(public_key_of(load_bundle(chain_pem)[0])) == public


def joining_context(root_pem: bytes) -> ssl.SSLContext:
    """Return the context of a joining node that knows the root and has no certificate yet. Members
    are identified by their certificates, not by host names."""
    context = _context(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=root_pem.decode())
    return context


def _context(protocol: int) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the root may be an intermediate CA
    return context


def certificate_of(der: bytes) -> NodeCertificate:
    """Parse a certificate that TLS has verified. Raises ``InvalidCertificate``."""
    return NodeCertificate.parse(x509.load_der_x509_certificate(der).public_bytes(Encoding.PEM))
