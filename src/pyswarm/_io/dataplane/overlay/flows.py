"""Removes connections to ended tasks from the kernel's connection tracking.

The datagrams of a UDP client form one *flow*, which would stay with the task that was first chosen
for a virtual IP. A TCP connection stays with a draining task until that task has ended; then the
client's connection is reset, and the client need not wait for a timeout.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable

from pyroute2.netlink.exceptions import NetlinkError
from pyroute2.netlink.nfnetlink.nfctsocket import NFCTAttrTuple, NFCTSocket

from pyswarm._core.network.overlay import LoadBalancingRule


def forget_flows(gone: Iterable[LoadBalancingRule], new: Iterable[LoadBalancingRule]) -> None:
    """Remove the connections to targets that ``new`` no longer has, in the calling thread's
    namespace."""
    by_address = {added.address: added for added in new}
    removed: dict[str, bool] = {}
    for rule in gone:
        after = by_address.get(rule.address, LoadBalancingRule(rule.network_id, rule.address))
        for target in (*rule.targets, *rule.leaving):
            if target not in after.targets:
                removed[target] = target not in after.leaving
    families = {socket.AF_INET: ".", socket.AF_INET6: ":"}
    for family, separator in families.items():
        if any(separator in target for target in removed):
            _forget(
                family, {target: ended for target, ended in removed.items() if separator in target}
            )


def _forget(family: int, targets: dict[str, bool]) -> None:
    """Remove the flows to ``targets``: address → whether to remove all flows, or only UDP flows."""
    with NFCTSocket(nfgen_family=family) as flows:
        for flow in list(flows.dump()):
            original, reply = flow.get_attr("CTA_TUPLE_ORIG"), flow.get_attr("CTA_TUPLE_REPLY")
            reply_source = NFCTAttrTuple.from_netlink(family, reply).saddr
            original_tuple = NFCTAttrTuple.from_netlink(family, original)
            if reply_source not in targets or reply_source == original_tuple.daddr:
                continue
            if targets[reply_source] or original_tuple.proto == socket.IPPROTO_UDP:
                try:
                    flows.entry("del", tuple_orig=original_tuple)
                except NetlinkError as error:
                    if error.code != errno.ENOENT:
                        raise
