"""The subnets, VXLAN ids and published ports that the swarm's objects use.

A request that creates a network or publishes a port needs to know what is free. The leader
therefore keeps :class:`Leases` for its whole term, rather than reading every network for each
request. The leases are a cache that is updated only from the write log of the open transaction.
They catch up with that log before each query, and are rolled back with a request
(``Transaction.follow``). The address pool and the VXLAN ids share one undo journal for this.
Choosing a subnet leases nothing; writing the network does.

When a new turn begins, the previous turn was either committed or dropped. The version that the new
turn is based on shows which of the two happened, and the leases of a dropped turn are undone.
"""

from collections import Counter
from collections.abc import Mapping
from typing import Any

import attrs

from pyswarm._core.orchestrator.address_usage import awaits_subnets
from pyswarm._core.orchestrator.ports import PublishedPorts, published_ports
from pyswarm._core.orchestrator.recent import RecentHolders
from pyswarm._core.store import Reader, Transaction
from pyswarm.errors import InvalidArgument
from pyswarm.ipam import DEFAULT_POOLS, DEFAULT_SUBNET_SIZE, AddressPool, Journal, Subnet, VxlanIds
from pyswarm.ipam.pool import LARGE_PREFIX
from pyswarm.model.encoding.format_gates import LARGE_SUBNETS_FORMAT
from pyswarm.model.labels import NAMESPACE
from pyswarm.model.objects import VXLAN_OPTION, Network, Swarm
from pyswarm.model.settings.loopback import loopback_of
from pyswarm.model.settings.node_addresses import sites_of
from pyswarm.model.specs import IPAMConfig, NetworkSpec, ServiceSpec


class Leases:
    """The subnets, VXLAN ids and published ports in use, as the open transaction sees them."""

    def __init__(self) -> None:
        self._journal = Journal()
        self._pool: AddressPool | None = None  # None until there is a swarm
        self._ids = VxlanIds(journal=self._journal)
        # VXLAN id -> the number of additional networks that use it.
        self._shared: dict[int, int] = {}
        self._recent: RecentHolders[int] = RecentHolders()  # by network: the last id chosen for it
        self._loopbacks: Counter[str] = Counter()  # the first ones of large networks
        self._published = PublishedPorts()
        self._ingress: dict[str, None] = {}  # the id of the ingress network, if there is one
        self._tx: Transaction | None = None
        self._position = 0  # how much of the transaction's log was applied here
        self._marks: list[tuple[int, int]] = []  # (position in the log, undo mark before it)

    @classmethod
    def rebuild(cls, view: Reader) -> Leases:
        """Lease the subnets, ids and ports that the objects of ``view`` use.

        An open transaction is followed from its start, since it may be rolled back to there.
        """
        self = cls()
        committed = view.committed() if isinstance(view, Transaction) else view
        for kind in ("swarm", "network", "service"):
            for obj in committed.all(kind):
                self._on_change(kind, None, obj)
        if isinstance(view, Transaction):
            self.follow(view)
        return self

    # -- queries

    def allocate(
        self, tx: Transaction, network: Network, granted: tuple[IPAMConfig, ...] = ()
    ) -> Network:
        """Return ``network`` with subnets, gateways and VXLAN ids that are free in ``tx``.

        The request that creates the network calls this, so that it fails at once if nothing is
        free. Subnets in the spec are taken as given. Otherwise the network gets the lowest free
        subnet of the swarm's pools, and ``ingress`` the highest. In the default pool, it avoids the
        nodes' own subnets, and may get a larger subnet. A network with a custom IPAM driver stays
        as it is until the driver has ``granted`` its subnets.

        Raises:
            PoolExhausted: the pools have no free subnet.
            PoolOverlap: a subnet of the spec overlaps another network's.
            InvalidArgument: a subnet, gateway, range or VXLAN id of the spec is invalid.
        """
        if network.is_node_local or network.ipam or (awaits_subnets(network) and not granted):
            return network
        self.follow(tx)
        assert self._pool is not None, "no swarm object yet"
        wanted = granted or network.spec.ipam.configs or (IPAMConfig(),)
        state = dict(network.driver_state)
        sites = sites_of(tx.nodes()) if self._pool.pools == DEFAULT_POOLS else []
        is_large = not granted and _gets_large_subnet(tx, self._pool, network.spec)
        mark = self._journal.checkpoint()
        try:
            configs = tuple(
                _allocate_config(self._pool, requested, network.spec.ingress, is_large, sites)
                for requested in wanted
            )
            if network.spec.driver == "overlay":
                state[VXLAN_OPTION] = self._vxlan_ids(network, len(configs))
        finally:
            self._journal.rollback(mark)
        return attrs.evolve(network, ipam=configs, driver_state=state)

    def shares_loopbacks(self, network: Network) -> bool:
        """Return whether a newly allocated, large network would have the loopback addresses of
        another. They have room for only 11 bits of its id, so that is not rare."""
        return any(self._loopbacks[address] for address in _large_loopbacks(network))

    def check_ports(self, tx: Transaction, spec: ServiceSpec, service_id: str) -> None:
        """Refuse ports that other services publish; see :meth:`.PublishedPorts.check`."""
        if spec.endpoint is not None:
            self.follow(tx)
            self._published.check(tx, spec, service_id)

    def ingress(self, tx: Transaction) -> str:
        self.follow(tx)
        return next(iter(self._ingress), "")

    # -- following the open transaction

    def follow(self, tx: Transaction) -> None:
        """Apply the writes of ``tx`` so far, after keeping or undoing the writes of the previous
        turn."""
        if tx is not self._tx:
            self._end(tx)
            self._begin(tx)
        self._catch_up(tx)

    def undo(self, tx: Transaction, mark: int) -> None:
        """Undo the leases for the writes after ``mark``, to which ``tx`` was rolled back."""
        if tx is not self._tx or mark >= self._position:
            return
        while self._marks and self._marks[-1][0] >= mark:
            self._journal.rollback(self._marks.pop()[1])
        self._position = mark

    def _begin(self, tx: Transaction) -> None:
        self._tx, self._position = tx, 0
        self._marks.clear()
        self._journal.commit()
        self._journal.checkpoint()
        tx.follow(self)

    def _end(self, next_tx: Transaction) -> None:
        previous = self._tx
        if previous is None:
            return
        if next_tx.based_on >= previous.version and not previous.is_fork:
            self._catch_up(previous)
        else:
            self.undo(previous, 0)

    def _catch_up(self, tx: Transaction) -> None:
        for change in tx.changes_since(self._position):
            if change[0] in ("network", "service", "swarm"):
                mark = self._journal.checkpoint()
                self._on_change(change.kind, change.old, change.new)
                if len(self._journal) > mark:
                    self._marks.append((self._position, mark))
            self._position += 1

    # -- handling changes

    def _on_change(self, kind: str, old: Any, new: Any) -> None:
        if kind == "service":
            self._on_service(old, new)
        elif kind == "network":
            if old is not None and new is not None and old.ipam == new.ipam:
                return
            if old is not None:
                self._release(old)
            if new is not None:
                self._lease(new)
        elif new is not None:
            self._on_swarm(new)

    def _on_swarm(self, swarm: Swarm) -> None:
        pools = tuple(swarm.default_addr_pools) or DEFAULT_POOLS
        size = swarm.subnet_size or DEFAULT_SUBNET_SIZE
        before = self._pool
        if before is not None and (before.pools, before.subnet_size) == (pools, size):
            return
        self._pool = AddressPool(pools, size, journal=self._journal)
        for subnet in before or ():
            self._pool.allocate(subnet)
        self._journal.note(setattr, self, "_pool", before)

    def _on_service(self, old: Any, new: Any) -> None:
        before = published_ports(old) if old is not None else ()
        after = published_ports(new) if new is not None else ()
        if before == after:
            return
        service = new if new is not None else old
        service_key = (service.created_at, service.id)
        self._published.move(service_key, before, after)
        self._journal.note(self._published.move, service_key, after, before)

    def _lease(self, network: Network) -> None:
        self._loopbacks.update(loopbacks := _large_loopbacks(network))
        self._journal.note(self._loopbacks.subtract, loopbacks)
        if network.spec.ingress:
            self._ingress[network.id] = None
            self._journal.note(self._ingress.pop, network.id)
        for config in network.ipam:
            if config.subnet:
                assert self._pool is not None, "a network before its swarm"
                self._pool.allocate(config.subnet)
        ids = _parse_ids(network.driver_state)
        for vxlan_id in ids:
            if vxlan_id in self._ids:  # specs may give several networks the same id
                self._share(vxlan_id, 1)
                self._journal.note(self._share, vxlan_id, -1)
            else:
                self._ids.allocate(vxlan_id)
        if ids and VXLAN_OPTION not in network.spec.driver_options:
            age = (network.created_at, 0, "", ids[-1], network.id)
            self._recent.set(network.id, age, ids[-1])
            self._journal.note(self._recent.drop, network.id)

    def _release(self, network: Network) -> None:
        self._loopbacks.subtract(loopbacks := _large_loopbacks(network))
        self._journal.note(self._loopbacks.update, loopbacks)
        if network.spec.ingress:
            self._ingress.pop(network.id)
            self._journal.note(self._ingress.__setitem__, network.id, None)
        for config in network.ipam:
            if config.subnet:
                assert self._pool is not None
                self._pool.release(config.subnet)
        ids = _parse_ids(network.driver_state)
        for vxlan_id in ids:
            if vxlan_id in self._shared:
                self._share(vxlan_id, -1)
                self._journal.note(self._share, vxlan_id, 1)
            else:
                self._ids.release(vxlan_id)
        if ids and VXLAN_OPTION not in network.spec.driver_options:
            age = (network.created_at, 0, "", ids[-1], network.id)
            self._recent.drop(network.id)
            self._journal.note(self._recent.set, network.id, age, ids[-1])

    def _share(self, vxlan_id: int, by: int) -> None:
        count = self._shared.pop(vxlan_id, 0) + by
        if count:
            self._shared[vxlan_id] = count

    def _vxlan_ids(self, network: Network, count: int) -> str:
        given = _parse_ids(network.spec.driver_options)
        chosen = [self._ids.allocate(vxlan_id) for vxlan_id in given[:count]]
        last = self._recent.last()
        self._ids.search_after(last if last is not None else 0)
        chosen += [self._ids.allocate() for _ in range(count - len(chosen))]
        return ",".join(map(str, chosen))


def _gets_large_subnet(tx: Transaction, pool: AddressPool, spec: NetworkSpec) -> bool:
    """Return whether nobody has chosen the size of a network. Lost tasks keep their addresses for a
    day, so a /24 cannot even replace a third of 200 tasks. A network from the Engine API, which
    always names its IPAM driver, has Docker's size unless it belongs to a stack."""
    is_default_pool = (pool.pools, pool.subnet_size) == (DEFAULT_POOLS, DEFAULT_SUBNET_SIZE)
    is_default = not spec.ipam.configs and (not spec.ipam.driver or NAMESPACE in spec.labels)
    return is_default_pool and is_default and tx.format >= LARGE_SUBNETS_FORMAT


def _large_loopbacks(network: Network) -> list[str]:
    subnets = (config.subnet.partition("/") for config in network.ipam)
    return [loopback_of(network, first) for first, _, size in subnets if size == str(LARGE_PREFIX)]


def _allocate_config(
    pool: AddressPool, config: IPAMConfig, ingress: bool, is_large: bool, sites: list[str]
) -> IPAMConfig:
    if config.subnet:
        cidr = pool.allocate(config.subnet)
    elif ingress:
        cidr = pool.allocate_ingress()
    else:
        cidr = (pool._allocate_large(sites) if is_large else "") or pool.allocate_outside(sites)
    subnet = Subnet(cidr, config.gateway or None, config.range or None)
    return attrs.evolve(config, subnet=cidr, gateway=subnet.gateway)


def _parse_ids(options: Mapping[str, str]) -> list[int]:
    text = options.get(VXLAN_OPTION, "")
    try:
        return [int(part) for part in text.split(",") if part.strip()]
    except ValueError:
        raise InvalidArgument(
            f"{VXLAN_OPTION} must be numbers separated by commas, not {text!r}"
        ) from None
