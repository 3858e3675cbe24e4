"""Certificate signing requests (CSRs) that name a node.

:meth:`RootCA.sign` uses only the key of a request. An external CA may also copy its subject and
extensions, so a manager passes on only a request that asks for the node's own identity.
"""

from __future__ import annotations

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from pyswarm.errors import InvalidCertificate
from pyswarm.model.identity import Identity

from .certificate import names_of, subject_of
from .keys import hash_for, load_key, parse_errors, public_key_of


def csr_for(key_pem: bytes, identity: Identity) -> bytes:
    """Create a request (PEM) with the subject and the DNS names of ``identity``."""
    key = load_key(key_pem)
    builder = x509.CertificateSigningRequestBuilder(subject_of(identity))
    request = builder.add_extension(_names(identity), critical=False).sign(key, hash_for(key))
    return request.public_bytes(Encoding.PEM)


def load_csr(csr_pem: bytes) -> x509.CertificateSigningRequest:
    """Parse a request.

    Raises:
        InvalidCertificate: it is malformed, has an unsupported key, or is not signed with that key.
    """
    if not csr_pem:
        raise InvalidCertificate("the certificate request is empty")
    with parse_errors("the certificate request", csr_pem, "CERTIFICATE REQUEST"):
        request = x509.load_pem_x509_csr(csr_pem)
        public_key_of(request)
        if not request.is_signature_valid:
            raise InvalidCertificate("the certificate request is not signed with its own key")
    return request


def asks_only_for(request: x509.CertificateSigningRequest, identity: Identity) -> bool:
    """Return whether a request is as :func:`csr_for` creates it, or has nothing but a key, like
    those of :func:`~pyswarm.ca.create_csr`."""
    with parse_errors("the certificate request"):
        extensions = [entry.value for entry in request.extensions]
        asked = request.subject, extensions, len(request.attributes)
    # The extensions are one attribute. A CA might read further extensions from a second one.
    return asked in ((subject_of(identity), [_names(identity)], 1), (x509.Name([]), [], 0))


def _names(identity: Identity) -> x509.SubjectAlternativeName:
    return x509.SubjectAlternativeName(map(x509.DNSName, names_of(identity)))
