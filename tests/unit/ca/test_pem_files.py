"""Certificates and keys as people save them either work, or give an error that names the cause."""

import codecs
import ssl

import pytest

from pyswarm.ca import InvalidCertificate, RootCA, create_csr
from pyswarm.ca.keys import lock_key
from support.pki import NOW, WORKER

ROOT = RootCA.create(NOW)
CERT, KEY = ROOT.cert_pem, ROOT.key_pem


@pytest.mark.parametrize(
    "save",
    [
        lambda pem: codecs.BOM_UTF8 + pem.replace(b"\n", b"\r\n"),
        lambda pem: b"subject=M\xfcller\n" + pem.strip(),
        lambda pem: pem.decode().encode("utf-16"),
        lambda pem: pem.decode().encode("utf-16-be"),
    ],
)
def test_the_encoding_and_any_text_around_a_block_do_not_matter(save):
    chain = RootCA.load(save(CERT), save(KEY)).sign(save(create_csr(KEY)), WORKER, NOW)
    assert ROOT.verify(save(chain), NOW).identity == WORKER


@pytest.mark.parametrize(
    ("cause", "cert", "key"),
    [
        ("DER", ssl.PEM_cert_to_DER_cert(CERT.decode()), KEY),
        ("rather than its name", b"root.pem", KEY),
        ("line breaks", CERT, KEY.replace(b"\n", b"\\n")),
        ("expected a CERTIFICATE block, but found PRIVATE KEY", KEY, CERT),
        ("expected a PRIVATE KEY block, but found CERTIFICATE", CERT, CERT),
        ("found TRUSTED CERTIFICATE", CERT.replace(b" CERT", b" TRUSTED CERT"), KEY),
        ("passphrase", CERT, lock_key(KEY, b"passphrase")),
        ("incomplete", CERT[:200], KEY),
        ("incomplete", CERT, KEY.replace(b" PRIVATE", b" EC PRIVATE")[:120]),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_an_error_names_the_cause_without_quoting_the_key(cause, cert, key):
    with pytest.raises(InvalidCertificate, match=f"cannot be read: .*{cause}") as caught:
        RootCA.load(cert, key)
    assert KEY.decode().splitlines()[1] not in str(caught.value)
