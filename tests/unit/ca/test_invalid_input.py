"""The arguments, keys, subjects and roots that the CA refuses."""

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from pyswarm import ca
from pyswarm.ca import Identity, InvalidCertificate, JoinToken, RootCA
from pyswarm.ca.keys import dump_key, load_key, parse_errors, unlock_key
from pyswarm.ca.request import load_csr
from pyswarm.errors import InvalidArgument
from pyswarm.raft import Rng
from support.pki import NODE_KEY, NOW, WORKER, Authority, name

AUTHORITY = Authority.root()
ROOT, CSR = AUTHORITY.load(), ca.create_csr(dump_key(NODE_KEY))
TOKEN = JoinToken.generate(ROOT)
PEM = serialization.Encoding.PEM


@pytest.mark.parametrize(
    ("argument", "call"),
    [
        ("not_before", lambda: ca.renewal_time(None, NOW, Rng(1))),
        ("not_after", lambda: ca.renewal_time(NOW, None, Rng(1))),
        ("rng", lambda: ca.renewal_time(NOW, NOW, 1)),
        ("rng", lambda: ca.Renewal(1)),
        ("now", lambda: RootCA.create(None)),
        ("identity", lambda: ROOT.sign(CSR, "node1", NOW)),
        ("node_id", lambda: ROOT.sign(CSR, Identity(1, "worker", "swarm"), NOW)),
        ("swarm_id", lambda: ROOT.sign(CSR, Identity("node1", "worker", b"swarm"), NOW)),
        ("now", lambda: ROOT.sign(CSR, WORKER, None)),
        ("expiry_s", lambda: ROOT.sign(CSR, WORKER, NOW, b"1h")),
        ("now", lambda: ROOT.verify(AUTHORITY.leaf(), None)),
        ("to", lambda: ROOT.rotate(NOW, to=AUTHORITY.pem)),
        ("now", lambda: ROOT.rotate(None, to=ROOT)),
        ("root", lambda: JoinToken.generate(AUTHORITY.pem)),
        ("join token", lambda: JoinToken.parse(None)),
        ("manager", lambda: ca.role_of_token("", manager=str(TOKEN), worker=TOKEN)),
        ("worker", lambda: ca.role_of_token("", manager=TOKEN, worker=str(TOKEN))),
    ],
)
def test_an_argument_of_the_wrong_type_is_named(argument, call):
    with pytest.raises(InvalidArgument, match=rf"\b{argument}\b"):
        call()


@pytest.mark.parametrize("now", [1.8e12, -1e9, float("nan")], ids=["in ms", "in 1938", "nan"])
def test_a_time_that_no_certificate_can_hold_is_refused(now):
    for issue in RootCA.create, lambda now: ROOT.sign(CSR, WORKER, now):
        with pytest.raises(InvalidArgument, match="between the years 1950 and 9999"):
            issue(now)


@pytest.mark.parametrize(
    ("key", "digest"),
    [
        (ed25519.Ed25519PrivateKey.generate(), None),
        (ec.generate_private_key(ec.SECP224R1()), hashes.SHA256()),
        (rsa.generate_private_key(65537, 1024), hashes.SHA256()),
    ],
)
def test_a_weak_or_unsupported_key_is_refused_in_every_form(key, digest):
    encryption = serialization.BestAvailableEncryption(b"phrase")
    locked = key.private_bytes(PEM, serialization.PrivateFormat.PKCS8, encryption)
    request = x509.CertificateSigningRequestBuilder(name("")).sign(key, digest)
    for load, *arguments in (
        (load_key, dump_key(key)),
        (unlock_key, locked, b"phrase"),
        (load_csr, request.public_bytes(PEM)),
        (RootCA.load, AUTHORITY.child(key=key).pem),
    ):
        with pytest.raises(InvalidCertificate, match="unsupported"):
            load(*arguments)


@pytest.mark.parametrize(
    "subject",
    [
        "CN=node1,OU=swarm-worker",
        "CN=node1,OU=swarm-worker,O=",
        "CN=node1,OU=sales,O=swarm1",
        "CN=node1,OU=swarm-worker,OU=swarm-manager,O=swarm1",
        "OU=swarm-worker,O=swarm1",
    ],
)
def test_a_subject_needs_exactly_one_node_role_and_swarm(subject):
    with pytest.raises(InvalidCertificate, match="does not name"):
        ROOT.verify(AUTHORITY.issue(name(subject), NODE_KEY.public_key(), []), NOW)


@pytest.mark.parametrize(
    ("reason", "parts"),
    [
        ("certificate authority", {"cert_pem": AUTHORITY.pem + AUTHORITY.leaf()}),
        ("certificate authority", {"signing_cert_pem": AUTHORITY.leaf()}),
        ("cannot be read", {"intermediates_pem": b"no PEM"}),
    ],
)
def test_every_part_of_a_root_is_checked(reason, parts):
    with pytest.raises(InvalidCertificate, match=reason):
        RootCA.load(**{"cert_pem": AUTHORITY.pem, **parts})


def test_a_parser_error_without_pem_text_is_an_invalid_certificate():
    with pytest.raises(InvalidCertificate, match=r"it cannot be read$"), parse_errors("it"):
        raise ValueError("malformed")
