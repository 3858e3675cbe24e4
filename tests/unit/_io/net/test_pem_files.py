"""PEM files that PowerShell or Notepad has saved work like clean ones."""

import ssl
import time

import pytest

from pyswarm._io.net.tls_server import TlsFiles, certificate_context, verifying_context
from pyswarm._io.registry.certificates import registry_context
from pyswarm.ca import RootCA, create_csr, create_key
from pyswarm.errors import InvalidArgument
from pyswarm.executors import EngineAddress
from support.pki import WORKER


@pytest.fixture(params=["utf-8", "utf-8-sig", "utf-16", "utf-16-be"])
def folder(request, tmp_path):
    """The directory of a registry's certificates, which also has those of an engine."""
    root, key = RootCA.create(time.time()), create_key()
    certificate = root.sign(create_csr(key), WORKER, time.time())
    files = {"ca.pem ca.crt": root.cert_pem, "cert.pem a.cert": certificate, "key.pem a.key": key}
    (folder := tmp_path / "docker/certs.d/registry.invalid").mkdir(parents=True)
    for names, pem in files.items():
        for name in names.split():
            (folder / name).write_text(pem.decode(), request.param, newline="\r\n")
    return folder


def accepted_certificate(folder, client):
    files = TlsFiles(ca=folder / "ca.pem", certificate=folder / "cert.pem", key=folder / "key.pem")
    client.check_hostname, up, down = False, ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client.wrap_bio(down, up), verifying_context(files).wrap_bio(up, down, server_side=True)
    for end in ends:
        with pytest.raises(ssl.SSLWantReadError):
            end.do_handshake()
    for end in ends:
        end.do_handshake()
    return ends[1].getpeercert()


def test_a_server_and_the_client_of_an_engine_accept_each_other(folder):
    assert accepted_certificate(folder, EngineAddress("tcp://127.0.0.1:1", folder)._tls())


def test_a_server_and_the_client_of_a_registry_accept_each_other(folder, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    assert accepted_certificate(folder, registry_context("registry.invalid"))


def test_a_missing_key_is_named(folder):
    with pytest.raises(InvalidArgument, match=r"gone\.pem: No such file"):
        certificate_context(folder / "cert.pem", folder / "gone.pem")
