"""Requests, keys and lifetimes: what the CA signs, and what it refuses to sign."""

from __future__ import annotations

from base64 import b64decode, encodebytes

import attrs
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import AttributeOID

from pyswarm.ca import InvalidCertificate, RootCA, create_csr, renewal_time
from pyswarm.ca.certificate import load_bundle
from pyswarm.ca.keys import dump_key, hash_for, is_signature_of, load_key, sign_bytes
from pyswarm.ca.request import asks_only_for, csr_for, load_csr
from pyswarm.errors import InvalidArgument
from pyswarm.raft import Rng
from support.pki import MANAGER, NODE_KEY, NOW, WORKER, Authority, name, path_length, usages

ROOT, KEY = RootCA.create(NOW), dump_key(NODE_KEY)
CSR = create_csr(KEY)
RSA_KEY = rsa.generate_private_key(65537, 2048)


def test_a_request_has_the_subject_and_the_names_of_its_certificate():
    request, (leaf,) = load_csr(csr_for(KEY, MANAGER)), load_bundle(ROOT.sign(CSR, MANAGER, NOW))
    assert request.subject == leaf.subject
    names = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    assert list(request.extensions) == [names]


def test_a_request_may_ask_for_its_identity_or_for_nothing():
    own = load_csr(csr_for(KEY, WORKER))
    assert asks_only_for(own, WORKER)
    assert asks_only_for(load_csr(CSR), WORKER)
    build, names = x509.CertificateSigningRequestBuilder, own.extensions[0].value
    foreign = x509.SubjectAlternativeName([*names, x509.DNSName("bank.example")])
    right = build(own.subject).add_extension(names, False)
    for builder in (
        build(name("CN=node1,OU=swarm-manager,O=swarm1")).add_extension(names, False),
        build(own.subject).add_extension(foreign, False),
        build(name("")).add_extension(foreign, False),
        build(name("CN=bank.example")),
        right.add_extension(path_length(None), True),
        right.add_attribute(AttributeOID.UNSTRUCTURED_NAME, b"more"),
    ):
        assert not asks_only_for(builder.sign(NODE_KEY, hashes.SHA256()), WORKER)


@pytest.mark.parametrize("seconds", [300, 3590])
def test_a_short_lifetime_is_honoured_and_not_due_at_once(seconds):
    signed = ROOT.verify(ROOT.sign(CSR, WORKER, NOW, seconds), NOW)
    assert (signed.not_before, signed.not_after) == (NOW - seconds / 10, NOW + seconds)
    assert renewal_time(signed.not_before, signed.not_after, Rng(1)) > NOW


@pytest.mark.parametrize(
    "seconds",
    [-1, float("nan"), float("inf"), pytest.param(253_402_300_800 - NOW, id="year-10000")],
)
def test_an_impossible_lifetime_is_refused(seconds):
    with pytest.raises(InvalidArgument, match="invalid expiry_s"):
        ROOT.sign(CSR, WORKER, NOW, seconds)


@pytest.mark.parametrize(("asked", "start"), [(-7200, -3600), (-60, -60), (60, 0)])
def test_not_before_stays_within_the_last_hour(asked, start):
    chain = ROOT.sign(CSR, WORKER, NOW, not_before=NOW + asked)
    assert ROOT.verify(chain, NOW).not_before == NOW + start


def test_a_node_id_must_fit_into_a_certificate():
    for node_id in ("n", "n" * 64):
        identity = attrs.evolve(WORKER, node_id=node_id)
        assert ROOT.verify(ROOT.sign(CSR, identity, NOW), NOW).identity == identity
    for node_id in ("", "n" * 65, "nœud"):
        with pytest.raises(InvalidArgument, match="invalid node ID"):
            ROOT.sign(CSR, attrs.evolve(WORKER, node_id=node_id), NOW)


@pytest.mark.parametrize("damaged", ["n", "e", "d", "p", "q", "dmp1", "dmq1", "iqmp"])
def test_a_damaged_rsa_key_is_refused(damaged):
    numbers = RSA_KEY.private_numbers()
    value = getattr(numbers.public_numbers if damaged in "ne" else numbers, damaged)
    size = (value.bit_length() + 7) // 8
    first, *body, last = dump_key(RSA_KEY).splitlines(keepends=True)
    der = b64decode(b"".join(body)).replace(value.to_bytes(size), (value ^ 2).to_bytes(size))
    with pytest.raises(InvalidCertificate, match="the private key"):
        load_key(first + encodebytes(der) + last)


@pytest.mark.parametrize("order", [1, -1])
def test_a_consistent_rsa_key_with_a_composite_factor_is_refused(order):
    p, q = (2**1279 - 1, (2**521 - 1) * (2**607 - 1))[::order]  # made of Mersenne primes
    public, d = rsa.RSAPublicNumbers(65537, p * q), pow(65537, -1, (p - 1) * (q - 1))
    numbers = rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), public)
    root = Authority.root().child(key=numbers.private_key(unsafe_skip_rsa_key_validation=True))
    with pytest.raises(InvalidCertificate, match="not prime"):
        RootCA.load(root.pem, root.key_pem)


@pytest.mark.parametrize("key", [NODE_KEY, RSA_KEY])
def test_a_signature_covers_its_data(key):
    signature = sign_bytes(dump_key(key), b"data")
    assert is_signature_of(key.public_key(), signature, b"data")
    assert not is_signature_of(key.public_key(), signature, b"other")


def test_the_hash_is_as_wide_as_the_curve():
    keys = map(ec.generate_private_key, (ec.SECP256R1(), ec.SECP384R1(), ec.SECP521R1()))
    assert [hash_for(key).digest_size for key in (RSA_KEY, *keys)] == [32, 32, 48, 64]


@pytest.mark.parametrize(
    ("issue", "is_ca", "allowed"),
    [
        (lambda: RootCA.create(NOW).cert_pem, True, ["key_cert_sign", "crl_sign"]),
        (lambda: ROOT.cross_sign(Authority.root().pem), True, ["key_cert_sign", "crl_sign"]),
        (lambda: ROOT.sign(CSR, WORKER, NOW), False, ["digital_signature", "key_encipherment"]),
    ],
    ids=["root", "cross-signed", "node"],
)
def test_the_limits_of_a_key_are_its_only_critical_extensions(issue, is_ca, allowed):
    critical = {entry.value for entry in load_bundle(issue())[0].extensions if entry.critical}
    assert critical == {x509.BasicConstraints(is_ca, None), usages(*allowed)}


def test_a_serial_number_is_never_zero():
    assert load_bundle(ROOT.sign(CSR, WORKER, NOW, entropy=bytes))[0].serial_number > 0


def test_a_certificate_can_span_the_epoch_and_the_last_date():
    (leaf,) = load_bundle(ROOT.sign(CSR, WORKER, 0, 253_402_300_799))
    assert (leaf.not_valid_before_utc.year, leaf.not_valid_after_utc.year) == (1969, 9999)


def test_a_root_from_the_constructor_signs_with_its_own_certificate():
    new = Authority.root()
    plain = RootCA(new.pem, new.key_pem)
    for signer in (plain, ROOT.rotate(NOW, to=plain).signer):
        assert new.load().verify(signer.sign(CSR, WORKER, NOW), NOW).identity == WORKER


def test_a_certificate_without_a_swarm_has_no_empty_organization():
    (leaf,) = load_bundle(ROOT.sign(CSR, attrs.evolve(WORKER, swarm_id=""), NOW))
    assert leaf.subject == name("CN=node1,OU=swarm-worker")


def test_a_loaded_root_keeps_its_certificates_byte_for_byte():
    pem = ROOT.cert_pem.replace(b"\n", b"\r\n")
    assert RootCA.load(pem, signing_cert_pem=pem) == RootCA(pem, None, pem)
