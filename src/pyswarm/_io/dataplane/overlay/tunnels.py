"""Encrypted tunnels between nodes, by the kernel's WireGuard.

The kernels of two nodes agree on fresh keys for their traffic every two minutes, in a handshake
that includes a shared secret, which the managers rotate. Until the next handshake a tunnel keeps
its keys, so no packet is lost while the new secret spreads.
"""

from base64 import b64encode
from typing import Any

from pyroute2 import IPRoute, WireGuard

from pyswarm._core.network.overlay import Peer, Tunnels

LINK = "tunnels"

OVERHEAD_BYTES = 60, 80
"""The bytes that WireGuard adds to a packet, between hosts with IPv4 and with IPv6."""


class WireGuardInterface:
    """The node's end of all tunnels: an interface in ``namespace``, which must be the calling
    thread's namespace. Its encrypted packets are sent and received in the host's namespace."""

    def __init__(
        self, rule: Tunnels, key: str, links: IPRoute, on_host: IPRoute, namespace: int, mtu: int
    ) -> None:
        self._secret = rule.secret
        self._users: dict[str, dict[str, None]] = {}
        """Public key → the networks that need this tunnel."""
        on_host.link("add", ifname=LINK, kind="wireguard", net_ns_fd=namespace)
        index = links.link_lookup(ifname=LINK)[0]
        self._wireguard = WireGuard()
        try:
            self._wireguard.set(LINK, private_key=key, listen_port=rule.port)
            links.addr("add", index=index, address=rule.address, prefixlen=8)
            links.link("set", index=index, mtu=mtu, state="up")
        except BaseException:
            links.link("del", index=index)
            self.close()
            raise

    def close(self) -> None:
        self._wireguard.close()

    def set_secret(self, secret: bytes) -> None:
        """Use another secret from the next handshake on."""
        if secret != self._secret:
            self._secret = secret
            for key in self._users:
                self._configure_peer(key)

    def add_peer(self, peer: Peer) -> None:
        """Add a tunnel to another node, or a network that uses it."""
        self._users.setdefault(peer.key, {})[peer.network_id] = None
        self._configure_peer(
            peer.key,
            endpoint_addr=peer.host,
            endpoint_port=peer.port,
            allowed_ips=[f"{peer.address}/128"],
        )

    def remove_peer(self, peer: Peer) -> None:
        """Remove a network from the users of a tunnel, and remove the tunnel once no network uses
        it."""
        users = self._users.get(peer.key, {})
        users.pop(peer.network_id, None)
        if not users and self._users.pop(peer.key, None) is not None:
            self._wireguard.set(LINK, peer={"public_key": peer.key, "remove": True})

    def _configure_peer(self, key: str, **fields: Any) -> None:
        secret = b64encode(self._secret or bytes(32)).decode()
        peer = {"public_key": key, "preshared_key": secret, **fields}
        self._wireguard.set(LINK, peer=peer)
