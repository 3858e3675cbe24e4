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
from pyswarm._base.steps import Steps, compute, finish
from pyswarm.errors import NotFound, Unavailable
from pyswarm.model import Service
from pyswarm.model.encoding.serializable import Serializable
from pyswarm.model.rules.deferred_updates import in_force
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

        def read(store: Reader) -> Steps[Resolved]:
            is_service = store.by_name("service", normalized.removeprefix(core.TASKS)) is not None
            size = 0 if is_service else store.count("service")
            services = yield from compute(size, _candidates, store, normalized)
            size = sum([len(store.tasks_of_service(service.id)) for service in services])
            names = yield from compute(size, _names_on_networks, store, services)
            return (yield from _look_up(names, backend, normalized, store, size))

        return await backend.read_in_steps(read)
    backend.check_alive()
    # A worker has no store to read.
    return await backend.loop.evaluate(
        lambda: finish(_look_up(backend.names, backend, normalized, None, 0))
    )


def _names_on_networks(store: Reader, services: list[Service]) -> core.Names:
    """Return the names of these services, on all their networks."""
    view = core.NetworksView()
    updates: dict[str, NetworkNews] = {}
    for service in map(in_force, services):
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
    """Return the services that ``name`` may mean."""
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


def _look_up(
    names: core.Names, backend: NodeBackend, name: str, store: Reader | None, size: int
) -> Steps[Resolved]:
    local_names, node_id = backend.names, backend.node_id
    for id in names.view.networks:
        local_network = local_names.view.networks.get(id)
        node = local_network.members.get(node_id) if local_network is not None else None
        # The addresses of a kernel overlay network are only reachable from tasks' namespaces.
        is_reachable = local_network is not None and (node is None or not node.host)
        only_on = "" if backend.mesh.is_on else node_id  # without a mesh, nothing is forwarded
        if found := (yield from compute(size, _on_network, names, id, name, is_reachable, only_on)):
            return found
    raise _not_found_error(name, local_names, store)


def _on_network(
    names: core.Names, id: str, name: str, is_reachable: bool, only_on: str
) -> Resolved | None:
    """Look a name up on one network. With ``only_on``, only that node's tasks are reachable."""
    result = core.answer(names, core.DnsClient((id,), on_loopback=is_reachable), name)
    if result is None or not result.exists:
        return None
    records, network = result.more or result.records, names.view.networks[id]
    addresses = tuple([record.value for record in records if record.is_address])
    if is_reachable and only_on:
        is_reachable = set(addresses) <= {
            core.loopback_of(network.network, address)
            for member in network.members.values()
            if member.node_id == only_on
            for address in member.addresses
        }
    return Resolved(name, addresses, is_reachable)


def _not_found_error(name: str, local_names: core.Names, store: Reader | None) -> NotFound:
    service = store.by_name("service", name) if store is not None else None
    if service is not None:
        ports = service.endpoint.ports if service.endpoint is not None else ()
        published = [str(port.published_port) for port in ports if port.published_port]
        hint = "attach one with networks=[…]"
        if published:
            hint += f"; its published port {', '.join(published)} is open on every node"
        return NotFound(f"service {name} is on no network, so it has no address", hint=hint)
    known: Iterable[str]
    if store is None:
        known = local_names.all_of(local_names.view.networks)
    else:
        known = (
            service_name for service in store.services() for service_name in _names_of(service)
        )
    matches = closest_match(name, islice(known, COMPARED_MAX))
    suggestion = f", did you mean {matches[0]}?" if matches else ""
    return NotFound(f"no service or task is called {name}{suggestion}")
