"""The parts without I/O, in orders of calls and with values that a swarm never uses."""

import math

import pytest
from cryptography import x509

from pyswarm import ca, ipam
from pyswarm.errors import InvalidArgument
from pyswarm.secretstore import Sealer, SecretStore

NOW = 1e9
ALLOCATORS = {
    "subnet": (lambda **options: ipam.Subnet("10.9.0.0/24", **options), lambda one: one.allocate()),
    "pool": (ipam.AddressPool, lambda one: one.allocate()),
    "ports": (ipam.PortAllocator, lambda one: one.allocate("tcp", holder="web")),
    "vxlan": (ipam.VxlanIds, lambda one: one.allocate()),
}


@pytest.mark.parametrize("is_loaded", [False, True], ids=["created", "loaded"])
@pytest.mark.parametrize("kind", ALLOCATORS)
def test_a_rollback_keeps_what_an_allocator_began_with(kind, is_loaded):
    create, allocate = ALLOCATORS[kind]
    reference, journal = create(), ipam.Journal()
    mark = journal.checkpoint()
    if is_loaded:
        allocate(reference)
        allocator = type(reference).load(reference.dump(), journal=journal)
    else:
        allocator = create(journal=journal)
    allocate(allocator)
    journal.rollback(mark)
    assert allocator.dump() == reference.dump()
    assert allocate(allocator) == allocate(reference)


def test_a_sealer_warns_about_a_missing_key(caplog):
    Sealer()
    assert not caplog.records
    Sealer(None)
    assert "creates a random key" in caplog.text


def test_a_failed_load_does_not_keep_old_keys_alive():
    sealer = Sealer()
    with pytest.raises(InvalidArgument):
        SecretStore.load(b"{}", sealer)
    SecretStore(sealer).reseal()
    assert len(sealer.keys) == 1


@pytest.mark.parametrize("node_id", ["swarm-manager", "Swarm-Manager", "swarm-ca"])
def test_the_id_of_a_worker_cannot_pass_for_a_role(node_id):
    root, identity = ca.RootCA.create(NOW), ca.Identity(node_id, "worker", "swarm")
    pem = root.sign(ca.create_csr(ca.create_key()), identity, NOW)
    extensions = x509.load_pem_x509_certificate(pem).extensions
    names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    assert names.get_values_for_type(x509.DNSName) == ["swarm-worker"]
    assert root.verify(pem, NOW).identity == identity
    with pytest.raises(InvalidArgument, match="nan"):
        root.verify(pem, math.nan)


def test_a_root_loads_from_text():
    root = ca.RootCA.create(NOW)
    text = root.cert_pem.decode()
    loaded = ca.RootCA.load(text, signing_cert_pem=text, intermediates_pem=text)
    assert loaded.signing_cert_pem == loaded.intermediates_pem == root.cert_pem
