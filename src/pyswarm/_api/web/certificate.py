"""The TLS certificate of a dashboard that other hosts can reach."""

from __future__ import annotations

import os
import ssl
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID

from pyswarm._io.clock import wall_time
from pyswarm._io.host.paths import as_private_file
from pyswarm._io.net.addresses import is_ip
from pyswarm._io.net.tls_server import certificate_context, logger
from pyswarm.errors import InvalidArgument

LIFETIME = timedelta(days=90)
"""The lifetime of a self-signed certificate. It is replaced after half of that time."""


class ServerCertificate:
    """The certificate of a dashboard at ``host``. Raises ``InvalidArgument`` for unusable files.

    Without ``files`` the certificate is self-signed: browsers warn of it, and scrapes need
    ``insecure_skip_verify``.
    """

    def __init__(self, files: tuple[str, str] | None, host: str) -> None:
        self._files = files
        self._host = host
        self._began_at = wall_time()
        self._logged_error = ""
        self._context = self._load()
        self._loaded_version = self._version()

    def context(self) -> ssl.SSLContext:
        """Return the context for a new connection. A self-signed certificate is renewed when that
        is due, and files are read again when they have changed."""
        try:
            if (version := self._version()) != self._loaded_version:
                self._context, self._loaded_version, self._logged_error = self._load(), version, ""
        except (InvalidArgument, OSError) as error:  # perhaps only one file is replaced so far
            if str(error) != self._logged_error:
                self._logged_error = str(error)
                logger.warning("the dashboard keeps its previous certificate: %s", error)
        return self._context

    def _version(self) -> object:
        """Return a value that changes whenever the certificate must be loaded again."""
        if self._files is None:
            return (wall_time() - self._began_at) // (LIFETIME.total_seconds() / 2)
        return [(stat.st_ino, stat.st_mtime_ns) for stat in map(os.stat, self._files)]

    def _load(self) -> ssl.SSLContext:
        if self._files is not None:
            return certificate_context(*self._files)
        now = datetime.fromtimestamp(wall_time(), UTC)
        with as_private_file(self_signed(self._host, now)) as path:
            return certificate_context(path, path)


def self_signed(host: str, now: datetime) -> bytes:
    """Create a key and a certificate for ``host``, as PEM."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "pyswarm")])
    host_name = x509.IPAddress(ip_address(host)) if is_ip(host) else x509.DNSName(host)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - timedelta(hours=1))
        .not_valid_after(now + LIFETIME)
        .add_extension(x509.SubjectAlternativeName([host_name]), critical=False)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .sign(key, hashes.SHA256())
    )
    return certificate.public_bytes(serialization.Encoding.PEM) + key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
