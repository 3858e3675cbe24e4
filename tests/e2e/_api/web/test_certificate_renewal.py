"""The dashboard's certificate stays valid in a process that runs for months."""

import ssl
import time
from datetime import UTC, datetime
from urllib.parse import urlsplit

from cryptography import x509

from pyswarm._api.web import certificate, server
from pyswarm.blocking import Cluster
from support.swarms import WAIT_S, executor


def presented_by(page):
    pem = ssl.get_server_certificate(("127.0.0.1", urlsplit(page.url).port), timeout=WAIT_S)
    return x509.load_pem_x509_certificate(pem.encode())


def test_a_self_signed_certificate_is_renewed_after_half_of_its_lifetime(monkeypatch):
    monkeypatch.setattr(server, "is_loopback", lambda _: False)
    with Cluster.init(executor=executor()) as cluster, cluster.web("127.0.0.1:0") as page:
        last = presented_by(page)
        for days, is_new in (44, False), (46, True), (47, False), (200, True), (-3, True):
            now = time.time() + days * 86_400
            monkeypatch.setattr(certificate, "wall_time", lambda now=now: now)
            previous, last = last, presented_by(page)
            assert (last != previous) == is_new
            assert last.not_valid_before_utc.timestamp() < now
            assert last.not_valid_after_utc.timestamp() > now


def test_replaced_files_are_used_as_soon_as_they_match(tmp_path, caplog):
    old, new = (certificate.self_signed("127.0.0.1", datetime.now(UTC)) for _ in range(2))
    files = tmp_path / "page.pem", tmp_path / "page.key"
    for path in files:
        path.write_bytes(old)
    with (
        Cluster.init(executor=executor()) as cluster,
        cluster.web("127.0.0.1:0", certificate=files) as page,
    ):
        files[0].write_bytes(new)
        assert presented_by(page) == presented_by(page) == x509.load_pem_x509_certificate(old)
        assert caplog.text.count("keeps its previous certificate") == 1
        files[1].write_bytes(new)
        assert presented_by(page) == x509.load_pem_x509_certificate(new)
