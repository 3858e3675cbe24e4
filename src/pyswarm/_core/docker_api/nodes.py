"""``/nodes``: list, inspect, update, remove."""

import attrs

from pyswarm._base.steps import SERVICE_COST, Steps, convert, select
from pyswarm._core.docker_api.bodies import decode
from pyswarm._core.docker_api.convert import GoStruct, node_spec_of, show_node
from pyswarm._core.docker_api.convert.shapes import NODE_SPEC
from pyswarm._core.docker_api.errors import Refused
from pyswarm._core.docker_api.filters import Filters, filters_of, is_true, version_of
from pyswarm._core.docker_api.lookup import (
    find,
    labels_match,
    lookup_query,
    matches_common_filters,
    sorted_by_id,
)
from pyswarm._core.docker_api.messages import EMPTY_OK, Conversation, HttpRequest, Response, Route
from pyswarm._core.docker_api.operations import LiveState, Read, ReadInSteps, Submit
from pyswarm._core.docker_api.rendering import array
from pyswarm._core.store import Reader
from pyswarm.model import Membership, Node, NodeState, Role
from pyswarm.model.requests import RemoveNode, UpdateNode

FILTERS = ("id", "label", "node.label", "name", "membership", "role")
UNKNOWN = "unknown"
_REACHABILITY_BY_STATE = {NodeState.READY: "reachable", NodeState.DOWN: "unreachable"}
"""A follower has no direct contact with other followers, so it derives their reachability from
their node state: a manager is reachable if the leader gets its agent's heartbeats."""


def render_node(node: Node, live: LiveState) -> bytes:
    """Return a node's JSON, with leadership and reachability."""
    reachability = ""
    if node.manager is not None:
        reachability = live.reachability.get(node.id, UNKNOWN)
        if reachability == UNKNOWN and live.node_id != live.leader_id:
            reachability = _REACHABILITY_BY_STATE.get(node.state, UNKNOWN)
    return live.rendered.of(node, show_node, node.id == live.leader_id, reachability)


def list_nodes(request: HttpRequest) -> Conversation:
    filters = filters_of(request, FILTERS)

    def query(reader: Reader, live: LiveState) -> Steps[bytes]:
        _check_enum_filter(filters, "role", Role)
        _check_enum_filter(filters, "membership", Membership)
        nodes = sorted_by_id(reader.nodes())
        chosen = yield from select(lambda node: _matches_filters(node, filters), nodes)
        rows = yield from convert(lambda node: render_node(node, live), chosen, SERVICE_COST)
        return array(rows)

    return Response(200, (yield ReadInSteps(query)))


def _check_enum_filter(filters: Filters, name: str, enum: type[Role] | type[Membership]) -> None:
    for word in filters.get(name, ()):
        if word.lower() not in map(str, enum):
            raise Refused(500, f"Invalid {name} filter: '{word}'")


def _matches_filters(node: Node, filters: Filters) -> bool:
    description = node.description
    engine_labels = description.engine_labels if description is not None else {}
    roles, memberships = filters.get("role", ()), filters.get("membership", ())
    return (
        matches_common_filters(filters, node.id, node.hostname, engine_labels)
        and labels_match(filters.get("node.label", ()), node.spec.labels)
        and (not roles or str(_role_of(node)) in map(str.lower, roles))
        and (not memberships or str(node.spec.membership) in map(str.lower, memberships))
    )


def _role_of(node: Node) -> Role:
    # As in Docker, a manager that has left the swarm is listed as a manager until it is demoted.
    return Role.MANAGER if node.left_seat else node.role


def inspect(request: HttpRequest, reference: str) -> Conversation:
    """Describe one node."""
    body: bytes = yield Read(
        lambda reader, live: render_node(find(reader, "node", reference), live)
    )
    return Response(200, body + b"\n")


def update(request: HttpRequest, reference: str) -> Conversation:
    """Replace a node's spec: labels, role and availability."""
    body = GoStruct(decode(request, NODE_SPEC))
    version = version_of(request, "node")

    def query(reader: Reader, live: LiveState) -> UpdateNode:
        spec = node_spec_of(body, Membership.ACCEPTED)  # Docker reports invalid values first
        node: Node = find(reader, "node", reference)
        spec = attrs.evolve(spec, membership=node.spec.membership)
        return UpdateNode(node.id, version, spec)

    yield Submit((yield Read(query)))
    return EMPTY_OK


def remove(request: HttpRequest, reference: str) -> Conversation:
    """Remove a node; a node that is not down needs ``force``."""
    node: Node = yield Read(lookup_query("node", reference))
    yield Submit(RemoveNode(node.id, is_true(request.param("force"))))
    return EMPTY_OK


ROUTES: tuple[Route, ...] = (
    Route("GET", "/nodes", list_nodes),
    Route("GET", "/nodes/{id}", inspect),
    Route("POST", "/nodes/{id}/update", update),
    Route("DELETE", "/nodes/{id}", remove),
)
