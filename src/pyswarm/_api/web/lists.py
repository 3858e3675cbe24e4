"""The dashboard's tables of networks, secrets, configs, custom objects, locks and credentials.

A browser asks for a table while it shows it. The tables never contain the payload of a secret or
config, the spec of a custom object, or the keys of a credential.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from operator import itemgetter
from typing import TYPE_CHECKING, Any

from pyswarm._api.sdk.backends.protocols import supports
from pyswarm._api.sdk.object_requests import ObjectRequests
from pyswarm._base.steps import convert, select
from pyswarm._core.node.coordination.objects import object_name
from pyswarm._core.node.coordination.work_report import LockRow
from pyswarm.errors import NotFound, PermissionDenied
from pyswarm.model import Resource, TaskSpec
from pyswarm.model.settings.references import reference_parts, references
from pyswarm.model.strings import abridged

if TYPE_CHECKING:
    from pyswarm import Cluster

ROWS_MAX = 500  # more rows would slow the browser down; a search finds the rest
USERS_MAX = 10  # the most services that a row lists as users of its object

Row = list[str | float]
"""The cells of a row. A number is a time, in seconds since the epoch."""


async def table(cluster: Cluster, kind: str, search: str, *, stale: bool) -> dict[str, Any]:
    """Return the rows of a table that contain every word of ``search``. With ``stale``, the swarm
    has no leader, so the rows may be outdated. Raises ``NotFound``."""
    if kind not in TABLES:
        raise NotFound(f"there is no list of {kind!r}", hint=f"expected {', '.join(TABLES)}")
    columns, read = TABLES[kind]
    words = search.lower().split()

    def matches(row: Row) -> bool:
        text = " ".join(cell for cell in row if isinstance(cell, str)).lower()
        return all(word in text for word in words)

    rows = await cluster._backend.run_steps(select(matches, await read(cluster, stale)))
    rows.sort(key=itemgetter(0, 1))
    return {"columns": columns, "rows": rows[:ROWS_MAX], "total": len(rows)}


async def _list(cluster: Cluster, collection: Any) -> Any:
    """List from the manager's own copy of the state, so that a request never waits for a leader.
    The mirror of a Docker swarm is refreshed only by reads that are not stale."""
    return await collection.list(stale=supports(cluster._backend, "own_store"))


async def _rows(cluster: Cluster, row: Callable[[Any], Row], items: Iterable[Any]) -> list[Row]:
    return await cluster._backend.run_steps(convert(row, items))


async def _networks(cluster: Cluster, stale: bool) -> list[Row]:
    users = await _users(cluster, lambda spec: (network.target for network in spec.networks))

    def row(handle: Any) -> Row:
        network, spec = handle.value, handle.spec
        flags = {
            "ingress": spec.ingress,
            "internal": spec.internal,
            "attachable": spec.attachable,
            "encrypted": network.is_encrypted,
        }
        driver = ", ".join([spec.driver, *(name for name, is_set in flags.items() if is_set)])
        subnets = ", ".join(handle.subnets) or network.ipam_error
        return [spec.name, driver, subnets, users.get(network.id, "")]

    return await _rows(cluster, row, await _list(cluster, cluster.networks))


async def _payloads(collection: str, cluster: Cluster, stale: bool) -> list[Row]:
    handles = await _list(cluster, getattr(cluster, collection))
    users = await _users(
        cluster, lambda spec: (reference_parts(reference).id for reference in references(spec))
    )
    return await _rows(
        cluster, lambda one: [one.name, users.get(one.id, ""), one.created_at], handles
    )


async def _users(cluster: Cluster, uses: Callable[[TaskSpec], Iterable[str]]) -> dict[str, str]:
    """Return the names of the services that use each object, by the object's id."""
    services = await _list(cluster, cluster.services)

    def find_users() -> dict[str, str]:
        users: dict[str, list[str]] = {}
        for service in services:
            for id in dict.fromkeys(uses(service.spec.task)):
                users.setdefault(id, []).append(service.name)
        return {id: abridged(sorted(names), USERS_MAX) for id, names in users.items()}

    return await cluster._backend.compute(len(services), find_users)


async def _objects(cluster: Cluster, stale: bool) -> list[Row]:
    resources = await ObjectRequests(cluster._backend)._list_all(stale=True)
    return await _rows(cluster, _object_row, resources)


def _object_row(resource: Resource) -> Row:
    return [
        object_name(resource) or resource.spec.name,
        resource.spec.kind,
        _object_state(resource),
        ", ".join(f"{key}={value}" for key, value in resource.spec.labels.items()),
        resource.updated_at,
    ]


def _object_state(resource: Resource) -> str:
    if resource.error:
        return f"its controller failed: {resource.error}"
    if resource.pending_delete:
        return "being removed"
    states = [f"expires {resource.ttl:,.10g} s after its last write"] if resource.ttl else []
    if resource.observed_generation:  # otherwise it may have no controller
        is_current = resource.observed_generation == resource.generation
        states.insert(0, "reconciled" if is_current else "being reconciled")
    return ", ".join(states)


async def _locks(cluster: Cluster, stale: bool) -> list[Row]:
    rows: list[LockRow] = await cluster.locks._rows(None, stale=True)
    hostnames = {}
    with suppress(PermissionDenied):  # a credential may be granted locks, but not monitoring
        nodes = [handle.value for handle in await _list(cluster, cluster.nodes)]
        hostnames = {node.id: node.hostname for node in nodes}
    return await _rows(
        cluster, lambda row: _lock_row(row, hostnames.get(row.lock.node_id), stale), rows
    )


def _lock_row(row: LockRow, hostname: str | None, stale: bool) -> Row:
    lock, node = row.lock, hostname or row.lock.node_id
    state = f"was {row.state}" if stale and row.state != "failed" else row.state
    if lock.is_held and not row.partitions:  # each partition has a token of its own
        state += f", token {lock.token}"
    # A row without an id stands for no process.
    process, lease = (f"{lock.pid} on {node}", f"{lock.ttl:g} s") if lock.id else (node, "")
    return [lock.name, state, row.partitions, process, lease, lock.created_at, row.problem]


async def _credentials(cluster: Cluster, stale: bool) -> list[Row]:
    credentials = await _list(cluster, cluster.credentials)
    return await _rows(
        cluster, lambda one: [one.name, str(one.grants) or "none", one.created_at], credentials
    )


TABLES: dict[str, tuple[tuple[str, ...], Callable[[Cluster, bool], Awaitable[list[Row]]]]] = {
    "networks": (("Name", "Driver", "Subnets", "Used by"), _networks),
    "secrets": (("Name", "Used by", "Created"), partial(_payloads, "secrets")),
    "configs": (("Name", "Used by", "Created"), partial(_payloads, "configs")),
    "objects": (("Name", "Kind", "State", "Labels", "Changed"), _objects),
    "locks": (("Name", "State", "Partitions", "Process", "Lease", "Since", "Problem"), _locks),
    "credentials": (("Name", "Grants", "Created"), _credentials),
}
