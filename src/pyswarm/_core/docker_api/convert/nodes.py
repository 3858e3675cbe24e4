"""Conversion of nodes."""

import base64
from typing import Any

from pyswarm._core.docker_api.convert.parts import (
    GoStruct,
    common_fields,
    host_of,
    name_and_labels,
    nonnull,
    omitempty,
)
from pyswarm._core.docker_api.convert.tasks import PLATFORM, show_resources
from pyswarm.model import Availability, Membership, Node, NodeDescription, NodeSpec, Role, TLSInfo
from pyswarm.model.encoding.formats import FORMAT_LABEL, VERSION_LABEL
from pyswarm.model.objects import OUTAGE_LABEL, PROBLEM_LABEL
from pyswarm.model.session import NO_OVERLAY_LABEL, OVERLAY_LABEL, TUNNEL_LABEL
from pyswarm.model.settings.faults import FAULT_LABEL_PREFIX, SUBJECTS_LABEL_PREFIX
from pyswarm.model.settings.node_addresses import PORT_LABEL_PREFIX, PUBLISH_LABEL, SITES_LABEL
from pyswarm.model.value import converted

INTERNAL_LABELS = (
    FORMAT_LABEL,
    VERSION_LABEL,
    OVERLAY_LABEL,
    NO_OVERLAY_LABEL,
    TUNNEL_LABEL,
    OUTAGE_LABEL,
    PROBLEM_LABEL,
    PUBLISH_LABEL,
    SITES_LABEL,
)
"""Labels that nodes set for each other. They are hidden from clients."""


def node_spec_of(data: GoStruct, membership: Membership) -> NodeSpec:
    """Convert a decoded body to a node spec. Role and availability are required, and ignore case.

    ``membership`` is passed in, because the API cannot change it.
    """
    return NodeSpec(
        name=data.text("Name"),
        labels=data.map("Labels"),
        desired_role=converted(data.text("Role"), Role),
        membership=membership,
        availability=converted(data.text("Availability"), Availability),
    )


def show_node_spec(spec: NodeSpec) -> dict[str, Any]:
    return {
        **name_and_labels(spec.name, spec.labels),
        "Role": str(spec.desired_role),
        "Availability": str(spec.availability),
    }


def show_node(node: Node, is_leader: bool, reachability: str) -> dict[str, Any]:
    """Convert a node to JSON. The store does not know leadership and reachability."""
    return {
        **common_fields(node),
        "Spec": show_node_spec(node.spec),
        "Description": _show_description(node.description or NodeDescription()),
        "Status": {
            "State": str(node.state),
            **omitempty(Message=node.message, Addr=host_of(node.addr)),
        },
        **nonnull(ManagerStatus=_show_manager(node, is_leader, reachability)),
    }


def _show_manager(node: Node, is_leader: bool, reachability: str) -> dict[str, Any] | None:
    if node.left_seat:
        return {"Reachability": "unreachable", "Addr": node.addr}
    manager = node.manager
    if manager is None:
        return None
    return omitempty(Leader=is_leader, Reachability=reachability, Addr=manager.addr)


def _show_description(description: NodeDescription) -> dict[str, Any]:
    plugins = sorted((plugin.type, plugin.name) for plugin in description.plugins)
    labels = {
        key: text
        for key, text in description.engine_labels.items()
        if key not in INTERNAL_LABELS
        and not key.startswith((FAULT_LABEL_PREFIX, SUBJECTS_LABEL_PREFIX, PORT_LABEL_PREFIX))
    }
    return {
        **omitempty(Hostname=description.hostname),
        "Platform": PLATFORM.show(description.platform),
        "Resources": show_resources(description.resources),
        "Engine": omitempty(
            EngineVersion=description.engine_version,
            Labels=labels,
            Plugins=[{"Type": kind, "Name": name} for kind, name in plugins],
        ),
        "TLSInfo": omitempty(**show_tls(description.tls or TLSInfo())),
    }


def show_tls(tls: TLSInfo) -> dict[str, Any]:
    """Convert the trusted root certificate and the issuer of node certificates to JSON."""
    return {
        "TrustRoot": tls.trust_root.decode("ascii", "replace"),
        "CertIssuerSubject": base64.b64encode(tls.issuer_subject).decode(),
        "CertIssuerPublicKey": base64.b64encode(tls.issuer_public_key).decode(),
    }
