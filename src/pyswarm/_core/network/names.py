"""An index of the names on the networks that a node knows.

A service is known by its name and its aliases. A task is known by its name and aliases only while
it runs and is healthy. Its host name also resolves before that, unless a healthy task has the same
name. Letter case is ignored. :class:`Names` indexes a
:class:`~pyswarm._core.network.NetworksView`, so that the cost of a lookup depends only on the size
of its answer.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from ipaddress import ip_address

import attrs

from pyswarm._core.network.topology import ChangeKey, NetworksView, NetworkView
from pyswarm.model.session import NetworkMember, NetworkService
from pyswarm.model.settings.loopback import loopback_of

REVERSE = (".in-addr.arpa", ".ip6.arpa")


@attrs.frozen
class NameOwner:
    """The owner of a name: a service or a task on one network."""

    network: NetworkView
    member_or_service: NetworkService | NetworkMember

    @property
    def name(self) -> str:
        """The owner's main name, with the network's name appended."""
        return f"{self.member_or_service.name}.{self.network.network.spec.name}".lower()

    @property
    def is_service(self) -> bool:
        """Whether the owner is a service."""
        return isinstance(self.member_or_service, NetworkService)

    @property
    def is_early(self) -> bool:
        """Whether the owner is a task that is not healthy, and so has only its host name."""
        owner = self.member_or_service
        return isinstance(owner, NetworkMember) and bool(owner.early_name)

    @property
    def has_virtual_ip(self) -> bool:
        """Whether the owner is a service with a virtual IP, which lasts as long as the service."""
        return isinstance(self.member_or_service, NetworkService) and bool(
            self.member_or_service.address
        )

    @property
    def tasks(self) -> list[NetworkMember]:
        """The task itself, or the service's tasks that take traffic."""
        if isinstance(self.member_or_service, NetworkMember):
            return [self.member_or_service]
        found = self.network.tasks_of(self.member_or_service.service_id)
        return self.network.reached([task for task in found if task.takes_traffic])

    @property
    def addresses(self) -> list[str]:
        """The addresses that the name resolves to: a service's virtual IP if it has one, else the
        tasks' addresses."""
        if isinstance(self.member_or_service, NetworkService) and self.member_or_service.address:
            return [self.member_or_service.address]
        return [address for task in self.tasks for address in task.addresses]


class Names:
    """The index of ``view``. Call :meth:`update` after every change of the view."""

    def __init__(self, view: NetworksView) -> None:
        self.view = view
        self._index: dict[str, dict[str, dict[ChangeKey, None]]] = {}  # network → name → holders
        self._of: dict[ChangeKey, tuple[str, ...]] = {}
        self.update(view.change_keys())

    def update(self, touched: Iterable[ChangeKey]) -> None:
        """Index the objects that changed in the view, given the keys that its ``learn``
        returned."""
        for key in touched:
            holder = self._holder(key)
            self._put(key, _names_of(holder) if holder is not None else ())

    def find(self, networks: Sequence[str], name: str) -> list[NameOwner]:
        """Return the owners of ``name`` (in lower case) on the first of ``networks`` that knows it;
        ``NAME.NETWORK`` searches that network alone. A service's names are also aliases of its
        tasks, and resolve to the service."""
        candidates = (self._owners_of(id, name) for id in networks)
        matching = next((keys for keys in candidates if keys), ())
        if not matching:
            for id in networks:
                network = self.view.networks.get(id)
                suffix = f".{network.network.spec.name.lower()}" if network is not None else ""
                if suffix and name.endswith(suffix):
                    matching = matching or self._owners_of(id, name.removesuffix(suffix))
        chosen = [key for key in matching if key[1] == "service"] or matching
        holders = [self._holder(key) for key in chosen]
        owners = [owner for owner in holders if owner is not None]
        return [owner for owner in owners if not owner.is_early] or owners

    def has(self, networks: Iterable[str], name: str) -> bool:
        """Return whether ``name`` exists, exactly as it is written, on one of these networks."""
        return any(self._owners_of(id, name) for id in networks)

    def of(self, key: ChangeKey) -> tuple[str, ...]:
        """Return the names that a service or task had at the last :meth:`update`."""
        return self._of.get(key, ())

    def all_of(self, networks: Iterable[str]) -> Iterable[str]:
        """Return all names on these networks, each once."""
        names = (name for id in networks for name in self._index.get(id, {}))
        return dict.fromkeys(name for name in names if not name.endswith(REVERSE))

    def _owners_of(self, network_id: str, name: str) -> Iterable[ChangeKey]:
        return self._index.get(network_id, {}).get(name, ())

    def _holder(self, key: ChangeKey) -> NameOwner | None:
        network_id, kind, id = key
        network = self.view.networks.get(network_id)
        if network is None or kind not in ("service", "member"):
            return None
        owner = network.services.get(id) if kind == "service" else network.members.get(id)
        return NameOwner(network, owner) if owner is not None else None

    def _put(self, key: ChangeKey, names: tuple[str, ...]) -> None:
        old = self._of.get(key, ())
        if names == old:
            return
        index = self._index.setdefault(key[0], {})
        for name in old:
            keys = index[name]
            del keys[key]
            if not keys:
                del index[name]
        for name in names:
            index.setdefault(name, {})[key] = None
        if names:
            self._of[key] = names
        else:
            del self._of[key]
        if not index:
            del self._index[key[0]]


def _names_of(holder: NameOwner) -> tuple[str, ...]:
    """Return the owner's names, with the reverse names of its addresses."""
    owner = holder.member_or_service
    if isinstance(owner, NetworkService):
        addresses: Sequence[str] = (owner.address,) if owner.address else ()
    elif owner.early_name:
        return (owner.early_name.lower().rstrip("."),)
    elif owner.id == owner.node_id or not owner.takes_traffic:
        return ()  # a node's load balancer has no name
    else:
        addresses = owner.addresses
    names = [name.lower().rstrip(".") for name in (owner.name, *owner.aliases)]
    local = [loopback_of(holder.network.network, address) for address in addresses]
    names += [ip_address(address).reverse_pointer for address in (*addresses, *local) if address]
    return tuple(dict.fromkeys([name for name in names if name]))
