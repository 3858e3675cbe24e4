"""Removes connections to ended tasks from the kernel's connection tracking.

The datagrams of a UDP client form one *flow*, which would stay with the task that was first chosen
for a virtual IP. A TCP connection stays with a draining task until that task has ended; then the
client's connection is reset, and the client need not wait for a timeout.

Closed connections stay in the table for two minutes. The fabric's rules mark them, so that the
kernel leaves them out of the dump. The rest is parsed here and not by pyroute2, which takes a
millisecond for each entry.

Connections to a task's own address are bridged and not tracked. If its node is lost, their sockets
are aborted in the namespace of each peer.
"""

import errno
import os
import socket
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from ipaddress import ip_address

from pyswarm._core.network.overlay import LoadBalancingRule

SERVER_FIN, CLOSED = 2, 4  # bits of a connection's mark, which `filters.OVERLAY_TABLE` sets

# From linux/netlink.h and linux/netfilter/nfnetlink_conntrack.h.
NETLINK_NETFILTER = 12
NLMSG_ERROR, NLMSG_DONE, CT_GET, CT_DELETE = 2, 3, 0x101, 0x102
NLM_F_REQUEST, NLM_F_ACK, NLM_F_DUMP, NLA_F_NESTED = 1, 4, 0x300, 0x8000
CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, CTA_MARK, CTA_MARK_MASK = 1, 2, 8, 21
CTA_TUPLE_IP, CTA_TUPLE_PROTO = 1, 2
CTA_PROTO_NUM, CTA_PROTO_SRC_PORT, CTA_PROTO_DST_PORT = 1, 2, 3
# From linux/sock_diag.h and linux/inet_diag.h.
NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, SOCK_DESTROY = 4, 20, 21
WAITING_STATES = struct.pack("=I", 0b110110)  # ESTABLISHED, SYN_SENT, FIN_WAIT1 and FIN_WAIT2
SOCKET_ID_BYTES, PEER_OFFSET = 48, 20
HEADER = struct.Struct("=IHH8xBB2x")  # length, type, flags, address family and protocol
ATTRIBUTE = struct.Struct("=HH")  # length and type


def forget_flows(gone: Iterable[LoadBalancingRule], new: Iterable[LoadBalancingRule]) -> None:
    """Remove the connections to targets that ``new`` no longer has, in the calling thread's
    namespace."""
    by_address = {added.address: added for added in new}
    removed: dict[socket.AddressFamily, dict[bytes, bool]] = {}
    for rule in gone:
        after = by_address.get(rule.address, LoadBalancingRule(rule.network_id, rule.address))
        family = socket.AF_INET6 if ":" in rule.address else socket.AF_INET
        for target in {*rule.targets, *rule.leaving}.difference(after.targets):
            removed.setdefault(family, {})[ip_address(target).packed] = target not in after.leaving
    for family, targets in removed.items():
        _forget(family, targets)


def _forget(family: int, targets: dict[bytes, bool]) -> None:
    """Remove the flows to ``targets``: address → whether to remove all flows, or only UDP flows."""
    only_open = _attribute(CTA_MARK, bytes(4)) + _attribute(CTA_MARK_MASK, CLOSED.to_bytes(4))
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_NETFILTER) as kernel:  # type: ignore[attr-defined, unused-ignore]
        entries = _ask(kernel, CT_GET, NLM_F_DUMP, family, only_open)
        for entry in [entry for entry in entries if any(map(entry.__contains__, targets))]:
            flow = _attributes(entry)
            original, reply = _attributes(flow[CTA_TUPLE_ORIG]), _attributes(flow[CTA_TUPLE_REPLY])
            client, virtual_ip = _attributes(original[CTA_TUPLE_IP]).values()
            target, _ = _attributes(reply[CTA_TUPLE_IP]).values()
            transport = _attributes(original[CTA_TUPLE_PROTO])
            (protocol,) = transport[CTA_PROTO_NUM]
            if target not in targets or target == virtual_ip:
                continue
            if not targets[target] and protocol != socket.IPPROTO_UDP:
                continue
            key = _attribute(CTA_TUPLE_ORIG | NLA_F_NESTED, flow[CTA_TUPLE_ORIG])
            list(_ask(kernel, CT_DELETE, NLM_F_ACK, family, key))
            is_told = int.from_bytes(flow.get(CTA_MARK, b"")) & SERVER_FIN
            if protocol == socket.IPPROTO_TCP and not is_told:
                ports = transport[CTA_PROTO_DST_PORT] + transport[CTA_PROTO_SRC_PORT]
                _wake_client(family, virtual_ip, client, ports)


def _wake_client(family: int, virtual_ip: bytes, client: bytes, ports: bytes) -> None:
    """Make a silent client notice that its connection is gone.

    A reset would need the connection's sequence number. So this sends an acknowledgement with a
    wrong one, as a keep-alive probe does. The client's kernel answers, and that packet is reset.
    """
    segment = ports + bytes(8) + b"\x50\x10" + bytes(2)  # five words of header, and the flag ACK
    covered = virtual_ip + client + struct.pack("!HH", socket.IPPROTO_TCP, 20) + segment
    checksum = -int.from_bytes(covered) % 0xFFFF
    # The client or the virtual IP may be gone too. A client that remains is reset when it sends.
    with suppress(OSError), socket.socket(family, socket.SOCK_RAW, socket.IPPROTO_TCP) as raw:
        raw.bind((socket.inet_ntop(family, virtual_ip), 0))
        raw.sendto(segment + struct.pack("!H2x", checksum), (socket.inet_ntop(family, client), 0))


def abort_connections(peers: Iterable[str]) -> None:
    """Abort the TCP connections with these addresses, in the calling thread's namespace."""
    packed = {ip_address(peer).packed for peer in peers}
    packed |= {bytes(10) + b"\xff\xff" + peer for peer in packed if len(peer) == 4}  # IPv4-mapped
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG) as kernel:  # type: ignore[attr-defined, unused-ignore]

        def ask(kind: int, flags: int, family: int, id: bytes) -> list[bytes]:
            return list(_ask(kernel, kind, flags, family, WAITING_STATES + id, socket.IPPROTO_TCP))

        for family, size in ((socket.AF_INET, 4), (socket.AF_INET6, 16)):
            for entry in ask(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, family, bytes(SOCKET_ID_BYTES)):
                if entry[PEER_OFFSET : PEER_OFFSET + size] in packed:
                    ask(SOCK_DESTROY, NLM_F_ACK, family, entry[:SOCKET_ID_BYTES])


def _ask(
    kernel: socket.socket, kind: int, flags: int, family: int, body: bytes, protocol: int = 0
) -> Iterator[bytes]:
    """Send a request, and yield the attributes of each entry in the answer."""
    header = HEADER.pack(HEADER.size + len(body), kind, NLM_F_REQUEST | flags, family, protocol)
    kernel.send(header + body)
    while True:
        data, offset = kernel.recv(1 << 16), 0
        while offset < len(data):
            length, answer, *_ = HEADER.unpack_from(data, offset)
            if answer in (NLMSG_ERROR, NLMSG_DONE):
                code = -struct.unpack_from("=16xi", data, offset)[0]
                if code not in (0, errno.ENOENT):  # an entry can expire at any time
                    raise OSError(code, f"cannot end connections: {os.strerror(code)}")
                return
            yield data[offset + HEADER.size : offset + length]
            offset += length + -length % 4


def _attribute(kind: int, value: bytes) -> bytes:
    return ATTRIBUTE.pack(ATTRIBUTE.size + len(value), kind) + value


def _attributes(data: bytes) -> dict[int, bytes]:
    values, offset = {}, 0
    while offset < len(data):
        length, kind = ATTRIBUTE.unpack_from(data, offset)
        values[kind & ~NLA_F_NESTED] = data[offset + ATTRIBUTE.size : offset + length]
        offset += length + -length % 4
    return values
