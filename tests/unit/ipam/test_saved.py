"""A loaded allocator continues exactly like the one that was saved."""

from __future__ import annotations

import random

import pytest

from pyswarm import InvalidArgument, ResourceExhausted
from pyswarm.ipam import AddressPool, Holder, PortAllocator, Subnet, VxlanIds

MAKERS = [
    lambda: Subnet("10.0.1.0/28"),
    lambda: Subnet("10.0.1.0/24", "10.0.1.200", "10.0.1.16/29"),
    lambda: Subnet("10.0.1.0/31"),
    lambda: Subnet("fd00::/64"),
    lambda: AddressPool(["10.0.0.0/22", "10.9.0.0/23"], 25),
    VxlanIds,
    PortAllocator,
]


def allocate(allocator):
    try:
        if isinstance(allocator, PortAllocator):
            return "udp", allocator.allocate("udp", holder=Holder("web", "id"))
        return (allocator.allocate(),)
    except ResourceExhausted:
        return None


@pytest.mark.parametrize("make", MAKERS)
def test_a_loaded_allocator_makes_the_same_choices(make):
    rng, original, held = random.Random(1), make(), []
    for _ in range(80):
        if held and rng.random() < 0.4:
            original.release(*held.pop(rng.randrange(len(held))))
        loaded = type(original).load(original.dump())
        lease = allocate(original)
        assert allocate(loaded) == lease
        assert loaded.dump() == original.dump()
        held += [lease] if lease else []


@pytest.mark.parametrize(
    "data", [b"", b"[]", b'{"kind": "Subnet", "format": 1}', VxlanIds().dump()]
)
def test_other_data_is_refused(data):
    with pytest.raises(InvalidArgument, match="not a saved Subnet"):
        Subnet.load(data)
