"""Tracks which IP addresses are in use on the networks that span nodes.

The managers allocate the addresses of these networks. Each node manages its own ``bridge``,
``host`` and similar networks. A :class:`NetworkLeases` caches the *holder* of each address of one
network: a service (for its virtual address), a task, or a node (for its load balancer). Both the
leases and the position at which the search for a free address continues are derived from the
objects in the store.
"""

from collections.abc import Sequence
from contextlib import suppress

from pyswarm._core.orchestrator.recent import Age, RecentHolders
from pyswarm.errors import InvalidArgument
from pyswarm.ipam import AddressesExhausted, AddressInUse, Subnet
from pyswarm.model.objects import Network
from pyswarm.model.specs import NetworkAttachmentConfig, NetworkSpec

DEFAULT_IPAM = "default"


def has_custom_ipam(spec: NetworkSpec) -> bool:
    """Return whether a network's subnets come from a custom IPAM driver."""
    return spec.ipam.driver not in ("", DEFAULT_IPAM)


def awaits_subnets(network: Network) -> bool:
    """Return whether a custom IPAM driver has yet to lease this network's subnets."""
    return not network.ipam and has_custom_ipam(network.spec) and not network.is_node_local


class NetworkLeases:
    """The leases of one network. A holder is identified by the kind and id of its object, as in
    ``"task <id>"``."""

    def __init__(self, network: Network) -> None:
        self.id: str = network.id
        self._families: dict[bool, list[Subnet]] = {}  # False: IPv4, True: IPv6
        self._reserved: dict[str, None] = {}  # auxiliary addresses, with their prefix lengths
        for config in sorted(network.ipam, key=lambda config: ":" in config.subnet):
            subnet = Subnet(config.subnet, config.gateway or None, config.range or None)
            self._families.setdefault(":" in config.subnet, []).append(subnet)
            for address in config.reserved.values():
                # It may be the gateway, or invalid in a network from before format 3.
                with suppress(AddressInUse, InvalidArgument):
                    self._reserved[subnet.with_prefix(subnet.allocate(address))] = None
        self._addresses: dict[str, tuple[str, ...]] = {}
        self._first_config = network.ipam[0]
        self._nodes: dict[str, None] = {}  # the holders that are nodes
        self.unplaced: dict[str, None] = {}
        """The holders that are tasks and that the scheduler has not placed yet."""
        self._recent: RecentHolders[tuple[str, ...]] = RecentHolders()

    def restore(self, holder: str, age: Age, addresses: Sequence[str], *, leased: bool) -> None:
        """Record the addresses of an object in the store. They are leased unless the object is a
        task that has ended."""
        if not addresses:
            return
        self._recent.set(holder, age, tuple(addresses))
        if leased and holder not in self._addresses:
            for address in addresses:
                if address not in self._reserved:  # these could be allocated before format 3
                    self._subnet_of(address).allocate(address)
            self._record(holder, addresses)

    @property
    def used(self) -> int:
        """The number of addresses that are not free, including reserved addresses."""
        return sum(subnet.used for subnets in self._families.values() for subnet in subnets)

    def holds(self, holder: str) -> bool:
        return holder in self._addresses

    def allocate_to_task(
        self, holder: str, age: Age, config: NetworkAttachmentConfig, nodes: int
    ) -> tuple[str, ...]:
        """Lease a task's addresses as :meth:`allocate` does, but keep enough addresses free for the
        nodes' load balancers.

        ``nodes`` is the number of nodes with overlay networking. On such a node, a task cannot
        start until the node has an address too, and every unplaced task may go to a different node
        that has no address yet.
        """
        reserve = 0 if config.addresses else min(len(self.unplaced), nodes - len(self._nodes))
        for subnets in self._families.values() if reserve > 0 else ():
            if sum(subnet.available for subnet in subnets) <= reserve:
                raise AddressesExhausted(self._first_config.subnet, self._first_config.range)
        addresses = self.allocate(holder, age, config.addresses)
        self.unplaced[holder] = None
        return addresses

    def allocate(
        self, holder: str, age: Age, wanted: Sequence[str] = (), *, first_only: bool = False
    ) -> tuple[str, ...]:
        """Lease one address of each address family, and return them with their prefix lengths.

        ``wanted`` requests particular addresses. With ``first_only``, only one address is leased.

        Raises:
            AddressesExhausted, AddressInUse, AddressOutOfRange: nothing was leased.
        """
        assert holder not in self._addresses, f"{holder} has an address of {self.id} already"
        addresses: list[str] = []
        try:
            for is_ipv6, subnets in self._families.items():
                requested = [text for text in wanted if (":" in text) is is_ipv6]
                addresses.append(self._allocate_one(subnets, requested))
                if first_only:
                    break
        except AddressesExhausted, AddressInUse, InvalidArgument:
            for address in addresses:
                self._subnet_of(address).release(address)
            raise
        self._record(holder, addresses)
        self._recent.set(holder, age, self._addresses[holder])
        return self._addresses[holder]

    def release(self, holder: str) -> bool:
        """Free the addresses of a holder whose object still exists. Return whether the holder had
        any addresses."""
        addresses = self._addresses.pop(holder, ())
        self._nodes.pop(holder, None)
        self.unplaced.pop(holder, None)
        for address in addresses:
            if address not in self._reserved:
                self._subnet_of(address).release(address)
        return bool(addresses)

    def forget(self, holder: str) -> bool:
        """Free the holder's addresses and forget the holder. Return whether it had any
        addresses."""
        self._recent.drop(holder)
        return self.release(holder)

    def _record(self, holder: str, addresses: Sequence[str]) -> None:
        self._addresses[holder] = tuple(addresses)
        if holder.startswith("node "):
            self._nodes[holder] = None

    def _allocate_one(self, subnets: list[Subnet], requested: Sequence[str]) -> str:
        if requested:
            subnet = self._subnet_of(requested[0])
            return subnet.with_prefix(subnet.allocate(requested[0]))
        _search_from(subnets, self._recent.last() or ())
        for subnet in subnets[:-1]:
            with suppress(AddressesExhausted):
                return subnet.with_prefix(subnet.allocate())
        return subnets[-1].with_prefix(subnets[-1].allocate())

    def _subnet_of(self, address: str) -> Subnet:
        all_subnets = [subnet for subnets in self._families.values() for subnet in subnets]
        for subnet in all_subnets:
            if contains(subnet, address):
                return subnet
        return all_subnets[0]  # allocating from it raises the error that names the address


def _search_from(subnets: Sequence[Subnet], last: Sequence[str]) -> None:
    """Continue the search in each subnet after the last address allocated there."""
    is_ipv6 = ":" in subnets[0].cidr
    last = [address for address in last if (":" in address) is is_ipv6]
    if last and len(subnets) == 1:
        subnets[0].search_after(last[0])
        return
    for subnet in subnets:
        subnet.search_after(subnet.cidr.partition("/")[0])
        for address in last:
            if contains(subnet, address):
                subnet.search_after(address)


def contains(subnet: Subnet, address: str) -> bool:
    """Return whether ``address`` is valid and lies in the subnet's range of addresses."""
    try:
        _ = address in subnet
    except InvalidArgument:
        return False
    return True
