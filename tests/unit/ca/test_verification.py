"""``verify``, ``accept`` and a handshake in OpenSSL reach the same verdict on a chain."""

from __future__ import annotations

import shutil
import subprocess
import time
from contextlib import nullcontext
from functools import cache
from ipaddress import ip_address, ip_network
from random import Random

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509 import (
    AuthorityKeyIdentifier,
    DirectoryName,
    DNSName,
    SubjectKeyIdentifier,
    UniformResourceIdentifier as URI,
)
from cryptography.x509.oid import ExtendedKeyUsageOID

from pyswarm.ca import CertificateRejected, RootCA, create_csr
from pyswarm.ca.certificate import load_bundle
from pyswarm.ca.keys import dump_key
from pyswarm.ca.request import csr_for
from pyswarm.ca.verification import _check_strength
from support.pki import (
    CLIENT,
    DAY,
    MANAGER,
    NODE_KEY,
    NOW,
    SERVER,
    WORKER,
    Authority,
    name,
    new_key,
    path_length,
    purposes,
    tls_accepts,
    usages,
)

CSR = create_csr(dump_key(NODE_KEY))
ROOT = Authority.root()
ISSUING = ROOT.child()
UNKNOWN = x509.UnrecognizedExtension(x509.ObjectIdentifier("1.2.3.4"), b"\x05\x00")
POLICY = x509.CertificatePolicies([x509.PolicyInformation(x509.ObjectIdentifier("1.2.3"), None)])
NODE_NAMES = [DNSName("swarm-manager"), DNSName("swarm-worker"), DNSName("node1")]
NETWORK = x509.IPAddress(ip_network("10.0.0.0/8"))
OUR_SWARM, OTHER_SWARM = DirectoryName(name("O=Swarm1")), DirectoryName(name("O=swarm2"))


@cache
def rsa_key(bits=2048, number=0):
    return rsa.generate_private_key(65537, bits)


def permits(*subtrees):
    return x509.NameConstraints(subtrees, None)


def excludes(*subtrees):
    return x509.NameConstraints(None, subtrees)


def names(*entries):
    return x509.SubjectAlternativeName(entries)


def verdict(chain, roots, identity=MANAGER):
    """Return why ``verify`` refuses the chain, or "", after comparing that with the others."""
    root, reason, as_server = RootCA.load(roots), "", identity.is_manager
    try:
        assert root.verify(chain, NOW).identity == identity
    except CertificateRejected as error:
        reason = str(error)
    assert tls_accepts(chain, roots, as_server=as_server) == (not reason), reason
    try:
        accepted = root.accept(chain, CSR, identity, NOW)
    except CertificateRejected:
        assert reason
    else:  # it may have mended the chain, by dropping certificates that lead elsewhere
        assert (
            not reason if accepted == chain else tls_accepts(accepted, roots, as_server=as_server)
        )
    return reason


def expect(reason, chain, roots=ROOT.pem, identity=MANAGER):
    actual = verdict(chain, roots, identity)
    assert reason in actual if reason else not actual


OF_ANY_CERTIFICATE = [
    ("", [], {}),
    ("", [UNKNOWN], {}),
    ("", [], {"critical": [POLICY, purposes(SERVER, CLIENT)]}),
    ("", [], {"without": [x509.KeyUsage, x509.ExtendedKeyUsage]}),
    ("", [], {"without": [SubjectKeyIdentifier, AuthorityKeyIdentifier]}),
    ("", [], {"digest": hashes.SHA512}),
    ("critical", [], {"critical": [UNKNOWN]}),
    ("usage clientAuth", [purposes(SERVER)], {}),
    ("usage serverAuth", [purposes(CLIENT)], {}),
    ("usage clientAuth", [purposes(ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE)], {}),
    ("has expired", [], {"days": -1}),
    ("not valid yet", [], {"begin": NOW + 5 * DAY}),
]
OF_A_LEAF = [
    *OF_ANY_CERTIFICATE,
    ("", [], {"without": [x509.SubjectAlternativeName]}),
    ("", [], {"critical": [names(*NODE_NAMES), x509.BasicConstraints(False, None)]}),
    ("", [], {"digest": hashes.SHA224}),
    ("", [usages("key_agreement")], {}),
    ("usage digitalSignature", [usages("key_encipherment")], {}),
    ("not signed by", [AuthorityKeyIdentifier(b"another key", None, None)], {}),
]
OF_A_CA = [
    *OF_ANY_CERTIFICATE,
    ("", [path_length(0)], {}),
    ("", [], {"critical": [path_length(1), permits(*NODE_NAMES), usages("key_cert_sign")]}),
    ("", [excludes(DNSName(".example.com"), NETWORK)], {}),
    ("", [permits(OTHER_SWARM, OUR_SWARM)], {}),
    ("", [excludes(OTHER_SWARM)], {}),
    ("name constraint", [permits(DNSName("team.example"))], {}),
    ("name constraint", [excludes(DNSName("node1"))], {}),
    ("name constraint", [permits(OTHER_SWARM)], {}),
    ("name constraint", [excludes(OTHER_SWARM, OUR_SWARM)], {}),
    ("usage keyCertSign", [usages("digital_signature")], {}),
]


@pytest.mark.parametrize(("reason", "extensions", "options"), OF_A_LEAF)
def test_rules_for_the_certificate_of_a_node(reason, extensions, options):
    expect(reason, ISSUING.leaf(*extensions, **options) + ISSUING.chain)


@pytest.mark.parametrize(("reason", "extensions", "options"), OF_A_CA)
def test_rules_for_a_ca_apply_to_intermediates_and_to_roots(reason, extensions, options):
    issuing = ROOT.child("issuing", *extensions, **options)
    expect(reason, issuing.leaf() + issuing.chain)
    expect(reason, issuing.leaf(), issuing.pem)


@pytest.mark.parametrize(
    ("is_allowed", "constraint", "entry"),
    [
        (True, permits(DNSName(".example.com")), DNSName("a.example.com")),
        (False, excludes(DNSName(".example.com")), DNSName("a.example.com")),
        (False, permits(DNSName(".example.com")), DNSName("example.com")),
        (True, excludes(DNSName(".example.com")), DNSName("example.com")),
        (True, permits(DNSName("Example.com")), DNSName("a_b.example.COM")),
        (False, permits(DNSName("example.com")), DNSName("anexample.com")),
        (False, excludes(NETWORK), x509.IPAddress(ip_address("10.0.0.1"))),
        (True, permits(DNSName("")), DNSName("node1")),
        (True, permits(DNSName(""), DNSName("other"), NETWORK), DNSName("node1")),
        (False, permits(DNSName(""), NETWORK), x509.IPAddress(ip_address("11.0.0.1"))),
        (False, excludes(DNSName("")), DNSName("node1")),
        (True, permits(NETWORK), x509.IPAddress(ip_address("10.0.0.1"))),
        (True, permits(URI("example.com")), URI("spiffe://Example.com/node1")),
        (False, permits(URI("example.com")), URI("spiffe://a.example.com/node1")),
        (True, permits(URI(".Example.com")), URI("spiffe://a.example.com:1/node1")),
        (False, excludes(URI(".example.com")), URI("spiffe://a.example.com/node1")),
        (True, excludes(URI(".example.com")), URI("spiffe://example.com/node1")),
        (True, permits(OUR_SWARM), OUR_SWARM),
        (False, permits(OUR_SWARM), OTHER_SWARM),
    ],
)
def test_name_constraints_cover_every_kind_of_name(is_allowed, constraint, entry):
    issuing = ROOT.child("issuing", constraint)
    expect("" if is_allowed else "constraint", issuing.leaf(names(entry)) + issuing.chain)


def test_a_worker_that_can_only_be_a_client_stays_valid():
    expect("", ROOT.leaf(purposes(CLIENT), identity=WORKER), identity=WORKER)
    expect("clientAuth", ROOT.leaf(purposes(SERVER), identity=WORKER), identity=WORKER)


@pytest.mark.parametrize(
    ("reason", "make_key"),
    [
        ("", ed25519.Ed25519PrivateKey.generate),
        ("", rsa_key),
        ("", lambda: ec.generate_private_key(ec.SECP224R1())),
        ("too weak", lambda: ec.generate_private_key(ec.SECP192R1())),
        ("too weak", lambda: rsa_key(1024)),
    ],
)
def test_an_intermediate_can_have_any_strong_key(reason, make_key):
    issuing = ROOT.child(key=make_key())
    expect(reason, issuing.leaf(pss=True) + issuing.chain)


@pytest.mark.skipif(not shutil.which("openssl"), reason="cryptography does not sign with SHA-1")
@pytest.mark.parametrize("digest", ["sha256", "sha1"])
def test_a_plain_certificate_from_the_openssl_command_needs_a_strong_hash(digest, tmp_path):
    (tmp_path / "ca.pem").write_bytes(ROOT.pem + ROOT.key_pem)
    command = ["openssl", "x509", "-req", "-CA", "ca.pem", "-set_serial", "2", f"-{digest}"]
    request = csr_for(dump_key(NODE_KEY), MANAGER)
    leaf = subprocess.check_output(command, input=request, cwd=tmp_path)
    assert tls_accepts(leaf, ROOT.pem) == (digest == "sha256")
    with pytest.raises(CertificateRejected) if digest == "sha1" else nullcontext():
        ROOT.load().verify(leaf, time.time())
    if digest == "sha1":  # the rule must not depend on cryptography's own refusal
        with pytest.raises(CertificateRejected, match="sha1, which is too weak"):
            _check_strength(load_bundle(leaf))


def test_only_a_ca_can_be_an_issuer():
    for issuing in (
        ROOT.child("issuing", x509.BasicConstraints(False, None)),
        ROOT.child(without=[x509.BasicConstraints]),
    ):
        expect("chain is invalid", issuing.leaf() + issuing.chain)


def test_an_error_names_no_certificate_that_the_chain_lacks():
    issuing = ROOT.child(critical=[UNKNOWN])
    for chain in (issuing.leaf() + issuing.chain, ROOT.leaf(critical=[UNKNOWN])):
        assert "depth" not in verdict(chain, ROOT.pem)


def test_a_matching_name_does_not_replace_a_signature():
    expect("not signed by", Authority.root().leaf(without=[AuthorityKeyIdentifier]))


@pytest.mark.parametrize(
    ("reason", "limit", "below"),
    [
        ("path length", path_length(0), ["a"]),
        ("", path_length(0), ["root"]),
        ("path length", path_length(0), ["root", "a"]),
        ("", path_length(1), ["a", "a"]),
        ("path length", path_length(1), ["a", "b"]),
        ("name constraint", permits(OUR_SWARM), ["a"]),
        ("", permits(OUR_SWARM), ["root"]),
    ],
)
def test_constraints_exempt_only_self_issued_intermediates(reason, limit, below):
    issuing = root = Authority.root("root", limit)
    for common_name in below:
        issuing = issuing.child(common_name)
    expect(reason, issuing.leaf() + issuing.chain, root.pem)


def test_a_self_issued_intermediate_cannot_be_skipped():
    issuing = ROOT.child("root", excludes(DNSName("node1")))
    expect("name constraint", issuing.leaf() + issuing.chain)


def test_the_first_current_certificate_of_a_reissued_intermediate_is_used():
    leaf = ISSUING.leaf()
    for dates in ({"days": -1}, {"begin": NOW + 5 * DAY, "days": 3000}):
        other = ROOT.certify(ISSUING, **dates).pem
        expect("", leaf + other + ISSUING.pem)
        expect("", leaf + ISSUING.pem + other)
    expect("clientAuth", leaf + ROOT.certify(ISSUING, purposes(SERVER), days=5).pem + ISSUING.pem)


def test_an_issuer_is_current_at_both_ends_of_its_period():
    future = ROOT.certify(ISSUING, begin=NOW + 5 * DAY, days=3000).pem
    chain = ISSUING.leaf() + future + ROOT.certify(ISSUING, begin=NOW, days=1).pem
    assert ROOT.load().verify(chain, NOW) == ROOT.load().verify(chain, NOW + DAY)


def test_a_node_with_the_name_of_its_issuer_is_not_exempt_from_constraints():
    twin = Authority(load_bundle(ROOT.leaf())[0].subject, new_key())
    issuing = ROOT.certify(twin, excludes(DNSName("node1")))
    expect("name constraint", issuing.leaf() + issuing.chain)


def test_a_certificate_can_name_its_issuer_by_serial_number():
    serial = load_bundle(ISSUING.pem)[0].serial_number
    leaf = ISSUING.leaf(AuthorityKeyIdentifier(None, [DirectoryName(ROOT.subject)], serial))
    expect("", leaf + ISSUING.pem)
    expect("not signed by", leaf + ROOT.certify(ISSUING).pem)


def test_a_path_ends_at_the_first_trusted_or_self_signed_certificate():
    other = Authority.root("other")
    expect("not signed by", other.leaf() + other.pem + ROOT.certify(other).pem)
    expect("", ISSUING.leaf() + ROOT.certify(ROOT, days=-1).pem, ISSUING.pem)
    expect("", ROOT.leaf() + other.certify(ROOT).pem)


def test_cas_that_sign_each_other_do_not_cause_a_loop():
    other = ISSUING.child("other")
    expect("not signed by", other.leaf() + other.pem + other.certify(ISSUING).pem)


def test_a_chain_can_have_eight_certificates():
    issuing = ROOT
    for depth in range(7):
        issuing = issuing.child(f"level {depth}")
    expect("", issuing.leaf() + issuing.chain)
    signer = RootCA.load(ROOT.pem, intermediates_pem=issuing.chain)
    assert signer.verify(issuing.leaf() + issuing.chain, NOW).identity == MANAGER
    with pytest.raises(CertificateRejected, match="too long"):
        ROOT.load().verify(issuing.leaf() + issuing.chain + ROOT.pem, NOW)


def test_a_certificate_is_valid_at_both_ends_of_its_period():
    root, leaf = ROOT.load(), ROOT.leaf(begin=NOW, days=1)
    assert root.verify(leaf, NOW) == root.verify(leaf, NOW + DAY)
    for moment in (NOW - 1, NOW + DAY + 1):
        with pytest.raises(CertificateRejected):
            root.verify(leaf, moment)


def test_allow_expired_waives_only_the_dates_below_the_root():
    root, issuing = ROOT.load(), ROOT.child(days=-2)
    chain = issuing.leaf(begin=NOW + DAY) + issuing.chain
    assert root.verify(chain, NOW, allow_expired=True).identity == MANAGER
    with pytest.raises(CertificateRejected, match="'CN=root' has expired"):
        root.verify(chain, NOW + 3000 * DAY, allow_expired=True)
    with pytest.raises(CertificateRejected, match="clientAuth"):
        root.verify(ROOT.leaf(purposes(SERVER)), NOW, allow_expired=True)


def random_chain(rng):
    """Return a chain, its trusted root and its identity."""

    def vary(sign, *arguments, rules=OF_A_CA, **fixed):
        _, extensions, options = rng.choice(rules) if rng.random() < 0.35 else rules[0]
        return sign(*arguments, *extensions, **options, **fixed)

    depth = rng.randrange(4)
    trusted = rng.choice([0, 0, rng.randint(0, depth)])
    authorities, links = [], []
    for level in range(depth + 1):
        keys = [new_key(), ec.generate_private_key(ec.SECP384R1()), rsa_key(2048, level)]
        key = rng.choice(keys + [ed25519.Ed25519PrivateKey.generate()] * (level > trusted))
        if not authorities:
            authorities.append(vary(Authority.root, "level 0", key=key))
            continue
        parent, pss = authorities[-1], level > trusted and rng.random() < 0.3
        child = vary(parent.child, f"level {level - (rng.random() < 0.15)}", key=key, pss=pss)
        authorities.append(child)
        links += [child.pem] * (rng.random() < 0.95)
        if rng.random() < 0.3:  # reissued, or cross-signed by an unrelated root
            links.append(vary(rng.choice([parent, parent, ROOT]).certify, child).pem)
    links = links[::-1] + [authorities[0].pem] * (rng.random() < 0.4)
    if rng.random() < 0.3:
        rng.shuffle(links)
    identity, pss = rng.choice([MANAGER, WORKER]), rng.random() < 0.3
    leaf = vary(authorities[-1].leaf, rules=OF_A_LEAF, identity=identity, pss=pss)
    return leaf + b"".join(links), authorities[trusted].pem, identity


@pytest.mark.long
@pytest.mark.seeds("seed", range(6), others=pytest.mark.release)
def test_generated_chains_get_the_verdict_of_openssl(seed):
    rng = Random(seed)
    refused = [bool(verdict(*random_chain(rng))) for _ in range(40)]
    assert set(refused) == {True, False}
