"""Removes connections to ended tasks from the kernel's connection tracking.

The datagrams of a UDP client form one *flow*, which would stay with the task that was first chosen
for a virtual IP. A TCP connection stays with a task that takes no new ones until the task itself
has ended; then the client's connection is reset, and the client need not wait for a timeout.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable

from pyroute2.netlink.exceptions import NetlinkError
from pyroute2.netlink.nfnetlink.nfctsocket import NFCTAttrTuple, NFCTSocket

from pyswarm.network.overlay import Balance


def forget_flows(gone: Iterable[Balance], new: Iterable[Balance]) -> None:
    """Remove the connections to targets that ``new`` no longer has, in the calling thread's
    namespace."""
    now = {added.address: added for added in new}
    closed: dict[str, bool] = {}
    for rule in gone:
        after = now.get(rule.address, Balance(rule.network_id, rule.address))
        for target in (*rule.targets, *rule.leaving):
            if target not in after.targets:
                closed[target] = target not in after.leaving
    families = {socket.AF_INET: ".", socket.AF_INET6: ":"}
    for family, mark in families.items():
        if any(mark in target for target in closed):
            _forget(family, {target: ended for target, ended in closed.items() if mark in target})


def _forget(family: int, targets: dict[str, bool]) -> None:
    """Remove the flows to ``targets``: address → whether to remove all flows, or only UDP's."""
    with NFCTSocket(nfgen_family=family) as flows:
        for flow in list(flows.dump()):
            sent, answered = flow.get_attr("CTA_TUPLE_ORIG"), flow.get_attr("CTA_TUPLE_REPLY")
            reply_source = NFCTAttrTuple.from_netlink(family, answered).saddr
            first = NFCTAttrTuple.from_netlink(family, sent)
            if reply_source not in targets or reply_source == first.daddr:
                continue
            if targets[reply_source] or first.proto == socket.IPPROTO_UDP:
                try:
                    flows.entry("del", tuple_orig=first)
                except NetlinkError as error:
                    if error.code != errno.ENOENT:
                        raise
