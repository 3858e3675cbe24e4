"""The parts without I/O, in orders of calls and with values that a swarm never uses."""

import math

import pytest
from cryptography import x509

from pyswarm import ca, ipam, storage
from pyswarm.errors import ContractViolation, InvalidArgument
from pyswarm.model import Role
from pyswarm.secretstore import Sealer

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


@pytest.mark.parametrize("is_committed", [True, False])
def test_a_closed_mark_inside_a_later_checkpoint_is_refused(is_committed):
    ids = ipam.VxlanIds(journal=(journal := ipam.Journal()))
    outer = journal.checkpoint()
    ids.allocate()
    inner = journal.checkpoint()
    journal.commit() if is_committed else journal.rollback(outer)
    journal.checkpoint()
    ids.allocate(), ids.allocate()
    with pytest.raises(ContractViolation, match="no such checkpoint"):
        journal.rollback(inner)


@pytest.mark.parametrize("is_committed", [True, False])
def test_a_mark_can_be_reused_where_a_checkpoint_is_open(caplog, is_committed):
    ids = ipam.VxlanIds(journal=(journal := ipam.Journal()))
    mark, before = journal.checkpoint(), ids.dump()
    for _ in range(3):
        if is_committed:
            journal.commit()
            journal.checkpoint()
        ids.allocate()
        journal.rollback(mark)
        assert ids.dump() == before
    assert not caplog.text


@pytest.mark.parametrize("mark", [None, "0"])
def test_a_mark_must_be_a_number(mark):
    journal = ipam.Journal()
    journal.checkpoint()
    with pytest.raises(InvalidArgument, match="mark must be"):
        journal.rollback(mark)


@pytest.mark.parametrize("now", [NOW * 1000, -NOW, math.inf, math.nan])
def test_a_root_refuses_a_time_that_no_certificate_can_have(now):
    root, csr = ca.RootCA.create(NOW), ca.create_csr(ca.create_key())
    identity = ca.Identity("node", Role.WORKER, "swarm")
    for call in ca.RootCA.create, root.rotate, lambda now: root.sign(csr, identity, now):
        with pytest.raises(InvalidArgument, match="now must be"):
            call(now)


def test_an_error_tells_apart_classes_with_the_same_name():
    csr = ca.create_csr(ca.create_key())
    with pytest.raises(InvalidArgument, match=r"pyswarm\.ca\.Identity, not pyswarm\.storage\."):
        ca.RootCA.create(NOW).sign(csr, storage.Identity("group", "1"), NOW)


def test_a_sealer_refuses_a_missing_key():
    with pytest.raises(InvalidArgument, match="is None"):
        Sealer(None)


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
