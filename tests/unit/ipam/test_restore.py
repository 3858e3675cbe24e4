"""A refused ``restore`` leases nothing."""

import pytest

from pyswarm.errors import SwarmError
from pyswarm.ipam import Journal, PortAllocator, Subnet, VxlanIds


def port_leases():
    ports = PortAllocator()
    for holder in "ab":
        ports.allocate("tcp", holder=holder)
    return list(ports)


@pytest.mark.parametrize(
    ("make", "leases"),
    [
        (lambda journal: Subnet("10.0.0.0/24", journal=journal), ["10.0.0.5", "10.0.0.9"]),
        (VxlanIds, [5000, 6000]),
        (PortAllocator, port_leases()),
    ],
)
def test_a_refused_restore_changes_nothing_and_keeps_the_callers_checkpoint(make, leases):
    allocator = make(journal=(journal := Journal()))
    empty, mark = allocator.dump(), journal.checkpoint()
    allocator.restore(leases[:1])
    before = allocator.dump()
    with pytest.raises(SwarmError):
        allocator.restore([leases[1], "malformed"])
    assert allocator.dump() == before != empty
    journal.rollback(mark)
    journal.commit()
    with pytest.raises(SwarmError):
        allocator.restore([*leases, "malformed"])
    assert allocator.dump() == empty
    allocator.restore(leases)
    assert len(journal) == 0
