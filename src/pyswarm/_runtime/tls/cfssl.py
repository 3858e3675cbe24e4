"""The client of the CFSSL servers in a swarm's settings, which Docker's ``--external-ca`` names.

It is an ordinary signing function, so it blocks, and its answers are verified like any other. As in
Docker, it tries the servers in their order, uses no proxy, and presents the manager's certificate.
"""

from __future__ import annotations

import json
import ssl
from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from urllib.parse import SplitResult, urlsplit

import attrs
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from pyswarm._io.host.paths import as_private_file
from pyswarm._runtime.tls.credentials import Credentials
from pyswarm._runtime.tls.external import SIGN_TIMEOUT_S, SigningFunction, SigningRequest
from pyswarm.ca import RootCA
from pyswarm.ca.certificate import load_bundle
from pyswarm.ca.keys import hash_for, load_key
from pyswarm.errors import ExternalCAFailed, InvalidArgument, InvalidCertificate
from pyswarm.model import CAConfig, ExternalCA
from pyswarm.model.rules.limits import truncated
from pyswarm.model.strings import printable

OPTIONS = ("label", "profile")  # the fields with which CFSSL selects a signer and its rules
CROSS_SIGN_PROFILE = "CA"  # the name that Docker uses
TIMEOUT_S = 0.9 * SIGN_TIMEOUT_S  # shared by the servers, so that their own errors are reported
ANSWER_BYTES_MAX = 1 << 20  # far more than any chain
REASON_CHARACTERS_MAX = 200  # enough for CFSSL's messages


def signing_function(
    function: SigningFunction | None, config: CAConfig, credentials: Credentials | None
) -> SigningFunction | None:
    """Return a manager's external CA: its own ``function``, or else the swarm's CFSSL servers."""
    if function is None and config.external_cas:
        return Cfssl(config.external_cas, credentials).sign
    return function


def check_server(server: ExternalCA) -> None:
    """Raise ``InvalidArgument`` if the URL or an option is invalid."""
    _parse_url(server.url)
    if unknown := sorted(set(server.options).difference(OPTIONS)):
        raise InvalidArgument(
            f"unknown option {unknown[0]!r} of an external CA: expected {' or '.join(OPTIONS)}"
        )


def signs_under(server: ExternalCA, root_pem: bytes) -> bool:
    """Return whether a server is configured for this root, or for no particular one."""
    try:
        return not server.ca_cert or load_bundle(server.ca_cert) == load_bundle(root_pem)
    except InvalidCertificate:  # releases before 1.1 stored the setting unchecked
        return False


@attrs.frozen
class Cfssl:
    """Calls CFSSL's API. Each method returns PEM, or raises ``ExternalCAFailed``."""

    _servers: Sequence[ExternalCA]
    _credentials: Credentials | None = None

    def sign(self, request: SigningRequest) -> bytes:
        """Return a node's certificate. The server's profile determines its lifetime."""
        identity = request.identity
        names = [{"O": identity.swarm_id, "OU": request.organizational_unit}]
        body = {
            "certificate_request": request.csr.decode("ascii", "replace"),
            "subject": {"CN": identity.node_id, "names": names},
            "hosts": request.dns_names,
        }
        return self._ask(self._under(request.root_cert), body)

    def cross_sign(self, root_pem: bytes, target: RootCA) -> bytes:
        """Return the certificate of ``target``, which has its key, as signed by ``root_pem``."""
        assert target.key_pem is not None
        key, subject = load_key(target.key_pem), load_bundle(target.cert_pem)[0].subject
        csr = x509.CertificateSigningRequestBuilder().subject_name(subject).sign(key, hash_for(key))
        pem = csr.public_bytes(Encoding.PEM).decode()
        body = {"certificate_request": pem, "profile": CROSS_SIGN_PROFILE}
        return self._ask(self._under(root_pem), body)

    def fetch_root(self) -> bytes:
        """Return the certificate with which the servers sign."""
        servers = [
            attrs.evolve(server, url=server.url.rstrip("/").rpartition("/")[0] + "/info")
            for server in self._servers
        ]
        return self._ask(servers, {})

    def _under(self, root_pem: bytes) -> list[ExternalCA]:
        if servers := [server for server in self._servers if signs_under(server, root_pem)]:
            return servers
        raise ExternalCAFailed("none of the swarm's external CAs is configured for this root")

    def _ask(self, servers: Sequence[ExternalCA], body: Mapping[str, object]) -> bytes:
        failures = []
        for server in servers:
            url = _parse_url(server.url)
            try:
                return self._post(server, url, body, TIMEOUT_S / len(servers))
            except (OSError, HTTPException, ValueError) as error:
                reason = printable(truncated(str(error), REASON_CHARACTERS_MAX))
                failures.append(f"the external CA at {url.netloc} failed: {reason}")
        raise ExternalCAFailed("; ".join(failures))

    def _post(
        self, server: ExternalCA, url: SplitResult, body: Mapping[str, object], timeout: float
    ) -> bytes:
        connection = (
            HTTPSConnection(url.netloc, timeout=timeout, context=self._tls_context(server))
            if url.scheme == "https"
            else HTTPConnection(url.netloc, timeout=timeout)
        )
        with closing(connection):
            data = json.dumps({**server.options, **body}).encode()
            target = url._replace(scheme="", netloc="", fragment="").geturl()
            connection.request("POST", target, data, {"Content-Type": "application/json"})
            with connection.getresponse() as response:
                return _certificate_in(response.status, response.read(ANSWER_BYTES_MAX))

    def _tls_context(self, server: ExternalCA) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.load_default_certs()
        if server.ca_cert:
            context.load_verify_locations(cadata=server.ca_cert.decode())
        if (own := self._credentials) is not None:
            with as_private_file(own.chain_pem + own.key_pem) as path:
                context.load_cert_chain(path)
        return context


def _certificate_in(status: int, body: bytes) -> bytes:
    """Return the certificate in a response. Raises ``ValueError`` with the server's reason."""
    try:
        answer = json.loads(body)
    except ValueError, RecursionError:
        answer = None
    match answer:
        case {"success": True, "result": {"certificate": str(pem)}}:
            return pem.encode()
        case {"errors": [{"message": str(message)}, *_]}:
            raise ValueError(message)
    raise ValueError(f"its response has status {status} and no certificate")


def _parse_url(text: str) -> SplitResult:
    with suppress(ValueError):
        url = urlsplit(text)
        has_address = url.hostname and url.port != 0 and url.username is None
        if url.scheme in ("http", "https") and has_address and url.path.strip("/"):
            return url
    raise InvalidArgument(  # the URL is not repeated, since it may contain a password
        "invalid URL of an external CA: expected one like https://HOST:PORT/api/v1/cfssl/sign, "
        "without a user name"
    )
