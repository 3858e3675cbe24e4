"""What a node reports about its addresses and ports, in engine labels."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from ipaddress import IPv4Interface, IPv4Network

from pyswarm.model.objects import Node, NodeDescription
from pyswarm.model.session import NO_OVERLAY_LABEL, OVERLAY_LABEL, is_loopback

PUBLISH_LABEL = "pyswarm.publish-addr"  # the only address at which the node opens published ports

PORT_LABEL_PREFIX = "pyswarm.port-problem."
"""Followed by a task's id, it names the label that says why that task's published port fails."""

SITES_LABEL = "pyswarm.sites"
"""The parts of the default address pool that surround the host's own addresses, as CIDRs that are
separated by commas. Behind a NAT, the advertised address does not reveal them."""

DEFAULT_POOL = IPv4Network("10.0.0.0/8")
SITE_PREFIX = 16  # the usual size of a cloud network, of which a host sees only its own zone


def publish_addr_of(description: NodeDescription | None) -> str:
    """Return the address at which a node opens published ports, or "" for all of its addresses."""
    return description.engine_labels.get(PUBLISH_LABEL, "") if description is not None else ""


def sites_around(addresses: Iterable[str]) -> list[str]:
    """Return the site of each address in the default pool: its subnet, but at least its /16."""
    sites: dict[str, None] = {}
    for text in addresses:
        with suppress(ValueError):  # it is not an IPv4 address
            address = IPv4Interface(text)
            prefix = address.network.prefixlen
            if not DEFAULT_POOL.prefixlen < prefix < SITE_PREFIX:
                prefix = SITE_PREFIX
            if address.ip in DEFAULT_POOL:
                sites[str(IPv4Network((address.ip, prefix), strict=False))] = None
    return sorted(sites)


def sites_of(nodes: Iterable[Node]) -> list[str]:
    """Return the parts of the default pool where a network would hide these nodes' neighbours."""
    addresses: dict[str, None] = {}
    for node in nodes:
        labels = node.description.engine_labels if node.description is not None else {}
        host = node.addr.rpartition(":")[0].strip("[]")
        if NO_OVERLAY_LABEL in labels and is_loopback(host):
            continue  # this swarm stays on one host, whose routes its tasks share
        if SITES_LABEL in labels:
            addresses |= dict.fromkeys(labels[SITES_LABEL].split(","))
        elif OVERLAY_LABEL in labels and host.startswith("10."):
            # Descriptions from before format 10 lack the label, as do some hosts behind a NAT.
            addresses[host] = None
    return sites_around(addresses)
