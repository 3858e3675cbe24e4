"""Certificates that end soon, and a wall clock that tests move."""

import time
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization

from pyswarm._io.ioutil import clock
from pyswarm.ca import RootCA, create_key, rotation
from pyswarm.ca.root import ROOT_EXPIRY_S, _usage

DAY_S = 86_400.0


@pytest.fixture
def move_clock(monkeypatch):
    """Sets the nodes' clocks this many seconds ahead, and admits roots with any time left. OpenSSL
    keeps the real time, so nodes can connect only if the step is less than an hour."""
    monkeypatch.setattr(rotation, "ROOT_LEFT_MIN_S", 0.0)
    unfrozen = clock.unfrozen

    def move(seconds):
        moved = {"time": lambda: time.time() + seconds}
        monkeypatch.setattr(clock, "unfrozen", lambda name: moved.get(name) or unfrozen(name))

    return move


def root_ending_in(seconds):
    return RootCA.create(time.time() + 3600 + seconds - ROOT_EXPIRY_S)


def with_key(root):
    return {"root_cert": root.cert_pem, "root_key": root.key_pem}


def intermediate_ending_in(seconds, root):
    """Return a signer with an intermediate certificate that began a year ago."""
    key_pem = create_key()
    key, root_key = (serialization.load_pem_private_key(k, None) for k in (key_pem, root.key_pem))
    pem = (
        x509.CertificateBuilder()
        .subject_name(x509.Name.from_rfc4514_string("CN=Issuing CA"))
        .issuer_name(x509.load_pem_x509_certificate(root.cert_pem).subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(datetime.fromtimestamp(time.time() - 365 * DAY_S, UTC))
        .not_valid_after(datetime.fromtimestamp(time.time() + seconds, UTC))
        .add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
        .add_extension(_usage(leaf=False), critical=True)
        .sign(root_key, hashes.SHA256())
        .public_bytes(serialization.Encoding.PEM)
    )
    return RootCA.load(root.cert_pem, key_pem, signing_cert_pem=pem, intermediates_pem=pem)


def signed_by(root, request):
    return root.sign(request.csr, request.identity, clock.wall_time(), request.expiry_s)
