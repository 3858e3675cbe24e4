"""TLS contexts from the certificates of :mod:`pyswarm.ca`, which itself does no I/O."""

from __future__ import annotations

import ssl

from pyswarm._base.text_files import as_pem
from pyswarm._io.host.paths import as_private_file
from pyswarm.errors import InvalidCertificate


def tls_contexts(
    root_pem: bytes | str, cert_pem: bytes | str, key_pem: bytes | str
) -> tuple[ssl.SSLContext, ssl.SSLContext]:
    """Return a server and a client context for mutual TLS 1.3.

    Both present the certificate chain ``cert_pem``, and trust only the certificates in
    ``root_pem``. The server admits every certificate under those roots, whatever its role. A client
    names the role or node ID that it expects as ``server_hostname``, such as ``"swarm-manager"``.

    Raises:
        InvalidCertificate: an argument is malformed, or the key is not the certificate's.
    """
    roots = as_pem("root_pem", root_pem).decode("ascii", "ignore")  # drops a byte order mark
    identity = as_pem("cert_pem", cert_pem) + b"\n" + as_pem("key_pem", key_pem)
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.num_tickets = 0  # a resumed session would outlive an expired certificate
    client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context in (server, client):
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.verify_mode = ssl.CERT_REQUIRED
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the root may be an intermediate CA
        try:
            context.load_verify_locations(cadata=roots)
            with as_private_file(identity) as path:
                context.load_cert_chain(path, password="")  # never prompt for a password
        except (ssl.SSLError, ValueError) as error:
            raise InvalidCertificate(
                f"the certificates cannot be used for TLS: {error}",
                hint="pass the root, the certificate and its unencrypted key as PEM, in that order",
            ) from None
    return server, client
