"""``/networks``: list, inspect, create, remove, prune, connect and disconnect.

The swarm's networks are in the store. A worker, or a manager without a leader, shows only the
networks that it is attached to. The list also has the node-local networks of every engine, because
clients expect them; here they are only names, as this node runs no containers of its own. List and
inspection work in every state of the node.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Generator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from ipaddress import ip_network
from math import inf
from typing import Any

import attrs

from pyswarm._base.steps import SERVICE_COST, Steps, compute, convert, select
from pyswarm._core.docker_api.bodies import decode
from pyswarm._core.docker_api.convert import GoStruct, network_spec_of, show_network
from pyswarm._core.docker_api.convert.networks import SCOPE
from pyswarm._core.docker_api.convert.shapes import NETWORK_CONNECT, NETWORK_CREATE
from pyswarm._core.docker_api.errors import Refused, managers_refusal
from pyswarm._core.docker_api.filters import Filters, filters_of, matches_all, strict_bool
from pyswarm._core.docker_api.host_info import HostInfo
from pyswarm._core.docker_api.host_operations import NEVER_JOINED, HostState, HostStatus
from pyswarm._core.docker_api.local import AttachedNetworks, Containers
from pyswarm._core.docker_api.lookup import labels_match, parse_flag, sorted_by_id
from pyswarm._core.docker_api.messages import (
    EMPTY_OK,
    NO_CONTENT,
    ApiVersion,
    Conversation,
    HttpRequest,
    Response,
    Route,
)
from pyswarm._core.docker_api.network_view import (
    is_attached,
    load_balancer_names,
    show_attached_network_row,
    show_network_on_manager,
    show_network_on_worker,
)
from pyswarm._core.docker_api.operations import (
    ListAttachedNetworks,
    ListContainers,
    LiveState,
    Read,
    ReadInSteps,
    ShowHostInfo,
    ShowHostStatus,
    SteppedQuery,
    Submit,
)
from pyswarm._core.docker_api.rendering import array, fragment, json_response
from pyswarm._core.docker_api.versions import is_legacy_version
from pyswarm._core.store import Reader
from pyswarm.errors import FailedPrecondition, HostRefusal, InvalidArgument, SwarmError, Unavailable
from pyswarm.model import Network, NetworkSpec
from pyswarm.model.objects import PREDEFINED_LABEL
from pyswarm.model.parse import parse_duration
from pyswarm.model.requests import CreateNetwork, RemoveNetwork

FILTERS = ("dangling", "driver", "id", "label", "name", "scope", "type")
PRUNE_FILTERS = ("label", "label!", "until")
LOCAL = (
    NetworkSpec("bridge", driver="bridge"),
    NetworkSpec("docker_gwbridge", driver="bridge"),
    NetworkSpec("host", driver="host"),
    NetworkSpec("none", driver="null"),
)
"""The node-local networks of every engine."""

SHORT_ID = 12
LOCAL_ONLY = ("docker_gwbridge",)  # the node-local networks that services cannot use
PREDEFINED = ("bridge", "host", "none")
LOCAL_DRIVERS = ("bridge", "host", "null", "macvlan", "ipvlan")
SWARM_DRIVERS = ("overlay",)
IPAM_DRIVERS = ("", "default", "null")
BAD_DANGLING = 'invalid value for filter \'dangling\', must be "true" (or "1"), or "false" (or "0")'


@attrs.frozen
class ListedNetwork:
    """A network in an answer: its properties for filters, and its JSON."""

    id: str
    spec: NetworkSpec
    scope: str
    is_used: bool
    json: bytes = attrs.field(repr=False)


# -- list and inspect


def list_networks(request: HttpRequest) -> Conversation:
    filters = filters_of(request, FILTERS)
    _check_filters(filters, is_legacy_version(request.version))
    networks = yield from _all_networks(request.version)
    return Response(
        200, array(network.json for network in networks if _matches_filters(network, filters))
    )


def inspect(request: HttpRequest, reference: str) -> Conversation:
    """Describe one network; with ``verbose`` also its services. ``scope`` resolves ambiguities."""
    verbose = parse_flag(request, "verbose")
    scope = request.param("scope")
    networks = yield from _all_networks(request.version, predefined=True)
    if scope != SCOPE:  # services show a placeholder's id, but its name means the node's network
        networks = [
            network
            for network in networks
            if PREDEFINED_LABEL not in network.spec.labels or _abbreviates(reference, network.id)
        ]
    chosen = _find_unique(
        [network for network in networks if scope in ("", network.scope)], reference
    )
    if chosen.scope != SCOPE:
        return Response(200, chosen.json + b"\n")

    def query(reader: Reader, live: LiveState) -> bytes:
        network = reader.network(chosen.id)
        if network is None:
            raise Refused(404, f"network {reference} not found")
        return fragment(show_network_on_manager(network, reader, live, request.version, verbose))

    try:
        document: bytes = yield Read(query)
    except Unavailable:
        document = yield Read(query, stale=True)
    except HostRefusal:
        document = yield from _inspect_on_worker(chosen.id, request.version)
    return Response(200, document + b"\n")


def _inspect_on_worker(network_id: str, version: ApiVersion) -> Generator[Any, Any, bytes]:
    attached: AttachedNetworks = yield ListAttachedNetworks()
    containers: Containers = yield ListContainers()
    tasks = [*(container.task for container in containers.all), *attached.attachments]
    for network in attached.networks:
        if network.id == network_id and attached.node is not None:
            return fragment(show_network_on_worker(network, attached.node, tasks, version))
    raise Refused(404, f"network {network_id} not found")


def _all_networks(
    version: ApiVersion, *, predefined: bool = False
) -> Generator[Any, Any, list[ListedNetwork]]:
    """Return the swarm's networks, as far as they are available, and the node-local ones.

    ``predefined`` adds the swarm-scoped placeholders through which a service requests a node-local
    network (``--network host``).
    """
    try:
        swarm_networks: list[ListedNetwork] = yield ReadInSteps(
            _swarm_networks(version, predefined)
        )
    except Unavailable:  # there is no leader
        query = _swarm_networks(version, False, only_attached=True)
        swarm_networks = yield ReadInSteps(query, stale=True)
    except SwarmError:  # this node is not a manager
        attached: AttachedNetworks = yield ListAttachedNetworks()
        swarm_networks = []
        for network in attached.networks:
            row = fragment(show_attached_network_row(network, version))
            swarm_networks.append(
                ListedNetwork(network.id, network.spec, SCOPE, is_used=True, json=row)
            )
    status: HostStatus = yield ShowHostStatus()
    is_node = status.state is HostState.ACTIVE
    local = [spec for spec in LOCAL if is_node or spec.name != "docker_gwbridge"]
    return swarm_networks + [_listed_local_network(spec, status.node_id, version) for spec in local]


def _swarm_networks(
    version: ApiVersion, predefined: bool, *, only_attached: bool = False
) -> SteppedQuery:
    """Return all networks of the swarm, or only those that this node is attached to."""
    show = show_attached_network_row if only_attached else show_network

    def query(reader: Reader, live: LiveState) -> Steps[list[ListedNetwork]]:
        node = reader.node(live.node_id)

        def is_listed(network: Network) -> bool:
            is_shown = predefined or PREDEFINED_LABEL not in network.spec.labels
            return is_shown and (not only_attached or is_attached(network, node))

        def listed(network: Network) -> ListedNetwork:
            is_used = bool(reader.tasks_using_network(network.id))
            json = live.rendered.of(network, show, version)
            return ListedNetwork(network.id, network.spec, SCOPE, is_used, json)

        # The first question about a network builds the index of all tasks.
        yield from compute(reader.count("task"), reader.tasks_using_network, "")
        chosen = yield from select(is_listed, sorted_by_id(reader.networks()))
        return (yield from convert(listed, chosen, SERVICE_COST))

    return query


def _local_id(spec: NetworkSpec, node_id: str) -> str:
    return hashlib.sha256(f"{node_id} {spec.name}".encode()).hexdigest()


def _abbreviates(reference: str, id: str) -> bool:
    return len(reference) >= SHORT_ID and id.startswith(reference)


def local_network_name(reference: str, node_id: str) -> str:
    """Return the name of the node-local network with this id; "" if there is none."""
    names = (spec.name for spec in LOCAL if _abbreviates(reference, _local_id(spec, node_id)))
    return next(names, "")


def _listed_local_network(spec: NetworkSpec, node_id: str, version: ApiVersion) -> ListedNetwork:
    id = _local_id(spec, node_id)
    document = {
        **show_network(Network(id, spec), version),
        "Scope": "local",
        "IPAM": {"Driver": "default", "Options": None, "Config": []},
        "Containers": {},
        "Options": {},
        "Labels": {},
    }
    return ListedNetwork(id, spec, "local", True, fragment(document))


def _check_filters(filters: Filters, is_legacy: bool) -> None:
    for word in filters.get("type", ()):
        if word not in ("custom", "builtin"):
            if is_legacy:
                raise Refused(500, f"invalid filter: 'type'='{word}'")
            raise Refused(400, f"invalid filter 'type=[{word}]'")
    words = filters.get("dangling", ())
    if is_legacy and len(words) > 1:
        raise Refused(400, 'got more than one value for filter key "dangling"')
    for word in words:
        if strict_bool(word) is None:
            raise Refused(400, BAD_DANGLING if is_legacy else f"invalid filter 'dangling=[{word}]'")


_FILTER_PREDICATES: Mapping[str, Callable[[ListedNetwork, str], bool]] = {
    "driver": lambda network, value: value == network.spec.driver,
    "scope": lambda network, value: value == network.scope,
    "type": lambda network, value: (value == "builtin") == (network.spec.name in PREDEFINED),
    "id": lambda network, value: _matches_anchored(value, network.id),
    "name": lambda network, value: _matches_anchored(value, network.spec.name),
    "dangling": lambda network, value: strict_bool(value) != network.is_used,
}


def _matches_filters(network: ListedNetwork, filters: Filters) -> bool:
    has_labels = labels_match(filters.get("label", ()), network.spec.labels)
    return has_labels and matches_all(network, filters, _FILTER_PREDICATES)


def _matches_anchored(value: str, text: str) -> bool:
    """Whether a filter matches part of the text; ``^`` and ``$`` anchor it."""
    wanted = value.removeprefix("^").removesuffix("$")
    at_start, at_end = value.startswith("^"), value.endswith("$")
    if at_start and at_end:
        return text == wanted
    if at_start:
        return text.startswith(wanted)
    return text.endswith(wanted) if at_end else wanted in text


def _find_unique(networks: list[ListedNetwork], reference: str) -> ListedNetwork:
    """Find one network by id, name or id prefix."""
    by_id = [network for network in networks if network.id == reference]
    by_name = [network for network in networks if network.spec.name == reference]
    by_prefix = [network for network in networks if reference and network.id.startswith(reference)]
    matches = by_id or by_name or by_prefix
    if not matches:
        raise Refused(404, f"network {reference} not found")
    if len(matches) > 1:
        matched_by = "name" if by_name else "ID prefix"
        where = f"({len(matches)} matches found based on {matched_by})"
        raise Refused(400, f"network {reference} is ambiguous {where}")
    return matches[0]


# -- create and remove


def create(request: HttpRequest) -> Conversation:
    body = GoStruct(decode(request, NETWORK_CREATE))
    spec = network_spec_of(body)
    _check_create(request, body, spec)
    try:
        if spec.ipam.driver not in IPAM_DRIVERS:
            yield Read(lambda reader, _: _check_custom_ipam(reader, spec.ipam.driver))
        yield Read(lambda reader, _: _check_name_unused(reader, spec.name))
        network: Network = yield Submit(CreateNetwork(spec))
    except HostRefusal:
        status: HostStatus = yield ShowHostStatus()
        raise _refuse_on_non_manager(request, status) from None
    return json_response({"Id": network.id, "Warning": ""}, 201)


def _check_create(request: HttpRequest, body: GoStruct, spec: NetworkSpec) -> None:
    is_legacy = is_legacy_version(request.version)
    if not spec.name:
        if is_legacy:
            raise Refused(500, "invalid name: ")
        raise Refused(400, "invalid name: name is empty")
    if spec.name in ("none", "default"):
        raise Refused(403, f"operation is not permitted on predefined {spec.name} network ")
    if body.flag("ConfigOnly"):
        raise Refused(501, "config-only networks: this node has no networks of its own")
    scope, driver = body.text("Scope"), spec.driver or "bridge"
    if driver in SWARM_DRIVERS and scope == "local":
        raise Refused(403, "cannot downgrade network scope for overlay networks")
    if driver in LOCAL_DRIVERS and scope != SCOPE:
        raise Refused(
            501,
            f"local networks ({driver}): this node has no networks of its own, only the swarm's",
        )
    if driver not in (*SWARM_DRIVERS, *LOCAL_DRIVERS):
        raise Refused(404, f'plugin "{driver}" not found')
    if not spec.driver:
        raise managers_refusal("driver name: if driver is specified name is required")
    if spec.driver == "null":
        raise managers_refusal("error during lookup of plugin null")
    if body.given("EnableIPv4") is False:
        raise Refused(400, "IPv4 cannot be disabled in a swarm-scoped network: omit EnableIPv4")
    _check_subnets(spec, is_legacy)


def _check_custom_ipam(reader: Reader, driver: str) -> None:
    if f"ipam:{driver}" not in reader.swarm.plugins:
        raise managers_refusal(f"error during lookup of plugin {driver}")


def _check_subnets(spec: NetworkSpec, is_legacy: bool) -> None:
    """Refuse malformed subnets, as the engine does; the managers check the rest."""
    for config in spec.ipam.configs:
        if is_legacy and not _is_cidr(config.subnet):
            text = f"invalid CIDR address: {config.subnet}"
            raise Refused(500, f"Invalid subnet {config.subnet} : {text}")
        if config.subnet and "/" not in config.subnet:
            raise Refused(400, f"invalid JSON: netip.ParsePrefix(\"{config.subnet}\"): no '/'")


def _is_cidr(text: str) -> bool:
    with suppress(ValueError):
        ip_network(text, strict=False)
        return text.partition("/")[2].isdigit()
    return False


def _check_name_unused(reader: Reader, name: str) -> None:
    existing = reader.by_name("network", name)
    if existing is not None:
        raise Refused(409, f"network with name {name} already exists")


def _refuse_on_non_manager(request: HttpRequest, status: HostStatus) -> Refused:
    """Refuse an overlay network on a node that is not a manager."""
    if not is_legacy_version(request.version):
        return Refused(403, NEVER_JOINED)
    if status.state is HostState.ACTIVE:
        return Refused(
            403,
            "Cannot create a multi-host network from a worker node. "
            "Please create the network from a manager node.",
        )
    return Refused(500, NEVER_JOINED)


def remove(request: HttpRequest, reference: str) -> Conversation:
    """Remove an unused network of the swarm."""
    chosen = _find_unique((yield from _all_networks(request.version)), reference)
    if chosen.scope != SCOPE:
        raise Refused(403, f"{chosen.spec.name} is a pre-defined network and cannot be removed")
    yield Submit(RemoveNetwork(chosen.id))
    return NO_CONTENT


def prune(request: HttpRequest) -> Conversation:
    """Remove all unused networks of the swarm except ``ingress``."""
    filters = filters_of(request, PRUNE_FILTERS)
    host_info: HostInfo = yield ShowHostInfo()
    is_legacy = is_legacy_version(request.version)
    cutoffs = (_parse_until(word, host_info.now, is_legacy) for word in filters.get("until", ()))
    until = min(cutoffs, default=inf)
    try:
        networks: list[Network] = yield Read(lambda reader, _: sorted_by_id(reader.networks()))
    except HostRefusal:
        networks = []  # a worker has no networks of its own
    removed = []
    for network in networks:
        if not _is_prunable(network, filters) or network.created_at > until:
            continue
        try:
            yield Submit(RemoveNetwork(network.id))
        except FailedPrecondition:
            continue  # in use
        removed.append(network.spec.name)
    return json_response({"NetworksDeleted": removed or None})


def _parse_until(text: str, now: float, is_legacy: bool) -> float:
    """Parse a time: seconds since the epoch, a date, or a duration before now."""
    try:
        if text.replace(".", "", 1).isdigit():
            return float(text)
        if "T" in text:
            at = datetime.fromisoformat(text)
            return (at if at.tzinfo is not None else at.replace(tzinfo=UTC)).timestamp()
        return now - parse_duration(text)
    except ValueError, InvalidArgument:
        raise (
            Refused(500, f'failed to parse value as time or duration: "{text}"')
            if is_legacy
            else Refused(400, f"invalid filter 'until=[{text}]'")
        ) from None


def _is_prunable(network: Network, filters: Filters) -> bool:
    labels = network.spec.labels
    if network.spec.ingress or PREDEFINED_LABEL in labels:
        return False
    if any(labels_match((label,), labels) for label in filters.get("label!", ())):
        return False
    return labels_match(filters.get("label", ()), labels)


# -- containers


NO_CONNECT = "this node's containers are tasks: their networks are set in their service"
NO_DISCONNECT = "operation is not permitted on swarm scoped networks"


def _refuse_container(status: int, text: str, request: HttpRequest, reference: str) -> Conversation:
    """Refuse: this node's containers are tasks, whose networks are set in their service."""
    container_reference = GoStruct(decode(request, NETWORK_CONNECT)).text("Container")
    if not container_reference and is_legacy_version(request.version):
        raise Refused(400, 'invalid name or ID supplied: ""')
    _find_unique((yield from _all_networks(request.version)), reference)
    containers: Containers = yield ListContainers()
    for container in containers.all:
        if container_reference and container_reference in (container.id, container.task.name):
            raise Refused(status, text)
    raise Refused(404, f"No such container: {container_reference}")


def disconnect(request: HttpRequest, reference: str) -> Conversation:
    """Accept a forced disconnection of the load balancer, which clients send before they remove a
    network. The load balancer stays for as long as the node uses the network."""
    body = GoStruct(decode(request, NETWORK_CONNECT))
    if body.flag("Force"):
        network = _find_unique((yield from _all_networks(request.version)), reference)
        if network.scope == SCOPE and body.text("Container") in load_balancer_names(network.spec):
            return EMPTY_OK
    return (yield from _refuse_container(403, NO_DISCONNECT, request, reference))


ROUTES: tuple[Route, ...] = (
    Route("GET", "/networks", list_networks),
    Route("GET", "/networks/", list_networks),
    Route("POST", "/networks/create", create),
    Route("POST", "/networks/prune", prune),
    Route("GET", "/networks/{id}", inspect),
    Route("DELETE", "/networks/{id}", remove),
    Route("POST", "/networks/{id}/connect", partial(_refuse_container, 501, NO_CONNECT)),
    Route("POST", "/networks/{id}/disconnect", disconnect),
)
