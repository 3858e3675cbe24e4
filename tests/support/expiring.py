"""Certificates that end soon, and a wall clock that tests move."""

import time

import pytest
from cryptography import x509

from pyswarm._io import clock
from pyswarm.ca import RootCA, rotation
from pyswarm.ca.certificate import load_bundle
from pyswarm.ca.keys import load_key
from pyswarm.ca.root import ROOT_EXPIRY_S
from support.pki import Authority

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
    parent = Authority(load_bundle(root.cert_pem)[0].subject, load_key(root.key_pem))
    dates = {"begin": time.time() - 365 * DAY_S, "days": seconds / DAY_S}
    issuing = parent.child(without=[x509.AuthorityKeyIdentifier], **dates)
    pem, key_pem = issuing.pem, issuing.key_pem
    return RootCA.load(root.cert_pem, key_pem, signing_cert_pem=pem, intermediates_pem=pem)


def signed_by(root, request):
    return root.sign(request.csr, request.identity, clock.wall_time(), request.expiry_s)
