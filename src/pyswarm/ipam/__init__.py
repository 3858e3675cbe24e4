"""Leases of subnets, addresses, ports and VXLAN ids.

Read in this order: ``ranges`` and ``serial`` (the two underlying sets of numbers), ``pool``
(subnets of networks), ``subnet`` (addresses in a subnet), ``ports``, ``vxlan`` and ``journal``
(undoes the leases of a refused change). All classes are plain, mutable and synchronous, without
clock, randomness or I/O.
"""

from pyswarm._base.exports import export_classes
from pyswarm.errors import (
    AddressesExhausted,
    AddressInUse,
    AddressOutOfRange,
    InvalidPool,
    NotLeased,
    PoolExhausted,
    PoolOverlap,
    PortInUse,
    PortsExhausted,
    VxlanIdsExhausted,
)

from .driver import IpamDriver, SubnetRequest
from .journal import Journal
from .pool import DEFAULT_POOLS, DEFAULT_SUBNET_SIZE, AddressPool
from .ports import Holder, PortAllocator, PortLease
from .subnet import Subnet
from .vxlan import VxlanIds

__all__ = [
    "AddressInUse", "AddressOutOfRange", "AddressPool", "AddressesExhausted", "DEFAULT_POOLS",
    "DEFAULT_SUBNET_SIZE", "Holder", "InvalidPool", "Journal", "NotLeased", "PoolExhausted",
    "PoolOverlap", "PortAllocator", "PortInUse", "PortLease", "PortsExhausted", "Subnet",
    "VxlanIds", "VxlanIdsExhausted", "IpamDriver", "SubnetRequest",
]  # fmt: skip

export_classes(globals())
