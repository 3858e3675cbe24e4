"""The allocators reject arguments of the wrong type, and accept the objects of ``ipaddress``."""

from ipaddress import ip_address, ip_network

import pytest

from pyswarm.errors import InvalidArgument
from pyswarm.ipam import AddressPool, PortAllocator, Subnet, VxlanIds
from pyswarm.ipam.pool import check_pools


@pytest.mark.parametrize(
    "call",
    [
        lambda: check_pools(["10.0.0.0/8"], "24"),
        lambda: AddressPool(subnet_size="24"),
        lambda: Subnet("10.0.0.0/24").allocate(7),
        lambda: PortAllocator().allocate("tcp", "80", holder="web"),
        lambda: PortAllocator().allocate("tcp", 80, holder=None),
        lambda: PortAllocator().release("tcp", "80"),
        lambda: PortAllocator().restore([("tcp", 80)]),
        lambda: PortAllocator().search_after("tcp", "80"),
        lambda: VxlanIds().allocate("7"),
        lambda: VxlanIds().release("7"),
        lambda: VxlanIds().search_after("7"),
    ],
)
def test_an_argument_of_the_wrong_type_is_rejected(call):
    with pytest.raises(InvalidArgument):
        call()


def test_addresses_and_subnets_may_be_objects():
    assert Subnet(ip_network("10.0.0.0/24")).allocate(ip_address("10.0.0.7")) == "10.0.0.7"
