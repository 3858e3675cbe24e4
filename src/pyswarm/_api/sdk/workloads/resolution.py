"""``cluster.resolve("db")``: looks up a name for the program, as a node's DNS server would.

A manager reads the swarm's state, so it knows every network. A worker knows only the networks
of its own tasks.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING

import attrs

from pyswarm._api.sdk import core
from pyswarm._api.sdk.backends.protocols import NodeBackend, StoreBackend, require_node
from pyswarm._base.arguments import check_type
from pyswarm._base.exports import exported_by
from pyswarm._base.spelling import closest_match
from pyswarm.errors import NotFound, Unavailable
from pyswarm.model import Service
from pyswarm.model.deferred_updates import in_force
from pyswarm.model.serializable import Serializable
from pyswarm.model.session import NetworkNews
from pyswarm.model.strings import trimmed

if TYPE_CHECKING:
    from pyswarm._core.store import Reader


COMPARED_MAX = 1000  # the number of names that are searched for a suggestion


@exported_by("pyswarm")
@attrs.frozen(repr=False)
class Resolved(Serializable):
    """The addresses of a name."""

    name: str
    """The name that was looked up."""
    addresses: tuple[str, ...]
    """Its addresses. There are none unless some task is running and healthy."""
    is_reachable: bool = True
    """Whether this process can connect to them. It can if this node has a task on that network, and
    the task shares the host's network namespace. A node without the routing mesh, such as one in a
    ``MemoryNetwork``, reaches only its own tasks, and no virtual IP."""

    @property
    def address(self) -> str:
        """The first address. Raises ``Unavailable`` if there is none."""
        if not self.addresses:
            raise Unavailable(
                f"no task of {self.name} is running and healthy",
                hint="wait for its tasks to start, or check their errors",
            )
        return self.addresses[0]

    def __repr__(self) -> str:
        listed = ", ".join(self.addresses) or "no task runs"
        return f"<{self.name}: {listed}{'' if self.is_reachable else ' (not reachable from here)'}>"


async def resolve(backend: StoreBackend, name: str) -> Resolved:
    """Find the addresses of ``name``. Raises ``NotFound``, which suggests a similar name."""
    backend = require_node(backend, "resolve")
    check_type("name", name, str, "a string")
    normalized = trimmed(name).rstrip(".").lower()
    if backend.is_manager:
        return await backend.read(
            lambda store: _look_up(candidate_names(store, normalized), backend, normalized, store)
        )
    backend.check_alive()
    # A worker has no store to read.
    return await backend.loop.evaluate(lambda: _look_up(backend.names, backend, normalized, None))


def candidate_names(store: Reader, name: str) -> core.Names:
    """Return the names of the services that ``name`` may mean, on all their networks."""
    view = core.NetworksView()
    updates: dict[str, NetworkNews] = {}
    for service in map(in_force, _candidates(store, name)):
        for id in dict.fromkeys([network.target for network in service.spec.task.networks]):
            before = updates.get(id) or NetworkNews(id, store.network(id))
            entry = core.service_on(id, service)
            tasks = [core.task_on(id, task, store) for task in store.tasks_of_service(service.id)]
            updates[id] = attrs.evolve(
                before,
                services=(*before.services, *([entry] if entry is not None else [])),
                members=(*before.members, *[task for task in tasks if task is not None]),
            )
    view.learn(updates.values(), full=True)
    return core.Names(view)


def _candidates(store: Reader, name: str) -> list[Service]:
    base = name.removeprefix(core.TASKS)
    if (named := store.by_name("service", base)) is not None:
        return [named]
    labels = base.split(".")
    task = next((match for label in labels if (match := store.task(label)) is not None), None)
    if task is not None and (owner := store.service(task.service_id)) is not None:
        return [owner]
    possible_names = (base, base.rpartition(".")[0])
    return [
        service
        for service in store.services()
        if any(candidate in possible_names for candidate in _names_of(service))
    ]


def _names_of(service: Service) -> Iterator[str]:
    yield service.spec.name.lower()
    for config in in_force(service).spec.task.networks:
        yield from [alias.lower() for alias in config.aliases]


def _look_up(names: core.Names, backend: NodeBackend, name: str, store: Reader | None) -> Resolved:
    local_names, node_id = backend.names, backend.node_id
    for id, network in names.view.networks.items():
        local_network = local_names.view.networks.get(id)
        node = local_network.members.get(node_id) if local_network is not None else None
        # The addresses of a kernel overlay network are only reachable from tasks' namespaces.
        is_reachable = local_network is not None and (node is None or not node.host)
        result = core.answer(names, core.DnsClient((id,), on_loopback=is_reachable), name)
        if result is not None and result.exists:
            records = result.more or result.records
            addresses = tuple([record.value for record in records if record.is_address])
            if is_reachable and not backend.mesh.is_on:  # nothing forwards connections
                is_reachable = set(addresses) <= {
                    core.loopback_of(network.network, address)
                    for member in network.members.values()
                    if member.node_id == node_id
                    for address in member.addresses
                }
            return Resolved(name, addresses, is_reachable)
    raise _not_found_error(name, local_names, store)


def _not_found_error(name: str, local_names: core.Names, store: Reader | None) -> NotFound:
    service = store.by_name("service", name) if store is not None else None
    if service is not None:
        ports = service.endpoint.ports if service.endpoint is not None else ()
        published = [str(port.published_port) for port in ports if port.published_port]
        hint = "attach one with networks=[…]"
        if published:
            hint += f"; its published port {', '.join(published)} is open on every node"
        return NotFound(f"service {name} is on no network, so it has no address", hint=hint)
    known: Iterable[str] = local_names.all_of(local_names.view.networks)
    if store is not None:
        known = (
            service_name for service in store.services() for service_name in _names_of(service)
        )
    matches = closest_match(name, islice(known, COMPARED_MAX))
    suggestion = f", did you mean {matches[0]}?" if matches else ""
    return NotFound(f"no service or task is called {name}{suggestion}")
