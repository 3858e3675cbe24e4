"""Tries a new certificate in a TLS handshake in memory, before anything depends on it.

``pyswarm.ca`` verifies chains with cryptography, but connections use OpenSSL. Where the two differ,
a rotation would give every node a certificate that no peer accepts.
"""

import ssl
from contextlib import suppress

from pyswarm._io.clock import wall_time
from pyswarm._runtime.tls.credentials import Credentials
from pyswarm.ca import RootCA
from pyswarm.errors import InvalidCertificate
from pyswarm.model import Identity, Role

_IGNORE_DATES = 0x200000  # X509_V_FLAG_NO_CHECK_TIME: a new certificate may begin a little later


def try_root(root: RootCA) -> None:
    """Try a certificate of a root that has its key. Raises ``InvalidCertificate``."""
    identity = Identity("probe", Role.MANAGER, "probe")
    try_handshake(Credentials.signed_by(root, identity, wall_time(), 3600.0))


def try_handshake(credentials: Credentials) -> None:
    """Raise ``InvalidCertificate`` unless a peer with the same roots accepts the certificate."""
    try:
        client, server = credentials.client_context(), credentials.server_context()
        if not credentials.identity.is_manager:  # a worker need not be a server
            client.verify_mode = ssl.CERT_NONE
        for context in client, server:
            context.verify_flags |= _IGNORE_DATES
        up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
        ends = client.wrap_bio(down, up), server.wrap_bio(up, down, server_side=True)
        for end in ends:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
        for end in ends:  # TLS 1.3 takes two rounds
            end.do_handshake()
    except ssl.SSLError as error:
        raise InvalidCertificate(
            "OpenSSL refuses the certificates of this CA in a TLS handshake: "
            f"{getattr(error, 'verify_message', None) or error.reason}",
            hint="if a CA's key spells out the parameters of its curve, convert it with `openssl "
            "ec -param_enc named_curve`, and issue that CA's certificate again",
        ) from None


def is_usable(credentials: Credentials) -> bool:
    """Return whether a peer with the same roots accepts the certificate."""
    try:
        try_handshake(credentials)
    except InvalidCertificate:
        return False
    return True
