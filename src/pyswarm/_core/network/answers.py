"""DNS answers for the names of a swarm, as a pure function of the leader's updates.

``answer(names, client, "db", "A")`` gives a service's virtual IP, or its tasks' addresses with the
endpoint mode ``dnsrr``. ``tasks.db`` names its tasks in both modes, ``_http._tcp.db`` a published
port by its name (or number), and reverse lookups work too. Only names on the client's own networks
are found.

A name with a dot, such as the alias ``example.com``, may also exist outside. The swarm replaces
only its addresses and ports, and leaves its other records to outside servers.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from ipaddress import ip_address, ip_network

import attrs

from pyswarm._core.network.names import REVERSE, NameOwner, Names
from pyswarm.model.objects import Task
from pyswarm.model.session import NetworkService
from pyswarm.model.settings.loopback import loopback_of

TASKS = "tasks."  # ``tasks.SERVICE`` resolves to the service's tasks in every endpoint mode

NAME_CHARACTERS_MAX = 253
_LABELS = re.compile(r"[\w-]{1,63}(\.[\w-]{1,63})*", re.ASCII)


@attrs.frozen
class DnsClient:
    """A DNS client on these ``networks`` (ids); the first network that knows a name answers.

    ``on_loopback``: the client shares its host's network, where overlay addresses do not exist, and
    reaches other tasks at loopback addresses (:mod:`pyswarm.model.settings.loopback`).
    """

    networks: tuple[str, ...] = ()
    on_loopback: bool = False

    @classmethod
    def of(cls, task: Task, *, on_loopback: bool = False) -> DnsClient:
        """Return the client for a task, on its networks."""
        return cls(tuple([attachment.network_id for attachment in task.networks]), on_loopback)


@attrs.frozen
class Record:
    """One DNS record. ``value`` is an address (``A``, ``AAAA``) or a name (``PTR``, ``SRV``);
    ``port`` is set for ``SRV`` only."""

    name: str
    kind: str
    value: str
    port: int = 0

    @property
    def is_address(self) -> bool:
        """Whether ``value`` is an address."""
        return self.kind in ("A", "AAAA")


@attrs.frozen
class Answer:
    """The answer for a name of this swarm. ``exists`` without records means that the name has no
    records of the requested type. ``more`` is the additional section, with the addresses of the
    names in ``records``."""

    records: tuple[Record, ...] = ()
    more: tuple[Record, ...] = ()
    exists: bool = True


def answer(names: Names, asker: DnsClient, name: str, kind: str = "ANY") -> Answer | None:
    """Return the answer for ``asker``, or None if the question is for outside servers.
    ``kind`` is a DNS record type, such as ``A``."""
    wanted = name.rstrip(".").lower()
    if wanted.endswith(REVERSE):
        result = _reverse_answer(names, asker, wanted)
    elif wanted.startswith("_"):
        result = _port(names, asker, wanted) if kind in ("SRV", "ANY") else None
    elif kind in ("A", "AAAA", "ANY") or "." not in wanted:
        result = _host(names, asker, wanted)
    else:
        result = None
    if result is None or kind == "ANY":
        return result
    records = tuple([record for record in result.records if record.kind == kind])
    return Answer(records, result.more if records else (), result.exists)


def _host(names: Names, client: DnsClient, name: str) -> Answer | None:
    owners = names.find(client.networks, name)
    if not owners and name.startswith(TASKS):
        services = names.find(client.networks, name.removeprefix(TASKS))
        if not any(isinstance(service.member_or_service, NetworkService) for service in services):
            return None
        owners = [
            NameOwner(service.network, task) for service in services for task in service.tasks
        ]
    elif not owners:
        return None
    return Answer(tuple(_addresses(client, name, owners)))


def _addresses(client: DnsClient, name: str, owners: Iterable[NameOwner]) -> list[Record]:
    addresses: dict[str, None] = {}
    for owner in owners:
        for address in owner.addresses:
            local = loopback_of(owner.network.network, address) if client.on_loopback else address
            if local:
                addresses[local] = None
    return [Record(name, "AAAA" if ":" in address else "A", address) for address in addresses]


def _port(names: Names, client: DnsClient, name: str) -> Answer | None:
    port, _, rest = name.partition(".")
    protocol, _, service = rest.partition(".")
    records: list[Record] = []
    additional: list[Record] = []
    base_name = service.removeprefix(TASKS)
    owners = names.find(client.networks, base_name)
    is_ours = bool(owners) and protocol.startswith("_") and "." not in base_name
    for owner in owners:
        if not isinstance(owner.member_or_service, NetworkService):
            continue
        for port_config in owner.member_or_service.ports:
            is_match = port in (f"_{port_config.name.lower()}", f"_{port_config.target_port}")
            if is_match and protocol == f"_{port_config.protocol}":
                is_ours = True
                for target, target_owner in _targets(owner, service):
                    records.append(Record(name, "SRV", target, port_config.target_port))
                    additional += _addresses(client, target, [target_owner])
    return Answer(tuple(records), tuple(additional)) if is_ours else None


def _targets(service: NameOwner, name: str) -> Sequence[tuple[str, NameOwner]]:
    """Return the names that answer for a service, each with its owner."""
    assert isinstance(service.member_or_service, NetworkService)
    if service.member_or_service.address and not name.startswith(TASKS):
        return [(name, service)]
    tasks = [task for task in service.tasks if _is_dns_name(task.name)]
    return [(task.name.lower(), NameOwner(service.network, task)) for task in tasks]


def _is_dns_name(name: str) -> bool:
    return len(name) <= NAME_CHARACTERS_MAX and _LABELS.fullmatch(name) is not None


def _reverse_answer(names: Names, client: DnsClient, name: str) -> Answer | None:
    """Answer a reverse lookup. An unused address of the swarm's own networks gets NXDOMAIN instead
    of being forwarded, since no other server could know it."""
    owners = names.find(client.networks, name)
    if owners:
        # Docker allows a container a name that DNS does not. Its aliases include its short id.
        owner = owners[0].member_or_service
        targets = filter(_is_dns_name, (owners[0].name, owner.name, *owner.aliases))
        return Answer(tuple([Record(name, "PTR", one.lower()) for one in targets][:1]))
    address = address_of(name)
    views = [names.view.networks[id] for id in client.networks if id in names.view.networks]
    subnets = [
        ip_network(config.subnet, strict=False) for view in views for config in view.network.ipam
    ]
    is_ours = bool(address) and any(ip_address(address) in subnet for subnet in subnets)
    return Answer(exists=False) if is_ours else None


def address_of(reverse_name: str) -> str:
    """Return the address that a ``PTR`` question is about, or "" if it is malformed."""
    try:
        if reverse_name.endswith(REVERSE[0]):
            octets = reverse_name.removesuffix(REVERSE[0]).split(".")
            return str(ip_address(".".join(reversed(octets))))
        digits = reverse_name.removesuffix(REVERSE[1]).split(".")
        if len(digits) == 32 and all(len(digit) == 1 for digit in digits):
            return str(ip_address(int("".join(reversed(digits)), 16)))
    except ValueError:
        pass
    return ""
