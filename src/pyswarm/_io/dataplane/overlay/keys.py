"""The WireGuard key pair of a node's encrypted networks, and a test for kernel support.

Each node makes a pair when it starts, and the leader sends the public key to the others. The
private key never leaves the process.
"""

import hmac
import struct
from base64 import b64encode
from functools import cache

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from pyswarm._base.env import system_entropy
from pyswarm._io.host import netlink

GENERIC, FAMILY_CONTROL, GET_FAMILY, FAMILY_NAME = 16, 0x10, 3, 2
"""Constants of Linux's ``netlink.h`` and ``genetlink.h``."""


@cache
def lacks_wireguard() -> bool:
    """Return whether this kernel has no WireGuard. The query makes the kernel load the module."""
    name = b"wireguard\0\0\0"
    attribute = struct.pack("=HH", 4 + 10, FAMILY_NAME) + name
    body = struct.pack("=BBH", GET_FAMILY, 1, 0) + attribute
    try:
        return not list(netlink.query(GENERIC, FAMILY_CONTROL, netlink.REQUEST, body))
    except OSError:
        return True


@cache
def _seed() -> bytes:
    return system_entropy(32)


def key_pair(executor: object) -> tuple[str, str]:
    """Return the private and the public key of the node with this executor, in Base64. They stay
    the same for the life of the process."""
    private = hmac.digest(_seed(), str(id(executor)).encode(), "sha256")
    public = X25519PrivateKey.from_private_bytes(private).public_key().public_bytes_raw()
    return b64encode(private).decode(), b64encode(public).decode()
