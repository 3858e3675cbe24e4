"""Converts the messages between nodes to bytes and back, for custom transports.

The content has the same encoding as over TLS. It is wrapped with the sender's identity and address,
which the TLS transport takes from the connection instead.
"""

import msgpack

from pyswarm._runtime import log_broker, relay, usage  # noqa: F401  (they register their messages)
from pyswarm._runtime.tls import wire
from pyswarm.errors import InvalidArgument
from pyswarm.model import Identity, Role


def encode_message(sender: Identity | None, addr: str, message: object) -> bytes:
    """Return a message as bytes, together with its sender's identity and address.

    The bytes are not encrypted, and may contain secrets.
    """
    identity = sender and (sender.node_id, sender.role.name, sender.swarm_id)
    return bytes(msgpack.packb((identity, addr, wire.encode(message))))


def decode_message(data: bytes) -> tuple[Identity | None, str, object]:
    """Return the arguments of :func:`encode_message`, which are also the arguments of the
    transport's ``receive`` callback.

    The identity is only what the sender claims, so the transport must authenticate its peers.
    Raises ``InvalidArgument`` for malformed data.
    """
    try:
        claimed_identity, addr, content = msgpack.unpackb(data)
        sender = None
        if claimed_identity is not None:
            node_id, role, swarm_id = (wire.check_plain(part, str) for part in claimed_identity)
            sender = Identity(node_id, Role[role], swarm_id)
    except ValueError, TypeError, KeyError, msgpack.UnpackException:
        raise InvalidArgument("the data is not a message from encode_message()") from None
    _, message = wire.decode(wire.check_plain(content, bytes))
    return sender, wire.check_plain(addr, str), message
