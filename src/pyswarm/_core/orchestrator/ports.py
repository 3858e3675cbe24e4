"""Published ports: the conflict check of a request, and the allocation of ingress ports.

An ingress port belongs to one service in the whole swarm. A port that the spec names is checked in
the request (``PublishedPorts``). Otherwise the allocator chooses a port from 30000-32767, which
the service keeps as long as it publishes the same target port. The scheduler takes care of host
ports.
"""

from bisect import bisect_left, insort
from collections.abc import Sequence

import attrs

from pyswarm._core.orchestrator.recent import Age, RecentHolders
from pyswarm._core.store import Reader
from pyswarm.errors import SwarmError
from pyswarm.ipam import Holder, PortAllocator, PortInUse
from pyswarm.ipam.ports import DYNAMIC_LOW, PROTOCOLS
from pyswarm.model.objects import Service
from pyswarm.model.rules.deferred_updates import in_force, is_update_deferred
from pyswarm.model.specs import PortConfig, ServiceSpec
from pyswarm.model.states import PublishMode

PortKey = tuple[str, int]  # protocol and published port
PortUse = tuple[str, int, bool]  # protocol, published port, and whether it is an ingress port

ServiceKey = tuple[float, str]  # a service: its creation time and id


class PublishedPorts:
    """An index from port to the services that publish or request it, the oldest first."""

    def __init__(self) -> None:
        self._services_by_port: dict[PortUse, list[ServiceKey]] = {}

    def move(
        self, service_key: ServiceKey, before: Sequence[PortUse], after: Sequence[PortUse]
    ) -> None:
        """Replace the ports of a service, ``before``, by ``after``."""
        old, new = dict.fromkeys(before), dict.fromkeys(after)
        for use in old:
            if use not in new:
                holders = self._services_by_port[use]
                del holders[bisect_left(holders, service_key)]
                if not holders:
                    del self._services_by_port[use]
        for use in after:
            if use not in old:
                insort(self._services_by_port.setdefault(use, []), service_key)

    def check(self, reader: Reader, spec: ServiceSpec, service_id: str) -> None:
        """Refuse ports that a service other than ``service_id`` publishes ("" for a new service).

        Several services may publish a host port: the scheduler puts them on different nodes.

        Raises:
            PortInUse: with Docker's message, which names the service.
        """
        for port in spec.endpoint.ports if spec.endpoint else ():
            if not port.published_port:
                continue
            key = _key(port)
            if holder := self._other_publisher((*key, True), service_id):
                raise PortInUse(key[1], key[0], _name(reader, holder), holder)
            if is_ingress(port) and (holder := self._other_publisher((*key, False), service_id)):
                raise PortInUse(key[1], key[0], _name(reader, holder), holder, "host")

    def _other_publisher(self, use: PortUse, service_id: str) -> str:
        """Return the oldest service other than ``service_id`` that publishes this port, or ""."""
        for _, holder in self._services_by_port.get(use, ())[:2]:
            if holder != service_id:
                return holder
        return ""


def published_ports(service: Service) -> tuple[PortUse, ...]:
    """Return the ports that a service's spec names or that it was given, without duplicates.
    During a deferred update, the service has the ports of both specs."""
    if is_update_deferred(service):
        return tuple(dict.fromkeys((*_ports_of_spec(in_force(service)), *_ports_of_spec(service))))
    return _ports_of_spec(service)


def _ports_of_spec(service: Service) -> tuple[PortUse, ...]:
    requested = service.spec.endpoint.ports if service.spec.endpoint else ()
    given = service.endpoint.ports if service.endpoint else ()
    if not requested and not given:
        return ()
    if service.endpoint and service.endpoint.spec != service.spec.endpoint:
        # An update changed the ports in this turn: only numbers that the swarm chose are kept.
        chosen = {_target_key(port) for port in requested if not port.published_port}
        given = tuple(port for port in given if _target_key(port) in chosen)
    uses = ((*_key(port), is_ingress(port)) for port in (*requested, *given) if port.published_port)
    return tuple(dict.fromkeys(uses))


def _name(reader: Reader, service_id: str) -> str:
    service = reader.service(service_id)
    assert service is not None, "the index of ports is behind"
    return service.spec.name


def is_ingress(port: PortConfig) -> bool:
    """Return whether the port is open on every node."""
    return port.publish_mode is PublishMode.INGRESS


def _key(port: PortConfig) -> PortKey:
    return str(port.protocol), port.published_port


def _target_key(port: PortConfig) -> tuple[str, str, int, str]:
    """Return the fields by which an update recognises a port, so that the port keeps the number
    that was chosen for it."""
    return port.name, str(port.protocol), port.target_port, str(port.publish_mode)


class IngressPorts:
    """The ingress ports in use; a cache of the services' endpoints."""

    def __init__(self) -> None:
        self._leases = PortAllocator()
        self._held: dict[str, tuple[PortKey, ...]] = {}  # by service
        self._recent: dict[str, RecentHolders[int]] = {name: RecentHolders() for name in PROTOCOLS}

    def restore(self, service: Service, age: Age) -> None:
        """Lease the ports that the service's endpoint has."""
        endpoint = service.endpoint
        if endpoint is None:
            return
        holder = Holder(service.spec.name, service.id)
        requested = _requested_ports(service)
        keys = tuple([key for port in endpoint.ports if (key := _key(port)) in requested])
        for protocol, number in keys:
            self._leases.allocate(protocol, number, holder=holder)
        self._held[service.id] = keys
        self._record_chosen(service.id, age, endpoint.spec.ports, endpoint.ports)

    def allocate(self, service: Service, age: Age) -> tuple[PortConfig, ...]:
        """Lease the service's ports and return them, with numbers, in the order of its spec.

        Raises:
            PortInUse, PortsExhausted, InvalidArgument: nothing was leased or released.
        """
        wanted = service.spec.endpoint.ports if service.spec.endpoint else ()
        if not wanted and service.id not in self._held:
            return ()
        before: dict[object, list[PortConfig]] = {}
        for old in service.endpoint.ports if service.endpoint else ():
            before.setdefault(_target_key(old), []).append(old)
        held = dict.fromkeys(self._held.get(service.id, ()))
        holder = Holder(service.spec.name, service.id)
        taken: list[PortKey] = []  # new leases
        keep: dict[PortKey, None] = {}
        numbers = [port.published_port for port in wanted]
        self._search_from_last()
        try:
            fixed_first = sorted(enumerate(wanted), key=lambda pair: not pair[1].published_port)
            for index, port in fixed_first:
                if not is_ingress(port):
                    continue
                key = (
                    _key(port) if port.published_port else _previous_port(port, before, held, keep)
                )
                if key not in held:
                    protocol, number = key
                    key = protocol, self._leases.allocate(protocol, number, holder=holder)
                    taken.append(key)
                keep[key] = None
                numbers[index] = key[1]
        except SwarmError:
            for key in taken:
                self._leases.release(*key)
            raise
        for key in held:
            if key not in keep:
                self._leases.release(*key)
        self._held[service.id] = tuple(keep)
        given = tuple(
            port if port.published_port == number else attrs.evolve(port, published_port=number)
            for port, number in zip(wanted, numbers, strict=True)
        )
        self._record_chosen(service.id, age, wanted, given)
        return given

    def release_unused(self, service: Service) -> bool:
        """Free the ports that the service's spec does not ask for any more, so that another service
        can have them in the same turn. Return whether any port was freed."""
        held = self._held.get(service.id, ())
        if not held:
            return False
        requested = _requested_ports(service)
        kept = tuple([key for key in held if key in requested])
        for key in held:
            if key not in requested:
                self._leases.release(*key)
        self._held[service.id] = kept
        return len(kept) < len(held)

    def release(self, service_id: str) -> bool:
        """Free the ports of a deleted service. Return whether it had any."""
        held = self._held.pop(service_id, ())
        for key in held:
            self._leases.release(*key)
        for recent in self._recent.values():
            recent.drop(service_id)
        return bool(held)

    def _record_chosen(
        self, service_id: str, age: Age, wanted: Sequence[PortConfig], given: Sequence[PortConfig]
    ) -> None:
        """Record the last port chosen for the service, for each protocol."""
        chosen: dict[str, int] = {}
        for requested, port in zip(wanted, given, strict=True):
            if is_ingress(requested) and not requested.published_port:
                chosen[str(requested.protocol)] = port.published_port
        for protocol, recent in self._recent.items():
            if protocol in chosen:
                recent.set(service_id, age, chosen[protocol])
            else:
                recent.drop(service_id)

    def _search_from_last(self) -> None:
        for protocol, recent in self._recent.items():
            self._leases.search_after(protocol, recent.last() or DYNAMIC_LOW - 1)


def _requested_ports(service: Service) -> set[PortKey]:
    """Return the ingress ports that a service's spec names, or that it was given and may keep."""
    uses = published_ports(service)
    return {(protocol, number) for protocol, number, ingress in uses if ingress}


def _previous_port(
    port: PortConfig,
    before: dict[object, list[PortConfig]],
    held: dict[PortKey, None],
    keep: dict[PortKey, None],
) -> PortKey:
    """Return the port chosen earlier for this target; number 0 if there is none."""
    for old in before.get(_target_key(port), ()):
        key = _key(old)
        if key in held and key not in keep:
            return key
    return str(port.protocol), 0
