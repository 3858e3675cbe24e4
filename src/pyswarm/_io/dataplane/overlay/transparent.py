"""Lets a task see its client's address on a connection that the node's proxy makes.

The client still connects to the node's socket, so the host's input rules apply, which DNAT would
bypass. The proxy then connects to the task from within the task's namespace, with a transparent
socket that is bound to the client's address. A mark on that connection routes the task's replies
back to the socket. Nothing changes on the host, and all rules disappear with the namespace.

The client's port is not kept, because a client could then occupy a port that the task needs.
"""

import errno
import socket
from contextlib import ExitStack

from pyswarm._io.dataplane.overlay import filters, namespaces
from pyswarm._io.host import fork

MARK = 0x7073  # also the number of the routing table
LOOPBACK_INDEX = 1
SO_MARK, IP_TRANSPARENT, IP_BIND_ADDRESS_NO_PORT, IPV6_TRANSPARENT = 36, 19, 24, 75  # on Linux

TCP_SETTINGS = {
    "ipv4/tcp_fwmark_accept": "1",
    "ipv4/fwmark_reflect": "1",
    "ipv6/fwmark_reflect": "1",
}
"""The kernel copies the mark to TCP's replies, which then need no other route to the client."""

UDP_TABLE = f"""
add table ip pyswarm_clients
delete table ip pyswarm_clients
table ip pyswarm_clients {{
  chain replies {{
    type route hook output priority mangle;
    meta mark {MARK} ct mark set {MARK}
    ct mark {MARK} meta mark set {MARK}
  }}
}}
"""


def route_replies(task_address: str) -> None:
    """Deliver marked packets locally, in the calling thread's namespace. It may be repeated."""
    from pyroute2 import IPRoute, NetlinkError  # it is optional, and slow to import

    namespaces.set_sysctls(TCP_SETTINGS)
    filters.apply(UDP_TABLE)
    with IPRoute() as links:
        # A server that is bound to its interface ignores the routes of all other interfaces.
        owners = [one["index"] for one in links.get_addr(socket.AF_INET, address=task_address)]
        for family, everything, link in (
            (socket.AF_INET, "0.0.0.0/0", owners[0] if owners else LOOPBACK_INDEX),
            (socket.AF_INET6, "::/0", LOOPBACK_INDEX),
        ):
            table = {"family": family, "table": MARK}
            try:
                links.route(
                    "replace", dst=everything, type="local", scope="host", oif=link, **table
                )
                links.rule("add", fwmark=MARK, priority=1, **table)
            except NetlinkError as error:
                # The kernel or the container may lack IPv6. The task cannot listen on it then.
                if error.code != errno.EEXIST and family == socket.AF_INET:
                    raise


def open_as_client(namespace: int, task_address: str, client: str, kind: int) -> socket.socket:
    """Return a socket in a task's namespace that has the address ``client``. Raises ``OSError``,
    also if the task's replies would not arrive there."""
    is_ipv6 = ":" in client
    with namespaces.inside(namespace), ExitStack() as on_error:
        if kind == socket.SOCK_DGRAM and (is_ipv6 or _source_towards(client) != task_address):
            raise OSError(errno.ENETUNREACH, "the task would answer from another address")
        sock = socket.socket(socket.AF_INET6 if is_ipv6 else socket.AF_INET, kind)
        on_error.enter_context(fork.close_on_fork(sock))
        sock.setsockopt(socket.SOL_SOCKET, SO_MARK, MARK)
        sock.setsockopt(socket.IPPROTO_IP, IP_BIND_ADDRESS_NO_PORT, 1)
        if is_ipv6:
            sock.setsockopt(socket.IPPROTO_IPV6, IPV6_TRANSPARENT, 1)
        else:
            sock.setsockopt(socket.IPPROTO_IP, IP_TRANSPARENT, 1)
        sock.bind((client, 0))
        on_error.pop_all()
    return sock


def _source_towards(host: str) -> str:
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.connect((host, 1))  # this sends nothing
        return str(sock.getsockname()[0])
