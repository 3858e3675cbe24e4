"""Puts the node's DNS server in front of the DNS server that a container engine configured.

An nftables rule redirects the namespace's questions to the node, so its ``resolv.conf`` can stay as
it is. The node passes other names on to the original servers from within the namespace, because the
engine's own server, which knows the containers on its networks, listens only there.
"""

import socket
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from pyswarm._io.dataplane.dns.forwarder import Forwarder, family_of
from pyswarm._io.dataplane.dns.resolvconf import PORT, ResolvConf
from pyswarm._io.dataplane.overlay import filters
from pyswarm._io.dataplane.task_names import NAMESPACE_DNS_ADDRESS, open_dns_sockets

RunInside = Callable[[Callable[[], Sequence[Any]]], Awaitable[Sequence[Any]]]
"""Calls a function in the namespace; returns an empty sequence if the namespace is gone."""

MARK = 0x70797377  # marks the node's own questions, which are not redirected

_REMOVE = "add table ip pyswarm_dns\ndelete table ip pyswarm_dns\n"


async def redirect(resolv_conf: str, run: RunInside) -> tuple[Sequence[socket.socket], Forwarder]:
    """Redirect the questions for the servers in ``resolv_conf``, replacing an earlier redirection.
    Return the sockets at which they arrive, and the forwarder to those servers."""
    conf = ResolvConf.parse(resolv_conf)

    async def open_socket(address: str, kind: int) -> socket.socket:
        opened: Sequence[socket.socket] = await run(partial(_marked_socket, address, kind))
        if not opened:
            raise OSError("the network namespace is gone")
        return opened[0]

    return await run(partial(_redirect, conf)), Forwarder(lambda: conf, open_socket)


def restore() -> Sequence[None]:
    """Remove the redirection from the calling thread's namespace."""
    filters.apply(_REMOVE)
    return ()


def _redirect(conf: ResolvConf) -> Sequence[socket.socket]:
    sockets = open_dns_sockets(NAMESPACE_DNS_ADDRESS, 0)
    if not sockets:
        raise OSError(f"cannot listen at {NAMESPACE_DNS_ADDRESS}")
    servers = ", ".join(
        dict.fromkeys([NAMESPACE_DNS_ADDRESS, *(h for h, _ in conf.servers if ":" not in h)])
    )
    # The priority is just before that of the engine's rule for the same address.
    script = f"""{_REMOVE}
table ip pyswarm_dns {{
  chain asking {{
    type nat hook output priority -101;
    meta mark {MARK} return
    ip daddr {{ {servers} }} meta l4proto {{ tcp, udp }} th dport {PORT} \\
      dnat to {NAMESPACE_DNS_ADDRESS}:{sockets[0].getsockname()[1]}
  }}
}}
"""
    try:
        filters.apply(script)
    except OSError:
        for sock in sockets:
            sock.close()
        raise
    return sockets


def _marked_socket(address: str, kind: int) -> Sequence[socket.socket]:
    sock = socket.socket(family_of(address), kind)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_MARK, MARK)  # type: ignore[attr-defined, unused-ignore]
    return [sock]
