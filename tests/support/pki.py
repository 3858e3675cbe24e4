"""A company's PKI for tests, built without pyswarm's CA, and OpenSSL's verdict on its chains."""

from __future__ import annotations

import ssl
import time
from contextlib import suppress
from datetime import UTC, datetime
from hashlib import sha256

import attrs
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from pyswarm._runtime.tls import Credentials
from pyswarm.ca import Identity, RootCA
from pyswarm.ca.keys import dump_key, public_der

NOW = float(int(time.time()))  # OpenSSL compares with the real clock
DAY = 86_400.0
MANAGER = Identity("node1", "manager", "swarm1")
WORKER = Identity("node1", "worker", "swarm1")
SERVER, CLIENT = ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH


def new_key():
    return ec.generate_private_key(ec.SECP256R1())


NODE_KEY = new_key()


def name(text):
    return x509.Name.from_rfc4514_string(text)


def purposes(*oids):
    return x509.ExtendedKeyUsage(oids)


def usages(*allowed):
    names = [
        "digital_signature",
        "content_commitment",
        "key_encipherment",
        "data_encipherment",
        "key_agreement",
        "key_cert_sign",
        "crl_sign",
        "encipher_only",
        "decipher_only",
    ]
    return x509.KeyUsage(**{one: one in allowed for one in names})


def path_length(length):
    return x509.BasicConstraints(True, length)


def key_identifier(public):
    return sha256(public_der(public)).digest()[:20]  # pyswarm's own CA uses SHA-1


@attrs.frozen
class Authority:
    """A CA. ``chain`` has its certificate and those above it, without the root."""

    subject: x509.Name
    key: object
    pem: bytes = b""
    chain: bytes = b""

    @classmethod
    def root(cls, common_name="root", *extensions, key=None, **options):
        own = cls(name(f"CN={common_name}"), key or new_key())
        return attrs.evolve(own.certify(own, *extensions, **options), chain=b"")

    @property
    def key_pem(self):
        return dump_key(self.key)

    def load(self, *, with_key=True):
        return RootCA.load(self.pem, self.key_pem if with_key else None)

    def child(self, common_name="issuing", *extensions, key=None, **options):
        other = Authority(name(f"CN={common_name}"), key or new_key())
        return self.certify(other, *extensions, **options)

    def certify(self, other, *extensions, **options):
        """Return ``other`` with a new certificate from this CA."""
        extensions = [path_length(None), usages("key_cert_sign"), *extensions]
        pem = self.issue(other.subject, other.key.public_key(), extensions, **options)
        return Authority(other.subject, other.key, pem, pem + self.chain)

    def leaf(self, *extensions, identity=MANAGER, days=90, **options):
        """Return a node's certificate for ``NODE_KEY``, without its chain."""
        unit = identity.role.organizational_unit
        subject = name(f"CN={identity.node_id},OU={unit},O={identity.swarm_id}")
        names = x509.SubjectAlternativeName([x509.DNSName(unit), x509.DNSName(identity.node_id)])
        extensions = [names, usages("digital_signature"), purposes(SERVER, CLIENT), *extensions]
        return self.issue(subject, NODE_KEY.public_key(), extensions, days=days, **options)

    def sign_verbatim(self, request, *extensions, **options):
        """Answer a ``SigningRequest`` from its CSR alone, as text."""
        csr = x509.load_pem_x509_csr(request.csr)
        extensions = [*(entry.value for entry in csr.extensions), *extensions]
        leaf = self.issue(csr.subject, csr.public_key(), extensions, days=90, **options)
        return (leaf + self.chain).decode()

    def issue(
        self, subject, public, extensions, *, begin=NOW - 10 * DAY, days=2000, without=(),
        critical=(), digest=hashes.SHA256, pss=False,
    ):  # fmt: skip
        """Sign a certificate. A later extension replaces an earlier one of its kind."""
        builder = x509.CertificateBuilder(
            self.subject, subject, public, x509.random_serial_number()
        )
        builder = builder.not_valid_before(datetime.fromtimestamp(begin, UTC))
        builder = builder.not_valid_after(datetime.fromtimestamp(NOW + days * DAY, UTC))
        identifiers = [
            x509.SubjectKeyIdentifier(key_identifier(public)),
            x509.AuthorityKeyIdentifier(key_identifier(self.key.public_key()), None, None),
        ]
        for value in {one.oid: one for one in [*identifiers, *extensions, *critical]}.values():
            if type(value) not in without:
                builder = builder.add_extension(value, value in critical)
        algorithm = None if isinstance(self.key, ed25519.Ed25519PrivateKey) else digest()
        pad = None
        if pss and isinstance(self.key, rsa.RSAPrivateKey):
            pad = padding.PSS(padding.MGF1(algorithm), padding.PSS.MAX_LENGTH)
        return builder.sign(self.key, algorithm, rsa_padding=pad).public_bytes(Encoding.PEM)


_PEER_ROOT = Authority.root("the root of the peer")
_PEER_CHAIN = _PEER_ROOT.leaf()


def tls_accepts(chain, roots, *, as_server=True):
    """Return whether a node that trusts ``roots`` completes handshakes with the owner of ``chain``,
    as a client and with ``as_server`` also as a server."""
    owner = Credentials(dump_key(NODE_KEY), chain, _PEER_ROOT.pem)
    peer = Credentials(dump_key(NODE_KEY), _PEER_CHAIN, roots)
    try:
        return _connects(owner, peer) and (not as_server or _connects(peer, owner))
    except ssl.SSLError:
        return False


def _connects(client, server):
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = (
        client.client_context().wrap_bio(down, up),
        server.server_context().wrap_bio(up, down, server_side=True),
    )
    for end in ends * 2:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return all(end.getpeercert(binary_form=True) for end in ends)
