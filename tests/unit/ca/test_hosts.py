"""Certificates for IP addresses and DNS names pass a TLS client's host verification."""

from __future__ import annotations

import ssl
import time
from contextlib import suppress

import pytest

from pyswarm import InvalidArgument, Role
from pyswarm.ca import RootCA, create_csr, create_key
from pyswarm.model import Identity

ROOT, KEY = RootCA.create(time.time()), create_key()
IDENTITY = Identity("db", Role.WORKER, "swarm")


def handshake(pem_path, host):
    server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    server.load_cert_chain(pem_path)
    client = ssl.create_default_context(cadata=ROOT.cert_pem.decode())
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up, server_hostname=host), server.wrap_bio(up, down, True)
    for end in ends * 3:
        with suppress(ssl.SSLWantReadError):
            end.do_handshake()
    return ends[0].getpeercert()


def test_a_client_accepts_exactly_the_listed_hosts(tmp_path):
    hosts = ["10.0.0.5", "fd00::5", "db.example.com"]
    chain = ROOT.sign(create_csr(KEY), IDENTITY, time.time(), hosts=hosts)
    (path := tmp_path / "db.pem").write_bytes(KEY + chain)
    assert all(handshake(path, host) for host in hosts)
    assert ROOT.verify(chain, time.time()).identity == IDENTITY
    with pytest.raises(ssl.SSLCertVerificationError):
        handshake(path, "10.0.0.6")


@pytest.mark.parametrize("host", ["", "10.0.0.5:443", "10.0.0.256", "10.0.0.0/8", "bücher.de"])
def test_an_invalid_host_is_refused(host):
    with pytest.raises(InvalidArgument, match="invalid host"):
        ROOT.sign(create_csr(KEY), IDENTITY, time.time(), hosts=[host])
