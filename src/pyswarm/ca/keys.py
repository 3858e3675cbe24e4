"""Private keys and certificate requests, as PEM bytes.

Keys are ECDSA on P-256, in PKCS#8. :mod:`.request` has the requests that name a node.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes

from pyswarm._base.arguments import as_bytes
from pyswarm._base.env import Entropy, system_entropy
from pyswarm._base.text_files import as_pem
from pyswarm.errors import InvalidCertificate, SwarmError, Unauthenticated

from .pem import explain_bad_pem

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
PublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey

P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551
RSA_BITS_MIN = 2048
_CURVES = (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)


def create_key(entropy: Entropy = system_entropy) -> bytes:
    """Create an ECDSA P-256 key (PKCS#8 PEM). The same entropy gives the same key."""
    # 64 extra bits against bias: FIPS 186-4, B.4.1
    random_number = int.from_bytes(entropy(40), "big")
    key = ec.derive_private_key(random_number % (P256_ORDER - 1) + 1, ec.SECP256R1())
    return dump_key(key)


def create_csr(key_pem: bytes) -> bytes:
    """Create a certificate request (PEM) for this key, with an empty subject: the CA sets it."""
    key = load_key(key_pem)
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    return builder.sign(key, hash_for(key)).public_bytes(serialization.Encoding.PEM)


def dump_key(key: PrivateKey) -> bytes:
    """Encode a key as PKCS#8 PEM, not encrypted."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def load_key(key_pem: bytes, *, is_known: bool = False) -> PrivateKey:
    """Parse a PEM key (PKCS#8 or an older form). ``is_known`` skips the test of an RSA key's
    factors, for a key that has passed it before.

    Raises:
        InvalidCertificate: it is malformed or of an unsupported kind.
    """
    key_pem = as_pem("the key", key_pem)
    with parse_errors("the private key", key_pem, "PRIVATE KEY"):
        key = serialization.load_pem_private_key(key_pem, None, unsafe_skip_rsa_key_validation=True)
        if isinstance(key, rsa.RSAPrivateKey):
            _check_rsa_key(key.private_numbers(), is_known)
    check_public_key(key.public_key())
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
    return key


def _check_rsa_key(key: rsa.RSAPrivateNumbers, is_known: bool) -> None:
    """Check what OpenSSL checks, but with Fermat's primality test. OpenSSL's own test holds the GIL
    for about 0.3 s with 4096 bits, so even in a thread it would stall a leader."""
    if not _is_consistent(key):
        raise InvalidCertificate("the private key is damaged: its RSA parameters do not match")
    if not is_known and any(pow(3, factor - 1, factor) != 1 for factor in (key.p, key.q)):
        raise InvalidCertificate("the private key is invalid: one of its RSA factors is not prime")


def _is_consistent(key: rsa.RSAPrivateNumbers) -> bool:
    public = key.public_numbers
    return (
        key.p * key.q == public.n
        and key.iqmp == pow(key.q, -1, key.p)
        and all(
            exponent == key.d % (factor - 1) == pow(public.e, -1, factor - 1)
            for exponent, factor in ((key.dmp1, key.p), (key.dmq1, key.q))
        )
    )


def public_key_of(holder: x509.Certificate | x509.CertificateSigningRequest) -> PublicKey:
    """Return the public key of a certificate or request.

    Raises:
        InvalidCertificate: it is too weak or unsupported; the message is Docker's if it has one.
    """
    with parse_errors("the public key"):
        return check_public_key(holder.public_key())


@contextmanager
def parse_errors(what: str, pem: bytes | None = None, label: str = "") -> Iterator[None]:
    """Convert all exceptions of parsing ``what`` to one error.

    The parser raises a dozen types, some only when a field is first read, and none tells a user
    more than that the data is malformed. With ``pem`` and the ``label`` that it should have, the
    error names the cause.

    Raises:
        InvalidCertificate: ``what`` is malformed.
    """
    try:
        yield
    except SwarmError, AssertionError:
        raise
    except Exception:
        cause = f": {explain_bad_pem(pem, label)}" if isinstance(pem, bytes) else ""
        raise InvalidCertificate(f"{what} cannot be read{cause}") from None


def check_public_key(key: object) -> PublicKey:
    """Return ``key`` if it is supported.

    Raises:
        InvalidCertificate: it is too weak or unsupported; the message is Docker's if it has one.
    """
    if isinstance(key, rsa.RSAPublicKey):
        if key.key_size < RSA_BITS_MIN:
            raise InvalidCertificate("unsupported RSA key parameters")
        return key
    if isinstance(key, ec.EllipticCurvePublicKey):
        if not isinstance(key.curve, _CURVES):
            raise InvalidCertificate("unsupported ECDSA key parameters")
        return key
    raise InvalidCertificate("unsupported key: neither RSA nor ECDSA")


def hash_for(key: PrivateKey) -> hashes.SHA256 | hashes.SHA384 | hashes.SHA512:
    """Return the hash for signatures with this key, as wide as its curve."""
    if isinstance(key, ec.EllipticCurvePrivateKey):
        if key.curve.key_size > 384:
            return hashes.SHA512()
        if key.curve.key_size > 256:
            return hashes.SHA384()
    return hashes.SHA256()


def sign_bytes(key_pem: bytes, data: bytes) -> bytes:
    """Return a signature of ``data``, which :func:`is_signature_of` checks."""
    key = load_key(key_pem)
    if isinstance(key, rsa.RSAPrivateKey):
        return key.sign(data, padding.PKCS1v15(), hashes.SHA256())
    return key.sign(data, ec.ECDSA(hashes.SHA256()))


def is_signature_of(key: PublicKey, signature: bytes, data: bytes) -> bool:
    """Return whether the owner of ``key`` has signed ``data``."""
    try:
        if isinstance(key, rsa.RSAPublicKey):
            key.verify(signature, data, padding.PKCS1v15(), hashes.SHA256())
        else:
            key.verify(signature, data, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        return False
    return True


def public_der(key: PublicKeyTypes) -> bytes:
    """Encode a public key as SubjectPublicKeyInfo (DER), to compare keys."""
    return key.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def lock_key(key_pem: bytes, passphrase: bytes) -> bytes:
    """Encrypt a key (``ENCRYPTED PRIVATE KEY``), as autolocked managers keep it on disk."""
    return load_key(key_pem).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(as_bytes("passphrase", passphrase)),
    )


def unlock_key(locked_pem: bytes, passphrase: bytes) -> bytes:
    """Decrypt a key of :func:`lock_key`.

    Raises:
        Unauthenticated: the passphrase is wrong.
        InvalidCertificate: it is not an encrypted key.
    """
    locked_pem, passphrase = as_pem("the key", locked_pem), as_bytes("passphrase", passphrase)
    if b"ENCRYPTED" not in locked_pem:
        raise InvalidCertificate("the private key is not encrypted")
    try:
        key = serialization.load_pem_private_key(locked_pem, passphrase)
    except ValueError, TypeError, UnsupportedAlgorithm:
        raise Unauthenticated("the private key cannot be decrypted with this key") from None
    check_public_key(key.public_key())
    assert isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey)
    return dump_key(key)
